//! Loads only the newest state of an image into an empty database, for a restore that compacts the whole history.
//!
//! ```text
//!   TABLE                ─► rows of idx
//!   KEYS, in parts       ─► newest versions (k), count buckets (f), keys on leases (a), and a hash for each record
//!   HISTORY, in parts    ─► records (rev) of those versions; other records were replaced, and are only verified
//! ```
//! The image is divided into parts that are read, verified and written in parallel. Their rows are already in table
//! order, so the database needs no lookups and no sorting.
use std::collections::BTreeSet;
use std::hash::{BuildHasher, Hasher, RandomState};

use bytes::Bytes;

use super::load::{copy_row, imported_totals};
use super::read::{BlockRun, ReaderState};
use super::{Image, ImageLoadError, Item, Table, kind};
use crate::codec::peek_numbers;
use crate::codec::rows::{VersionRow, encode_newest_onto, lease_key_row, newest_row, rev_row};
use crate::engine::bulk::Bulk;
use crate::engine::rocks::Rocks;
use crate::engine::rocks::table_writer::{TableWriter, workers};
use crate::engine::{Family, InOrder};
use crate::error::Fatal;
use crate::mvcc::count_buckets::CountBucket;
use crate::snapshot::Source;
use crate::snapshot::etcd::import::{raised, write_meta};
use crate::snapshot::etcd::records::version_of;
use crate::snapshot::etcd::tables::Auth;
use crate::snapshot::etcd::{Given, ImportError, Imported};
use crate::state_meta::stage_buckets_revision;
use crate::types::{LeaseId, Revision};

/// What the KEYS blocks say about a record: its revision, and a keyed hash of its key and numeric fields. The hash is
/// keyed with a random secret, so a forged file cannot contain a different record with the same hash.
struct Newest {
    at: Revision,
    proof: u64,
}

/// The elements that have not been consumed yet, with one list per part of the KEYS blocks. Each list is in revision
/// order.
struct Lists<'a>(Vec<&'a [Newest]>);

impl<'a> Lists<'a> {
    fn from(parts: &'a [Vec<Newest>], at: Revision) -> Lists<'a> {
        let behind = |part: &'a Vec<Newest>| &part[part.partition_point(|newest| newest.at < at)..];
        Lists(parts.iter().map(behind).collect())
    }

    /// Returns the element for a revision. Must be called with ascending revisions. Elements that are skipped have no
    /// matching record.
    fn take(&mut self, at: Revision) -> Option<&'a Newest> {
        self.0.iter_mut().find_map(|list| {
            *list = &list[list.iter().take_while(|newest| newest.at < at).count()..];
            let (first, rest) = list.split_first().filter(|(first, _)| first.at == at)?;
            *list = rest;
            Some(first)
        })
    }
}

/// The result of loading a part of KEYS, excluding its rows.
struct NewestKeys {
    newest: Vec<Newest>,
    buckets: Vec<CountBucket>,
    on_leases: Vec<(LeaseId, Bytes)>,
    seen: ReaderState,
}

/// Builds the newest state of an image in `engine`, which must be empty, and bumps the revision. Leases are reset to
/// their full TTL.
///
/// # Errors
/// [`ImageLoadError`]. The engine must not be used afterwards.
pub(super) fn load_newest<S: Source + Sync>(
    image: &Image<S>,
    engine: &Rocks,
    given: Given,
) -> Result<Imported, ImageLoadError> {
    let head = image.head();
    let proofs = RandomState::new();
    let (auth, leases, mut seen) = tables(image, engine)?;
    let parts = image.block_runs(kind::KEYS, workers());
    let write = |part, out: &mut TableWriter<'_>| keys(image, part, &leases, &proofs, out);
    let (parts, tables) = engine.write_parts(Family::Idx, parts, write, || Ok(()))?;
    let mut newest = Vec::new();
    let mut behind = Vec::new();
    let mut buckets = Vec::new();
    let mut on_leases = Vec::new();

    for part in parts {
        newest.push(part.newest);
        behind.push(part.seen);
        buckets.extend(part.buckets);
        on_leases.extend(part.on_leases);
    }

    let keys = newest.iter().map(Vec::len).sum();
    if keys == 0 {
        buckets.push(CountBucket::at(Bytes::new()));
    }

    let parts = image.block_runs(kind::HISTORY, workers());
    let write = |part, out: &mut TableWriter<'_>| records(image, part, &newest, &proofs, out);
    // Ingest the key table files while the history is being processed, to overlap I/O with CPU work.
    let take_keys = || {
        engine.ingest(tables)?;
        Ok(besides(engine, buckets, on_leases)?)
    };

    let (parts, tables) = engine.write_parts(Family::Rev, parts, write, take_keys)?;
    engine.ingest(tables)?;
    let mut found = 0;
    for (here, part) in parts {
        found += here;
        seen = seen.and(part);
    }

    image.check_end(behind.into_iter().fold(seen, ReaderState::and))?;
    if found != keys {
        return Err(ImportError::content("keys", "a key has no record, or the record of another key").into());
    }

    let (revision, compacted) = raised(head.revision, head.compacted, given.raise)?;
    let done = Imported {
        revision,
        compacted,
        keys: keys as u64,
        auth_enabled: auth.enabled,
        ..imported_totals(head, &image.ended().totals)
    };

    write_meta(engine, &done, &auth, |meta, rows| {
        // Nothing has to be erased, and the count buckets are complete.
        meta.scrub.next = Revision { main: done.compacted + 1, sub: 0 };
        stage_buckets_revision(rows, done.revision);
    })?;
    Ok(done)
}

/// Writes the count buckets, and the rows that attach keys to leases.
fn besides(engine: &Rocks, buckets: Vec<CountBucket>, on_leases: Vec<(LeaseId, Bytes)>) -> Result<(), Fatal> {
    let mut out = Bulk::into(engine);
    for bucket in buckets {
        let (row, value) = bucket.row();
        out.put(Family::Idx, row, value)?;
    }
    for (lease, key) in on_leases {
        out.put(Family::Idx, lease_key_row(lease, &key), Bytes::new())?;
    }
    out.write()
}

/// Copies leases, users and roles. Returns the ids of the leases.
fn tables<S: Source>(
    image: &Image<S>,
    engine: &Rocks,
) -> Result<(Auth, BTreeSet<LeaseId>, ReaderState), ImageLoadError> {
    let mut auth = Auth::recorded(image.head().auth);
    let mut leases = BTreeSet::new();
    let mut out = Bulk::into(engine);
    let seen = image.walk_run(image.beginning(), &mut |item| match item {
        Item::Row { table, name, value } => {
            if let (Table::Leases, Ok(id)) = (table, <[u8; 8]>::try_from(&name[..])) {
                leases.insert(LeaseId(i64::from_be_bytes(id)));
            }
            copy_row(table, &name, value, &mut auth, &mut out)
        }
        Item::Record { .. } | Item::Key { .. } => Ok(()),
    })?;

    auth.check()?;
    out.write()?;
    Ok((auth, leases, seen))
}

/// Writes the newest-version rows for one run of KEYS blocks.
fn keys<S: Source>(
    image: &Image<S>,
    part: BlockRun,
    leases: &BTreeSet<LeaseId>,
    proofs: &RandomState,
    out: &mut TableWriter<'_>,
) -> Result<NewestKeys, ImageLoadError> {
    let mut newest = Vec::new();
    let mut buckets = Vec::new();
    let mut on_leases = Vec::new();
    let mut row = newest_row(b"");
    let mut value = Vec::new();
    let prefix = row.len();

    // The first bucket starts at the empty key.
    let mut bucket = part.is_first().then(|| CountBucket::at(Bytes::new()));
    let seen = image.walk_run(part, &mut |item| {
        let Item::Key { key, at, create_revision, version, lease } = item else { return Ok(()) };
        let version = VersionRow { create: create_revision, version, lease };
        // The buffers are reused for all rows.
        row.truncate(prefix);
        row.extend_from_slice(&key);
        value.clear();
        encode_newest_onto(&mut value, at, &version);
        out.put(&row, &value)?;
        newest.push(Newest { at, proof: proof(proofs, &key, &version) });
        buckets.extend(bucket.get_or_insert_with(|| CountBucket::at(key.clone())).take(&key));

        // If a key's lease no longer exists, the key is kept until it is explicitly deleted.
        if lease != LeaseId::NONE && leases.contains(&lease) {
            on_leases.push((lease, key));
        }
        Ok::<_, ImageLoadError>(())
    })?;

    buckets.extend(bucket);
    newest.sort_unstable_by_key(|newest| newest.at);
    Ok(NewestKeys { newest, buckets, on_leases, seen })
}

/// Processes one run of HISTORY blocks, writing only the newest record of each key. Returns the number of records
/// written.
fn records<S: Source>(
    image: &Image<S>,
    part: BlockRun,
    newest: &[Vec<Newest>],
    proofs: &RandomState,
    out: &mut TableWriter<'_>,
) -> Result<(usize, ReaderState), ImageLoadError> {
    let mut lists = None;
    let mut found = 0;
    let seen = image.walk_run(part, &mut |item| {
        let Item::Record { at, tombstone, record } = item else { return Ok(()) };
        let wrong =
            |what: &str| ImportError::content("key", format!("revision {}.{}: {what}", at.main, at.sub));
        let read = peek_numbers(&record).filter(|(key, _)| !(*key).is_empty());
        let (key, kv) = read.ok_or_else(|| wrong("cannot decode the record"))?;
        if tombstone {
            return Ok(());
        }

        let version = version_of(&kv, at)
            .ok_or_else(|| wrong("the record's revisions and version are inconsistent"))?;
        let lists = lists.get_or_insert_with(|| Lists::from(newest, at));
        if let Some(listed) = lists.take(at) {
            if listed.proof != proof(proofs, key, &version) {
                return Err(wrong("the record does not match the list of keys").into());
            }
            out.put(&rev_row(at, false), &record)?;
            found += 1;
        }
        Ok::<_, ImageLoadError>(())
    })?;
    Ok((found, seen))
}

fn proof(proofs: &RandomState, key: &[u8], version: &VersionRow) -> u64 {
    let mut numbers = [0; 24];
    for (number, bytes) in
        [version.create, version.version, version.lease.0].iter().zip(numbers.chunks_mut(8))
    {
        bytes.copy_from_slice(&number.to_be_bytes());
    }
    let mut hasher = proofs.build_hasher();
    hasher.write(&numbers);
    hasher.write(key);
    hasher.finish()
}
