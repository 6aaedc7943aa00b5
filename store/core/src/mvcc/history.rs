//! Finds the version of a key at a revision, and the record of a version.
//!
//! ```text
//!   k  a ─▶ 9.0            the newest version of each live key
//!   o  a ─▶ 7.0  4.0       replaced versions, newest first, and tombstones
//!      b ─▶ 8.0t 5.0
//! ```
//! Finding the newest version requires one lookup, and a scan at the newest revision reads only the live keys, however
//! long their history is. A read at an older revision searches the live-keys table first, then the older-versions
//! table.
use bytes::Bytes;

use crate::codec::rows::{self, VersionRow};
use crate::codec::{into_key_value, peek_key_value};
use crate::engine::{Bounded, Cursor, Family, Read, Span};
use crate::error::Fatal;
use crate::types::{KeyValue, Revision};

/// One version of a key, without its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Version {
    /// The revision that wrote this version.
    pub(crate) at: Revision,
    /// The decoded value of the version row.
    pub(crate) row: VersionRow,
}

impl Version {
    pub(crate) fn is_live(&self) -> bool {
        self.row.version > 0
    }

    /// Returns the record without its value.
    pub(crate) fn without_value(&self, key: Bytes) -> KeyValue {
        KeyValue {
            key,
            create_revision: self.row.create,
            mod_revision: self.at.main,
            version: self.row.version,
            value: Bytes::new(),
            lease: self.row.lease,
        }
    }
}

/// The parts of a history row that can be read without copying.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HistoryRow<'a> {
    pub(crate) at: Revision,
    pub(crate) tombstone: bool,
    pub(crate) key: &'a [u8],
    version: i64,
    /// The encoded record.
    pub(crate) record: &'a [u8],
}

impl<'a> HistoryRow<'a> {
    /// Returns the current row of a cursor over `rev`.
    pub(crate) fn at(cursor: &'a impl Cursor) -> Result<Option<Self>, Fatal> {
        let Some((row, record)) = cursor.row() else { return Ok(None) };
        let unreadable = || Fatal::Inconsistent(format!("cannot decode history row {row:02x?}"));
        let (at, tombstone) = rows::parse_rev_row(row).ok_or_else(unreadable)?;
        let (key, version) = peek_key_value(record).ok_or_else(unreadable)?;
        Ok(Some(HistoryRow { at, tombstone, key, version, record }))
    }

    /// Returns the row's effect on the number of live keys.
    pub(crate) fn growth(&self) -> i64 {
        if self.tombstone { -1 } else { i64::from(self.version == 1) }
    }
}

/// A cursor over the older versions of one key, newest first. Callers should not advance it further than necessary,
/// because the oldest version is followed by the deletion markers of erased versions.
pub(crate) struct OlderVersions<C>(Bounded<C>);

impl<C: Cursor> OlderVersions<C> {
    /// Returns the older versions of `key` at or below `at`.
    pub(crate) fn at_or_below<'a, R>(read: &'a R, key: &[u8], at: Revision) -> Result<Self, Fatal>
    where
        R: Read<Cursor<'a> = C> + 'a,
    {
        let span = Span::new(Family::Idx, rows::older_row(key, at), rows::behind(&rows::older_of(key)));
        Ok(OlderVersions(read.scan(span)?))
    }

    /// Returns the current version.
    pub(crate) fn here(&self) -> Result<Option<Version>, Fatal> {
        self.0.row().map(|(row, value)| older_from(row, value)).transpose()
    }

    /// Moves to the next older version.
    pub(crate) fn step(&mut self) -> Result<(), Fatal> {
        self.0.next()
    }
}

/// Returns the version of `key` that was superseded by the write at `at`, even if that version is a tombstone. Searches
/// no further back than main revision `since`.
pub(crate) fn predecessor<R: Read>(
    read: &R,
    key: &[u8],
    at: Revision,
    since: i64,
) -> Result<Option<Version>, Fatal> {
    let behind = |at| [&rows::older_row(key, at)[..], b"\0"].concat();
    let span = Span::new(Family::Idx, behind(at), behind(Revision { main: since, sub: 0 }));
    OlderVersions(read.scan(span)?).here()
}

pub(super) fn damaged(row: &[u8]) -> Fatal {
    Fatal::Inconsistent(format!("cannot decode version row {row:02x?}"))
}

/// Decodes the row of an older version.
pub(crate) fn older_from(row: &[u8], value: &[u8]) -> Result<Version, Fatal> {
    let (_, at) = rows::split_older_row(row).ok_or_else(|| damaged(row))?;
    Ok(Version { at, row: VersionRow::decode(value).ok_or_else(|| damaged(row))? })
}

/// Decodes the row of a live key.
pub(crate) fn newest_from(row: &[u8], value: &[u8]) -> Result<Version, Fatal> {
    let (at, row) = rows::decode_newest(value).ok_or_else(|| damaged(row))?;
    Ok(Version { at, row })
}

/// Returns the newest version of a key, if the key exists now.
pub(crate) fn newest_version<R: Read>(read: &R, key: &[u8]) -> Result<Option<Version>, Fatal> {
    let row = rows::newest_row(key);
    read.get(Family::Idx, &row)?.map(|value| newest_from(&row, &value)).transpose()
}

/// Returns the newest version of a key, if the key exists now and was last written at or below main revision `main`.
fn unreplaced_at<R: Read>(read: &R, key: &[u8], main: i64) -> Result<Option<Version>, Fatal> {
    Ok(newest_version(read, key)?.filter(|newest| newest.at.main <= main))
}

/// Returns the newest superseded version of a key at or below main revision `main`, unless that version is a tombstone.
pub(crate) fn older_version<R: Read>(read: &R, key: &[u8], main: i64) -> Result<Option<Version>, Fatal> {
    let older = OlderVersions::at_or_below(read, key, Revision { main, sub: i64::MAX })?;
    Ok(older.here()?.filter(Version::is_live))
}

/// Returns the newest version of a key at or below main revision `main`, unless that version is a tombstone.
pub(crate) fn live_version<R: Read>(read: &R, key: &[u8], main: i64) -> Result<Option<Version>, Fatal> {
    match unreplaced_at(read, key, main)? {
        Some(newest) => Ok(Some(newest)),
        None => older_version(read, key, main),
    }
}

/// Returns the record of a live version, with its value.
pub(crate) fn record<R: Read>(read: &R, version: &Version) -> Result<KeyValue, Fatal> {
    record_from(version, read.get_records(&[rows::record_row(version.at)])?.pop().flatten())
}

/// Returns the records of several live versions, in the same order.
pub(crate) fn records<'a, R: Read>(
    read: &R,
    versions: impl Iterator<Item = &'a Version> + Clone,
) -> Result<Vec<KeyValue>, Fatal> {
    let names: Vec<_> = versions.clone().map(|version| rows::record_row(version.at)).collect();
    let found = read.get_records(&names)?;
    versions.zip(found).map(|(version, bytes)| record_from(version, bytes)).collect()
}

fn record_from(version: &Version, bytes: Option<Bytes>) -> Result<KeyValue, Fatal> {
    bytes.and_then(into_key_value).ok_or_else(|| no_record(version.at))
}

pub(super) fn no_record(at: Revision) -> Fatal {
    Fatal::Inconsistent(format!("revision {}.{} has a version row but no record", at.main, at.sub))
}
