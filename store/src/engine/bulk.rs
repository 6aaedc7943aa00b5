//! Writes many rows into an engine in batches of bounded size, to build a new state.
use bytes::Bytes;

use super::staged::Staged;
use super::{Cursor, Engine, Family, InOrder, Read, Span};
use crate::codec::rows::{
    VersionRow, decode_newest, encode_newest, key_of_newest, lease_key_row, lease_row, newest_row, older_row,
    rev_row, table,
};
use crate::error::Fatal;
use crate::types::{LeaseId, Revision};

const BATCH_BYTES: usize = 1 << 20;

/// Collects rows for an engine. They are only certain to be there after [`Bulk::write`].
pub(crate) struct Bulk<'a, E: Engine> {
    engine: &'a E,
    rows: Staged<E::View>,
    bytes: usize,
    /// Live versions that a create follows, because the delete in between is lost.
    orphans: Vec<Revision>,
}

impl<'a, E: Engine> Bulk<'a, E> {
    pub(crate) fn into(engine: &'a E) -> Self {
        Bulk { engine, rows: Staged::new(engine.view()), bytes: 0, orphans: Vec::new() }
    }

    /// The engine that the rows go to.
    pub(crate) fn engine(&self) -> &'a E {
        self.engine
    }

    /// Adds a row, and writes the batch when it is large enough.
    pub(crate) fn put(
        &mut self,
        family: Family,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<(), Fatal> {
        let (key, value) = (key.into(), value.into());
        self.bytes += key.len() + value.len();
        self.rows.put(family, key, value);
        if self.bytes >= BATCH_BYTES { self.write() } else { Ok(()) }
    }

    /// Adds the rows of the next version of a key. The live version that it replaces becomes an older one and is
    /// returned.
    pub(crate) fn put_version(
        &mut self,
        key: &[u8],
        at: Revision,
        version: &VersionRow,
    ) -> Result<Option<VersionRow>, Fatal> {
        let newest = Bytes::from(newest_row(key));
        let found = self.rows.get(Family::Idx, &newest)?;
        let replaced =
            found.map(|value| decode_newest(&value).ok_or_else(|| unreadable(&newest))).transpose()?;
        match &replaced {
            // A compaction would never erase it, because it does not look for versions before a create.
            Some((at, _)) if version.version == 1 => self.orphans.push(*at),
            Some((at, replaced)) => self.put(Family::Idx, older_row(key, *at), replaced.encode())?,
            None => {}
        }
        if *version == VersionRow::TOMBSTONE {
            self.rows.delete(Family::Idx, newest);
            self.put(Family::Idx, older_row(key, at), version.encode())?;
        } else {
            self.put(Family::Idx, newest, encode_newest(at, version))?;
        }
        Ok(replaced.map(|(_, replaced)| replaced))
    }

    /// Writes the pending rows, then attaches all live keys to the leases that their newest versions name. Returns the
    /// number of live keys. The history must be complete.
    pub(crate) fn attach(&mut self) -> Result<u64, Fatal> {
        for at in std::mem::take(&mut self.orphans) {
            self.rows.delete(Family::Rev, rev_row(at, false));
        }
        self.write()?;
        let view = self.engine.view();
        let mut cursor = view.scan(Span::prefix(&[table::KEYS]))?;
        let mut live = 0;
        while let Some((row, value)) = cursor.row() {
            let Some(key) = key_of_newest(row) else { break };
            let lease = decode_newest(value).ok_or_else(|| unreadable(row))?.1.lease;
            live += 1;
            // A key whose lease no longer exists stays until it is deleted.
            if lease != LeaseId::NONE && view.get(Family::Idx, &lease_row(lease))?.is_some() {
                self.put(Family::Idx, lease_key_row(lease, key), Bytes::new())?;
            }
            cursor.next()?;
        }
        self.write()?;
        Ok(live)
    }

    /// Writes the pending rows.
    pub(crate) fn write(&mut self) -> Result<(), Fatal> {
        self.bytes = 0;
        let rows = std::mem::replace(&mut self.rows, Staged::new(self.engine.view()));
        self.engine.write(rows.into_batch())?;
        // The view taken above is from before the batch, and later look-ups must see the rows of the batch.
        self.rows = Staged::new(self.engine.view());
        Ok(())
    }
}

/// Adds rows to one family through a [`Bulk`].
pub(crate) struct FamilyRows<'a, E: Engine>(pub(crate) Family, pub(crate) Bulk<'a, E>);

impl<E: Engine> InOrder for FamilyRows<'_, E> {
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), Fatal> {
        self.1.put(self.0, Bytes::copy_from_slice(key), Bytes::copy_from_slice(value))
    }
}

fn unreadable(row: &[u8]) -> Fatal {
    Fatal::Inconsistent(format!("version row {row:02x?} cannot be read"))
}
