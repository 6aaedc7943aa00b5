//! Repairs the damaged data directory of a single node. The repair first reports the damage and the data that would be
//! lost. If the caller accepts the loss, it builds new files from the intact data.
//!
//! ```no_run
//! use bramble_core::repair::Examination;
//! # fn main() -> Result<(), bramble_core::repair::RepairError> {
//! let examination = Examination::of("/var/lib/bramble".as_ref())?;
//! println!("{:?}", examination.findings());
//! let repaired = examination.repair()?;
//! println!("the old files are in {}", repaired.kept_at.display());
//! # Ok(())
//! # }
//! ```
//! The new state is built from the first usable source:
//!
//! | condition | state | then applied |
//! |---|---|---|
//! | the engine is intact | the engine's | the log's later entries |
//! | the log reaches back to the first entry | empty | all of the log's entries |
//! | the engine's metadata are readable | the readable rows | the log's later entries |
//!
//! If any data is or may be lost, the revision is increased by [`LEAP`] and all earlier history is compacted. This
//! ensures that no revision returned to a client is reused for different data, and notifies watchers that they must
//! restart. The log is re-created; the vote is kept.
//!
//! A repair never modifies existing files: it builds new files next to them, syncs the new files, and moves them into
//! place. The damaged files are kept in `damaged-<n>`.
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use crate::data_dir::files::{remove, sync};
use crate::data_dir::locked::{self, LockedDir};
use crate::data_dir::log_record::has_had_log;
use crate::data_dir::peers::PeerNote;
use crate::data_dir::replacement::{self, EXAMINATION, Purpose, Replacement};
use crate::data_dir::{self, DataDirError, Ids};
use crate::disk::Disk;
use crate::disk::real::RealDisk;
use crate::engine::Engine;
use crate::engine::rocks::{Rocks, RocksOptions, files, folders};
use crate::error::{Fatal, LOST_LOG};
use crate::log::salvage::Salvage;
use crate::log::{Log, NOTE_BYTES_MAX, Vote};
use crate::log_place::{self, LogPlace, PlaceError};
use crate::store::{self, Writer};
use crate::types::LogId;

mod engine;
mod force_new;
mod former;
mod log;
mod read_only;
mod rows;

use engine::{Dropped, EngineReport, open_broken};
pub use force_new::RecoveryOptions;
pub use former::former_cluster;
pub use log::HeldLog;
pub use read_only::{StoreCopy, state_beside_member};
pub use rows::Hole;
use rows::Readable;

/// The revision bump applied when data is lost: far more revisions than a log can hold.
pub const LEAP: i64 = 1_000_000_000;

/// A part of the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The file FORMAT.
    Format,
    /// The file IDENTITY.
    Identity,
    /// A segment of the log.
    Log,
    /// A file of the engine.
    Engine,
}

/// Damage found in a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The part of the data directory that the file belongs to.
    pub part: Part,
    /// The damaged file, or the engine's directory if the engine's error does not name a file.
    pub path: PathBuf,
    /// Start and end offsets of the damaged range, if known.
    pub bytes: Option<(u64, u64)>,
    /// The kind of damage.
    pub what: String,
}

/// The source of the new state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RepairSource {
    /// The log and the engine are left unchanged, because only small metadata files are damaged.
    Untouched,
    /// The engine, which is intact.
    Engine,
    /// The log, which still has all entries.
    Log,
    /// The readable rows of the engine.
    Rows,
}

/// The data that a repair would lose.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Loss {
    /// The log entries that are known to be lost, because later data proves that they existed.
    pub entries: Option<RangeInclusive<u64>>,
    /// Whether an unknown number of later entries may also be lost, because no valid data follows the damage.
    pub maybe_more: bool,
    /// Lost parts of the history.
    pub holes: Vec<Hole>,
    /// Tables that lost rows (leases, users, …).
    pub tables: Vec<&'static str>,
    /// Whether the engine's manifest had to be rebuilt, in which case a missing file would go unnoticed.
    pub list: bool,
}

impl Loss {
    /// Returns whether it is certain that nothing is lost.
    pub fn is_none(&self) -> bool {
        *self == Loss::default()
    }
}

/// The result of an examination.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Findings {
    /// The damage; empty if the directory is intact.
    pub damages: Vec<Damage>,
    /// The source of the state after a repair.
    pub source: RepairSource,
    /// The engine's last entry and revision, if they are readable.
    pub engine: Option<(Option<LogId>, i64)>,
    /// The log entries that a repair applies to the state.
    pub replay: Option<RangeInclusive<u64>>,
    /// The data that a repair loses.
    pub loss: Loss,
}

/// The result of a repair.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repaired {
    /// The directory with the damaged files.
    pub kept_at: PathBuf,
    /// The last recovered revision; `None` if the log and the engine were left unchanged.
    pub saved_revision: Option<i64>,
    /// The current revision of the store. It is higher than `saved_revision` if something was lost.
    pub revision: Option<i64>,
}

/// The reason why a repair is impossible.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the names of the fields suffice")]
pub enum RepairError {
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The files of the log or the engine cannot be used.
    #[error(transparent)]
    Fatal(#[from] Fatal),
    /// The damage is too extensive to repair.
    #[error("cannot repair: {what}; restore the data directory from a backup")]
    Hopeless {
        /// The missing data.
        what: String,
    },
    /// The log is not at the recorded location.
    #[error(transparent)]
    Place(#[from] PlaceError),
    /// The member cannot form a new single-member cluster.
    #[error("this member cannot form a new cluster by itself: {why}")]
    NotAlone {
        /// The reason, and what to do.
        why: String,
    },
    /// A call failed.
    #[error("cannot {call} {path}: {source}")]
    Io { call: &'static str, path: PathBuf, source: std::io::Error },
}

/// A locked and examined data directory. Dropping it leaves the directory unchanged.
pub struct Examination {
    dir: PathBuf,
    /// The directory of the current engine.
    engine: PathBuf,
    disk: Arc<dyn Disk>,
    locked: LockedDir,
    ids: Ids,
    log: Salvage,
    findings: Findings,
    dropped: Vec<Dropped>,
    lost_keys: Vec<Bytes>,
    finished: Option<PathBuf>,
    is_read_only: bool,
    /// The newest membership in the engine.
    membership: Option<Bytes>,
}

/// How a recovery changes the state.
struct Recovery {
    membership: Bytes,
    /// Whether other members may have acknowledged writes that this one lacks.
    raises_revision: bool,
    former: PeerNote,
    current: PeerNote,
}

impl Examination {
    /// Locks and examines the data directory `dir`: reads every block of the log and every row of the engine. Finishes
    /// an interrupted repair first.
    ///
    /// # Errors
    /// [`RepairError`], including when the damage is too extensive to repair. Nothing is changed in that case.
    pub fn of(dir: &Path) -> Result<Examination, RepairError> {
        Examination::with_log_on(dir, None)
    }

    /// Examines a data directory whose log is on a partition. The partition is not modified. The repaired log is
    /// created in the directory, and is moved to the partition the next time the server starts with that partition.
    ///
    /// # Errors
    /// As for [`Examination::of`].
    pub fn with_log_on(dir: &Path, partition: Option<&Path>) -> Result<Examination, RepairError> {
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let locked = LockedDir::take(&*disk, dir)?;
        let finished = replacement::finish_all(dir)?;
        let locked = locked.again(&*disk, dir)?;
        folders::restore_name(&dir.join("engine"))?;

        let examination = Examination::of_locked(disk, locked, dir, partition, &dir.join(EXAMINATION))?;
        Ok(Examination { finished, ..examination })
    }

    /// Writes only to the directory `stage`, which it creates and removes.
    fn of_locked(
        disk: Arc<dyn Disk>,
        locked: LockedDir,
        dir: &Path,
        partition: Option<&Path>,
        stage: &Path,
    ) -> Result<Examination, RepairError> {
        let mut damages = labels(&locked, dir);
        let ids = ids(&locked, dir)?;
        let place = LogPlace::look(disk.clone(), dir, ids, partition)?;
        let log = Salvage::read(&place.disk, &place.dir)?;
        damages.extend(log.damage().map(|fatal| log_damage(fatal, dir)));

        let engine_dir = folders::current(&dir.join("engine"))?;
        let engine = engine::look_at(&engine_dir, stage);
        remove(stage)?;
        let engine = engine?;
        damages.extend(disagreement(&log, &engine, dir));

        // A repair could only make an empty store of this.
        let has_state = engine.readable.meta.is_some_and(|(applied, _)| applied.is_some());
        if log.is_missing() && !has_state && has_had_log(&*disk, dir)? {
            let what = format!("the engine has no entries, and in {}, {LOST_LOG}", place.dir.display());
            return Err(RepairError::Hopeless { what });
        }

        let mut findings = plan(&log, &engine)?;
        damages.extend(engine.damages);
        let dropped = engine.dropped;
        let membership = engine.readable.membership;
        if damages.iter().all(|damage| matches!(damage.part, Part::Format | Part::Identity)) {
            findings.source = RepairSource::Untouched;
        }

        findings.damages = damages;
        let lost_keys =
            if findings.source == RepairSource::Rows { engine.readable.lost_keys } else { Vec::new() };
        let dir = dir.to_owned();
        Ok(Examination {
            dir,
            engine: engine_dir,
            disk,
            locked,
            ids,
            log,
            findings,
            dropped,
            lost_keys,
            finished: None,
            is_read_only: false,
            membership,
        })
    }

    /// Returns the result of the examination.
    pub fn findings(&self) -> &Findings {
        &self.findings
    }

    /// Returns the keys whose newest value in the engine is unreadable. After a repair, each is missing or has an earlier
    /// value, unless the log writes it again.
    pub fn lost_keys(&self) -> &[Bytes] {
        &self.lost_keys
    }

    /// If this examination completed an interrupted repair, returns the directory with that repair's damaged files.
    pub fn finished(&self) -> Option<&Path> {
        self.finished.as_deref()
    }

    /// Replaces the damaged files with new files. The caller has accepted the data loss.
    ///
    /// # Errors
    /// [`RepairError`]. Either the directory is unchanged, or the next repair completes the operation.
    pub fn repair(self) -> Result<Repaired, RepairError> {
        self.rebuild(None)
    }

    fn rebuild(self, recovery: Option<&Recovery>) -> Result<Repaired, RepairError> {
        if self.is_read_only {
            return Err(DataDirError::ReadOnly { path: self.dir }.into());
        }
        let replacement = Replacement::begin_locked(&self.dir, Purpose::Repair)?;
        let stage = replacement.store_dir();

        if self.locked.format.is_err() || self.locked.ids.is_err() {
            data_dir::write_format_and_ids(&*self.disk, &stage, self.ids)?;
        }
        let mut revisions = None;
        if self.findings.source != RepairSource::Untouched {
            revisions = Some(self.build(&stage, recovery)?);
        }
        if let Some(recovery) = recovery {
            recovery.current.write(&*self.disk, &stage, data_dir::peers::PEERS)?;
            data_dir::note::write(&*self.disk, &stage, data_dir::note::ORIGIN, "")?;
        }

        // A repaired member stays in its cluster, but its witness must not elect it without the lost writes.
        let former = match recovery {
            Some(recovery) => Some(recovery.former.clone()),
            None if self.findings.source == RepairSource::Untouched => None,
            None => Some(self.former_cluster()?).filter(|former| former.witness.is_some()),
        };
        let kept_at = replacement.commit(former.as_ref())?.pop().unwrap_or_default();
        let (saved_revision, revision) = revisions.unzip();
        Ok(Repaired { kept_at, saved_revision, revision })
    }

    /// Builds the engine and the log in `stage`. Returns the last recovered revision and the revision to continue from.
    fn build(&self, stage: &Path, recovery: Option<&Recovery>) -> Result<(i64, i64), RepairError> {
        let old = &self.engine;
        let new = stage.join("engine");
        let staged = stage.join("damaged-engine");
        let open = || Rocks::open(&new, RocksOptions::default());
        let engine = match self.findings.source {
            RepairSource::Engine if old.exists() => {
                files::stage(old, &new)?;
                open()?
            }
            RepairSource::Rows => {
                let engine = open()?;
                let (rows_left, _) = open_broken(old, &staged, &self.dropped)?;
                rows::copy(&rows_left.view(), &engine)?;
                drop(rows_left);
                remove(&staged)?;
                engine
            }
            RepairSource::Engine | RepairSource::Log | RepairSource::Untouched => open()?,
        };

        let (mut writer, _) = store::open(engine)?;
        if let Some(replay) = &self.findings.replay {
            apply_entries(&self.log, &mut writer, replay)?;
        }

        let saved = writer.revision();
        if !self.findings.loss.is_none() || recovery.is_some_and(|recovery| recovery.raises_revision) {
            writer.raise_revision(self.above(saved)?)?;
        }
        if let Some(recovery) = recovery {
            writer.force_membership(recovery.membership.clone())?;
        }

        let applied = writer.applied();
        let revision = writer.revision();
        writer.prepare_flush()?;
        writer.flusher().flush()?;
        drop(writer);
        sync(&new)?;
        self.make_log(stage, applied)?;
        log_place::note_directory(&*self.disk, stage)?;
        Ok((saved, revision))
    }

    /// Returns the revision to continue from, which is far above any revision ever returned to a client.
    fn above(&self, saved: i64) -> Result<i64, RepairError> {
        let newest = saved.max(self.findings.engine.map_or(0, |(_, revision)| revision));
        newest.checked_add(LEAP).ok_or_else(|| RepairError::Hopeless {
            what: format!("revision {newest} is too high to be raised by {LEAP}"),
        })
    }

    /// Creates an empty log that continues after `applied` and contains the newest vote.
    fn make_log(&self, stage: &Path, applied: Option<LogId>) -> Result<(), RepairError> {
        let (mut log, _) = Log::open(self.disk.clone(), &stage.join("log"), self.log.options().clone())?;
        // If nothing was applied, the log stays empty, and the initial vote is written at the next startup.
        if let Some(applied) = applied {
            log.note_durable(applied);
            log.reset_to(applied)?;
            log.save_committed(applied);
            if let Some(vote) = self.vote(applied) {
                log.save_vote(vote);
            }
            if let Some(note) = self.log.note().filter(|note| note.len() <= NOTE_BYTES_MAX) {
                log.save_note(note.clone());
            }
        }
        log.seal()?;
        Ok(())
    }

    /// Returns the newest vote. If there were entries in a later term, that term must have had a leader, so a committed
    /// vote for that term is returned. An embedded store has no vote.
    fn vote(&self, applied: LogId) -> Option<Vote> {
        let term = self.log.highest().map_or(0, |id| id.term).max(applied.term);
        match self.log.vote() {
            Some(vote) if vote.term >= term => Some(vote),
            Some(Vote { node, .. }) => Some(Vote { term, node, committed: true }),
            None if self.ids.member == 0 => None,
            None => Some(Vote { term, node: self.ids.member, committed: true }),
        }
    }
}

/// Returns any damage found in the FORMAT and IDENTITY files.
fn labels(locked: &LockedDir, dir: &Path) -> Vec<Damage> {
    let damage = |part, name: &str, error: &DataDirError| {
        let what = match error {
            DataDirError::Damaged { what, .. } => what.clone(),
            other => other.to_string(),
        };
        Damage { part, path: dir.join(name), bytes: None, what }
    };
    let format = locked.format.as_ref().err().map(|error| damage(Part::Format, "FORMAT", error));
    let ids = locked.ids.as_ref().err().map(|error| damage(Part::Identity, "IDENTITY", error));
    format.into_iter().chain(ids).collect()
}

/// Reads a small file. Returns nothing if it is too large, not a file, or unreadable.
fn small_file(path: &Path) -> Vec<u8> {
    let is_small = |found: std::fs::Metadata| found.is_file() && found.len() <= data_dir::SMALL_MAX;
    let read = || std::fs::read(path).unwrap_or_default();
    if std::fs::metadata(path).is_ok_and(is_small) { read() } else { Vec::new() }
}

/// Returns the ids from the IDENTITY file, tolerating a single flipped bit.
fn ids(locked: &LockedDir, dir: &Path) -> Result<Ids, RepairError> {
    let path = dir.join("IDENTITY");
    match &locked.ids {
        Ok(ids) => Ok(*ids),
        Err(_) => locked::ids_but_for_a_bit(&small_file(&path)).ok_or_else(|| {
            let what = format!(
                "{} is unreadable and holds the only copy of this member's IDs. The cluster and member IDs \
                 are derived from --initial-advertise-peer-urls and --initial-cluster-token: start bramble \
                 once with the same flags and an empty --data-dir, copy the IDENTITY file that it creates \
                 to this path, and repair again. The next start then needs --force-new-cluster, because the \
                 membership does not know that file",
                path.display()
            );
            RepairError::Hopeless { what }
        }),
    }
}

/// Reports damage if the log and the engine are each intact but do not match, which means that one of them is missing
/// files.
fn disagreement(log: &Salvage, engine: &EngineReport, dir: &Path) -> Option<Damage> {
    let (applied, _) = engine.readable.meta.filter(|_| engine.damages.is_empty())?;
    let damage =
        |part, name, what: &str| Damage { part, path: dir.join(name), bytes: None, what: what.to_owned() };
    if applied.is_some() && log.is_empty() && log.damage().is_none() {
        return Some(damage(Part::Log, "log", LOST_LOG));
    }

    let gone = log.purged().map(|id| id.index) > applied.map(|id| id.index);
    gone.then(|| {
        damage(
            Part::Engine,
            "engine",
            "the log starts after the engine's last entry: engine files are missing or stale",
        )
    })
}

fn log_damage(fatal: &Fatal, dir: &Path) -> Damage {
    let part = Part::Log;
    match fatal {
        Fatal::Damaged { path, offset, end, what } => {
            let bytes = (*end > 0).then_some((*offset, *end));
            Damage { part, path: path.clone(), bytes, what: what.clone() }
        }
        Fatal::Io { path, .. } => Damage { part, path: path.clone(), bytes: None, what: fatal.to_string() },
        other => Damage { part, path: dir.join("log"), bytes: None, what: other.to_string() },
    }
}

/// Chooses the source of the new state and determines what is lost.
fn plan(log: &Salvage, found: &EngineReport) -> Result<Findings, RepairError> {
    let engine = &found.readable;
    let applied = engine.meta.and_then(|(applied, _)| applied);
    let highest = log.highest().map(|id| id.index).max(applied.map(|id| id.index));
    let all = log.follow(None);
    let reaches = all.as_ref().map(|range| *range.end());
    let whole = found.damages.is_empty() && (applied.is_some() || log.highest().is_none());

    // The last entry reachable by replaying the log on top of the engine's rows.
    let with_engine = log.follow(applied).map(|range| *range.end()).max(applied.map(|id| id.index));
    let source = match () {
        () if whole => RepairSource::Engine,
        () if reaches.is_some() && reaches >= with_engine => RepairSource::Log,
        () if applied.is_some() => RepairSource::Rows,
        () if all.is_some() => RepairSource::Log,
        () => return Err(hopeless(log, engine)),
    };

    let base = if source == RepairSource::Log { None } else { applied };
    let replay = log.follow(base);
    let last = replay.as_ref().map(|range| *range.end()).max(base.map(|id| id.index));
    let lost_first = last.map_or(0, |last| last + 1);
    let entries =
        highest.filter(|highest| last.is_none_or(|last| last < *highest)).map(|highest| lost_first..=highest);
    let maybe_more = log.damage().is_some() && !log.ends_whole() || log.is_empty() && applied.is_some();
    let mut loss = Loss { maybe_more, entries, ..Loss::default() };
    if source == RepairSource::Rows {
        loss.holes = engine.holes.clone();
        loss.tables = engine.lost.clone();
        loss.list = found.relisted;
    }
    Ok(Findings { damages: Vec::new(), source, engine: engine.meta, replay, loss })
}

fn apply_entries(
    log: &Salvage,
    writer: &mut Writer<Rocks>,
    replay: &RangeInclusive<u64>,
) -> Result<(), RepairError> {
    // Discard the replies: they are not needed, and the reply to a single delete can exceed the available memory.
    writer.keep_answers(0);
    writer.keep_changes(0);
    let mut next = *replay.start();
    while next <= *replay.end() {
        let mut entries = log.entries_from(next)?;
        entries.retain(|entry| entry.id.index <= *replay.end());
        let Some(last) = entries.last() else {
            return Err(Fatal::Inconsistent(format!("log entry {next} disappeared during the repair")).into());
        };
        let behind = last.id.index + 1;
        writer.apply(&entries)?;
        next = behind;
    }
    Ok(())
}

fn hopeless(log: &Salvage, engine: &Readable) -> RepairError {
    let first = log.first().map_or("has no entries".into(), |first| format!("starts at entry {first}"));
    let what = match engine.meta {
        None => format!("the engine's metadata cannot be read, and the log {first}"),
        Some(_) => format!("the engine is empty or missing, and the log {first}"),
    };
    RepairError::Hopeless { what }
}
