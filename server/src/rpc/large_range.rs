//! Sends a large range response as a single message, of which a slow reader holds only one small part at a time.
//!
//! A message begins with its length, so the server first reads the whole range to measure it. It caches as many parts as
//! spare memory allows, and rereads the others from the same view while sending. Each part is encoded as a valid
//! message; this works because protobuf merges concatenated messages.
use std::collections::VecDeque;
use std::time::Duration;

use bramble_proto::etcdserverpb as pb;
use bramble_store::types::{KeyRange, RangeRequest};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use prost::Message;
use tokio::time::Instant;

use super::framing::Prefix;
use super::messages::Handled;
use super::{convert, messages, slow_log, status};
use crate::client::Header;
use crate::client::{Caller, Client, Consistency, RangeChunk, RangeEndOfStream, RangePosition, RangeStream};
use crate::error::{Error, NotNow, Unknown};
use crate::limits::budget::Loan;

/// Go clients reject larger messages, regardless of their configuration.
pub(super) const MESSAGE_BYTES_MAX: usize = i32::MAX as usize;

/// A reader that takes longer than this for one part is slower than reading the parts again.
const SLOW_AFTER: Duration = Duration::from_millis(250);

/// Marks a response whose message is read from the store while it is being sent.
#[derive(Clone, Copy)]
pub(super) struct InParts;

/// Reads a range request that has passed `check::paged`, and sends the response in parts.
///
/// # Errors
/// Any error from [`Client::range_stream`] or its chunks that occurs before the response has begun.
pub(super) async fn range(
    client: &Client,
    caller: &Caller,
    request: RangeRequest,
    consistency: Consistency,
) -> Handled {
    let part = |chunk| convert::range_chunk(chunk).range_response.unwrap_or_default();
    in_parts(client, caller, request, consistency, part).await
}

/// Sends the response to a delete request with `prev_kv` in parts. The delete was applied at the revision in `header`.
///
/// # Errors
/// `Unknown::AnswerLeftOut` if the records cannot be read: any other error would suggest that nothing was deleted.
pub(super) async fn deleted(client: &Client, caller: &Caller, range: KeyRange, header: Header) -> Handled {
    let request = RangeRequest { revision: header.revision - 1, ..RangeRequest::new(range) };
    let part = move |RangeChunk { kvs, end }| pb::DeleteRangeResponse {
        header: end.map(|_| convert::header(header)),
        deleted: end.map_or(0, |end| end.count),
        prev_kvs: kvs.into_iter().map(convert::key_value).collect(),
    };
    let answered = in_parts(client, caller, request, Consistency::Serializable, part).await;
    answered.map_err(|_| status::of(Unknown::AnswerLeftOut))
}

/// Responds with a single message, built by calling `part` on each chunk and concatenating the results.
async fn in_parts<M: Message>(
    client: &Client,
    caller: &Caller,
    request: RangeRequest,
    consistency: Consistency,
    part: impl Fn(RangeChunk) -> M + Send + 'static,
) -> Handled {
    let chunks = client.range_in_parts(caller, request, consistency).await.map_err(status::of)?;
    let mut parts =
        MessageParts { chunks, part, cached: VecDeque::new(), end: None, sent_at: Instant::now() };

    let bytes = parts.measure().await.map_err(status::of)?;
    if bytes > MESSAGE_BYTES_MAX {
        return Err(status::of(NotNow::AnswerTooLarge { bytes, max: MESSAGE_BYTES_MAX }));
    }

    let prefix = Bytes::copy_from_slice(&Prefix::plain(bytes).bytes());
    let parts =
        stream::unfold(parts, |mut parts| async { Some((parts.next().await?.map_err(status::of), parts)) });
    let mut response = messages::streamed(stream::iter([Ok(prefix)]).chain(parts));
    response.extensions_mut().insert(InParts);
    Ok(response)
}

struct MessageParts<F> {
    /// Continues after the cached parts.
    chunks: RangeStream,
    part: F,
    cached: VecDeque<CachedPart>,
    /// The summary as it was measured. The term in a new one might have another length.
    end: Option<RangeEndOfStream>,
    sent_at: Instant,
}

struct CachedPart {
    position: RangePosition,
    encoded: KeptPart,
}

impl<M: Message, F: Fn(RangeChunk) -> M> MessageParts<F> {
    /// Returns the length of the message, and fills the cache.
    async fn measure(&mut self) -> Result<usize, Error> {
        let mut bytes = 0;
        let mut records = 0;
        let mut first_uncached = None;

        loop {
            let position = self.chunks.position();
            let Some(chunk) = self.chunks.next().await.transpose()? else { break };
            self.end = chunk.end;
            records += chunk.kvs.len();

            let message = (self.part)(chunk);
            let part_bytes = message.encoded_len();
            bytes += part_bytes;

            // The memory of a message with one part would only be needed again.
            let is_whole = self.end.is_some() && bytes == part_bytes;
            let memory = self.chunks.take_memory();
            if first_uncached.is_none() {
                match if is_whole { memory } else { self.chunks.borrow_spare(part_bytes) } {
                    Some(memory) => self
                        .cached
                        .push_back(CachedPart { position, encoded: KeptPart::new(&message, memory) }),
                    None => first_uncached = Some(position),
                }
            }
        }

        if let Some(position) = first_uncached {
            self.chunks.seek(position);
        }
        slow_log::note_records(records as i64);
        self.sent_at = Instant::now();
        Ok(bytes)
    }

    async fn next(&mut self) -> Option<Result<Bytes, Error>> {
        if let Some(cached) = self.cached.pop_front() {
            let is_slow = std::mem::replace(&mut self.sent_at, Instant::now()).elapsed() > SLOW_AFTER;
            if (is_slow || self.chunks.permit().others_wait())
                && let Some(next) = self.cached.drain(..).next()
            {
                self.chunks.seek(next.position);
            }
            return Some(Ok(Bytes::from_owner(cached.encoded)));
        }

        let chunk = match self.chunks.next().await? {
            Ok(chunk) => RangeChunk { end: chunk.end.and(self.end), ..chunk },
            Err(error) => return Some(Err(error)),
        };
        let memory = self.chunks.take_memory().unwrap_or_else(|| self.chunks.permit().borrow_anyway(0));
        Some(Ok(Bytes::from_owner(KeptPart::new(&(self.part)(chunk), memory))))
    }
}

/// An encoded part, which counts against the budget until it is sent.
struct KeptPart {
    bytes: Vec<u8>,
    _loan: Loan,
}

impl KeptPart {
    fn new(message: &impl Message, mut memory: Loan) -> KeptPart {
        let bytes = message.encode_to_vec();
        memory.shrink(bytes.len());
        KeptPart { bytes, _loan: memory }
    }
}

impl AsRef<[u8]> for KeptPart {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
