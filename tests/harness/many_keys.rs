//! Many keys under one prefix and on one lease, for tests of requests that change all of them.
use bramble_proto::etcdserverpb as pb;
use bramble_proto::etcdserverpb::request_op::Request;
use bramble_proto::etcdserverpb::watch_request::RequestUnion;
use bytes::Bytes;
use tokio_stream::StreamExt;
use tonic::{Status, Streaming};

use crate::wire::Wire;

const PREFIX: &str = "/many/";
const PREFIX_END: &str = "/many0";
const LEASE: i64 = 77;
const KEYS_AT_ONCE: usize = 125;

/// Returns the name of a key. Names ascend with the number.
pub fn key(number: usize) -> Bytes {
    format!("{PREFIX}registry/events/default/object-{number:09}").into()
}

/// Returns the value of a key: 256 bytes.
pub fn value(number: usize) -> Bytes {
    format!("{number:016x}").repeat(16).into()
}

/// Grants the lease and writes so many keys. Returns the revision afterwards.
pub async fn fill(wire: &Wire, keys: usize) -> i64 {
    // The lease is still there if its keys were deleted by their prefix.
    let _ = wire.lease().lease_grant(pb::LeaseGrantRequest { id: LEASE, ttl: 3600 }).await;
    let put = |number| pb::PutRequest {
        key: key(number),
        value: value(number),
        lease: LEASE,
        ..Default::default()
    };

    let mut revision = 0;
    for first in (0..keys).step_by(KEYS_AT_ONCE) {
        let numbers = first..keys.min(first + KEYS_AT_ONCE);
        let success =
            numbers.map(|number| pb::RequestOp { request: Some(Request::RequestPut(put(number))) }).collect();
        let answer =
            wire.kv().txn(pb::TxnRequest { success, ..Default::default() }).await.expect("space for all");
        revision = answer.into_inner().header.expect("a header").revision;
    }
    revision
}

/// Returns the request that deletes all keys by their prefix.
pub fn delete() -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: PREFIX.into(), range_end: PREFIX_END.into(), prev_kv: false }
}

/// Removes all keys with one request: by revoking their lease, or by their prefix.
///
/// # Errors
/// That of the request.
pub async fn remove(wire: &Wire, by_lease: bool) -> Result<(), Status> {
    if by_lease {
        wire.lease().lease_revoke(pb::LeaseRevokeRequest { id: LEASE }).await.map(drop)
    } else {
        wire.kv().delete_range(delete()).await.map(drop)
    }
}

/// Counts the keys in the member's own state, at this revision or (0) now.
pub async fn count(wire: &Wire, revision: i64) -> usize {
    let key = PREFIX.into();
    let range_end = PREFIX_END.into();
    let range = pb::RangeRequest {
        key,
        range_end,
        revision,
        count_only: true,
        serializable: true,
        ..Default::default()
    };
    wire.kv().range(range).await.expect("it serves").into_inner().count as usize
}

/// Returns the request that watches all keys with `prev_kv`, from this revision on.
pub fn all_from(start_revision: i64) -> pb::WatchCreateRequest {
    let key = PREFIX.into();
    let range_end = PREFIX_END.into();
    pb::WatchCreateRequest { key, range_end, start_revision, prev_kv: true, ..Default::default() }
}

/// Creates a watcher on a stream of its own.
pub async fn watch(wire: &Wire, create: pb::WatchCreateRequest) -> Streaming<pb::WatchResponse> {
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = tokio_stream::once(request).chain(tokio_stream::pending());
    let mut responses = wire.watch().watch(requests).await.expect("a stream").into_inner();
    let created = responses.message().await.expect("answered").expect("answered");
    assert!(created.created && !created.canceled, "{created:?}");
    responses
}

/// Reads one response with all its fragments. It must have the deletes of exactly these keys at `revision`, with their
/// values. Returns the number of messages.
pub async fn expect_deletes(
    responses: &mut Streaming<pb::WatchResponse>,
    mut numbers: std::ops::Range<usize>,
    revision: i64,
) -> usize {
    for messages in 1.. {
        let response =
            responses.message().await.expect("the stream continues").expect("the stream continues");
        for event in response.events {
            let number = numbers.next().expect("no more events than keys");
            let kv = event.kv.expect("a record");
            let before = event.prev_kv.expect("the record before");
            assert_eq!(
                (event.r#type, kv.key, kv.mod_revision, before.value),
                (1, key(number), revision, value(number))
            );
        }

        if !response.fragment {
            assert!(numbers.is_empty(), "the response lacks the keys {numbers:?}");
            return messages;
        }
    }
    unreachable!("a response has an end")
}
