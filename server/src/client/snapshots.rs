//! Streams a point-in-time copy of the state, as an etcd snapshot file or as a Bramble image, using a bounded amount of
//! memory.
//!
//! ```text
//!   pinned view ─ a step on the thread of scans ─► 256 KiB ─ 32 KiB, 32 KiB, … ─► reader
//! ```
//! Each chunk is produced on demand, and no thread blocks on a reader. The view keeps its data on disk, so the member
//! drops it when it stops or the reader is too slow, regardless of what the reader is doing: see `replica::pins`.
use std::sync::Arc;

use bramble_core::auth::Need;
use bramble_core::data_dir::Ids;
use bramble_core::snapshot::etcd::{BackupIdentity, EtcdExport};
use bramble_core::snapshot::image::{ImageExport, Label};
use bramble_core::snapshot::{Export, ExportError, Step};
use bramble_retention::History;
use bytes::Bytes;

use super::base::Client;
use crate::cluster::state::rows;
use crate::error::{Error, NotNow, Refusal};
use crate::limits::budget::{BudgetPermit, Kind, Loan};
use crate::replica::answers::Caller;
use crate::replica::{Holder, Pinned, Released, Replica, UserView, View};

/// The size of a snapshot chunk, as in etcd.
const BLOB_BYTES: usize = 32 << 10;
/// The memory reserved for one export step. A step uses more only if it ends with a large record.
const STEP_BYTES: usize = 512 << 10;
/// The length of the trailing hash in an etcd snapshot file.
const HASH_BYTES: u64 = 32;

/// One chunk of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blob {
    /// The next bytes of the file.
    pub bytes: Bytes,
    /// The number of bytes remaining, excluding the trailing hash; 0 for an image, whose length is not known in
    /// advance.
    pub remaining: u64,
}

/// A stream of snapshot chunks. An etcd snapshot file ends with its hash.
pub struct SnapshotStream {
    replica: Arc<Replica>,
    permit: Arc<BudgetPermit>,
    held: Arc<Pinned<Box<dyn Export>>>,
    revision: i64,
    /// Bytes that have been produced but not requested yet.
    ready: Bytes,
    /// The memory reserved for `ready`.
    taken: Option<(Loan, Loan)>,
    remaining: u64,
    ended: bool,
    _timer: prometheus::HistogramTimer,
}

impl Client {
    /// Starts streaming a snapshot of the latest state. Scans the whole state once before returning, to determine the
    /// file size.
    ///
    /// # Errors
    /// [`NotNow`].
    pub async fn snapshot(&self, caller: &Caller) -> Result<SnapshotStream, Error> {
        let snapshot = |view: View| -> Box<dyn Export> {
            let identity = BackupIdentity {
                incarnation: rows::committed(&view).and_then(|members| members.incarnation().agreed()),
                roster: self.services.cluster.roster(&view),
                label: self.label(),
                revision: view.revision(),
            };
            Box::new(EtcdExport::of(view).with_identity(identity))
        };
        let mut stream = self.export(caller, snapshot).await?;
        loop {
            let (step, bytes) = stream.step().await?;
            if let Some(bytes) = bytes {
                stream.remaining = bytes - HASH_BYTES;
                return Ok(stream);
            }
            if step == Step::End {
                return Err(NotNow::Stopped.into());
            }
        }
    }

    /// Starts streaming an image of the latest state.
    ///
    /// # Errors
    /// [`NotNow`].
    pub async fn image(&self, caller: &Caller) -> Result<SnapshotStream, Error> {
        let image = |view| -> Box<dyn Export> {
            let roster = self.services.cluster.roster(&view);
            Box::new(ImageExport::of(view, self.label()).with_roster(roster))
        };
        self.export(caller, image).await
    }

    fn label(&self) -> Label {
        let Ids { cluster, member, .. } = self.replica().ids;
        let made_at_s = self.services.environment.calendar.now_s();
        Label { made_at_s, cluster, member, version: self.services.config.backup_version() }
    }

    /// Records that a backup of this revision is being uploaded, and returns its history.
    pub(crate) async fn backup_history(&self, revision: i64) -> Option<History> {
        self.services.timelines.record(self.replica(), revision).await
    }

    async fn export(
        &self,
        caller: &Caller,
        of: impl FnOnce(View) -> Box<dyn Export>,
    ) -> Result<SnapshotStream, Error> {
        let permit = self.replica().permit(caller, Kind::OtherStreams).await?;
        let UserView { view, .. } = self.replica().access.permitted(caller, &[Need::Root]).await?;
        let export = of(view);
        let revision = export.revision();
        let held = self.replica().pin(Holder::Transfer, export);
        let replica = self.replica().clone();
        let ready = Bytes::new();
        Ok(SnapshotStream {
            _timer: replica.metrics.snapshots.backup.start_timer(),
            replica,
            permit,
            held,
            revision,
            ready,
            taken: None,
            remaining: 0,
            ended: false,
        })
    }
}

impl SnapshotStream {
    /// Returns the id and the incarnation of the cluster.
    pub fn cluster(&self) -> (u64, u64) {
        (self.replica.ids.cluster, self.replica.raft.incarnation().id)
    }

    /// Returns the newest revision in the snapshot.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns the next chunk; `None` after the last chunk, and after an error.
    ///
    /// # Errors
    /// [`NotNow`], also if the reader has paused for 30 minutes or taken a day. `Refusal::NoSpace` if space has run out
    /// while the snapshot kept compacted data on disk.
    pub async fn next(&mut self) -> Option<Result<Blob, Error>> {
        while self.ready.is_empty() && !self.ended {
            self.taken = None;
            let taken = self.permit.borrow_answer(STEP_BYTES).await;
            match self.step().await {
                Ok((Step::Bytes(bytes), _)) => {
                    // A record that exceeds the memory reserved for a step is already in memory, so the excess is
                    // charged to the budget without waiting.
                    let beyond = self.permit.borrow_anyway(bytes.len().saturating_sub(STEP_BYTES));
                    self.taken = Some((taken, beyond));
                    self.ready = bytes.into();
                }
                Ok((Step::Measured, _)) => {}
                Ok((Step::End, _)) => self.ended = true,
                Err(error) => {
                    self.ended = true;
                    return Some(Err(self.replica.end_of_stream(error)));
                }
            }
        }

        if self.ended {
            return None;
        }

        let bytes = self.ready.split_to(BLOB_BYTES.min(self.ready.len()));
        self.remaining = self.remaining.saturating_sub(bytes.len() as u64);
        Some(Ok(Blob { bytes, remaining: self.remaining }))
    }

    /// Runs the next export step on the scan thread, which serves one reader at a time. Also returns the file size, if
    /// known.
    async fn step(&self) -> Result<(Step, Option<u64>), Error> {
        let thread = self.held.in_use(self.replica.reads.scans.one()).await?;
        let mut export = self.held.take().map_err(|released| match released {
            Released::Unused(_) | Released::TooOld(_) => Error::from(NotNow::ReadTimedOut),
            Released::NoSpace => Refusal::NoSpace.into(),
            Released::Closed => NotNow::Stopped.into(),
        })?;
        self.replica.alive()?;
        let held = self.held.clone();

        let done = thread.work(move || {
            let step = export.step();
            let bytes = export.bytes();
            held.put_back(export);
            step.map(|step| (step, bytes))
        });

        done.await?.map_err(|error| match error {
            ExportError::Fatal(fatal) => self.replica.failed(&fatal).into(),
            ExportError::Unfit { .. } => {
                NotNow::Unsupported("a snapshot with a name or record this long").into()
            }
        })
    }
}
