//! Sends a large range response in parts, of which a slow reader holds only one at a time.
//!
//! Each part is encoded as a valid message, and protobuf merges concatenated messages. A gRPC message begins with its
//! length, so the server first measures the range. The JSON gateway needs no length, and gets the parts as messages.
use bramble_core::types::{KeyRange, RangeRequest};
use bramble_proto::etcdserverpb as pb;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, stream};
use prost::Message;
use tonic::Status;

use super::call::{Call, ResponseForm};
use super::framing::{self, Prefix};
use super::messages::Handled;
use super::{convert, messages, records, slow_log, status};
use crate::client::{Client, Consistency, EncodedChunk, Header, RangeStream};
use crate::error::{NotNow, Unknown};
use crate::limits::budget::Loan;

/// Go clients reject larger messages, regardless of their configuration.
pub(super) const MESSAGE_BYTES_MAX: usize = i32::MAX as usize;

/// Marks a response whose message is read from the store while it is being sent.
#[derive(Clone, Copy)]
pub(crate) struct InParts;

/// A response with records. Its parts are the header, the records, and the rest.
trait Response: Message + 'static {
    const RECORDS_FIELD: u8;

    fn of_header(header: pb::ResponseHeader) -> Self;
    fn of_rest(more: bool, count: i64) -> Self;
}

impl Response for pb::RangeResponse {
    const RECORDS_FIELD: u8 = records::RANGE_RECORDS;

    fn of_header(header: pb::ResponseHeader) -> Self {
        Self { header: Some(header), ..Self::default() }
    }

    fn of_rest(more: bool, count: i64) -> Self {
        Self { more, count, ..Self::default() }
    }
}

impl Response for pb::DeleteRangeResponse {
    const RECORDS_FIELD: u8 = records::DELETED_RECORDS;

    fn of_header(header: pb::ResponseHeader) -> Self {
        Self { header: Some(header), ..Self::default() }
    }

    fn of_rest(_: bool, deleted: i64) -> Self {
        Self { deleted, ..Self::default() }
    }
}

/// Reads a range request that has passed `check::paged`, and sends the response in parts.
///
/// # Errors
/// Any error from [`Client::range_stream`] or its chunks that occurs before the response has begun.
pub(super) async fn range(
    client: &Client,
    call: &Call,
    request: RangeRequest,
    consistency: Consistency,
) -> Handled {
    let chunks = client.range_in_parts(&call.caller, request, consistency).await.map_err(status::of)?;
    in_parts::<pb::RangeResponse>(call.form, chunks.header(), chunks).await
}

/// Sends the response to a delete request with `prev_kv` in parts. The delete was applied at the revision in `header`.
///
/// # Errors
/// `Unknown::AnswerLeftOut` if the records cannot be read: any other error would suggest that nothing was deleted.
pub(super) async fn deleted(client: &Client, call: &Call, range: KeyRange, header: Header) -> Handled {
    let request = RangeRequest { revision: header.revision - 1, ..RangeRequest::new(range) };
    let answer = async {
        let chunks = client.range_in_parts(&call.caller, request, Consistency::Serializable).await;
        in_parts::<pb::DeleteRangeResponse>(call.form, header, chunks.map_err(status::of)?).await
    };
    answer.await.map_err(|_| status::of(Unknown::AnswerLeftOut))
}

async fn in_parts<M: Response>(form: ResponseForm, header: Header, mut chunks: RangeStream) -> Handled {
    let head = M::of_header(convert::header(header));
    let parts = if form == ResponseForm::Json {
        let first = next_parts::<M>(&mut chunks, form).await.transpose()?.unwrap_or_default();
        let begun = [framing::encoded(&head)].into_iter().chain(first);
        stream::iter(begun.map(Ok)).chain(remaining::<M>(chunks, form)).boxed()
    } else {
        let size = chunks.measure().await.map_err(status::of)?;
        slow_log::note_records(size.records as i64);
        let bytes = head.encoded_len() + size.encoded_bytes + M::of_rest(size.more, size.count).encoded_len();
        if bytes > MESSAGE_BYTES_MAX {
            return Err(status::of(NotNow::AnswerTooLarge { bytes, max: MESSAGE_BYTES_MAX }));
        }

        let begun = [&Prefix::plain(bytes).bytes()[..], &head.encode_to_vec()].concat();
        stream::iter([Ok(begun.into())]).chain(remaining::<M>(chunks, form)).boxed()
    };

    let mut response = messages::streamed(parts);
    response.extensions_mut().insert(InParts);
    Ok(response)
}

fn remaining<M: Response>(
    chunks: RangeStream,
    form: ResponseForm,
) -> BoxStream<'static, Result<Bytes, Status>> {
    let parts = stream::unfold(chunks, move |mut chunks| async move {
        let parts = match next_parts::<M>(&mut chunks, form).await? {
            Ok(parts) => parts.into_iter().map(Ok).collect(),
            Err(status) => vec![Err(status)],
        };
        Some((stream::iter(parts), chunks))
    });
    parts.flatten().boxed()
}

/// Returns the part with the next records and, after the last of those, the part with the rest.
async fn next_parts<M: Response>(
    chunks: &mut RangeStream,
    form: ResponseForm,
) -> Option<Result<Vec<Bytes>, Status>> {
    let EncodedChunk { page, end } = match chunks.next_encoded(M::RECORDS_FIELD).await? {
        Ok(chunk) => chunk,
        Err(error) => return Some(Err(status::of(error))),
    };

    let records = Loan::attach(chunks.take_memory(), page.fields);
    let rest = end.map(|end| M::of_rest(end.more, end.count).encode_to_vec().into());

    let mut parts = Vec::new();
    for part in [records].into_iter().chain(rest) {
        if form == ResponseForm::Json {
            parts.push(Bytes::copy_from_slice(&Prefix::plain(part.len()).bytes()));
        }
        parts.push(part);
    }
    Some(Ok(parts))
}
