//! Reads RocksDB's durable data back from the device to verify it.
//!
//! A normal read may be served from the cache, so it does not verify the file. This module instead reads a checkpoint
//! through a second, uncached database handle. The checkpoint consists of hard links to the same tables, so RocksDB's
//! own compactions cannot remove a file during the readback. Reads bypass the page cache if the file system supports
//! direct I/O.
use std::fs;
use std::path::{Path, PathBuf};

use rocksdb::ReadOptions;
use rocksdb::checkpoint::Checkpoint;

use super::files::io;
use super::{Family, Rocks, fatal_in, handle};
use crate::disk::held::HeldDir;
use crate::disk::real::make_private_dir;
use crate::engine::Readback;
use crate::error::Fatal;

/// Bytes that are read from the device at a time.
const READ_AHEAD_BYTES: usize = 256 << 10;

/// A point-in-time set of tables, and the readback's position within them.
pub(super) struct TableReadback {
    checkpoint: Rocks,
    /// The paths of the checkpoint and the engine. Errors report the engine's path.
    paths: Paths,
    at: Option<(Family, Vec<u8>)>,
}

/// The checkpoint's directory. Its parent is removed on drop.
struct Paths {
    /// The directory that contains the engine's.
    within: HeldDir,
    /// Resolved in `within`.
    checkpoint: PathBuf,
    engine: PathBuf,
}

impl Drop for Paths {
    fn drop(&mut self) {
        // If this fails, the directory is removed at the next startup or the next readback.
        let _ = clear(&self.within, &self.engine);
    }
}

impl Paths {
    /// Replaces the checkpoint's path in an error with the engine's path.
    fn own(&self, fatal: Fatal) -> Fatal {
        let there = self.checkpoint.to_string_lossy();
        let here = self.engine.to_string_lossy();
        self.within.shown_in(match fatal {
            Fatal::EngineDamaged(text) => Fatal::EngineDamaged(text.replace(&*there, &here)),
            Fatal::Engine(text) => Fatal::Engine(text.replace(&*there, &here)),
            other => other,
        })
    }
}

impl TableReadback {
    /// Creates a checkpoint of the tables of `rocks`, next to the database directory.
    ///
    /// # Errors
    /// `Fatal`. The error does not imply that the tables are damaged: there may be no space for the checkpoint.
    pub(super) fn of(rocks: &Rocks) -> Result<TableReadback, Fatal> {
        let within = rocks.db.folder.parent.clone();
        let engine = rocks.db.folder.own.path().to_owned();
        clear(&within, &engine)?;
        let around = beside(&engine);
        // RocksDB makes the checkpoint world-readable, so its parent directory must deny access to other users.
        make_private_dir(&within.resolve(&around)).map_err(io("create directory", &around))?;

        let paths = Paths { checkpoint: within.resolve(&around.join("tables")), within, engine };
        let failed = |error| paths.within.shown_in(rocks.db.fatal(error));
        let maker = Checkpoint::new(&rocks.db.db).map_err(failed)?;
        // Do not flush: only rows that are already on the device need to be verified.
        maker.create_checkpoint_with_log_size(&paths.checkpoint, u64::MAX).map_err(failed)?;
        let checkpoint = open(&paths.checkpoint).map_err(|fatal| paths.own(fatal))?;
        Ok(TableReadback { checkpoint, paths, at: Some((Family::Rev, Vec::new())) })
    }
}

fn beside(engine: &Path) -> PathBuf {
    engine.with_extension("scrub")
}

/// Removes the checkpoint left by a process that was killed during a readback. Its hard links would keep old tables on
/// disk.
///
/// # Errors
/// `Fatal::Io`.
pub(super) fn clear(within: &HeldDir, engine: &Path) -> Result<(), Fatal> {
    let checkpoint = beside(engine);
    for path in [checkpoint.with_extension("scrub.tmp"), checkpoint] {
        let resolved = within.resolve(&path);
        if resolved.exists() {
            fs::remove_dir_all(resolved).map_err(io("remove", &path))?;
        }
    }
    Ok(())
}

fn open(path: &Path) -> Result<Rocks, Fatal> {
    // Some file systems do not support direct reads.
    Rocks::open_for_reading(path, true, 0).or_else(|_| Rocks::open_for_reading(path, false, 0))
}

impl Readback for TableReadback {
    fn step(&mut self, bytes_max: usize) -> Result<Option<usize>, Fatal> {
        let Some((family, from)) = self.at.take() else { return Ok(None) };
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        options.set_readahead_size(READ_AHEAD_BYTES);

        let db = &self.checkpoint.db;
        let mut rows = db.raw_iterator_cf_opt(handle(db, family), options);
        rows.seek(&from);
        let mut bytes = 0;
        while let Some((key, value)) = rows.item().filter(|_| bytes < bytes_max) {
            bytes += key.len() + value.len();
            self.at = Some((family, [key, &[0]].concat()));
            rows.next();
        }

        rows.status().map_err(|error| self.paths.own(fatal_in(db.path(), error)))?;
        if !rows.valid() {
            self.at = match family {
                Family::Rev => Some((Family::Idx, Vec::new())),
                Family::Idx => None,
            };
        }
        Ok(Some(bytes))
    }
}
