//! Random changes to everything that a snapshot contains.
use std::collections::BTreeSet;

use bramble_proto::authpb::Permission;
use bramble_proto::etcdserverpb::request_op::Request as Op;
use bramble_proto::etcdserverpb::*;
use bramble_tests::rng::Rng;
use bramble_tests::wire::Wire;

/// Lease ids of all kinds that clients may choose.
pub const ANY: Leases = &[1, 2, 3, i64::MAX, -5];
/// Lease ids that servers may choose. etcd 3.4 loses all others when it restarts.
pub const USUAL: Leases = &[1, 2, 3];

/// The lease ids that a test uses.
pub type Leases = &'static [i64];

/// Makes so many changes. The server may refuse some.
pub async fn changes(wire: &Wire, rng: &mut Rng, leases: Leases, count: usize) {
    for _ in 0..count {
        match rng.below(30) {
            0..=14 => drop(wire.kv().put(put(rng, leases)).await),
            15..=19 => drop(wire.kv().delete_range(delete(rng)).await),
            20..=23 => txn(wire, rng, leases).await,
            24 | 25 => {
                let grant = LeaseGrantRequest { id: *rng.pick(leases), ttl: rng.between(600, 90_000) };
                drop(wire.lease().lease_grant(grant).await);
            }
            26 => {
                if rng.percent(30) {
                    drop(wire.lease().lease_revoke(LeaseRevokeRequest { id: *rng.pick(leases) }).await);
                }
            }
            27 | 28 => user_or_role(wire, rng).await,
            _ => compact(wire, rng).await,
        }
    }
}

/// The number of puts in a transaction, of which servers accept 128.
const GROUP: usize = 100;

/// Puts so many records. About a third are new versions of existing keys.
pub async fn records(wire: &Wire, rng: &mut Rng, count: usize) {
    let mut left = count;
    while left > 0 {
        // A transaction must not put a key twice.
        let keys: BTreeSet<usize> = (0..left.min(GROUP)).map(|_| rng.below(count)).collect();
        left -= keys.len();
        let put = |key: usize| {
            let value = "v".repeat(rng.below(60)) + &rng.next_u64().to_string();
            let put = PutRequest {
                key: format!("/registry/leases/{key:06}").into(),
                value: value.into(),
                ..Default::default()
            };
            RequestOp { request: Some(Op::RequestPut(put)) }
        };
        let success = keys.into_iter().map(put).collect();
        wire.kv().txn(TxnRequest { success, ..TxnRequest::default() }).await.expect("written");
    }
}

/// Puts, deletes and runs transactions until the server has gone.
pub async fn until_it_ends(wire: &Wire, rng: &mut Rng, leases: Leases) {
    loop {
        let gone = match rng.below(20) {
            0 => wire.kv().delete_range(delete(rng)).await.err(),
            1 => {
                let op = RequestOp { request: Some(Op::RequestPut(put(rng, leases))) };
                let txn = TxnRequest { success: vec![op], ..TxnRequest::default() };
                wire.kv().txn(txn).await.err()
            }
            2 => {
                let grant = LeaseGrantRequest { id: *rng.pick(leases), ttl: rng.between(600, 90_000) };
                wire.lease().lease_grant(grant).await.err()
            }
            _ => wire.kv().put(put(rng, leases)).await.err(),
        };

        if gone.is_some_and(|status| {
            matches!(status.code(), tonic::Code::Unavailable | tonic::Code::Unknown | tonic::Code::Cancelled)
        }) {
            return;
        }
    }
}

fn key(rng: &mut Rng) -> Vec<u8> {
    match rng.below(12) {
        0 => vec![0],
        1 => b"a\0\xff\x01".to_vec(),
        2 => vec![0xff; 30],
        _ => format!("/registry/pods/{:03}", rng.below(60)).into_bytes(),
    }
}

fn put(rng: &mut Rng, leases: Leases) -> PutRequest {
    let length = match rng.below(60) {
        0 => 1_000_000,
        1 => 20_000,
        2..=5 => 0,
        _ => rng.below(400),
    };
    let value = (0..length).map(|_| b'a' + rng.below(26) as u8).collect::<Vec<u8>>();
    let lease = if rng.percent(30) { *rng.pick(leases) } else { 0 };
    PutRequest { key: key(rng).into(), value: value.into(), lease, ..PutRequest::default() }
}

fn delete(rng: &mut Rng) -> DeleteRangeRequest {
    let range_end = if rng.percent(15) { b"/registry/pods/02".to_vec() } else { Vec::new() };
    let key = if range_end.is_empty() { key(rng) } else { b"/registry/pods/01".to_vec() };
    DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv: false }
}

async fn txn(wire: &Wire, rng: &mut Rng, leases: Leases) {
    let mut puts: Vec<PutRequest> = (0..rng.below(6)).map(|_| put(rng, leases)).collect();
    puts.sort_by(|one, other| one.key.cmp(&other.key));
    puts.dedup_by(|one, other| one.key == other.key);
    let op = |put| RequestOp { request: Some(Op::RequestPut(put)) };
    let success = puts.into_iter().map(op).collect();
    drop(wire.kv().txn(TxnRequest { success, ..TxnRequest::default() }).await);
}

async fn user_or_role(wire: &Wire, rng: &mut Rng) {
    let user = format!("user-{}", rng.below(4));
    let role = format!("role-{}", rng.below(4));
    match rng.below(6) {
        0 => {
            let options = Some(bramble_proto::authpb::UserAddOptions { no_password: rng.percent(80) });
            let add =
                AuthUserAddRequest { name: user, password: "secret".into(), options, ..Default::default() };
            drop(wire.auth().user_add(add).await);
        }
        1 | 2 => drop(wire.auth().role_add(AuthRoleAddRequest { name: role }).await),
        3 => drop(wire.auth().user_grant_role(AuthUserGrantRoleRequest { user, role }).await),
        4 => {
            let range_end = rng.pick(&[&b""[..], b"\0", b"z"]).to_vec();
            let perm_type = rng.below(3) as i32;
            let perm = Permission { perm_type, key: b"k".to_vec().into(), range_end: range_end.into() };
            let grant = AuthRoleGrantPermissionRequest { name: role, perm: Some(perm) };
            drop(wire.auth().role_grant_permission(grant).await);
        }
        _ => drop(wire.auth().user_delete(AuthUserDeleteRequest { name: user }).await),
    }
}

async fn compact(wire: &Wire, rng: &mut Rng) {
    let newest = wire.kv().range(RangeRequest { key: b"x".to_vec().into(), ..Default::default() }).await;
    let revision = newest.expect("it serves").into_inner().header.expect("a header").revision;
    // A hash request for revision 0 would mean the newest revision.
    let revision = (revision - rng.between(0, 40)).max(1);
    drop(wire.kv().compact(CompactionRequest { revision, physical: rng.percent(50) }).await);
}
