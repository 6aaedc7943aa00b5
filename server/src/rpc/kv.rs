//! Range, RangeStream, Put, DeleteRange, Txn, Compact.
//!
//! Nearly all RPCs are KV requests, so the front end calls this service directly: see `messages`.
use bramble_core::mvcc::{EncodedPage, Page, check};
use bramble_core::types::{KeyValue, RangeReply, RangeRequest, SortOrder, SortTarget};
use bramble_proto::etcdserverpb as pb;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{TryStreamExt, stream};
use tonic::Status;

use super::call::{Call, ResponseForm};
use super::messages::{self, Handled, decode};
use super::slow_log::TxnSummary;
use super::{convert, large_range, leaderless, records, slow_log, status};
use crate::client::{Caller, Client, Consistency, EncodedChunk, RangeEndOfStream};
use crate::error::{Error, NotNow, Unknown};
use crate::trace;

/// The name of the service.
pub(super) const SERVICE: &str = "etcdserverpb.KV";

/// A sorted range stream starts a new chunk once the current chunk has reached this size in bytes.
const CHUNK_BYTES: usize = 1 << 20;

/// A page with this limit at a fixed revision continues a long list. An attempt to build it whole would mostly be in vain.
const LARGE_PAGE_KEYS: i64 = 5000;

/// Marks the denial of the read that `etcdctl endpoint health` makes. That command takes a denial for success.
#[derive(Clone, Copy)]
pub(super) struct HealthProbe;

/// The KV service.
pub(super) struct KvService {
    client: Client,
    txn_ops_max: usize,
}

impl KvService {
    /// Creates a service for `client` that allows at most `txn_ops_max` operations per transaction.
    pub(super) fn new(client: Client, txn_ops_max: usize) -> Self {
        KvService { client, txn_ops_max }
    }

    /// Handles an RPC to `method` with the given message. Each method's future is boxed separately, so that each
    /// allocation is only as large as that future.
    pub(super) fn answer<'a>(
        &'a self,
        method: &str,
        call: &'a Call,
        message: Bytes,
    ) -> BoxFuture<'a, Handled> {
        let caller = &call.caller;
        match method {
            "Range" => Box::pin(self.range(call, message)),
            "Txn" => Box::pin(self.txn(caller, message)),
            "Put" => Box::pin(self.put(caller, message)),
            "DeleteRange" => Box::pin(self.delete_range(call, message)),
            "RangeStream" => Box::pin(self.range_stream(caller, message)),
            "Compact" => Box::pin(self.compact(caller, message)),
            _ => Box::pin(std::future::ready(Err(Status::unimplemented("")))),
        }
    }

    async fn range(&self, call: &Call, message: Bytes) -> Handled {
        let caller = &call.caller;
        let request: pb::RangeRequest = decode(message)?;
        slow_log::note_range(&request);
        let consistency = convert::consistency(request.serializable);
        let request = convert::range(request)?;
        let answer = if call.form != ResponseForm::Whole && check::paged(&request).is_ok() {
            if request.revision > 0 && request.limit >= LARGE_PAGE_KEYS {
                return Box::pin(large_range::range(&self.client, call, request, consistency)).await;
            }

            match self.client.range_that_fits(caller, request.clone(), consistency).await {
                Err(Error::NotNow(NotNow::AnswerTooLarge { .. })) => {
                    return Box::pin(large_range::range(&self.client, call, request, consistency)).await;
                }
                Err(error) if request.range.start == "health" => return answer_probe(status::of(error)),
                answer => answer,
            }
        } else {
            self.client.range(caller, request, consistency).await
        };

        let answer = answer.map_err(status::of)?;
        slow_log::note_records(answer.body.kvs.len() as i64);
        trace::step("assemble the response");
        Ok(messages::one_encoded_by(move || records::range_response(answer.header, answer.body)))
    }

    async fn range_stream(&self, caller: &Caller, message: Bytes) -> Handled {
        let request: pb::RangeRequest = decode(message)?;
        let consistency = convert::consistency(request.serializable);
        let request = convert::range(request)?;
        if request.order == SortOrder::None && request.target != SortTarget::Key {
            return Box::pin(self.sorted_stream(caller, request, consistency)).await;
        }

        let chunks = self.client.range_stream(caller, request, consistency).await.map_err(status::of)?;
        let leaderless = leaderless(&self.client, caller);
        let chunks = stream::unfold((chunks, leaderless), |(mut chunks, mut leaderless)| async {
            let chunk = tokio::select! {
                chunk = chunks.next_encoded(records::RANGE_RECORDS) => chunk?.map_err(status::of),
                () = &mut leaderless => Err(status::no_leader()),
            };
            Some((chunk, (chunks, leaderless)))
        });
        let pieces = chunks.map_ok(|chunk| stream::iter(records::range_chunk(chunk).map(Ok)));
        Ok(messages::streamed(pieces.try_flatten()))
    }

    /// Streams a range that has a sort target but no sort order. The concatenated chunks must equal the response to
    /// Range, which is sorted as a whole. The range is therefore read in one step, under the same memory limit as for
    /// Range.
    async fn sorted_stream(
        &self,
        caller: &Caller,
        request: RangeRequest,
        consistency: Consistency,
    ) -> Handled {
        let unsorted = RangeRequest { target: SortTarget::Key, ..request.clone() };
        check::paged(&unsorted).map_err(status::of)?;
        let answer = self.client.range(caller, request, consistency).await.map_err(status::of)?;
        let RangeReply { kvs, more, count, .. } = answer.body;
        let chunks = split(kvs, RangeEndOfStream { header: answer.header, more, count });
        Ok(messages::streamed(stream::iter(chunks.flat_map(records::range_chunk).map(Ok))))
    }

    async fn put(&self, caller: &Caller, message: Bytes) -> Handled {
        let request: pb::PutRequest = decode(message)?;
        slow_log::note_put(&request);
        let answer = self.client.put(caller, convert::put(request)).await.map_err(status::of)?;
        Ok(messages::one(convert::put_response(convert::header(answer.header), answer.body)))
    }

    async fn delete_range(&self, call: &Call, message: Bytes) -> Handled {
        let caller = &call.caller;
        let request: pb::DeleteRangeRequest = decode(message)?;
        slow_log::note_delete(&request);
        let request = convert::delete(request);
        let range = request.range.clone();
        let answer = self.client.delete_that_fits(caller, request).await.map_err(status::of)?;
        match answer.body {
            Some(body) => {
                slow_log::note_records(body.deleted);
                Ok(messages::one(convert::delete_response(convert::header(answer.header), body)))
            }
            None if call.form != ResponseForm::Whole => {
                Box::pin(large_range::deleted(&self.client, call, range, answer.header)).await
            }
            None => Err(status::of(Unknown::AnswerLeftOut)),
        }
    }

    async fn txn(&self, caller: &Caller, message: Bytes) -> Handled {
        let request: pb::TxnRequest = decode(message)?;
        let consistency = convert::txn_consistency(&request);
        let summary = TxnSummary::of(&request);
        let request = convert::txn(request, self.txn_ops_max)?;
        slow_log::note_txn(summary, request.is_read_only());
        let answer = self.client.txn(caller, request, consistency).await.map_err(status::of)?;
        Ok(messages::one(convert::txn_response(convert::header(answer.header), answer.body)))
    }

    async fn compact(&self, caller: &Caller, message: Bytes) -> Handled {
        let pb::CompactionRequest { revision, physical } = decode(message)?;
        let answer = self.client.compact(caller, revision, physical).await.map_err(status::of)?;
        Ok(messages::one(pb::CompactionResponse { header: Some(convert::header(answer.header)) }))
    }
}

fn answer_probe(refusal: Status) -> Handled {
    if refusal.code() != tonic::Code::PermissionDenied {
        return Err(refusal);
    }

    let mut response = refusal.into_http();
    response.extensions_mut().insert(HealthProbe);
    Ok(response)
}

/// Splits records into chunks. The last chunk carries the summary.
fn split(kvs: Vec<KeyValue>, end: RangeEndOfStream) -> impl Iterator<Item = EncodedChunk> {
    let mut rest = kvs.into_iter();
    let mut end = Some(end);
    std::iter::from_fn(move || {
        end?;
        let mut kvs = Vec::new();
        let mut bytes = 0;
        while bytes < CHUNK_BYTES
            && let Some(kv) = rest.next()
        {
            bytes += size_of::<KeyValue>() + kv.key.len() + kv.value.len();
            kvs.push(kv);
        }

        let page = EncodedPage::of(&Page { kvs, ..Page::default() }, records::RANGE_RECORDS);
        Some(EncodedChunk { page, end: end.take_if(|_| rest.len() == 0) })
    })
}
