//! Imports etcd's database into an empty engine.
//!
//! ```text
//!   meta, auth, users, roles, leases ─► rows of idx
//!   key, in order of revisions       ─► rev, and version rows (k, o), which are checked
//!   live keys                        ─► the keys attached to leases (a)
//!   metadata                         ─► last: without them the state does not open
//! ```
//! The input is untrusted: the import rejects anything that etcd could not have written, so an imported state satisfies
//! the same invariants as any other. Data specific to the old cluster (members, alarms, versions) is omitted and
//! reported. Leases are reset to their full TTL, as after a leader change.
use super::records::Records;
use super::tables::{Auth, Meta};
use super::{
    ALARM, AUTH, CLUSTER, CLUSTER_VERSION, IDENTITY, KEY, LEASE, MEMBERS, MEMBERS_REMOVED, META, ROLES,
    USERS, tables,
};
use crate::codec::decode_alarm;
use crate::codec::rows::table;
use crate::engine::bulk::Bulk;
use crate::engine::staged::Staged;
use crate::engine::{Engine, Family};
use crate::error::Fatal;
use crate::mvcc::Progress;
use crate::snapshot::Source;
use crate::snapshot::bbolt::{Bbolt, BboltError, Bucket};
use crate::state_meta::StateMeta;
use crate::types::{AlarmKind, LogId};

/// The log ID of a virtual entry that represents the whole imported state. The new log continues after this entry.
pub(crate) const BASE_LOG_ID: LogId = LogId { term: 0, index: 0 };

/// The reason why a database cannot be imported.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the names of the fields suffice")]
pub enum ImportError {
    /// The file is damaged, or not a database.
    #[error(transparent)]
    Bbolt(#[from] BboltError),
    /// The file is a database with content that etcd could not have written.
    #[error("{bucket}: {what}")]
    Content {
        /// The bucket with that content.
        bucket: &'static str,
        what: String,
    },
    /// The engine failed.
    #[error("{0}")]
    Fatal(#[from] Fatal),
}

impl ImportError {
    pub(in crate::snapshot) fn content(bucket: &'static str, what: impl Into<String>) -> ImportError {
        ImportError::Content { bucket, what: what.into() }
    }
}

/// Options of an import.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Given {
    /// Increases the revision by this amount and compacts all earlier history. This forces watchers of the old cluster
    /// to restart, and ensures that no revision is reused for different data. If 0, revisions and history are
    /// preserved.
    pub raise: i64,
}

impl Given {
    /// Adds to the bump, unless revisions are kept.
    #[must_use]
    pub fn increased_by(self, revisions: i64) -> Given {
        match self.raise {
            0 => self,
            raise => Given { raise: raise.saturating_add(revisions.max(0)) },
        }
    }
}

/// The result of an import.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Imported {
    /// The newest revision in the file.
    pub file_revision: i64,
    /// The newest revision of the new state.
    pub revision: i64,
    /// The compaction revision of the new state; -1 = never compacted.
    pub compacted: i64,
    /// Number of keys at the newest revision.
    pub keys: u64,
    /// Number of key versions, including tombstones.
    pub versions: u64,
    /// Number of leases.
    pub leases: u64,
    /// Number of users.
    pub users: u64,
    /// Number of roles.
    pub roles: u64,
    /// Whether authentication is enabled.
    pub auth_enabled: bool,
    /// Number of etcd log entries that were replayed on top of the file's content.
    pub replayed: u64,
    /// Content of the file that was not imported.
    pub left_out: LeftOut,
}

/// The information about etcd's log that the file contains.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::snapshot) struct OldLog {
    /// The index of the last entry that was applied to the database; 0 = none.
    pub(in crate::snapshot) held: u64,
    /// The ids of the cluster's members as of that entry; 0 = an unreadable id.
    pub(in crate::snapshot) members: Vec<u64>,
}

/// Content that is specific to the old cluster, or unknown to this version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeftOut {
    /// Raised alarms, with the ids of their members.
    pub alarms: Vec<(u64, AlarmKind)>,
    /// Number of members, removed ones included.
    pub members: u64,
    /// The version of the old cluster.
    pub cluster_version: Option<String>,
    /// The names of unknown buckets.
    pub buckets: Vec<String>,
}

/// Builds the state of `file` in `engine`, which must be empty.
///
/// # Errors
/// [`ImportError`]. The engine must not be used afterwards.
pub fn import<S: Source, E: Engine>(
    file: Bbolt<S>,
    engine: &E,
    given: Given,
) -> Result<Imported, ImportError> {
    read(file, engine, given).map(|(imported, _)| imported)
}

/// Like [`import`], but also returns the data needed to replay etcd's log.
pub(in crate::snapshot) fn read<S: Source, E: Engine>(
    mut file: Bbolt<S>,
    engine: &E,
    given: Given,
) -> Result<(Imported, OldLog), ImportError> {
    let buckets = file.buckets()?;
    let bucket = |name: &str| buckets.iter().find(|bucket| bucket.name == name.as_bytes());
    let key = bucket(KEY).ok_or_else(|| ImportError::content(KEY, "the bucket is missing"))?;
    let mut old = OldLog::default();
    let left_out = left_out(&mut file, &buckets, &mut old.members)?;
    let mut done = Imported { left_out, ..Imported::default() };
    let mut meta = Meta::default();
    let mut auth = Auth::default();
    each(&mut file, bucket(META), |name, value| meta.note(name, value))?;
    each(&mut file, bucket(AUTH), |name, value| auth.note(name, value))?;

    let mut out = Bulk::into(engine);
    each(&mut file, bucket(ROLES), |name, value| {
        done.roles += 1;
        tables::role(name, value)?;
        Ok(out.put(Family::Idx, tables::row(table::ROLES, name), value.to_vec())?)
    })?;
    each(&mut file, bucket(USERS), |name, value| {
        done.users += 1;
        auth.note_user(&tables::user(name, value)?);
        Ok(out.put(Family::Idx, tables::row(table::USERS, name), value.to_vec())?)
    })?;

    auth.check()?;
    each(&mut file, bucket(LEASE), |name, value| {
        done.leases += 1;
        tables::lease(name, value)?;
        Ok(out.put(Family::Idx, tables::row(table::LEASES, name), value.to_vec())?)
    })?;

    // If the revision is bumped, the whole history is compacted.
    let mut records = Records::above(if given.raise > 0 { i64::MAX } else { meta.floor });
    engine.write_in_order(Family::Rev, |history| {
        each(&mut file, Some(key), |name, record| records.copy(name, record, &mut out, &mut *history))
    })?;
    out.write()?;
    file.check_freelist()?;
    done.file_revision = meta.floor.max(records.last()).max(1);
    done.versions = records.count();
    old.held = meta.held;
    Ok((complete(done, meta.floor, &auth, out, given)?, old))
}

/// The ids of etcd's members, each with its description in JSON.
type StoredMembers = Vec<(u64, Vec<u8>)>;

/// Reads only the member list and the index of the last etcd log entry that was applied to the database.
pub(in crate::snapshot) fn members_and_position<S: Source>(
    mut file: Bbolt<S>,
) -> Result<(StoredMembers, u64), ImportError> {
    let buckets = file.buckets()?;
    let bucket = |name: &str| buckets.iter().find(|bucket| bucket.name == name.as_bytes());
    let mut meta = Meta::default();
    let mut members = Vec::new();
    each(&mut file, bucket(META), |name, value| meta.note(name, value))?;
    each(&mut file, bucket(MEMBERS), |name, json| {
        members.push((tables::member(name), json.to_vec()));
        Ok(())
    })?;
    Ok((members, meta.held))
}

/// Completes a copied state: attaches the keys to their leases, and writes the metadata last.
pub(in crate::snapshot) fn complete<E: Engine>(
    mut done: Imported,
    floor: i64,
    auth: &Auth,
    mut out: Bulk<'_, E>,
    given: Given,
) -> Result<Imported, ImportError> {
    done.auth_enabled = auth.enabled;
    (done.revision, done.compacted) = raised(done.file_revision, floor, given.raise)?;
    done.keys = out.attach()?;
    write_meta(out.engine(), &done, auth, |_, _| ())?;
    Ok(done)
}

/// Returns the revision and the compaction revision of the new state.
pub(in crate::snapshot) fn raised(revision: i64, floor: i64, by: i64) -> Result<(i64, i64), ImportError> {
    if by <= 0 {
        return Ok((revision, floor));
    }
    match revision.checked_add(by) {
        Some(raised) => Ok((raised, raised)),
        None => {
            Err(ImportError::content(KEY, format!("revision {revision} is too high to be raised by {by}")))
        }
    }
}

fn each<S: Source>(
    file: &mut Bbolt<S>,
    bucket: Option<&Bucket>,
    each: impl FnMut(&[u8], &[u8]) -> Result<(), ImportError>,
) -> Result<(), ImportError> {
    bucket.map_or(Ok(()), |bucket| file.walk(bucket, each))
}

/// Reads the buckets that are not imported, so that the whole file is checked.
fn left_out<S: Source>(
    file: &mut Bbolt<S>,
    buckets: &[Bucket],
    members: &mut Vec<u64>,
) -> Result<LeftOut, ImportError> {
    let mut left = LeftOut::default();
    for bucket in buckets {
        let name = String::from_utf8_lossy(&bucket.name);
        match &*name {
            META | AUTH | ROLES | USERS | LEASE | KEY => {}
            IDENTITY => each(file, Some(bucket), |_, _| Ok(()))?,
            ALARM => each(file, Some(bucket), |alarm, _| {
                left.alarms.extend(decode_alarm(alarm));
                Ok(())
            })?,
            MEMBERS => each(file, Some(bucket), |name, _| {
                left.members += 1;
                members.push(tables::member(name));
                Ok(())
            })?,
            MEMBERS_REMOVED => each(file, Some(bucket), |_, _| {
                left.members += 1;
                Ok(())
            })?,
            CLUSTER => each(file, Some(bucket), |name, value| {
                if name == CLUSTER_VERSION {
                    left.cluster_version = Some(String::from_utf8_lossy(value).into_owned());
                }
                Ok(())
            })?,
            _ => {
                each(file, Some(bucket), |_, _| Ok(()))?;
                left.buckets.push(name.into_owned());
            }
        }
    }
    Ok(left)
}

/// Writes the metadata. This must be the last step, because the state cannot be opened without it. `add` may modify the
/// metadata and stage more rows.
pub(in crate::snapshot) fn write_meta<E: Engine>(
    engine: &E,
    done: &Imported,
    auth: &Auth,
    add: impl FnOnce(&mut StateMeta, &mut Staged<E::View>),
) -> Result<(), Fatal> {
    let mut rows = Staged::new(engine.view());
    let before = StateMeta::begin(&mut rows);
    let mut meta = StateMeta {
        applied: Some(BASE_LOG_ID),
        revision: done.revision,
        floor: done.compacted,
        ..before.clone()
    };

    meta.auth = auth.status();
    if done.compacted >= 0 {
        // It is unknown how far etcd's compaction had progressed, so start from the beginning.
        meta.scrub = Progress { target: done.compacted, ..Progress::NONE };
    }

    add(&mut meta, &mut rows);
    meta.stage(&mut rows, &before);
    engine.write(rows.into_batch())
}
