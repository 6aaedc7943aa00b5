//! A durable in-process store. It combines the writer, the reader and the log, and uses no Raft, networking or threads.
//!
//! It provides the same history, transactions, leases and watches as a server, through function calls; see
//! [`Embedded`].
//!
//! Invariants:
//! - a write returns after the log is flushed and its entry is applied, so the write survives any crash, and every
//!   later read sees it;
//! - concurrent writes are committed as a group: one writer flushes and applies on behalf of all;
//! - no background work runs between calls. Leases expire, memtables are flushed and compacted rows are erased only
//!   inside [`Embedded::maintain`], which the host application calls regularly. (RocksDB has threads of its own.)
//!
//! Recovery replays the log entries that the engine had not flushed.
#[cfg(feature = "rocks")]
mod backup;
mod commit;
mod keys;
mod list;
mod maintain;
mod memory_image;
mod scan;
mod space;
mod watch;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::FairMutex;

use bramble_core::command::Action;
use bramble_core::data_dir::{DataDir, DataDirError, Ids};
use bramble_core::disk::Disk;
use bramble_core::engine::any::{AnyEngine, AnyView};
use bramble_core::engine::{EngineSize, Profile};
use bramble_core::error::{Fatal, Invalid, ReadError, Refusal};
use bramble_core::log::LogOptions;
use bramble_core::log_place::{LogPlace, PlaceError};
use bramble_core::mvcc::check::{self, TxnLimits};
use bramble_core::store::{Flusher, Reader, Reply};
use bramble_core::types::*;
use bramble_core::view::ReadView;

use commit::{Commits, Core};
pub use list::KeyList;
pub use maintain::Maintained;
use maintain::Upkeep;
use memory_image::MemoryImage;
pub use scan::ScanIter;
use space::Space;
pub use watch::Watch;

/// The maximum TTL of a lease, in seconds.
const TTL_MAX_S: i64 = 9_000_000_000;

/// Far above the IDs that programs choose, and above those that version 0.1.0 has chosen.
const CHOSEN_LEASES_FROM: u64 = 1 << 62;
const GRANT_COUNTER_BITS: u32 = 20;

/// Options for opening an [`Embedded`].
#[derive(Clone, Debug, Default)]
pub struct EmbeddedOptions {
    /// The engine's memory budget and rate of background work.
    pub profile: Profile,
    /// The log's size settings. The default is a 64 MiB ring with 4 KiB frames. On a small disk, the segments are
    /// halved until the ring takes at most an eighth of the space, or they have 512 KiB.
    pub log: LogOptions,
    /// Limits on a single transaction.
    pub txn: TxnLimits,
}

/// The reason why a call failed.
#[derive(Clone, Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the names of the fields suffice")]
#[non_exhaustive]
pub enum EmbeddedError {
    /// The data directory cannot be used; the message says what to do.
    #[error(transparent)]
    DataDir(Arc<DataDirError>),
    /// The log is not in the data directory; the message says what to do.
    #[error(transparent)]
    Place(Arc<PlaceError>),
    /// The data directory belongs to a server.
    #[error("{path} was created by a cluster member; embed the server (bramble-server) to use it")]
    NotOurs { path: PathBuf },
    /// The request is invalid; nothing was written.
    #[error(transparent)]
    Invalid(#[from] Invalid),
    /// The request exceeds the maximum size of a log entry; nothing was written.
    #[error("request of {bytes} bytes is too large: the limit is {bytes_max}")]
    TooLarge { bytes: u64, bytes_max: u64 },
    /// The current state does not allow the request; nothing was changed. Any put or lease grant gets
    /// [`Refusal::NoSpace`] if it does not fit the disk.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The disk failed or its data is damaged. This write and all later writes fail; reads may still work. Whether the
    /// failed write took effect is unknown until the store is reopened.
    #[error(transparent)]
    Fatal(Arc<Fatal>),
}

impl From<Fatal> for EmbeddedError {
    fn from(fatal: Fatal) -> Self {
        EmbeddedError::Fatal(Arc::new(fatal))
    }
}

impl From<ReadError> for EmbeddedError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Refused(refusal) => refusal.into(),
            ReadError::Fatal(fatal) => fatal.into(),
        }
    }
}

impl From<PlaceError> for EmbeddedError {
    fn from(error: PlaceError) -> Self {
        EmbeddedError::Place(Arc::new(error))
    }
}

impl From<DataDirError> for EmbeddedError {
    fn from(error: DataDirError) -> Self {
        EmbeddedError::DataDir(Arc::new(error))
    }
}

/// A durable key-value store in this process. Clones share the store; its files are closed when the last clone is
/// dropped.
#[derive(Clone)]
pub struct Embedded {
    shared: Arc<Shared>,
}

struct Shared {
    commits: Commits,
    /// The number of lease IDs that were chosen since the store was opened.
    grants: AtomicU64,
    /// Locked by the thread that is committing or running maintenance, for one bounded step at a time. Fair,
    /// because a busy writer locks it again before a waiting thread has woken up.
    core: FairMutex<Core>,
    /// Locked by the thread that runs maintenance. Fair, so that a lease is renewed between two of its steps.
    upkeep: FairMutex<Upkeep>,
    reader: Reader<AnyEngine>,
    flusher: Flusher<AnyEngine>,
    options: EmbeddedOptions,
    entry_bytes_max: u64,
    /// Declared last, so that the directory is unlocked after its files are closed.
    dir: DataDir,
}

impl std::fmt::Debug for Embedded {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Embedded(revision {})", self.revision())
    }
}

impl Embedded {
    /// Opens the store in the directory `path`. Creates it if the directory is missing or empty.
    ///
    /// The store keeps to this directory, even if `path` later names another one. [`Embedded::maintain`] reports that.
    ///
    /// ```
    /// use bramble_store::{Embedded, EmbeddedOptions};
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let path = dir.path().join("data");
    /// let store = Embedded::open(&path, EmbeddedOptions::default())?;
    /// let revision = store.write("lamp/kitchen", "on")?;
    /// let found = store.read("lamp/kitchen")?.expect("just written");
    /// assert_eq!(found.mod_revision, revision);
    /// store.close()?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `DataDir` when the directory is in use or has another format, `Fatal` when its files are damaged.
    #[cfg(feature = "rocks")]
    pub fn open(path: impl AsRef<Path>, options: EmbeddedOptions) -> Result<Embedded, EmbeddedError> {
        use bramble_core::engine::home::EngineHome;
        use bramble_core::engine::rocks::RocksOptions;
        let held = bramble_core::data_dir::hold(path.as_ref())?;
        let profile = options.profile;
        Self::open_on(Arc::new(held.clone()), path.as_ref(), options, |engine_path| {
            EngineHome::rocks_in(held, engine_path, RocksOptions { profile, ..RocksOptions::default() })
                .open()
        })
    }

    /// Opens the store with the given disk and engine. `open_engine` is passed the path for the engine's files.
    ///
    /// The in-memory engine is durable too: each flush writes its whole state to one file, while writes wait.
    ///
    /// # Errors
    /// As for [`Embedded::open`].
    pub fn open_on(
        disk: Arc<dyn Disk>,
        path: &Path,
        options: EmbeddedOptions,
        open_engine: impl FnOnce(&Path) -> Result<AnyEngine, Fatal>,
    ) -> Result<Embedded, EmbeddedError> {
        // The cluster ID and member ID are zero, a value that a server never uses.
        let ids = Ids { cluster: 0, member: 0, instance: 0 };
        let dir = DataDir::open(Arc::clone(&disk), path, ids)?;
        if dir.ids() != ids {
            return Err(EmbeddedError::NotOurs { path: path.to_owned() });
        }

        let engine = open_engine(&dir.engine_path())?;
        let memory_image = MemoryImage::open(&disk, &dir.engine_path(), &engine)?;
        let mut log_options = options.log.clone();
        let space = Space::fit(Arc::clone(&disk), &dir, &engine, &mut log_options);

        let (mut writer, reader) = bramble_core::store::open(engine)?;
        // Watches read from the history, so the writer need not retain recent changes.
        writer.keep_changes(0);
        let place = LogPlace::find(Arc::clone(&disk), &dir, None, log_options)?;
        let (mut log, recovered) = place.open(&dir, writer.applied())?;
        dir.record_log(&*disk)?;
        commit::recover(&mut writer, &mut log, &recovered)?;

        let shared = Shared {
            commits: Commits::default(),
            grants: AtomicU64::new(0),
            flusher: writer.flusher(),
            entry_bytes_max: log.entry_bytes_max(),
            core: FairMutex::new(Core { log, writer, reader: reader.clone(), space, memory_image }),
            upkeep: FairMutex::new(Upkeep::default()),
            reader,
            options,
            dir,
        };
        Ok(Embedded { shared: Arc::new(shared) })
    }

    /// Returns the newest main revision; 1 in an empty store.
    pub fn revision(&self) -> i64 {
        self.view().revision()
    }

    /// Returns a pinned view of everything written so far, for tests that export it.
    #[cfg(feature = "testing")]
    pub fn pinned_view(&self) -> ReadView<AnyView> {
        self.view()
    }

    fn view(&self) -> ReadView<AnyView> {
        self.shared.reader.view()
    }

    /// Reads a range of keys.
    ///
    /// # Errors
    /// `Invalid`, `Refused` (compacted or future revision), `Fatal`.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeReply, EmbeddedError> {
        let mut request = request.clone();
        request.range = from_first_key(request.range);
        check::range(&request)?;
        Ok(self.view().range(&request)?)
    }

    /// Writes one key, with all options.
    ///
    /// # Errors
    /// `Invalid`, `TooLarge`, `Refused` (the lease does not exist, or there is no existing record whose value or lease
    /// could be kept), `Fatal`.
    pub fn put_with(&self, request: PutRequest) -> Result<PutReply, EmbeddedError> {
        check::put(&request)?;
        match self.shared.commit(Action::Put(request))? {
            Reply::Put(reply) => Ok(reply),
            other => Err(strange(other)),
        }
    }

    /// Deletes a range of keys, with all options.
    ///
    /// # Errors
    /// `Invalid`, `TooLarge`, `Fatal`.
    pub fn delete_with(&self, mut request: DeleteRequest) -> Result<DeleteReply, EmbeddedError> {
        request.range = from_first_key(request.range);
        check::delete(&request)?;
        match self.shared.commit(Action::Delete(request))? {
            Reply::Delete(reply) => Ok(reply),
            other => Err(strange(other)),
        }
    }

    /// Runs a transaction at a single revision. A transaction without write operations is served as a read.
    ///
    /// # Errors
    /// `Invalid`, `TooLarge`, `Refused`, `Fatal`; on error, none of the operations has been performed.
    pub fn txn(&self, request: TxnRequest) -> Result<TxnReply, EmbeddedError> {
        check::txn(&request, &self.shared.options.txn)?;
        if request.is_read_only() {
            return Ok(self.view().txn(&request)?);
        }
        match self.shared.commit(Action::Txn(request))? {
            Reply::Txn(reply) => Ok(reply),
            other => Err(strange(other)),
        }
    }

    /// Compacts the history below `revision`. [`Embedded::maintain`] erases the rows later. If the history is compacted
    /// that far already, the call succeeds and writes nothing.
    ///
    /// # Errors
    /// `Refused` (the revision is in the future), `Fatal`.
    pub fn compact(&self, revision: i64) -> Result<(), EmbeddedError> {
        if revision <= self.view().compacted() {
            return Ok(());
        }

        match self.shared.commit(Action::Compact { revision }) {
            // Another thread may have been first.
            Ok(Reply::Compacted { .. }) | Err(EmbeddedError::Refused(Refusal::Compacted { .. })) => Ok(()),
            Ok(other) => Err(strange(other)),
            Err(error) => Err(error),
        }
    }

    /// Creates a lease with a TTL of `ttl_s` seconds, from 1 to 9,000,000,000; lower values are treated as 1. With
    /// `LeaseId::NONE`, the store chooses the ID. The countdown starts at the next [`Embedded::maintain`], so the lease
    /// may expire later than its TTL, but never sooner.
    ///
    /// # Errors
    /// `Invalid` (the TTL is too long), `Refused` (the id is in use), `Fatal`.
    pub fn lease_grant(&self, id: LeaseId, ttl_s: i64) -> Result<LeaseId, EmbeddedError> {
        if ttl_s > TTL_MAX_S {
            return Err(Invalid::TtlTooLarge { ttl_s }.into());
        }

        let ttl_s = ttl_s.max(1);
        if id != LeaseId::NONE {
            return self.grant(id, ttl_s);
        }

        loop {
            match self.grant(self.new_lease_id(), ttl_s) {
                // A caller has chosen this id itself.
                Err(EmbeddedError::Refused(Refusal::LeaseExists)) => {}
                done => return done,
            }
        }
    }

    /// Revokes a lease and deletes its keys in one revision.
    ///
    /// # Errors
    /// `Refused` (no such lease), `Fatal`.
    pub fn lease_revoke(&self, id: LeaseId) -> Result<(), EmbeddedError> {
        match self.shared.commit(Action::LeaseRevoke { id })? {
            Reply::LeaseRevoked { .. } => Ok(()),
            other => Err(strange(other)),
        }
    }

    /// Returns the current sizes of the engine, without the log.
    pub fn size(&self) -> EngineSize {
        self.shared.flusher.size()
    }

    fn grant(&self, id: LeaseId, ttl_s: i64) -> Result<LeaseId, EmbeddedError> {
        match self.shared.commit(Action::LeaseGrant { id, ttl_s })? {
            Reply::LeaseGranted { id, .. } => Ok(id),
            other => Err(strange(other)),
        }
    }

    /// The grant is logged after the entry whose index it uses, so a restarted store begins above every ID that it has
    /// returned. The counter tells concurrent grants apart.
    fn new_lease_id(&self) -> LeaseId {
        let next_index = self.view().applied().map_or(0, |applied| applied.index + 1);
        let counter = self.shared.grants.fetch_add(1, Ordering::Relaxed) % (1 << GRANT_COUNTER_BITS);
        LeaseId((CHOSEN_LEASES_FROM | next_index << GRANT_COUNTER_BITS | counter) as i64)
    }
}

/// Returns the error for a reply that does not match the command.
fn strange(reply: Reply) -> EmbeddedError {
    Fatal::Inconsistent(format!("unexpected reply to a command: {reply:?}")).into()
}

/// Replaces an empty start key, which means "from the first key", with the lowest possible key, a zero byte.
fn from_first_key(range: KeyRange) -> KeyRange {
    match range {
        KeyRange { start, end } if start.is_empty() && end != RangeEnd::Single => {
            KeyRange { start: Bytes::from_static(&[0]), end }
        }
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;
    use std::time::Duration;

    use bramble_core::disk::sim::SimDisk;
    use bramble_core::engine::mem::Mem;

    use super::*;

    /// Returns how many of 20 steps a busy thread took before a thread that waited for the same lock got it.
    fn steps_before_a_waiter<Guard>(lock: impl Fn() -> Guard + Sync) -> usize {
        let has_got_it = AtomicBool::new(false);
        let step = |_: &usize| {
            let _held = lock();
            std::thread::sleep(Duration::from_millis(50));
            !has_got_it.load(Ordering::SeqCst)
        };

        std::thread::scope(|scope| {
            let held = lock();
            scope.spawn(|| {
                let _held = lock();
                has_got_it.store(true, Ordering::SeqCst);
            });
            drop(held);
            (0..20).take_while(step).count()
        })
    }

    #[test]
    fn a_busy_thread_starves_neither_maintenance_nor_renewals() {
        let (disk, engine) = (Arc::new(SimDisk::new(1)), AnyEngine::from(Mem::new()));
        let store = Embedded::open_on(disk, Path::new("/data"), EmbeddedOptions::default(), |_| Ok(engine));
        let shared = store.expect("opens").shared;

        assert!(steps_before_a_waiter(|| shared.core()) < 10);
        assert!(steps_before_a_waiter(|| shared.upkeep.lock()) < 10);
    }
}
