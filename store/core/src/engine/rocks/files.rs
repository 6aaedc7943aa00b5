//! Access to RocksDB's files during a repair. A repair works on a staged copy and leaves the originals unchanged.
//!
//! RocksDB never modifies a table file once it is written, so tables are hard-linked; the few other files are copied.
//! Changes to the staged copy, such as RocksDB's own cleanup, do not affect the originals.
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use rocksdb::{ColumnFamilyDescriptor, DB};

use super::database::{Database, Folder};
use super::{
    BlockCaches, Family, IDX, MIB, REV, RecordCache, Rocks, database_options, family_options, fatal,
    fatal_in, manifest,
};
use crate::disk::{Disk, real::RealDisk};
use crate::engine::Profile;
use crate::engine::home::is_dispensable_file;
use crate::error::Fatal;

/// Links or copies the engine's files from `from` into the new directory `to`, durably.
///
/// # Errors
/// `Fatal::Io`.
pub fn stage(from: &Path, to: &Path) -> Result<(), Fatal> {
    stage_with(from, to, |old, new| fs::hard_link(old, new))
}

/// Like [`stage`], for a copy that does not outlive the original. Its tables take no space on another file system.
pub(crate) fn stage_briefly(from: &Path, to: &Path) -> Result<(), Fatal> {
    stage_with(from, to, |old, new| {
        fs::hard_link(old, new).or_else(|_| symlink(std::path::absolute(old)?, new))
    })
}

fn stage_with(from: &Path, to: &Path, link: fn(&Path, &Path) -> std::io::Result<()>) -> Result<(), Fatal> {
    RealDisk.create_dir(to).map_err(io("create directory", to))?;
    for entry in fs::read_dir(from).map_err(io("list", from))? {
        let entry = entry.map_err(io("list", from))?;
        let old = entry.path();
        let new = to.join(entry.file_name());
        let name = entry.file_name().to_string_lossy().into_owned();
        // Skip RocksDB's lock and its text logs.
        if name == "LOCK" || name.starts_with("LOG") || old.is_dir() {
            continue;
        }
        if name.ends_with(".sst") && link(&old, &new).is_ok() {
            continue;
        }

        match fs::copy(&old, &new) {
            Err(_) if is_dispensable_file(&name) => continue,
            copied => copied.map_err(io("copy", &old))?,
        };
        let copied = fs::File::open(&new).map_err(io("open", &new))?;
        copied.sync_all().map_err(io("sync", &new))?;
    }
    let dir = fs::File::open(to).map_err(io("open", to))?;
    dir.sync_all().map_err(io("sync", to))
}

/// Rebuilds the manifest from the table files, for a staged copy whose manifest is damaged. Returns the names of the
/// tables that were omitted. A table is omitted entirely if any of its blocks is unreadable.
///
/// # Errors
/// `Fatal`.
pub fn rebuild_list(path: &Path) -> Result<Vec<String>, Fatal> {
    DB::repair(&database_options(Profile::Default, Profile::Default.memory(), None)?, path).map_err(fatal)?;
    let aside = path.join("lost");
    if !aside.try_exists().map_err(io("check for", &aside))? {
        return Ok(Vec::new());
    }

    let mut left_out = Vec::new();
    for entry in fs::read_dir(&aside).map_err(io("list", &aside))? {
        let name = entry.map_err(io("list", &aside))?.file_name().to_string_lossy().into_owned();
        if name.ends_with(".sst") {
            left_out.push(name);
        }
    }
    left_out.sort();
    Ok(left_out)
}

/// A table file that holds history rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Table {
    /// The name of the file.
    pub name: String,
    /// Its first row.
    pub first: Vec<u8>,
    /// Its last row.
    pub last: Vec<u8>,
}

/// Returns the table files that hold history rows.
///
/// # Errors
/// `Fatal`.
pub fn history_tables(rocks: &Rocks) -> Result<Vec<Table>, Fatal> {
    let tables = rocks.tables()?.into_iter().filter(|table| table.column_family_name == REV);
    let named = tables.filter_map(|table| {
        let name = table.name.trim_start_matches('/').to_owned();
        Some(Table { name, first: table.start_key?, last: table.end_key? })
    });
    Ok(named.collect())
}

impl Rocks {
    /// Opens the database for reading only: nothing is compacted or removed.
    ///
    /// # Errors
    /// `Fatal::EngineDamaged` when a file is missing or damaged.
    pub fn open_read_only(path: &Path) -> Result<Rocks, Fatal> {
        Rocks::open_for_reading(path, false, Profile::Pi.memory().block_cache_bytes)
    }

    /// As [`Rocks::open_read_only`], with or without direct I/O, and with a block cache of `cache_bytes` bytes.
    pub(super) fn open_for_reading(path: &Path, direct: bool, cache_bytes: usize) -> Result<Rocks, Fatal> {
        // Without this check, RocksDB could loop forever on a damaged manifest, or read only part of it.
        manifest::check(path).map_err(|fatal| match fatal {
            damaged @ Fatal::Damaged { .. } => Fatal::EngineDamaged(damaged.to_string()),
            other => other,
        })?;

        let profile = Profile::Default;
        let memory = Profile::Default.memory();
        let blocks = BlockCaches::new(cache_bytes);
        let families = [
            ColumnFamilyDescriptor::new(REV, family_options(Family::Rev, memory, &blocks)?),
            ColumnFamilyDescriptor::new(IDX, family_options(Family::Idx, memory, &blocks)?),
        ];

        let mut options = database_options(profile, memory, None)?;
        options.create_if_missing(false);
        options.create_missing_column_families(false);
        options.set_use_direct_reads(direct);
        let db = DB::open_cf_descriptors_read_only(&options, path, families, false)
            .map_err(|error| fatal_in(path, error))?;
        Ok(Rocks::of(
            Database { db, folder: Folder::by_name(path) },
            blocks,
            RecordCache::new(0),
            options,
            MIB,
            memory,
        ))
    }
}

/// Rejects a directory that has table files but no CURRENT file. RocksDB would create a new database in it and delete
/// the tables.
///
/// # Errors
/// `Fatal::EngineDamaged` when there are tables without a manifest.
pub(super) fn refuse_lost_list(path: &Path) -> Result<(), Fatal> {
    let current = path.join("CURRENT");
    if current.exists() || !path.exists() {
        return Ok(());
    }

    for entry in fs::read_dir(path).map_err(io("list", path))? {
        let name = entry.map_err(io("list", path))?.file_name();
        if name.to_string_lossy().ends_with(".sst") {
            let text = format!("{} is missing, although table files exist", current.display());
            return Err(Fatal::EngineDamaged(text));
        }
    }
    Ok(())
}

pub(super) fn io(call: &'static str, path: &Path) -> impl Fn(std::io::Error) -> Fatal + use<> {
    let path = path.to_owned();
    move |source| Fatal::Io { call, path: path.clone(), source }
}
