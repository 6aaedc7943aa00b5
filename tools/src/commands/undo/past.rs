//! Reads what has happened to the keys: from the backups and their changes, and then from the running member.
use std::collections::BTreeMap;
use std::time::SystemTime;

use bramble_core::snapshot::image::ChangeBatch;
use bramble_core::types::KeyRange;

use super::cluster_keys::ClusterKeys;
use super::journal::{Journal, KeyWrite, TimeRange};
use super::kubernetes::{DEFAULT_ROOT, KeyRoot};
use super::spool::Spool;
use super::unshipped::{self, MemberChange, MemberTimes, UnshippedError};
use super::versions::Version;
use crate::cli::point_in_time::{seconds, show};
use crate::cli::report::Failure;
use crate::client::Connection;
use crate::client::session::Session;
use crate::context::Context;
use crate::repository::{BackupSeries, ImageOrigin};

/// The number of revisions that are read of a member's history, unless an earlier one is named. Each takes about 1 kB
/// of memory, unless it is routine.
pub(super) const MEMBER_REVISIONS_MAX: i64 = 200_000;
/// How often a compaction may overtake the reading.
const ATTEMPTS: usize = 4;

/// From where on the changes are of interest.
#[derive(Clone, Copy)]
pub(super) enum PastStart {
    Time(u64),
    Revision(i64),
}

pub(super) type WriteSeries<'a> = BackupSeries<'a, Result<KeyWrite, Failure>>;

pub(super) struct Past<'a> {
    pub(super) journal: Journal,
    /// Sentences on what may be missing.
    pub(super) notes: Vec<String>,
    /// The state that the journal has reached, and when the store was last seen in it.
    pub(super) revision: i64,
    pub(super) seen_at_s: u64,
    /// For each state that follows a gap, the arguments of a restore that select the last one before it.
    pub(super) states_before: BTreeMap<usize, String>,
    /// The journal has all changes after this time. `None` if it is only known to have all changes after its first one.
    complete_since_s: Option<u64>,
    /// The arguments that select the state that the backups have reached; `None` until one could be read.
    saved_state: Option<String>,
    start: PastStart,
    spool: Option<&'a Spool>,
}

impl<'a> Past<'a> {
    /// With a spool, all values are kept there.
    pub(super) fn new(journal: Journal, start: PastStart, spool: Option<&'a Spool>) -> Past<'a> {
        Past {
            journal,
            notes: Vec::new(),
            revision: 0,
            seen_at_s: 0,
            states_before: BTreeMap::new(),
            complete_since_s: None,
            saved_state: None,
            start,
            spool,
        }
    }

    pub(super) async fn open_series(
        origin: &ImageOrigin,
        context: Context,
    ) -> Result<WriteSeries<'_>, Failure> {
        BackupSeries::of(origin, context).await?.ok_or_else(|| {
            Failure::new(format!(
                "{} is no URL or folder of backups; `bramblectl history FILE KEY` reads a single backup",
                origin.file.display()
            ))
        })
    }

    /// Returns the time after which no change is missing.
    pub(super) fn complete_since_s(&self) -> u64 {
        self.complete_since_s.or(self.journal.first_date_s).unwrap_or_else(|| seconds(SystemTime::now()))
    }

    /// Reads the backups, oldest first, at least up to `until_s`.
    pub(super) async fn add_backups(
        &mut self,
        series: &mut WriteSeries<'_>,
        until_s: u64,
        context: Context,
    ) -> Result<(), Failure> {
        // The last backup before the first change of interest says what the keys were.
        let first = match self.start {
            PastStart::Time(since_s) => series.timeline().backup_before(since_s),
            PastStart::Revision(revision) => {
                (0..series.count()).rfind(|segment| (1..revision).contains(&series.backup(*segment).revision))
            }
        };

        let mut last: Option<usize> = None;
        let mut first_failure = None;
        for segment in first.unwrap_or(0)..series.count() {
            if last.is_some() && self.seen_at_s > until_s {
                break;
            }
            match self.add_segment(series, segment, &mut last, context).await {
                Err(failure) if series.can_skip(segment).await => {
                    let made_at = show(series.backup(segment).made_at_s);
                    self.notes.push(format!("Changes around {made_at} may be missing: {}.", failure.text));
                    first_failure.get_or_insert(failure);
                }
                added => added?,
            }
        }
        first_failure.filter(|_| last.is_none()).map_or(Ok(()), Err)
    }

    /// Continues with a backup and the changes after it. `last` is the segment that the journal has reached.
    async fn add_segment(
        &mut self,
        series: &mut WriteSeries<'_>,
        segment: usize,
        last: &mut Option<usize>,
        context: Context,
    ) -> Result<(), Failure> {
        let backup = series.backup(segment).clone();
        let era_of = |segment| series.timeline().end_of_backup(segment).era;
        let continues = last.is_some_and(|last| era_of(last) == era_of(segment));

        // Usually the changes before a backup lead up to it, so the backup itself need not be read. A packed file of
        // etcd shows no revision, so it is always read.
        if !continues || backup.revision == 0 || backup.revision > self.revision {
            let spool = self.spool;
            let writes =
                series.search_backup(segment, |item| KeyWrite::of_item(item, spool), context).await?;
            let writes: Vec<KeyWrite> = writes.into_iter().collect::<Result<_, _>>()?;
            let revision = writes.last().map_or(0, |last| last.revision).max(backup.revision);

            if continues {
                let compacted = if backup.revision > 0 { backup.oldest_revision() } else { revision };
                self.add_state(segment, writes, compacted, Some(self.in_order(backup.made_at_s)));
            } else {
                let is_of_interest = match self.start {
                    PastStart::Time(since_s) => backup.made_at_s >= since_s,
                    PastStart::Revision(first) => backup.revision >= first,
                };
                // The versions from before the backup's history may be of any age.
                let since =
                    if is_of_interest && backup.revision > 0 { backup.oldest_revision() } else { revision };
                self.journal.start_from(segment, writes, since, Some(backup.made_at_s));
                self.complete_since_s = Some(if since == 1 { 0 } else { backup.made_at_s });
                if last.is_some() {
                    self.notes.push(format!(
                        "The store was restored or replaced before {}.",
                        show(backup.made_at_s)
                    ));
                }
            }
            self.revision = revision;
        }

        *last = Some(segment);
        let mut added = Ok(());
        let read = series
            .each_batch(segment, |batch| added = added.clone().and_then(|()| self.add_batch(batch)))
            .await;
        self.saved_state =
            Some(series.arguments_at(segment, if backup.revision == 0 { 0 } else { self.revision }));

        // A backup is dated a little after its state. So its date is noted only now, or it would move the dates of the
        // changes that follow it.
        self.seen_at_s = self.in_order(backup.made_at_s);
        read.and(added)
    }

    /// The state has all changes after revision `compacted`.
    fn add_state(&mut self, number: usize, writes: Vec<KeyWrite>, compacted: i64, until_s: Option<u64>) {
        self.journal.missing.push(self.revision + 1..=compacted);
        self.states_before.extend(self.saved_state.clone().map(|arguments| (number, arguments)));
        self.journal.add_state(
            number,
            writes,
            self.revision,
            TimeRange { from_s: self.seen_at_s, to_s: until_s },
        );
    }

    /// Returns the date of the next state. A clock may have been set back, but no state is dated before an earlier one.
    fn in_order(&self, at_s: u64) -> u64 {
        if self.seen_at_s > seconds(SystemTime::now()) { at_s } else { at_s.max(self.seen_at_s) }
    }

    fn add_write(&mut self, write: KeyWrite, at_s: Option<u64>) {
        let to_s = at_s.map(|at_s| self.in_order(at_s));
        self.seen_at_s = to_s.unwrap_or(self.seen_at_s);
        self.journal.add(write, TimeRange { from_s: self.seen_at_s, to_s });
    }

    fn add_batch(&mut self, mut batch: ChangeBatch) -> Result<(), Failure> {
        let records = std::mem::take(&mut batch.records).into_iter();
        let writes: Vec<KeyWrite> =
            records.filter_map(|item| KeyWrite::of_item(item, self.spool)).collect::<Result<_, _>>()?;
        self.journal.find_root(&writes);
        for write in writes {
            let at_s = batch.time_of(write.revision);
            self.add_write(write, at_s);
        }

        self.revision = batch.revision;
        self.seen_at_s = batch.times.last().map_or(self.seen_at_s, |note| self.in_order(note.seen_at_s));
        Ok(())
    }

    /// Continues with the member's own history, up to revision `through`.
    pub(super) async fn add_member(
        &mut self,
        session: &Session,
        connection: &Connection,
        through: i64,
    ) -> Result<(), Failure> {
        let has_backups = self.saved_state.is_some();
        let mut since = match self.start {
            _ if has_backups => self.revision,
            PastStart::Time(_) => through - MEMBER_REVISIONS_MAX,
            PastStart::Revision(first) => (first - 1).min(through - MEMBER_REVISIONS_MAX),
        }
        .max(1);
        let times = MemberTimes::of(session, connection).await;
        if self.journal.root.0.is_none() {
            self.journal.root = KeyRoot::of_key(session, DEFAULT_ROOT.as_bytes()).await;
        }

        for _ in 0..ATTEMPTS {
            if !has_backups {
                self.begin_with_member(since, &times);
            } else if since > self.revision {
                self.add_compacted_state(session, since, &times).await?;
            }

            match self.read_member(session, through, &times).await {
                Ok(()) => return Ok(()),
                Err(ReadEnd::Compacted(revision)) => since = revision,
                Err(ReadEnd::Failed(failure)) => return Err(failure),
            }
        }
        Err(Failure::new("the member compacts its history faster than it can be read"))
    }

    fn begin_with_member(&mut self, since: i64, times: &MemberTimes) {
        self.journal = Journal::new(self.journal.root.clone(), self.journal.routine.clone());
        self.journal.begin_after(since);
        self.complete_since_s = if since == 1 { Some(0) } else { times.of_revision(since) };
        self.revision = since;
        self.seen_at_s = 0;
    }

    /// Adds the oldest state that the member still has, which shows the result of the compacted changes.
    async fn add_compacted_state(
        &mut self,
        session: &Session,
        revision: i64,
        times: &MemberTimes,
    ) -> Result<(), Failure> {
        let mut writes = Vec::new();
        let mut keys = ClusterKeys::of(session, &KeyRange::of_prefix("")).at_revision(revision);
        while let Some(kv) = keys.next().await? {
            writes.push(KeyWrite::of(Version::from(kv), self.spool)?);
        }

        writes.sort_by_key(|write| write.revision);
        self.add_state(usize::MAX, writes, revision, times.of_revision(revision));
        self.revision = revision;
        Ok(())
    }

    /// Adds the member's changes. They are buffered in memory only as long as they may still show where Kubernetes has
    /// its keys.
    async fn read_member(
        &mut self,
        session: &Session,
        through: i64,
        times: &MemberTimes,
    ) -> Result<(), ReadEnd> {
        let mut waiting: Vec<MemberWrite> = Vec::new();
        let since = self.revision;
        let take = |MemberChange { version, previous }| {
            let of = |version| KeyWrite::of(version, self.spool).map_err(ReadEnd::Failed);
            let change = MemberWrite { write: of(version)?, previous: previous.map(of).transpose()? };

            // Only whole revisions are added, because a compaction may end the reading.
            let is_next_revision =
                waiting.last().is_some_and(|last| last.write.revision < change.write.revision);
            if is_next_revision && self.journal.root.0.is_some() {
                self.add_member_writes(std::mem::take(&mut waiting), times);
            }
            waiting.push(change);
            Ok::<(), ReadEnd>(())
        };
        unshipped::each_change(session, since, through, take).await?;

        if self.journal.root.0.is_none() {
            self.journal.root = root_of(session, &waiting).await;
        }
        self.add_member_writes(waiting, times);
        self.revision = through;
        Ok(())
    }

    fn add_member_writes(&mut self, writes: Vec<MemberWrite>, times: &MemberTimes) {
        for MemberWrite { write, previous } in writes {
            previous.into_iter().for_each(|previous| self.journal.remember(previous));
            self.revision = write.revision;
            self.add_write(write, times.of_revision(self.revision));
        }
    }
}

struct MemberWrite {
    write: KeyWrite,
    previous: Option<KeyWrite>,
}

enum ReadEnd {
    Compacted(i64),
    Failed(Failure),
}

impl From<UnshippedError> for ReadEnd {
    fn from(error: UnshippedError) -> ReadEnd {
        match error {
            UnshippedError::Compacted(revision) => ReadEnd::Compacted(revision),
            other => ReadEnd::Failed(Failure::new(format!("cannot read the history, because {other}"))),
        }
    }
}

/// Finds Kubernetes' root, although the changes may have deleted all of its keys.
async fn root_of(session: &Session, changes: &[MemberWrite]) -> KeyRoot {
    let keys = || changes.iter().map(|change| &change.write.key[..]);
    let root = KeyRoot::among(keys());
    match keys().rfind(|key| key.starts_with(b"/")) {
        Some(key) if root.0.is_none() => KeyRoot::of_key(session, key).await,
        _ => root,
    }
}
