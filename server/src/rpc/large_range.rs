//! Sends a range response as a single message even though it exceeds the per-connection memory limit. Kubernetes API
//! servers need this because they list all objects of a kind at once. The server reads the range in parts, and sends
//! each part before it reads the next.
//!
//! A message begins with its length, so the server first reads the whole range at one revision to measure it. It caches
//! as many parts as spare memory allows, and rereads the remaining parts while sending. Each part is encoded as a valid
//! message; this works because protobuf merges concatenated messages.
use bramble_proto::etcdserverpb as pb;
use bramble_store::types::{KeyRange, RangeRequest};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use prost::Message;

use super::framing::Prefix;
use super::messages::Handled;
use super::{convert, messages, status};
use crate::client::Header;
use crate::client::{Caller, Client, Consistency, RangeChunk, RangeEndOfStream};
use crate::error::{NotNow, Unknown};
use crate::limits::budget::Loan;

/// Go clients reject larger messages, regardless of their configuration.
pub(super) const MESSAGE_BYTES_MAX: usize = i32::MAX as usize;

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
    mut request: RangeRequest,
    consistency: Consistency,
    part: impl Fn(RangeChunk) -> M + Copy + Send + 'static,
) -> Handled {
    let mut chunks = client.range_stream(caller, request.clone(), consistency).await.map_err(status::of)?;
    let mut bytes = 0;
    let mut end = None::<RangeEndOfStream>;
    let mut kept = Vec::new();
    let mut keeps = true;

    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(status::of)?;
        let last = chunk.kvs.last().map(|kv| kv.key.clone());
        let keys = chunk.kvs.len() as i64;
        end = chunk.end;

        let message = part(chunk);
        let part_bytes = message.encoded_len();
        bytes += part_bytes;
        match (keeps.then(|| chunks.borrow_spare(part_bytes)).flatten(), last) {
            (Some(loan), Some(last)) => {
                kept.push(Bytes::from_owner(KeptPart { bytes: message.encode_to_vec(), _loan: loan }));
                request.range = request.range.rest_behind(&last);
                request.limit -= if request.limit > 0 { keys } else { 0 };
            }
            _ => keeps = false,
        }
    }

    drop(chunks);
    let end = end.ok_or_else(status::stopped)?;
    if bytes > MESSAGE_BYTES_MAX {
        return Err(status::of(NotNow::AnswerTooLarge { bytes, max: MESSAGE_BYTES_MAX }));
    }
    if request.revision <= 0 {
        request.revision = end.header.revision;
    }

    let rest = if keeps {
        None
    } else {
        Some(client.range_stream(caller, request, Consistency::Serializable).await.map_err(status::of)?)
    };

    let rest = stream::unfold(rest, move |rest| async move {
        let mut chunks = rest?;
        let chunk = chunks.next().await?.map_err(status::of);
        // Reuse the summary from the first pass, so that the last chunk has the same length as before.
        let chunk = chunk.map(|chunk| RangeChunk { end: chunk.end.and(Some(end)), ..chunk });
        Some((chunk.map(|chunk| part(chunk).encode_to_vec().into()), Some(chunks)))
    });

    let prefix = Bytes::copy_from_slice(&Prefix::plain(bytes).bytes());
    let mut response = messages::streamed(stream::iter([prefix].into_iter().chain(kept).map(Ok)).chain(rest));
    response.extensions_mut().insert(InParts);
    Ok(response)
}

/// An encoded part, which counts against the budget until it is sent.
struct KeptPart {
    bytes: Vec<u8>,
    _loan: Loan,
}

impl AsRef<[u8]> for KeptPart {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
