//! Sends a snapshot of the whole state (an image) from the leader to a member that lags too far behind to catch up from
//! the log.
//!
//! ```text
//!   Images ─► parts, each with a CRC-32 ─► net ─► cluster::state_transfer (a file) ─► StateMachine ─► apply thread
//!      ▲────────── bytes already received ◄──────────────┘
//! ```
//! openraft's own snapshot only records the last entry that is durable in the leader's engine. The image is created on
//! demand, so it is newer than openraft's snapshot.
use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use crate::peer::proto as pb;
use bramble_store::types::LogId;
use bytes::{Buf, Bytes};
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt, TryStreamExt, future};
use openraft::errors::ReplicationClosed;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until};

use super::messages;
use super::types::RaftVote;
use crate::peer::greeting::DISK_FULL;
use crate::peer::{Address, Answer, Greeting, PeerError, PeerNet, PeerRequest, PeerResponse, Question};

/// How long a snapshot is kept open for an unfinished transfer. The engine cannot delete files that an open snapshot
/// uses.
const RETENTION: Duration = Duration::from_secs(1800);

/// A snapshot image prepared for one member. The engine snapshot is kept open, so a restarted transfer produces the
/// same bytes.
pub struct Offer {
    /// A random id that is unique to this snapshot image.
    pub image: u64,
    /// The last entry in the image.
    pub last: Option<LogId>,
    /// Produces the image as a stream of chunks.
    pub parts: Box<dyn Fn() -> BoxStream<'static, io::Result<Bytes>> + Send + Sync>,
}

/// Creates and sends snapshot images for members that lag too far behind.
pub struct Images {
    /// Takes a snapshot of the current state.
    make: Box<dyn Fn() -> Offer + Send + Sync>,
    bytes_per_s: u64,
    /// Estimates the size of the current state on disk.
    size: Box<dyn Fn() -> u64 + Send + Sync>,
    /// The snapshot image for each member whose transfer is unfinished.
    offers: Mutex<BTreeMap<u64, Arc<Offer>>>,
    /// For each member, the last matching log id that openraft will assume once the member has installed the latest
    /// snapshot image.
    sent: Mutex<BTreeMap<u64, LogId>>,
}

impl Images {
    /// Creates a sender that builds images with `make` and sends at most `bytes_per_s` bytes per second to each member.
    pub fn new(bytes_per_s: u64, make: impl Fn() -> Offer + Send + Sync + 'static) -> Images {
        Images {
            make: Box::new(make),
            bytes_per_s,
            size: Box::new(|| 0),
            offers: Mutex::default(),
            sent: Mutex::default(),
        }
    }

    /// Tells receivers the size that `size` estimates, so that they can decline an image that does not fit.
    pub(crate) fn announcing(self, size: impl Fn() -> u64 + Send + Sync + 'static) -> Images {
        Images { size: Box::new(size), ..self }
    }

    /// Returns the last matching log id that openraft will assume for a member once it has installed the latest
    /// snapshot image.
    pub(super) fn sent_to(&self, member: u64) -> Option<LogId> {
        self.sent.lock().get(&member).copied()
    }

    /// Returns the snapshot image of the member's unfinished transfer, or a new image. After the transfer, openraft
    /// assumes that the member has all entries up to `min_last`, so the transfer of an older image must not be resumed.
    fn offer(self: &Arc<Images>, member: u64, min_last: Option<LogId>) -> Arc<Offer> {
        self.sent.lock().extend(min_last.map(|min_last| (member, min_last)));
        let mut offers = self.offers.lock();
        if let Some(offer) = offers.get(&member).filter(|offer| offer.last >= min_last) {
            return offer.clone();
        }

        let offer = Arc::new((self.make)());
        offers.insert(member, offer.clone());
        let images = Arc::downgrade(self);
        let image = offer.image;
        tokio::spawn(async move {
            sleep(RETENTION).await;
            if let Some(images) = images.upgrade() {
                images.release(member, image);
            }
        });
        offer
    }

    /// Drops all prepared snapshot images, and closes their engine snapshots.
    pub(super) fn release_all(&self) {
        self.offers.lock().clear();
    }

    fn release(&self, member: u64, image: u64) {
        self.offers.lock().retain(|id, offer| *id != member || offer.image != image);
    }

    /// Returns the chunks of a snapshot image, starting at byte offset `skip`, followed by the end marker.
    fn parts(&self, offer: &Offer, mut skip: u64) -> BoxStream<'static, pb::ImagePart> {
        let remaining = (offer.parts)().map_ok(move |mut bytes: Bytes| {
            let skipped = skip.min(bytes.len() as u64);
            skip -= skipped;
            bytes.advance(skipped as usize);
            bytes
        });
        let remaining = remaining.try_filter(|bytes| future::ready(!bytes.is_empty()));

        // If reading the image fails, the stream ends without an end marker, and the receiver does not install it.
        let failed =
            |error: &io::Error| tracing::warn!(%error, "failed to create a snapshot for another member");
        let end = pb::ImagePart { end: true, ..pb::ImagePart::default() };
        let part = |bytes: Bytes| pb::ImagePart {
            crc32: crc32fast::hash(&bytes),
            bytes,
            ..pb::ImagePart::default()
        };

        let parts = remaining.map_ok(part).chain(stream::iter([Ok(end)]));
        let parts = parts.scan((), move |(), part| future::ready(part.inspect_err(failed).ok()));
        let started = Instant::now();
        let mut sent = 0.0;
        let bytes_per_s = self.bytes_per_s;

        parts
            .then(move |part| {
                sent += part.bytes.len() as f64;
                let due = started + Duration::from_secs_f64(sent / bytes_per_s as f64);
                async move {
                    sleep_until(due).await;
                    part
                }
            })
            .boxed()
    }
}

/// The member that receives a snapshot image, and the header for requests to that member.
pub(super) struct ImageTarget<'a> {
    pub(super) net: &'a dyn PeerNet,
    pub(super) to: &'a Address,
    pub(super) greeting: Greeting,
}

/// The reason why a snapshot image was not sent.
pub(super) enum SendImageError {
    Closed(ReplicationClosed),
    Peer(PeerError),
    Malformed(io::Error),
}

/// Sends a snapshot image that contains all entries up to `min_last`, and returns the receiver's vote once the image is
/// installed. An interrupted transfer resumes where it stopped.
pub(super) async fn send(
    target: ImageTarget<'_>,
    vote: &RaftVote,
    min_last: Option<LogId>,
    images: &Arc<Images>,
    cancel: impl Future<Output = ReplicationClosed>,
) -> Result<RaftVote, SendImageError> {
    let ImageTarget { net, to, greeting } = target;
    let offer = images.offer(to.id, min_last);
    let image = offer.image;
    // Earlier versions ignore the bytes of the first part.
    let bytes = (images.size)().to_be_bytes().to_vec().into();
    let first =
        pb::ImagePart { vote: Some(messages::vote_to_proto(vote)), image, bytes, ..pb::ImagePart::default() };
    let (offset_sender, offset_receiver) = oneshot::channel();

    let rest = {
        let images = images.clone();
        async move {
            match offset_receiver.await {
                Ok(skip) => images.parts(&offer, skip),
                Err(_) => stream::empty().boxed(),
            }
        }
    };

    let parts = stream::iter([first]).chain(rest.flatten_stream());
    let parts =
        parts.map(move |part| Question { greeting: Some(greeting), ask: Some(PeerRequest::Image(part)) });
    let transfer = async {
        let mut answers = net.talk(to, parts.boxed()).await.map_err(SendImageError::Peer)?;
        let accepted = image_response(answers.next().await);
        if matches!(&accepted, Err(SendImageError::Peer(PeerError::Unreachable(why))) if why == DISK_FULL) {
            // The next image may be smaller, and this one would keep deleted data on the leader's disk.
            images.release(to.id, image);
        }
        let _ = offset_sender.send(accepted?.bytes);

        let answer = answers.next().await;
        if let Some(Ok(_)) = answer {
            // Release the image regardless of the response, because a retry should use a newer image.
            images.release(to.id, image);
        }
        messages::vote_from_proto(image_response(answer)?.vote).map_err(SendImageError::Malformed)
    };

    match future::select(pin!(transfer), pin!(cancel)).await {
        future::Either::Left((sent, _)) => sent,
        future::Either::Right((closed, _)) => Err(SendImageError::Closed(closed)),
    }
}

fn image_response(answer: Option<Result<Answer, PeerError>>) -> Result<pb::ImageTaken, SendImageError> {
    match answer {
        Some(Ok(Answer { say: Some(PeerResponse::Image(response)) })) => Ok(response),
        Some(Ok(Answer { say: Some(PeerResponse::Declined(declined)) })) => {
            Err(SendImageError::Peer(PeerError::Unreachable(declined.text)))
        }
        Some(Err(error)) => Err(SendImageError::Peer(error)),
        None => {
            Err(SendImageError::Peer(PeerError::Unanswered("the snapshot transfer was interrupted".into())))
        }
        Some(Ok(_)) => {
            Err(SendImageError::Malformed(messages::malformed("unexpected response type from the peer")))
        }
    }
}
