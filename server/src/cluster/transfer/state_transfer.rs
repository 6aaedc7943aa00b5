//! Sends a snapshot of the whole state to a member that is too far behind, and receives snapshots from the leader.
//!
//! An incoming snapshot is stored in a file, and passed to Raft only when it is complete and intact. A member receives
//! one snapshot at a time. An interrupted transfer resumes where it stopped if the leader still has the snapshot;
//! otherwise a new transfer begins.
use std::io;
use std::sync::Arc;
use std::time::Duration;

use crate::peer::proto as pb;
use crate::peer::proto::declined::Reason;
use bramble_core::engine::any::AnyEngine;
use bramble_core::seams::Entropy;
use bramble_core::snapshot::image::{Image, ImageExport, Label};
use bramble_core::snapshot::replica::{Position, position};
use bramble_core::snapshot::{Export, Step};
use bramble_core::store::Reader;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

use super::snapshot_space;
use crate::cluster::state::Cluster;
use crate::cluster::state::incoming_image::IncomingImage;
use crate::cluster::state::own_health::SnapshotStep;
use crate::environment::Environment;
use crate::limits::blocking_pool::BlockingPool;
use crate::peer::greeting::{decline, disk_full, unheard};
use crate::peer::{Answer, PeerResponse};
use crate::raft::{Arrived, Images, Offer, Pace, Stored};
use crate::threads::run_blocking;

/// A leader offers a declined snapshot again at once, so the refusal is delayed.
const DECLINE_AFTER: Duration = Duration::from_secs(3);

/// Returns the source of snapshots for members that are too far behind. Snapshots are taken on demand. `scans` limits
/// the number of concurrent full scans, and `bytes_per_s` limits the send rate.
pub(crate) fn snapshot_source(
    reader: Reader<AnyEngine>,
    scans: BlockingPool,
    label: Label,
    entropy: Arc<dyn Entropy>,
    bytes_per_s: u64,
) -> Images {
    Images::new(bytes_per_s, move || {
        let view = reader.view();
        let last = view.applied();

        let label = label.clone();
        let scans = scans.clone();
        let parts = move || {
            let export: Box<dyn Export> = Box::new(ImageExport::of_replica(view.clone(), label.clone()));
            export_chunks(export, scans.clone())
        };
        Offer { image: entropy.next_u64(), last, parts: Box::new(parts) }
    })
}

fn export_chunks(export: Box<dyn Export>, scans: BlockingPool) -> BoxStream<'static, io::Result<Bytes>> {
    let step = |(mut export, scans): (Box<dyn Export>, BlockingPool)| async move {
        loop {
            let thread = scans.one().await.map_err(io::Error::other)?;
            let work = move || {
                let step = export.step();
                (export, step)
            };
            let (returned, step) = thread.work(work).await.map_err(io::Error::other)?;
            export = returned;
            match step.map_err(io::Error::other)? {
                Step::Measured => {}
                Step::Bytes(bytes) => return Ok(Some((Bytes::from(bytes), (export, scans)))),
                Step::End => return Ok(None),
            }
        }
    };
    stream::try_unfold((export, scans), step).boxed()
}

/// A snapshot that this member is receiving.
pub(crate) struct ImageTransfer {
    cluster: Arc<Cluster>,
    slot: OwnedMutexGuard<Option<IncomingImage>>,
    incoming: IncomingImage,
    vote: pb::Vote,
    announced_bytes: u64,
    parts: ImageParts,
}

/// The stream of incoming snapshot chunks.
pub(crate) type ImageParts = BoxStream<'static, pb::ImagePart>;

/// Starts or resumes receiving a snapshot. The response reports how many bytes have already been received.
pub(crate) async fn begin(cluster: Arc<Cluster>, mut parts: ImageParts) -> (Answer, Option<ImageTransfer>) {
    let Ok(mut slot) = cluster.incoming.clone().try_lock_owned() else {
        return (decline(Reason::NotNow, "another snapshot transfer is in progress"), None);
    };
    let first = parts.next().await.unwrap_or_default();
    let Some(vote) = first.vote else {
        return (refused(&invalid_data("the snapshot stream does not start with the leader's vote")), None);
    };
    let announced_bytes = first.estimated_bytes;
    let incoming = match slot.take().filter(|partial| partial.is(first.image)) {
        Some(partial) => Ok(partial),
        None => begin_file(&cluster, first.image, announced_bytes).await,
    };

    match incoming {
        Ok(incoming) => {
            let progress = pb::ImageTaken { vote: None, bytes: incoming.bytes() };
            (
                Answer { say: Some(PeerResponse::Image(progress)) },
                Some(ImageTransfer { cluster, slot, incoming, vote, announced_bytes, parts }),
            )
        }
        Err(error) if error.kind() == io::ErrorKind::StorageFull => {
            tokio::time::sleep(DECLINE_AFTER).await;
            (unheard(disk_full()), None)
        }
        Err(error) => (refused(&error), None),
    }
}

impl ImageTransfer {
    /// Receives the remaining chunks and installs the snapshot. Returns `None` if the transfer was interrupted; the
    /// data received so far is kept for the next attempt.
    pub(crate) async fn finish(self) -> Option<Answer> {
        let ImageTransfer { cluster, mut slot, incoming, vote, announced_bytes, parts } = self;
        // The caller may drop this future at any time, so keep the partial file in the shared slot.
        let result =
            receive(&cluster, slot.insert(incoming), vote, announced_bytes, parts).await.transpose()?;
        discard(&cluster, &mut slot).await;
        Some(match result {
            Ok(vote) => {
                Answer { say: Some(PeerResponse::Image(pb::ImageTaken { vote: Some(vote), bytes: 0 })) }
            }
            Err(error) => refused(&error),
        })
    }
}

/// Removes the file of an interrupted transfer.
pub(crate) async fn discard_partial(cluster: &Cluster) {
    if let Ok(mut slot) = cluster.incoming.try_lock() {
        discard(cluster, &mut slot).await;
    }
}

async fn discard(cluster: &Cluster, slot: &mut Option<IncomingImage>) {
    *slot = None;
    if let Err(error) = cluster.image_spool.remove().await {
        tracing::warn!(%error, "cannot remove the file of a snapshot");
    }
}

fn refused(error: &io::Error) -> Answer {
    tracing::warn!(%error, "failed to receive a snapshot from the leader");
    decline(Reason::NotNow, error.to_string())
}

fn invalid_data(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

async fn receive(
    cluster: &Arc<Cluster>,
    file: &mut IncomingImage,
    vote: pb::Vote,
    announced_bytes: u64,
    mut parts: ImageParts,
) -> io::Result<Option<pb::Vote>> {
    let meter = &cluster.replica.metrics.snapshots;
    let saving = meter.save.start_timer();

    loop {
        cluster.health.lock().snapshot_step =
            Some(SnapshotStep::Received { bytes: file.bytes(), announced_bytes, at: Instant::now() });
        let Some(part) = parts.next().await else { return Ok(None) };
        if part.end {
            break;
        }
        if crc32fast::hash(&part.bytes) != part.crc32 {
            return Err(invalid_data("checksum mismatch in a snapshot chunk"));
        }
        snapshot_space::check(cluster, announced_bytes, file.bytes()).await?;
        file.add(&part.bytes).await?;
    }

    let syncing = meter.sync.start_timer();
    let stored = file.stored(pace(cluster)).await?;
    drop((syncing, saving));

    let _installing = meter.installing();
    cluster.health.lock().snapshot_step =
        Some(SnapshotStep::Installing { bytes: stored.bytes, reader: Arc::downgrade(&stored.pace) });
    let (position, image) = open_and_verify(cluster, stored).await?;
    Ok(Some(cluster.replica.raft.install(vote, &position, image).await?))
}

async fn begin_file(cluster: &Cluster, image: u64, announced_bytes: u64) -> io::Result<IncomingImage> {
    cluster.image_spool.remove().await?;
    snapshot_space::check(cluster, announced_bytes, 0).await?;

    let step_bytes = cluster.media.settings().step_bytes;
    cluster.image_spool.begin(image, step_bytes).await
}

/// Limits the rate at which the snapshot is read, and aborts the read when the member stops.
fn pace(cluster: &Cluster) -> Arc<Pace> {
    let bytes_per_s = cluster.media.settings().image_bytes_per_s;
    let Environment { clock, threads, .. } = &cluster.environment;
    Arc::new(Pace::new(bytes_per_s, clock.clone(), threads.bell(), cluster.replica.closed.clone()))
}

/// Opens the snapshot and reads it once in full, so that corruption is detected before the state is replaced.
async fn open_and_verify(cluster: &Cluster, stored: Stored) -> io::Result<(Position, Arrived)> {
    let verify = move || {
        let image = Image::open(stored).map_err(io::Error::other)?;
        let position = position(&image).map_err(io::Error::other)?;
        Ok((position, image))
    };
    run_blocking(&*cluster.environment.threads, verify)
        .await
        .ok_or_else(|| io::Error::other("reading the snapshot file panicked"))?
}
