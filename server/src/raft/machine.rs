//! openraft's state machine. It passes committed entries to the apply thread in groups, one group at a time.
//!
//! It waits for a group only when it has the next one, so the apply thread does not wake Raft's thread after a lone write.
//! openraft's applied index is therefore up to one group ahead. Use [`AppliedState`] instead.
//!
//! The state machine's own snapshot is only metadata: the last entry that the engine has flushed, and the membership at
//! that entry. openraft needs this snapshot to purge the log. Full snapshots are created when a member needs one (see
//! `image`), and are installed here.
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use bramble_core::command::Entry;
use bramble_core::types::LogId;
use futures_util::{Stream, TryStreamExt};
use openraft::storage::{
    ApplyResponder, EntryResponder, RaftLogStorage, RaftSnapshotBuilder, RaftStateMachine, Snapshot,
    SnapshotMeta,
};
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::{EntryPayload, LogIdOptionExt, OptionalSend};
use tokio::sync::oneshot;

use super::applied::AppliedState;
use super::eligibility::Eligibility;
use super::log_store::LogStore;
use super::log_thread::LogOp;
use super::single_member::{Executor, SingleMember};
use super::stored::Arrived;
use super::tail::entry_bytes;
use super::types::{self, RaftEntry, RaftLogId, RaftMembership, TypeConfig};

/// Maximum number of entries in one group.
const GROUP_ENTRIES_MAX: usize = 1024;
/// Maximum size of one group in bytes. A single entry may exceed it.
const GROUP_BYTES_MAX: usize = 2 << 20;

/// Committed entries, in order, for the apply thread.
pub(crate) struct Group {
    /// The entries; never empty.
    pub entries: Vec<Entry>,
    /// Signalled when the entries are applied and published. Dropped if applying failed.
    pub done: oneshot::Sender<()>,
}

/// Passes a snapshot that replaces the state to the apply thread, without blocking; returns false if that thread has
/// exited. Once the new state is durable, the channel reports the last entry in it. The channel is dropped if the
/// snapshot was not installed.
pub(crate) type ImageInbox = Box<dyn Fn(Box<Arrived>, oneshot::Sender<LogId>) -> bool + Send + Sync>;

/// Called on the thread that has applied a group, before [`Group::done`] is signalled. Dropped if applying failed.
pub(crate) type OnApplied = Box<dyn FnOnce() + Send>;

/// Passes a group and what follows it to the apply thread, without blocking; returns false if that thread has exited.
/// Only one group or snapshot is in flight at a time, so the thread's queue never holds more than one.
pub(crate) type GroupInbox = Box<dyn Fn(Group, OnApplied, Executor) -> bool + Send + Sync>;

/// The data of openraft's snapshot: present only while a snapshot is being installed.
pub(super) type SnapshotImage = Option<Box<Arrived>>;

pub(super) type RunningRaft = openraft::Raft<TypeConfig, StateMachine>;

pub(super) struct StateMachine {
    applied: Arc<AppliedState>,
    apply: ImageInbox,
    apply_group: GroupInbox,
    store: LogStore,
    eligibility: Arc<Eligibility>,
    single: Arc<SingleMember>,
    /// The signal of the last group, if nobody has waited for it yet.
    in_flight: Option<oneshot::Receiver<()>>,
}

impl StateMachine {
    pub(super) fn new(
        applied: Arc<AppliedState>,
        apply: ImageInbox,
        apply_group: GroupInbox,
        store: LogStore,
        eligibility: Arc<Eligibility>,
        single: Arc<SingleMember>,
    ) -> StateMachine {
        StateMachine { applied, apply, apply_group, store, eligibility, single, in_flight: None }
    }

    /// Applies the committed entries that the state lacks at startup. openraft would read 64 of them at once, whatever
    /// their size.
    pub(super) async fn replay(&mut self) -> io::Result<()> {
        let end = self.store.read_committed().await?.next_index();
        self.apply_up_to(end, VecDeque::new()).await?;
        self.until_applied().await
    }

    /// Passes on the entries below the index `end`. `responders` has one item for each of them, or none at all.
    async fn apply_up_to(
        &mut self,
        end: u64,
        mut responders: VecDeque<Option<ApplyResponder<TypeConfig>>>,
    ) -> io::Result<()> {
        let start = self.applied.next_index();
        let mut entries = self.store.stream(start, end);
        let mut group = PendingGroup::default();

        for index in start..end {
            let entry = entries.try_next().await?.filter(|entry| entry.log_id.index == index);
            let entry = entry
                .ok_or_else(|| io::Error::other(format!("the log lacks the committed entry {index}")))?;
            group.push(entry, responders.pop_front().flatten());
            if group.is_full() {
                self.pass_on(std::mem::take(&mut group))?;
                self.until_applied().await?;
            }
        }
        self.pass_on(group)
    }

    fn pass_on(&mut self, group: PendingGroup) -> io::Result<()> {
        debug_assert!(self.in_flight.is_none(), "one group is in flight at a time");
        let PendingGroup { entries, memberships, responders, .. } = group;
        let Some(last) = entries.last().map(|entry| entry.id) else { return Ok(()) };

        let applied = self.applied.clone();
        let on_applied = Box::new(move || {
            applied.note_applied(last, memberships);
            for responder in responders {
                responder.send(());
            }
        });

        let (done, in_flight) = oneshot::channel();
        let executor = self.single.executor();
        if !(self.apply_group)(Group { entries, done }, on_applied, executor) {
            return Err(apply_thread_stopped());
        }
        self.in_flight = Some(in_flight);

        if executor == Executor::InPlace {
            // Without followers, these entries are not read again.
            self.store.log.visible(|visible| visible.tail.release(last.index + 1));
        }
        Ok(())
    }

    /// Waits until all that was passed on is applied.
    async fn until_applied(&mut self) -> io::Result<()> {
        let Some(in_flight) = self.in_flight.take() else { return Ok(()) };
        in_flight.await.map_err(|_| apply_thread_stopped())
    }
}

fn apply_thread_stopped() -> io::Error {
    io::Error::other("the apply thread has stopped")
}

#[derive(Default)]
struct PendingGroup {
    entries: Vec<Entry>,
    bytes: usize,
    memberships: Vec<RaftMembership>,
    responders: Vec<ApplyResponder<TypeConfig>>,
}

impl PendingGroup {
    fn push(&mut self, entry: RaftEntry, responder: Option<ApplyResponder<TypeConfig>>) {
        if let EntryPayload::Membership(membership) = &entry.payload {
            self.memberships.push(RaftMembership::new(Some(entry.log_id), membership.clone()));
        }
        let entry = types::entry(entry);
        self.bytes += entry_bytes(&entry);
        self.entries.push(entry);
        self.responders.extend(responder);
    }

    fn is_full(&self) -> bool {
        self.entries.len() >= GROUP_ENTRIES_MAX || self.bytes >= GROUP_BYTES_MAX
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotImage;
    type SnapshotBuilder = MetadataSnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<RaftLogId>, RaftMembership), io::Error> {
        let (applied, membership) = self.applied.applied();
        Ok((applied.map(types::raft_log_id), membership))
    }

    /// These entries lack their commands: see `LogStore::entries_stream`.
    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        self.until_applied().await?;

        let mut end = self.applied.next_index();
        let mut responders = VecDeque::new();
        while let Some((entry, responder)) = entries.try_next().await? {
            assert_eq!(entry.log_id.index, end, "entries are applied once and in order");
            end += 1;
            responders.push_back(responder);
        }
        self.apply_up_to(end, responders).await
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<MetadataSnapshotBuilder> {
        (force || self.applied.durable().is_some()).then(|| MetadataSnapshotBuilder(self.applied.clone()))
    }

    async fn get_snapshot_builder(&mut self) -> MetadataSnapshotBuilder {
        MetadataSnapshotBuilder(self.applied.clone())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<TypeConfig>,
        image: SnapshotImage,
    ) -> Result<(), io::Error> {
        let image = image.ok_or_else(|| io::Error::other("cannot install a snapshot that has no data"))?;
        self.until_applied().await?;

        let (done, installed) = oneshot::channel();
        if !(self.apply)(image, done) {
            return Err(apply_thread_stopped());
        }

        let last = installed.await.map_err(|_| io::Error::other("failed to install the snapshot"))?;
        self.eligibility.installed(&meta.last_membership);
        self.applied.installed(last, meta.last_membership.clone());

        // This operation must reach the log before openraft's purge, which resets the log to begin after the snapshot.
        self.store.log.submit(LogOp::Durable(last), |_| {});
        Ok(())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<SnapshotOf<TypeConfig, SnapshotImage>>, io::Error> {
        Ok(self.applied.snapshot().map(|(last, membership)| snapshot(last, membership)))
    }
}

fn snapshot(last: LogId, last_membership: RaftMembership) -> SnapshotOf<TypeConfig, SnapshotImage> {
    let meta = SnapshotMeta { last_log_id: Some(types::raft_log_id(last)), last_membership };
    Snapshot { meta, snapshot: None }
}

/// Builds openraft's snapshot from the state that the last engine flush made durable. openraft requests a snapshot
/// after each flush.
pub(super) struct MetadataSnapshotBuilder(Arc<AppliedState>);

impl RaftSnapshotBuilder<TypeConfig> for MetadataSnapshotBuilder {
    type SnapshotData = SnapshotImage;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<TypeConfig, SnapshotImage>, io::Error> {
        match self.0.snapshot() {
            Some((last, membership)) => Ok(snapshot(last, membership)),
            None => Ok(Snapshot { meta: SnapshotMeta::default(), snapshot: None }),
        }
    }
}
