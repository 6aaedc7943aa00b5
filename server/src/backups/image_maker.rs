//! Creates backup images in small steps, giving priority to all other work.
//!
//! ```text
//!   pinned view ─► export step (scan thread) ─► 256 KiB ─► file or pipe (backup I/O thread) ─► pause, repeat
//! ```
use std::sync::Arc;
use std::time::{Duration, Instant};

use bramble_core::data_dir::Ids;
use bramble_core::engine::any::AnyView;
use bramble_core::snapshot::image::{ImageExport, Label, Totals};
use bramble_core::snapshot::{Export, ExportError, Step};
use bramble_core::types::LogId;
use tokio::time::sleep;

use super::error::BackupError;
use crate::cluster::Cluster;
use crate::cluster::state::rows;
use crate::limits::blocking_pool::BlockingPool;
use crate::replica::{Holder, Pinned, Replica, View};

/// The maximum pause after an export step. A step may take much longer than this on a slow USB stick, but an equally
/// long pause would have no benefit.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(1);
/// How long a backup waits for the names of new members. A member that was added has no name until it starts.
const NAMES_WAIT_MAX: Duration = Duration::from_secs(5);

/// The destination of an image.
pub(super) trait ImageSink: Send + 'static {
    /// Writes the next bytes. Returns false if the sink accepts no more.
    fn accept(&mut self, bytes: &[u8]) -> Result<bool, BackupError>;
}

pub(super) type Image = ImageExport<AnyView>;

/// The destination's side of one backup: its I/O thread, and the limits on how long the backup's view waits for it.
pub(super) struct Destination<'a> {
    files: &'a BlockingPool,
    pub(super) pin: Arc<Pinned<()>>,
}

impl<'a> Destination<'a> {
    pub(super) fn new(replica: &Replica, holder: Holder, files: &'a BlockingPool) -> Destination<'a> {
        Destination { files, pin: replica.pin(holder, ()) }
    }

    /// Runs `work` on the I/O thread. If the view's pin is released first, the caller must return, and thereby drop its
    /// view. The I/O thread then drops the result of `work`, because that drop may do I/O too.
    pub(super) async fn io<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, BackupError> {
        let pin = self.pin.clone();
        // Check the pin on the I/O thread, so that the values in `work` are dropped there.
        let unless_released = move || pin.check().map(|()| work());
        tokio::select! {
            biased;
            done = self.files.work(unless_released) => {
                self.pin.touch();
                Ok(done??)
            }
            released = self.pin.released() => Err(released.into()),
        }
    }
}

pub(super) struct ImageMaker {
    pub(super) version: String,
    pub(super) replica: Arc<Replica>,
    /// Rate limit in bytes per second, to protect the device; `None` = no limit.
    bytes_per_s: Option<u64>,
}

impl ImageMaker {
    pub(super) fn new(cluster: &Cluster, bytes_per_s: Option<u64>) -> ImageMaker {
        ImageMaker { version: cluster.config.backup_version(), replica: cluster.replica.clone(), bytes_per_s }
    }

    /// Waits until the store has its identity, and gives new members a moment to publish their names for the roster.
    pub(super) async fn until_described(&self) -> Result<(), BackupError> {
        self.replica.until_identified().await?;

        // The roster is taken from the applied state.
        let has_names = || {
            let applied = self.replica.view().ok().and_then(|view| rows::committed(&view));
            applied.is_some_and(|members| members.peers.values().all(|peer| !peer.name.is_empty()))
        };
        let deadline = tokio::time::Instant::now() + NAMES_WAIT_MAX;
        while !has_names() && tokio::time::Instant::now() < deadline {
            self.replica.alive()?;
            sleep(self.replica.timing.heartbeat).await;
        }
        Ok(())
    }

    /// Returns a view of the latest state, and the last log entry that the view is known to include.
    pub(super) async fn newest(&self) -> Result<(View, Option<LogId>), BackupError> {
        // After a restart, the state is stale until the log has been replayed.
        self.replica.barrier.pass().await?;
        // Read the position before taking the view: the view may be newer than `position`, but must not be older.
        let position = *self.replica.position.borrow();
        Ok((self.replica.view()?, position))
    }

    /// Starts the limits for a view that has just been taken.
    pub(super) fn destination<'a>(&self, holder: Holder, files: &'a BlockingPool) -> Destination<'a> {
        Destination::new(&self.replica, holder, files)
    }

    pub(super) fn image(&self, view: View, made_at_s: u64) -> Image {
        let Ids { cluster, member, .. } = self.replica.ids;
        ImageExport::of(view, Label { made_at_s, cluster, member, version: self.version.clone() })
    }

    /// Exports an image and writes it to `sink` on the destination's thread. Returns the checksum and totals of the
    /// export, and the sink.
    pub(super) async fn make<S: ImageSink>(
        &self,
        mut image: Image,
        destination: &Destination<'_>,
        mut sink: Option<S>,
    ) -> Result<((u32, Totals), Option<S>), BackupError> {
        loop {
            let started_at = Instant::now();
            let thread = destination.pin.in_use(self.replica.reads.scans.one()).await?;
            self.replica.alive()?;
            let (returned, step) = thread
                .work(move || {
                    let step = image.step();
                    (image, step)
                })
                .await?;

            image = returned;
            let bytes = match step.map_err(|error| self.export_failed(error))? {
                Step::End => return Ok(((image.content(), image.totals()), sink)),
                Step::Measured => Vec::new(),
                Step::Bytes(bytes) => bytes,
            };
            let made = bytes.len();

            if let Some(mut open) = sink.take() {
                let taken = destination.io(move || open.accept(&bytes).map(|wants_more| (open, wants_more)));
                let (open, wants_more) = taken.await??;
                sink = Some(open);
                if !wants_more {
                    return Ok(((image.content(), image.totals()), sink));
                }
            }
            sleep(self.pause(started_at.elapsed(), made)).await;
        }
    }

    fn export_failed(&self, error: ExportError) -> BackupError {
        match error {
            ExportError::Fatal(fatal) => self.replica.failed(&fatal).into(),
            ExportError::Unfit { .. } => BackupError::Export(error),
        }
    }

    /// Returns how long to pause after a step: as long as the step took, or longer if the device's write limit requires
    /// it, but at most [`PAUSE_MAX`].
    fn pause(&self, took: Duration, bytes: usize) -> Duration {
        let throttled = self
            .bytes_per_s
            .map_or(Duration::ZERO, |rate| Duration::from_secs_f64(bytes as f64 / rate as f64));
        took.max(throttled).min(PAUSE_MAX)
    }
}
