//! A range that is larger than a connection may have in memory, and still one message: API servers list all objects of a
//! kind at once. The server reads the range in parts, and sends each part before it reads the next.
//!
//! A message begins with its length, so the server reads everything twice, at one revision. Each part is a message
//! itself: protobuf takes messages that follow each other for one.
use bramble_proto::etcdserverpb as pb;
use bramble_store::types::RangeRequest;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use prost::Message;

use super::framing::Prefix;
use super::messages::Handled;
use super::{convert, messages, status};
use crate::client::{Caller, Client, Consistency, RangeChunk, RangeEndOfStream};
use crate::error::NotNow;

/// Go's clients take no longer message, however they are configured.
const MESSAGE_BYTES_MAX: usize = i32::MAX as usize;

/// Marks a response whose message is read while it is sent.
#[derive(Clone, Copy)]
pub(super) struct InParts;

/// Reads a range that `check::paged` allows, and answers in parts.
///
/// # Errors
/// Those of [`Client::range_stream`] and its chunks, before the response has begun.
pub(super) async fn range(
    client: &Client,
    caller: &Caller,
    mut request: RangeRequest,
    consistency: Consistency,
) -> Handled {
    let mut chunks = client.range_stream(caller, request.clone(), consistency).await.map_err(status::of)?;
    let (mut bytes, mut end) = (0, None);
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(status::of)?;
        end = chunk.end;
        bytes += part(chunk, end).encoded_len();
    }
    drop(chunks);
    let end = end.ok_or_else(status::stopped)?;
    if bytes > MESSAGE_BYTES_MAX {
        return Err(status::of(NotNow::AnswerTooLarge { bytes, max: MESSAGE_BYTES_MAX }));
    }
    if request.revision <= 0 {
        request.revision = end.header.revision;
    }
    let chunks = client.range_stream(caller, request, Consistency::Serializable).await.map_err(status::of)?;
    let parts = stream::unfold(chunks, move |mut chunks| async move {
        let chunk = chunks.next().await?.map_err(status::of);
        Some((chunk.map(|chunk| part(chunk, Some(end)).encode_to_vec().into()), chunks))
    });
    let prefix = Bytes::copy_from_slice(&Prefix::plain(bytes).bytes());
    let mut response = messages::streamed(stream::iter([Ok(prefix)]).chain(parts));
    response.extensions_mut().insert(InParts);
    Ok(response)
}

/// A chunk as a part of the message. The last one ends with `end`, so that it is the same both times.
fn part(chunk: RangeChunk, end: Option<RangeEndOfStream>) -> pb::RangeResponse {
    let chunk = RangeChunk { end: chunk.end.and(end), ..chunk };
    convert::range_chunk(chunk).range_response.unwrap_or_default()
}
