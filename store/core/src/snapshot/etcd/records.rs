//! Imports the history. Each record in etcd's `key` bucket becomes a row of `rev` and a version row.
//!
//! Above the compaction revision, the versions of a key must be consecutive, because counts, deletes and the next put
//! rely on that.
use bytes::Bytes;

use super::{ImportError, KEY};
use crate::codec::decode_key_value;
use crate::codec::rows::{VersionRow, parse_etcd_name, rev_row};
use crate::engine::bulk::Bulk;
use crate::engine::{Engine, InOrder};
use crate::types::{KeyValue, Revision};

/// The records that were imported so far.
#[derive(Debug)]
pub(in crate::snapshot) struct Records {
    /// At or below this revision, the versions of a key need not be consecutive.
    floor: i64,
    last: Option<Revision>,
    count: u64,
}

impl Records {
    /// Starts an import into a state whose compaction revision is or will be `floor`.
    pub(in crate::snapshot) fn above(floor: i64) -> Records {
        Records { floor, last: None, count: 0 }
    }

    /// Returns the newest main revision; 0 = there is none.
    pub(super) fn last(&self) -> i64 {
        self.last.map_or(0, |last| last.main)
    }

    /// Returns the number of imported records.
    pub(in crate::snapshot) fn count(&self) -> u64 {
        self.count
    }

    /// Imports the next record, given its key in etcd's database.
    pub(super) fn copy<E: Engine>(
        &mut self,
        name: &[u8],
        record: &[u8],
        out: &mut Bulk<'_, E>,
        history: &mut dyn InOrder,
    ) -> Result<(), ImportError> {
        let (at, tombstone) = parse_etcd_name(name)
            .ok_or_else(|| ImportError::content(KEY, format!("invalid revision {}", name.escape_ascii())))?;
        self.copy_at(at, tombstone, Bytes::copy_from_slice(record), out, history)
    }

    /// Imports the next record.
    pub(in crate::snapshot) fn copy_at<E: Engine>(
        &mut self,
        at: Revision,
        tombstone: bool,
        record: Bytes,
        out: &mut Bulk<'_, E>,
        history: &mut dyn InOrder,
    ) -> Result<(), ImportError> {
        let wrong =
            |what: &str| ImportError::content(KEY, format!("revision {}.{}: {what}", at.main, at.sub));
        if at.main < 1 || self.last.is_some_and(|last| at <= last) {
            return Err(wrong("duplicate or out of order"));
        }

        self.last = Some(at);
        // A revision with no changes, as written by `etcdutl snapshot restore --bump-revision`.
        if record.is_empty() {
            return Ok(());
        }

        let kv = decode_key_value(&record).filter(|kv| !kv.key.is_empty());
        let kv = kv.ok_or_else(|| wrong("cannot decode the record"))?;
        let version = if tombstone {
            VersionRow::TOMBSTONE
        } else {
            version_of(&kv, at).ok_or_else(|| wrong("the record's revisions and version are inconsistent"))?
        };

        let replaced = out.put_version(&kv.key, at, &version)?;
        if at.main > self.floor && !follows(&version, replaced, at) {
            let key = kv.key.escape_ascii();
            let Revision { main, sub } = at;
            let what =
                format!("key {key}, revision {main}.{sub}: inconsistent with the key's previous version");
            return Err(ImportError::content(KEY, what));
        }

        history.put(&rev_row(at, tombstone), &record)?;
        self.count += 1;
        Ok(())
    }
}

/// Returns whether a version may follow the preceding live version.
fn follows(version: &VersionRow, replaced: Option<VersionRow>, at: Revision) -> bool {
    match (version.version, replaced) {
        (0, replaced) => replaced.is_some(),
        (number, None) => number == 1 && version.create == at.main,
        (number, Some(replaced)) => number == replaced.version + 1 && version.create == replaced.create,
    }
}

/// Returns the version row for a put at this revision, or `None` if the record is inconsistent.
pub(in crate::snapshot) fn version_of(kv: &KeyValue, at: Revision) -> Option<VersionRow> {
    let KeyValue { create_revision: create, mod_revision, version, lease, .. } = *kv;
    let numbers = 1..=at.main;
    let possible = mod_revision == at.main && numbers.contains(&create) && numbers.contains(&version);
    possible.then_some(VersionRow { create, version, lease })
}
