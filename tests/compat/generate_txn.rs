//! Random transactions: with all compares and operations, and up to three nested levels.
use std::collections::HashSet;

use bramble_proto::etcdserverpb as pb;
use bramble_proto::etcdserverpb::compare::TargetUnion;
use bramble_proto::etcdserverpb::request_op::Request as Op;
use bramble_tests::rng::Rng;
use bytes::Bytes;

use crate::generate::{delete, put, range};
use crate::world::World;

/// The most operations that etcd allows in a transaction.
const OPS_MAX: usize = 128;
/// How deep the generated transactions are nested.
const DEPTH_MAX: u32 = 3;

/// The settings of one transaction.
struct Plan {
    wild: u32,
    /// Whether writes avoid keys that the transaction has already written, so that most transactions are
    /// accepted.
    tidy: bool,
    /// Whether it writes nothing. Only then may it have unknown enum values, which the two servers treat
    /// differently.
    reads: bool,
    /// The keys written so far.
    written: HashSet<Bytes>,
}

/// Returns a transaction that does not crash etcd.
pub fn txn(world: &World, rng: &mut Rng, wild: u32) -> pb::TxnRequest {
    if rng.percent(wild / 5) {
        return crowded(world, rng);
    }
    if rng.percent(2) {
        return pb::TxnRequest::default();
    }

    let mut plan = Plan { wild, tidy: rng.percent(70), reads: rng.percent(15), written: HashSet::new() };
    loop {
        let candidate = level(world, rng, &mut plan, 0);
        if !keeps_what_it_deletes(&candidate) {
            return candidate;
        }
    }
}

fn level(world: &World, rng: &mut Rng, plan: &mut Plan, depth: u32) -> pb::TxnRequest {
    let compares = *rng.pick(&[0, 1, 1, 1, 2, 3]);
    pb::TxnRequest {
        compare: (0..compares).map(|_| compare(world, rng, plan.wild, plan.reads)).collect(),
        success: branch(world, rng, plan, depth),
        failure: branch(world, rng, plan, depth),
    }
}

fn branch(world: &World, rng: &mut Rng, plan: &mut Plan, depth: u32) -> Vec<pb::RequestOp> {
    let ops = *rng.pick(&[0, 1, 1, 2, 2, 3, 4]);
    (0..ops).map(|_| pb::RequestOp { request: op(world, rng, plan, depth) }).collect()
}

fn op(world: &World, rng: &mut Rng, plan: &mut Plan, depth: u32) -> Option<Op> {
    let wild = plan.wild / 3;
    match rng.below(100) {
        0..=29 => Some(Op::RequestRange(range(world, rng, wild, plan.reads))),
        30..=44 if depth < DEPTH_MAX => Some(Op::RequestTxn(level(world, rng, plan, depth + 1))),
        45..=46 if rng.percent(wild) => None,
        _ if plan.reads => Some(Op::RequestRange(range(world, rng, wild, true))),
        47..=84 => {
            let mut request = put(world, rng, wild);
            for _ in 0..20 {
                if !plan.tidy || !plan.written.contains(&request.key) {
                    break;
                }
                request = put(world, rng, wild);
            }
            plan.written.insert(request.key.clone());
            request.value.truncate(1000);
            Some(Op::RequestPut(request))
        }
        _ => {
            let mut request = delete(world, rng, wild);
            if plan.tidy {
                request.range_end = Bytes::new();
                if !plan.written.insert(request.key.clone()) {
                    return Some(Op::RequestRange(range(world, rng, wild, false)));
                }
            }
            Some(Op::RequestDeleteRange(request))
        }
    }
}

fn compare(world: &World, rng: &mut Rng, wild: u32, unknown: bool) -> pb::Compare {
    let (key, range_end) = world.range(rng, wild / 3);
    let target = if unknown && rng.percent(15) { *rng.pick(&[5, -1]) } else { *rng.pick(&[0, 1, 2, 3, 4]) };
    let mut result =
        if unknown && rng.percent(15) { *rng.pick(&[4, -1]) } else { *rng.pick(&[0, 0, 1, 2, 3]) };
    let about = if rng.percent(8) { *rng.pick(&[0, 1, 2, 3, 4]) } else { target };
    if world.picked_leases() && target == 4 && (result == 1 || result == 2) {
        result = 0;
    }

    let target_union = match about {
        _ if rng.percent(6) => None,
        0 => Some(TargetUnion::Version(*rng.pick(&[0, 1, 2, 3, -1, i64::MAX]))),
        1 => Some(TargetUnion::CreateRevision(world.some_revision(rng))),
        2 => Some(TargetUnion::ModRevision(world.some_revision(rng))),
        3 => Some(TargetUnion::Value(world.value(rng))),
        4 => Some(TargetUnion::Lease(if rng.percent(40) { 0 } else { world.some_lease(rng) })),
        _ => None,
    };
    let range_end = if rng.percent(60) { Bytes::new() } else { range_end };
    pb::Compare { result, target, key, range_end, target_union }
}

/// Returns a transaction with exactly as many compares or operations as allowed, or one more, flat or nested.
fn crowded(world: &World, rng: &mut Rng) -> pb::TxnRequest {
    let count = *rng.pick(&[OPS_MAX, OPS_MAX + 1]);
    let reads = |count: usize| -> Vec<pb::RequestOp> {
        let read = pb::RangeRequest { key: Bytes::from_static(b"a"), ..Default::default() };
        vec![pb::RequestOp { request: Some(Op::RequestRange(read)) }; count]
    };

    match rng.below(4) {
        0 => pb::TxnRequest { success: reads(count), ..Default::default() },
        1 => pb::TxnRequest { failure: reads(count), ..Default::default() },
        2 => {
            let compare = compare(world, rng, 0, false);
            pb::TxnRequest { compare: vec![compare; count], ..Default::default() }
        }
        _ => {
            let inner = pb::TxnRequest { success: reads(1), ..Default::default() };
            let mut success = reads(count - 3);
            success.push(pb::RequestOp { request: Some(Op::RequestTxn(inner)) });
            pb::TxnRequest { success, ..Default::default() }
        }
    }
}

/// Whether a put keeps the value or lease of a key that the same transaction deletes before. This is not
/// compared here; a separate test checks Bramble's answer.
fn keeps_what_it_deletes(txn: &pb::TxnRequest) -> bool {
    let mut deletes = false;
    let mut keeps = false;
    look(txn, &mut deletes, &mut keeps);
    deletes && keeps
}

fn look(txn: &pb::TxnRequest, deletes: &mut bool, keeps: &mut bool) {
    for op in txn.success.iter().chain(&txn.failure) {
        match &op.request {
            Some(Op::RequestDeleteRange(_)) => *deletes = true,
            Some(Op::RequestPut(put)) => *keeps |= put.ignore_value || put.ignore_lease,
            Some(Op::RequestTxn(inner)) => look(inner, deletes, keeps),
            _ => {}
        }
    }
}
