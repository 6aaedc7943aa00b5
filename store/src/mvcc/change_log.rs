//! Collects the changes that a group of entries reports to its caller, within a limit of memory.
use bytes::Bytes;

use crate::types::{ChangedKey, Changes, EventKind};

/// A main revision whose changes were too many to report. The history has them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct OmittedChanges {
    /// The main revision.
    pub main: i64,
    /// The key of its first change.
    pub first_key: Bytes,
    /// Bytes of the keys and values that it put.
    pub put_bytes: u64,
    /// Bytes of the keys that it deleted.
    pub deleted_bytes: u64,
}

/// The changes of a group of entries.
#[derive(Debug)]
pub(crate) struct ChangeLog {
    /// Bytes that further changes may take.
    left: usize,
    pub(crate) kept: Vec<Changes>,
    pub(crate) omitted: Vec<OmittedChanges>,
}

impl ChangeLog {
    pub(crate) fn within(bytes: usize) -> ChangeLog {
        ChangeLog { left: bytes, kept: Vec::new(), omitted: Vec::new() }
    }

    /// Adds the next change, which takes `bytes` besides the memory of the entries. If it does not fit, its whole
    /// revision and all later ones are omitted.
    pub(super) fn push(&mut self, main: i64, change: ChangedKey, bytes: usize) {
        if let Some(omitted) = self.omitted.last_mut().filter(|omitted| omitted.main == main) {
            return omitted.count(&change);
        }
        match self.kept.last_mut().filter(|last| last.main == main) {
            Some(last) => last.changes.push(change),
            None => self.kept.push(Changes { main, changes: vec![change] }),
        }
        if let Some(left) = self.left.checked_sub(bytes) {
            self.left = left;
        } else if let Some(Changes { changes, .. }) = self.kept.pop() {
            self.left = 0;
            let first_key = Bytes::copy_from_slice(&changes[0].kv.key);
            let mut omitted = OmittedChanges { main, first_key, ..OmittedChanges::default() };
            changes.iter().for_each(|change| omitted.count(change));
            self.omitted.push(omitted);
        }
    }
}

impl OmittedChanges {
    fn count(&mut self, ChangedKey { kind, kv, .. }: &ChangedKey) {
        match kind {
            EventKind::Put => self.put_bytes += (kv.key.len() + kv.value.len()) as u64,
            EventKind::Delete => self.deleted_bytes += kv.key.len() as u64,
        }
    }
}
