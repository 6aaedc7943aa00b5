//! openraft's log storage. It submits operations to the log thread and never writes to the disk itself.
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use bramble_core::command::Entry;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt, TryStreamExt};
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::{EntryPayload, LogIdOptionExt, OptionalSend};
use tokio::sync::oneshot;

use super::applied::AppliedState;
use super::eligibility::Eligibility;
use super::log_thread::{LogOp, SharedLog};
use super::single_member::SingleMember;
use super::types::{self, RaftEntry, RaftLogId, RaftVote, TypeConfig};
use crate::threads::{Threads, run_blocking};

/// Maximum total size of the entries that are read at once, for a message to a member or to be applied, in bytes.
pub(super) const BATCH_BYTES_MAX: usize = 1 << 20;

/// openraft's access to the log, for writing and reading.
#[derive(Clone)]
pub(super) struct LogStore {
    pub(super) log: Arc<SharedLog>,
    applied: Arc<AppliedState>,
    threads: Arc<dyn Threads>,
    eligibility: Arc<Eligibility>,
    single: Arc<SingleMember>,
}

impl LogStore {
    pub(super) fn new(
        log: Arc<SharedLog>,
        applied: Arc<AppliedState>,
        threads: Arc<dyn Threads>,
        eligibility: Arc<Eligibility>,
        single: Arc<SingleMember>,
    ) -> LogStore {
        LogStore { log, applied, threads, eligibility, single }
    }

    /// Returns the existing entries of `start..end`. The result may stop early, after about `bytes_max` bytes.
    async fn read(&self, start: u64, end: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let (from_log, entries) = self.log.visible(|visible| {
            let start = visible.purged.map_or(start, |purged| start.max(purged.index + 1));
            let end = visible.last.map_or(0, |last| end.min(last.index + 1));
            let tail = visible.tail.start().unwrap_or(end);
            let from_log = start..end.min(tail);
            let entries = if from_log.is_empty() && start < end {
                visible.tail.read(start..end, bytes_max)
            } else {
                Vec::new()
            };
            (from_log, entries)
        });

        if from_log.is_empty() {
            return Ok(entries);
        }

        let reader = self.log.reader();
        let read = run_blocking(&*self.threads, move || reader.read(from_log, bytes_max as u64)).await;
        let read = read.ok_or_else(|| io::Error::other("reading the log panicked"))?;
        read.map_err(|fatal| io::Error::other(fatal.to_string()))
    }

    /// Streams the existing entries of `start..end`, with one batch in memory at a time.
    pub(super) fn stream(&self, start: u64, end: u64) -> BoxStream<'static, io::Result<RaftEntry>> {
        let batches = stream::try_unfold((self.clone(), start), move |(store, next)| async move {
            let batch = if next < end { store.read(next, end, BATCH_BYTES_MAX).await? } else { Vec::new() };
            let Some(last) = batch.last().map(|entry| entry.id.index) else { return io::Result::Ok(None) };
            Ok(Some((stream::iter(batch).map(types::raft_entry), (store, last + 1))))
        });
        batches.try_flatten().boxed()
    }
}

fn bounds(range: impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(index) => *index,
        Bound::Excluded(index) => index + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(index) => index + 1,
        Bound::Excluded(index) => *index,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<R>(&mut self, range: R) -> Result<Vec<RaftEntry>, io::Error>
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (start, end) = bounds(range);
        self.stream(start, end).try_collect().await
    }

    /// Returns the entries without their commands. openraft calls this only to apply entries, and collects them all in
    /// memory first, whatever their size. The state machine reads the commands again, one batch at a time.
    async fn entries_stream<R>(
        &mut self,
        range: R,
    ) -> impl Stream<Item = io::Result<RaftEntry>> + OptionalSend
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (start, end) = bounds(range);
        self.stream(start, end).map_ok(|entry| match entry.payload {
            EntryPayload::Normal(_) => RaftEntry { payload: EntryPayload::Blank, ..entry },
            _ => entry,
        })
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<RaftEntry>, io::Error> {
        let batch = self.read(start, end, BATCH_BYTES_MAX).await?;
        batch.into_iter().map(types::raft_entry).collect()
    }

    async fn read_vote(&mut self) -> Result<Option<RaftVote>, io::Error> {
        Ok(self.log.visible(|visible| visible.vote).map(types::raft_vote))
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let (purged, last) = self.log.visible(|visible| (visible.purged, visible.last));
        Ok(LogState {
            last_purged_log_id: purged.map(types::raft_log_id),
            last_log_id: last.max(purged).map(types::raft_log_id),
        })
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &RaftVote) -> Result<(), io::Error> {
        let vote = types::vote(vote);
        if self.log.note_victory(vote) {
            return Ok(());
        }

        let (done, saved) = oneshot::channel();
        self.log.submit(LogOp::Vote(vote, done), |visible| {
            debug_assert!(visible.vote.is_none_or(|old| old.term <= vote.term), "the term decreases");
            visible.vote = Some(vote);
        });
        saved.await.map_err(|_| io::Error::other("the log thread has stopped"))?
    }

    async fn save_committed(&mut self, committed: Option<RaftLogId>) -> Result<(), io::Error> {
        if let Some(committed) = committed {
            self.log.note_committed(types::log_id(&committed));
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<RaftLogId>, io::Error> {
        // The committed log id is never written before its entry. However, a torn write at the end of the log may still
        // have lost the entry.
        let (committed, last) = self.log.visible(|visible| (visible.committed, visible.last));
        Ok(committed.filter(|committed| Some(*committed) <= last).map(types::raft_log_id))
    }

    async fn append<I>(&mut self, entries: I, done: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let track_membership = |entry: &RaftEntry| {
            if let EntryPayload::Membership(membership) = &entry.payload {
                self.eligibility.appended(types::log_id(&entry.log_id), membership);
            }
        };
        let entries: Vec<Entry> = entries.into_iter().inspect(track_membership).map(types::entry).collect();
        let copy = entries.clone();
        let last = entries.last().map(|entry| entry.id);
        self.log.submit_to(self.single.executor(), LogOp::Append(entries, done), |visible| {
            debug_assert!(
                copy.first().is_none_or(|first| visible.last.is_none_or(|last| last.index < first.id.index)),
                "an entry is replaced without a truncation"
            );
            visible.tail.push(&copy);
            visible.last = last.or(visible.last);
        });
        Ok(())
    }

    async fn truncate_after(&mut self, last_kept: Option<RaftLogId>) -> Result<(), io::Error> {
        let kept = last_kept.as_ref().map(types::log_id);
        self.eligibility.truncated(kept);
        self.log.submit(LogOp::Truncate(kept), |visible| {
            debug_assert!(visible.committed.min(visible.last) <= kept, "a committed entry is truncated");
            visible.tail.truncate(last_kept.next_index());
            visible.last = kept;
        });
        Ok(())
    }

    async fn purge(&mut self, log_id: RaftLogId) -> Result<(), io::Error> {
        let requested = types::log_id(&log_id);
        // The engine has no write-ahead log of its own, so an applied entry is not necessarily durable. A member whose
        // log was purged beyond the durable entry would be unable to start.
        let durable = self.applied.durable();
        if Some(requested) > durable {
            return Err(io::Error::other(format!(
                "cannot purge the log up to {requested:?}: the last durable entry is {durable:?}"
            )));
        }

        self.eligibility.purged(requested);
        self.log.submit(LogOp::Purge(requested), |visible| {
            debug_assert!(visible.purged <= Some(requested), "purged entries do not return");
            visible.tail.purge(requested.index + 1);
            visible.purged = Some(requested);
            visible.last = visible.last.max(Some(requested));
        });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::pin::pin;
    use std::time::Duration;

    use bramble_core::command::Payload;
    use bramble_core::data_dir::Ids;
    use bramble_core::disk::sim::SimDisk;
    use bramble_core::log::{Log, LogOptions, Recovered, Vote};
    use bramble_core::seams::Clock;
    use bramble_core::types::LogId;
    use futures_util::FutureExt;

    use super::super::log_thread;
    use super::super::tail::Tail;
    use super::super::types::RaftMembership;
    use super::*;
    use crate::failure::Failure;
    use crate::metrics::Metrics;
    use crate::threads::SystemThreads;

    struct FrozenClock;

    impl Clock for FrozenClock {
        fn now(&self) -> Duration {
            Duration::ZERO
        }
    }

    fn open(disk: SimDisk) -> (Log, Recovered) {
        Log::open(Arc::new(disk), Path::new("/log"), LogOptions::default()).expect("it opens")
    }

    fn store_of(log: &Log, recovered: &Recovered) -> LogStore {
        let meter = Metrics::new(Duration::from_secs(1)).0.log.clone();
        let threads = Arc::new(SystemThreads);
        let failure = Failure::new(Path::new("/log"));
        let shared = SharedLog::new(log, recovered, Tail::new(1 << 20), threads.bell(), failure, meter);
        let applied = Arc::new(AppliedState::new(None, RaftMembership::default()));
        let ids = Ids { cluster: 1, member: 7, instance: 1 };
        let eligibility = Arc::new(Eligibility::new(ids, false));
        LogStore::new(shared, applied, threads.clone(), eligibility, SingleMember::new(threads))
    }

    #[tokio::test]
    async fn what_openraft_collects_for_applying_holds_no_commands() {
        let disk = SimDisk::new(1);
        let (mut log, _) = open(disk.clone());
        let payload = Payload::Command(vec![7; 1000].into());
        log.append(&[Entry { id: LogId { term: 1, index: 0 }, payload }]).expect("appended");
        log.flush().expect("flushed");

        let (log, recovered) = open(disk.survivor());
        let mut store = store_of(&log, &recovered);
        let collected: Vec<_> = store.entries_stream(0..1).await.try_collect().await.expect("read");
        assert!(matches!(collected[..], [RaftEntry { payload: EntryPayload::Blank, .. }]));
    }

    /// A member that votes, forgets its vote in a power cut and votes again can elect a second leader.
    #[tokio::test]
    async fn a_vote_is_answered_only_once_it_is_durable() {
        let disk = SimDisk::new(1);
        let (log, recovered) = open(disk.clone());
        let mut store = store_of(&log, &recovered);
        let shared = store.log.clone();
        let vote = Vote { term: 3, node: 7, committed: false };
        let raft_vote = types::raft_vote(vote);
        let mut saved = pin!(store.save_vote(&raft_vote));
        assert!(saved.as_mut().now_or_never().is_none(), "answered before anybody has written it");

        let thread = std::thread::spawn({
            let shared = shared.clone();
            move || log_thread::run(log, &shared, Arc::new(FrozenClock), Box::new(|_| None))
        });
        saved.await.expect("it is saved");
        assert_eq!(open(disk.survivor()).1.vote, Some(vote), "a power cut right after the answer");
        shared.close();
        thread.join().expect("the log's thread ends");
    }

    #[tokio::test]
    async fn only_the_victory_of_the_durable_vote_waits_for_no_flush() {
        let given = Vote { term: 3, node: 7, committed: false };
        for (next, is_immediate) in [
            (Vote { committed: true, ..given }, true),
            (Vote { term: 3, node: 8, committed: true }, false),
            (Vote { term: 4, node: 7, committed: true }, false),
        ] {
            let disk = SimDisk::new(1);
            let (mut log, _) = open(disk.clone());
            log.save_vote(given);
            log.flush().expect("flushed");

            let (log, recovered) = open(disk.survivor());
            let mut store = store_of(&log, &recovered);
            let saved = store.save_vote(&types::raft_vote(next)).now_or_never();
            assert_eq!(saved.is_some(), is_immediate, "{next:?}");
            assert_eq!(store.read_vote().await.expect("read"), Some(types::raft_vote(next)));
        }
    }
}
