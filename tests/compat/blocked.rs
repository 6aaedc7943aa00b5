//! Locks and campaigns that wait. The key that each one leaves shows that it waits on both servers. Then the
//! client gives up, and the key has to disappear on both.
use std::pin::pin;
use std::time::{Duration, Instant};

use bramble_proto::etcdserverpb as pb;
use bytes::Bytes;
use tonic::Code;

use crate::call::Call;
use crate::generate_locks::key_of;
use crate::rpc::{Outcome, Refused, Request};
use crate::side::Side;

/// How long a server may take until the request waits, or until its key is gone.
const WITHIN: Duration = Duration::from_secs(60);
/// How long a server may take until the request waits, if no new key can show it.
const BEGUN_WITHIN: Duration = Duration::from_secs(1);
/// How often the test checks for the key.
const LOOK_AGAIN: Duration = Duration::from_millis(10);

/// Returns the outcome that is recorded instead of an answer.
pub fn refused() -> Refused {
    Refused::new(Code::Cancelled, "it waits, until it is given up")
}

/// Returns the name that a request waits for, and the key under which it waits.
pub fn place(request: &Request) -> Option<(Bytes, Bytes)> {
    match request {
        Request::Lock(it) => Some((it.name.clone(), key_of(&it.name, it.lease))),
        Request::Campaign(it) => Some((it.name.clone(), key_of(&it.name, it.lease))),
        _ => None,
    }
}

/// Calls both servers. If both requests wait, gives up and returns [`refused`] for both.
pub async fn call(sides: &mut [Side; 2], call: &Call) -> Result<[Outcome; 2], String> {
    let (name, key) = place(&call.request).expect("a request that may wait");
    let wires = [sides[0].wire.clone(), sides[1].wire.clone()];
    // If the key existed before, it does not show that the request waits.
    let was_there = exists(&wires[0], &key).await;
    let begun = Instant::now() + if was_there { BEGUN_WITHIN } else { Duration::ZERO };
    let [first, second] = sides;

    {
        let mut answers = pin!(async { tokio::join!(first.call(call), second.call(call)) });
        let deadline = Instant::now() + WITHIN;
        loop {
            tokio::select! {
                biased;
                (theirs, ours) = &mut answers => return Ok([theirs, ours]),
                () = tokio::time::sleep(LOOK_AGAIN) => {}
            }

            if Instant::now() > begun
                && waits(&wires[0], &name, &key).await
                && waits(&wires[1], &name, &key).await
            {
                // Neither server removes the key of a request that is cancelled during its first write.
                tokio::join!(await_earlier_writes(&wires[0]), await_earlier_writes(&wires[1]));
                break;
            }

            if Instant::now() > deadline {
                return Err("one side answers and the other waits, or one never begins to".to_string());
            }
        }
    }

    let deadline = Instant::now() + WITHIN;
    for (wire, who) in wires.iter().zip(["etcd", "bramble"]) {
        while exists(wire, &key).await {
            if Instant::now() > deadline {
                return Err(format!("{who} keeps the key of a client that has given up"));
            }
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }
    Ok([Err(refused()), Err(refused())])
}

/// Sends a write that changes nothing through the log.
async fn await_earlier_writes(wire: &bramble_tests::wire::Wire) {
    let nothing = pb::DeleteRangeRequest { key: "no such key".into(), ..Default::default() };
    wire.kv().delete_range(nothing).await.expect("it is answered");
    tokio::time::sleep(LOOK_AGAIN).await;
}

/// Whether the key exists, and another one with this name is older.
async fn waits(wire: &bramble_tests::wire::Wire, name: &[u8], key: &Bytes) -> bool {
    let prefix: Bytes = [name, b"/"].concat().into();
    let range = pb::RangeRequest {
        range_end: crate::world::prefix_end(&prefix),
        key: prefix,
        sort_target: pb::range_request::SortTarget::Create as i32,
        sort_order: pb::range_request::SortOrder::Ascend as i32,
        ..Default::default()
    };

    let found = wire.kv().range(range).await.map_or_else(|_| Vec::new(), |answer| answer.into_inner().kvs);
    let own = found.iter().find(|kv| kv.key == key);
    own.is_some_and(|own| found.iter().any(|kv| kv.create_revision < own.create_revision))
}

/// Whether the key exists.
pub async fn exists(wire: &bramble_tests::wire::Wire, key: &Bytes) -> bool {
    let range = pb::RangeRequest { key: key.clone(), ..Default::default() };
    wire.kv().range(range).await.is_ok_and(|answer| answer.into_inner().count > 0)
}
