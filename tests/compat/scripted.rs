//! Scripts for cases that random requests do not reach: waiting for a lock and getting it, a downgrade, and a
//! quota that is used up. Each runs on a new pair of servers, compared step by step.
use std::sync::Arc;
use std::time::{Duration, Instant};

use bramble_proto::etcdserverpb as pb;
use bramble_proto::v3electionpb as el;
use bramble_proto::v3lockpb as lk;
use bramble_tests::process::Setup;
use bramble_tests::rng::Rng;
use bytes::Bytes;

use crate::call::Call;
use crate::names::{ONE_BELOW, SELF};
use crate::rpc::{Outcome, Reply, Request};
use crate::session::Session;
use crate::side::Side;
use crate::world::Kind;

/// How long the effect of a step may take.
const WITHIN: Duration = Duration::from_secs(60);
/// A small quota, for a few values of the largest size that a request may have.
const QUOTA_BYTES: usize = 16 << 20;
const VALUE_BYTES: usize = 256 << 10;

/// Creates a session for a script.
pub async fn session(setups: &[Setup; 2]) -> Session {
    let sides = Side::start_both(setups).await;
    Session::new(sides, Kind::Plain, Rng::from_seed(1), Arc::default())
}

fn lease(id: i64) -> Request {
    Request::LeaseGrant(pb::LeaseGrantRequest { ttl: 3000, id })
}

fn lock(lease: i64) -> Request {
    Request::Lock(lk::LockRequest { name: Bytes::from_static(b"l"), lease })
}

fn campaign(lease: i64) -> Request {
    let name = Bytes::from_static(b"e");
    let value = Bytes::from_static(b"v");
    Request::Campaign(el::CampaignRequest { name, lease, value })
}

/// A lock is released in every possible way, and the next client gets it with the same answer on both
/// servers.
pub async fn locks(setups: &[Setup; 2]) -> Result<(), String> {
    let unlock = Request::Unlock(lk::UnlockRequest { key: Bytes::from_static(b"l/1") });
    let revoke = Request::LeaseRevoke(pb::LeaseRevokeRequest { id: 1 });
    let resign = Request::Resign(el::ResignRequest {
        leader: Some(el::LeaderKey {
            name: Bytes::from_static(b"e"),
            key: Bytes::from_static(b"e/1"),
            rev: 2,
            lease: 1,
        }),
    });

    let ways: [(Request, Request, Request); 4] = [
        (lock(1), lock(2), unlock),
        (lock(1), lock(2), revoke.clone()),
        (campaign(1), campaign(2), resign),
        (campaign(1), campaign(2), revoke),
    ];

    for (holds, waits, lets_go) in ways {
        let mut session = session(setups).await;
        for request in [lease(1), lease(2), holds] {
            session.call(request).await?;
        }

        let asked = [waiting(&session.sides[0], &waits), waiting(&session.sides[1], &waits)];
        let key = crate::blocked::place(&waits).expect("it may wait").1;
        await_key(&session.sides, &key).await?;
        session.call(lets_go).await?;

        let [theirs, ours] = asked;
        let answers = [theirs.await, ours.await].map(|answer| answer.expect("a call does not panic"));
        let [theirs, ours] = answers;
        let masked = [0, 1].map(|index| session.sides[index].names.clone());
        let theirs: Outcome = theirs.map(|reply| masked[0].mask(reply)).map_err(Into::into);
        let ours: Outcome = ours.map(|reply| masked[1].mask(reply)).map_err(Into::into);
        if theirs != ours {
            return Err(format!("{waits:?}\n  etcd:    {theirs:?}\n  bramble: {ours:?}"));
        }
    }
    Ok(())
}

fn waiting(side: &Side, request: &Request) -> tokio::task::JoinHandle<Result<Reply, tonic::Status>> {
    let wire = side.wire.clone();
    let request = tonic::Request::new(request.clone());
    tokio::spawn(async move { crate::rpc::send(&wire, request).await })
}

async fn await_key(sides: &[Side; 2], key: &Bytes) -> Result<(), String> {
    let deadline = Instant::now() + WITHIN;
    for side in sides {
        while !crate::blocked::exists(&side.wire, key).await {
            if Instant::now() > deadline {
                return Err(format!("no client waits under {key:?}"));
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
    Ok(())
}

/// A downgrade is enabled, enabled again, cancelled, and cancelled again.
pub async fn downgrade(setups: &[Setup; 2]) -> Result<(), String> {
    // Soon after a downgrade is enabled, etcd lowers its cluster version and then refuses the same target. The script
    // must finish before that, which it may not on a busy machine.
    let is_too_late = |line: &str| {
        let lowered = format!("version: {ONE_BELOW:?}");
        line.trim_start().starts_with("etcd:")
            && (line.contains("invalid downgrade target") || line.contains(&lowered))
    };

    for _ in 0..20 {
        match downgrade_once(setups).await {
            Err(difference) if difference.lines().any(is_too_late) => {}
            result => return result,
        }
    }
    downgrade_once(setups).await
}

async fn downgrade_once(setups: &[Setup; 2]) -> Result<(), String> {
    let mut session = session(setups).await;
    let ask = |action| Request::Downgrade(pb::DowngradeRequest { action, version: ONE_BELOW.to_string() });
    let validate = 0;
    let enable = 1;
    let cancel = 2;
    session.call(ask(cancel)).await?;
    session.call(ask(validate)).await?;
    session.call(ask(enable)).await?;
    session.call(ask(validate)).await?;
    session.call(ask(enable)).await?;
    session.call(ask(cancel)).await?;
    session.call(ask(cancel)).await
}

/// Transactions with two faults, in either order, report the same one.
pub async fn two_faults(setups: &[Setup; 2]) -> Result<(), String> {
    use pb::request_op::Request::{RequestPut, RequestRange};
    let mut session = session(setups).await;
    let put = |key: &'static str, lease, ignore_value| {
        RequestPut(pb::PutRequest { key: key.into(), lease, ignore_value, ..Default::default() })
    };
    let future = RequestRange(pb::RangeRequest { key: "a".into(), revision: 9, ..Default::default() });
    let faults = [put("a", 9, false), put("b", 0, true), put("c", 9, true), future];
    for first in &faults {
        for second in &faults {
            let success = [first, second].map(|op| pb::RequestOp { request: Some(op.clone()) }).into();
            session.call(Request::Txn(pb::TxnRequest { success, ..Default::default() })).await?;
        }
    }
    Ok(())
}

/// A stream with a sort target but no order, of several chunks, adds up to what etcd answers to the same Range.
pub async fn sorted_stream(setups: &[Setup; 2]) -> Result<(), String> {
    let mut session = session(setups).await;
    for number in 0..30_u8 {
        let key = vec![b'k', number * 7 % 30];
        let value = vec![number * 8 % 31; VALUE_BYTES / 10];
        let put = pb::PutRequest { key: key.into(), value: value.into(), ..Default::default() };
        session.call(Request::Put(put)).await?;
    }

    for (sort_target, limit) in [(2, 0), (3, 25), (4, 0), (4, 3)] {
        let key = "k".into();
        let range_end = "l".into();
        let asked = pb::RangeRequest { key, range_end, sort_target, limit, ..Default::default() };
        let theirs = session.sides[0].call(&Call::from(Request::Range(asked.clone()))).await;
        match (theirs, session.sides[1].call(&Call::from(Request::RangeStream(asked))).await) {
            (Ok(Reply::Range(theirs)), Ok(Reply::RangeStream(ours)))
                if ours.range_response.as_ref() == Some(&theirs) => {}
            _ => return Err(format!("the stream with sort target {sort_target} and limit {limit} differs")),
        }
    }
    Ok(())
}

/// Compares hashes of a revision that deletes every key and puts some of them again, and of the revisions
/// after it. etcd's hash depends on what its index still has of the old ones.
pub async fn hash(setups: &[Setup; 2]) -> Result<(), String> {
    let mut session = session(setups).await;
    let put = |key: &'static str| pb::PutRequest { key: key.into(), value: "v".into(), ..Default::default() };
    let op = |request| pb::RequestOp { request: Some(request) };

    // etcd treats this range as empty when it looks for puts that overlap deletes, and as one without an end
    // when it deletes.
    let every_key = || pb::DeleteRangeRequest { key: "\0".into(), range_end: "\0".into(), prev_kv: false };
    for again in [&["a"][..], &["a", "b"], &["a", "new"], &[]] {
        for key in ["a", "b", "c"] {
            session.call(Request::Put(put(key))).await?;
        }

        let revision = session.world.revision;
        session.call(Request::Compact(pb::CompactionRequest { revision, physical: true })).await?;
        let puts = again.iter().map(|key| op(pb::request_op::Request::RequestPut(put(key))));
        let delete = op(pb::request_op::Request::RequestDeleteRange(every_key()));
        let success = std::iter::once(delete).chain(puts).collect();
        session.call(Request::Txn(pb::TxnRequest { success, ..Default::default() })).await?;
        session.call(Request::Put(put("later"))).await?;
        for revision in revision..=session.world.revision {
            session.call(Request::HashKV(pb::HashKvRequest { revision })).await?;
        }
    }
    Ok(())
}

/// Puts until the quota refuses them, then checks which requests still work, and how to recover. The two
/// servers have different sizes, so only codes and texts are compared, not the number of puts.
pub async fn quota(setups: &[Setup; 2]) -> Result<(), String> {
    let quota = format!("--quota-backend-bytes={QUOTA_BYTES}");
    let setups = setups.clone().map(|setup| setup.arg(quota.clone()));
    let mut texts = Vec::new();
    for setup in setups {
        let mut side = Side::start(&setup).await;
        texts.push(walk_of_quota(&mut side).await?);
    }

    if texts[0] == texts[1] {
        Ok(())
    } else {
        Err(format!("quota\n  etcd:    {:#?}\n  bramble: {:#?}", texts[0], texts[1]))
    }
}

async fn walk_of_quota(side: &mut Side) -> Result<Vec<String>, String> {
    let mut texts = vec![fill(side).await?];
    let put = pb::PutRequest { key: Bytes::from_static(b"k"), ..Default::default() };
    let op = |request| vec![pb::RequestOp { request: Some(request) }];
    let puts = op(pb::request_op::Request::RequestPut(put.clone()));
    let range = pb::RangeRequest { key: Bytes::from_static(b"big/0"), keys_only: true, ..Default::default() };
    let reads = op(pb::request_op::Request::RequestRange(range.clone()));
    let delete = pb::DeleteRangeRequest {
        key: Bytes::from_static(b"big/"),
        range_end: Bytes::from_static(b"big0"),
        prev_kv: false,
    };

    let alarm = |action| Request::Alarm(pb::AlarmRequest { action, member_id: SELF, alarm: 1 });
    let steps = [
        alarm(0),
        Request::Put(put),
        Request::Txn(pb::TxnRequest { success: puts, ..Default::default() }),
        Request::Txn(pb::TxnRequest { success: reads, ..Default::default() }),
        lease(1),
        Request::Range(range),
        Request::DeleteRange(delete),
    ];

    for step in steps {
        texts.push(code_of(step.rpc(), &side.call(&Call::from(step)).await));
    }
    Ok(texts)
}

fn code_of(rpc: &str, outcome: &Outcome) -> String {
    match outcome {
        Ok(_) => format!("{rpc}: ok"),
        Err(refused) => format!("{rpc}: {:?} {}", refused.code, refused.text),
    }
}

/// Returns the error of the first put that is refused.
async fn fill(side: &mut Side) -> Result<String, String> {
    // Bramble clears the alarm once 5 % of the quota is free. So the values are smaller than that, and do not compress.
    let mut rng = Rng::from_seed(1);
    for number in 0..10 * QUOTA_BYTES / VALUE_BYTES {
        let put = pb::PutRequest {
            key: format!("big/{number}").into(),
            value: (0..VALUE_BYTES / 8).flat_map(|_| rng.next_u64().to_le_bytes()).collect(),
            ..Default::default()
        };
        let outcome = side.call(&Call::from(Request::Put(put))).await;
        if outcome.is_err() {
            return Ok(code_of("Put", &outcome));
        }
    }
    Err("ten times the quota was taken".to_string())
}
