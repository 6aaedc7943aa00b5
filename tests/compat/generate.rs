//! Random requests with every option. `wild` is the percentage of senseless choices.
use bramble_proto::etcdserverpb as pb;
use bramble_tests::rng::Rng;
use bytes::Bytes;

use crate::call::{Call, Caller, Identity};
use crate::names::{ONE_BELOW, SELF};
use crate::rpc::Request;
use crate::watching::{Act, StreamPair};
use crate::world::{Kind, World};
use crate::{generate_auth, generate_locks, generate_txn};

/// The largest value, which is rarely sent: above the limit of a request, and below that of a message.
const TOO_LARGE_BYTES: usize = 1_700_000;
/// The number of leases to grant before the first alarm, since an alarm prevents grants.
const LEASES_BEFORE_ALARM: usize = 3;
/// A value above the limit of a message.
const MESSAGE_TOO_LARGE_BYTES: usize = 2_200_000;

/// The RPCs that all sessions call, with their weights.
const COMMON: &[(u32, &str)] = &[
    (300, "Range"),
    (80, "RangeStream"),
    (200, "Put"),
    (70, "DeleteRange"),
    (220, "Txn"),
    (30, "Compact"),
    (50, "LeaseGrant"),
    (25, "LeaseRevoke"),
    (30, "LeaseKeepAlive"),
    (30, "LeaseTimeToLive"),
    (10, "LeaseLeases"),
    (10, "Status"),
    (30, "HashKV"),
    (20, "Alarm"),
    (10, "MemberList"),
    (4, "Hash"),
    (2, "Defragment"),
    (8, "MoveLeader"),
    (12, "Downgrade"),
];
/// The additional RPCs of sessions without users. With users they are left out, since a server carries them out
/// in its own name.
const LOCKS: &[(u32, &str)] =
    &[(8, "Lock"), (6, "Unlock"), (12, "Campaign"), (8, "Proclaim"), (6, "Leader"), (8, "Resign")];
/// The additional RPCs of sessions with users.
const AUTH: &[(u32, &str)] = &[
    (2, "AuthEnable"),
    (8, "AuthDisable"),
    (10, "AuthStatus"),
    (70, "Authenticate"),
    (40, "UserAdd"),
    (15, "UserGet"),
    (5, "UserList"),
    (12, "UserDelete"),
    (12, "UserChangePassword"),
    (50, "UserGrantRole"),
    (20, "UserRevokeRole"),
    (30, "RoleAdd"),
    (15, "RoleGet"),
    (5, "RoleList"),
    (12, "RoleDelete"),
    (70, "RoleGrantPermission"),
    (35, "RoleRevokePermission"),
];

/// Returns the RPCs that a session of this kind calls besides [`COMMON`].
fn special(kind: Kind) -> &'static [(u32, &'static str)] {
    match kind {
        Kind::Plain | Kind::Alarms => LOCKS,
        Kind::Picked => &[],
        Kind::Auth => AUTH,
    }
}

/// Whether sessions of this kind call this RPC.
pub fn is_called(kind: Kind, rpc: &str) -> bool {
    COMMON.iter().chain(special(kind)).any(|(_, name)| *name == rpc)
}

/// Returns a random call.
pub fn call(world: &World, rng: &mut Rng) -> Call {
    if world.kind == Kind::Auth
        && rng.percent(30)
        && let Some(call) = generate_auth::missing(world, rng)
    {
        return call;
    }

    // Such a session mostly has an active alarm.
    if world.kind == Kind::Alarms && world.alarms.is_empty() && rng.percent(30) {
        let granted = world.leases.len() >= LEASES_BEFORE_ALARM;
        return call_to(if granted { "Alarm" } else { "LeaseGrant" }, world, rng);
    }

    let all = || COMMON.iter().chain(special(world.kind));
    let sum: u32 = all().map(|(weight, _)| weight).sum();
    let mut roll = rng.below(sum as usize) as u32;
    let chosen = all().find(|(weight, _)| {
        let here = roll < *weight;
        roll = roll.saturating_sub(*weight);
        here
    });
    call_to(chosen.map_or("Range", |(_, rpc)| rpc), world, rng)
}

/// Returns a random call of this RPC.
pub fn call_to(rpc: &str, world: &World, rng: &mut Rng) -> Call {
    let request = request_to(rpc, world, rng);
    around(request, world, rng)
}

/// Adds an identity and other metadata to a request.
fn around(mut request: Request, world: &World, rng: &mut Rng) -> Call {
    if world.kind == Kind::Auth {
        generate_auth::turn_ranges(&mut request);
    }
    let identity = match world.kind {
        Kind::Auth => generate_auth::identity(&request, world, rng),
        _ => Identity::Nobody,
    };
    Call { request, caller: caller(identity, rng) }
}

/// Returns the metadata with which a watch stream is opened.
pub fn watcher(world: &World, rng: &mut Rng) -> Caller {
    let like = if rng.percent(30) {
        Request::Status(pb::StatusRequest {})
    } else {
        Request::Range(pb::RangeRequest::default())
    };
    around(like, world, rng).caller
}

fn caller(identity: Identity, rng: &mut Rng) -> Caller {
    let metadata = match rng.below(30) {
        0 => vec![("hasleader", b"true".as_slice())],
        1 => vec![("client-api-version", b"3.5".as_slice())],
        2 => vec![("grpc-timeout", b"1H".as_slice())],
        _ => Vec::new(),
    };
    Caller { identity, in_authorization: rng.percent(20), metadata }
}

fn request_to(rpc: &str, world: &World, rng: &mut Rng) -> Request {
    let wild = *rng.pick(&[0, 5, 5, 30]);
    match rpc {
        "Range" => Request::Range(range(world, rng, wild, true)),
        "RangeStream" => Request::RangeStream(range(world, rng, wild, true)),
        "Put" => Request::Put(put(world, rng, wild)),
        "DeleteRange" => Request::DeleteRange(delete(world, rng, wild)),
        "Txn" => Request::Txn(generate_txn::txn(world, rng, wild)),
        "Compact" => Request::Compact(compaction(world, rng, wild)),
        "LeaseGrant" => Request::LeaseGrant(grant(world, rng)),
        "LeaseRevoke" => Request::LeaseRevoke(pb::LeaseRevokeRequest { id: lease_asked(world, rng) }),
        "LeaseKeepAlive" => {
            Request::LeaseKeepAlive(pb::LeaseKeepAliveRequest { id: lease_asked(world, rng) })
        }
        "LeaseTimeToLive" => Request::LeaseTimeToLive(pb::LeaseTimeToLiveRequest {
            id: lease_asked(world, rng),
            keys: rng.percent(60),
        }),
        "LeaseLeases" => Request::LeaseLeases(pb::LeaseLeasesRequest {}),
        "MemberList" => Request::MemberList(pb::MemberListRequest { linearizable: rng.percent(50) }),
        "HashKV" => Request::HashKV(pb::HashKvRequest { revision: world.read_revision(rng, wild + 20) }),
        _ => generate_auth::request_to(rpc, world, rng)
            .or_else(|| generate_locks::request_to(rpc, world, rng))
            .unwrap_or_else(|| maintenance(rpc, world, rng)),
    }
}

fn maintenance(rpc: &str, world: &World, rng: &mut Rng) -> Request {
    match rpc {
        "Alarm" => Request::Alarm(alarm(world, rng)),
        "Hash" => Request::Hash(pb::HashRequest {}),
        "Defragment" => Request::Defragment(pb::DefragmentRequest {}),
        "MoveLeader" => {
            let target_id = *rng.pick(&[SELF, 0, 77, u64::MAX]);
            Request::MoveLeader(pb::MoveLeaderRequest { target_id })
        }
        "Downgrade" => {
            let version = rng.pick(&[ONE_BELOW, ONE_BELOW, "", "x", "3", "3.0", "4.0.0", "9.9"]).to_string();
            let version = if rng.percent(20) { format!("{version}.0") } else { version };
            // A separate script tests how to enable a downgrade, which changes the versions that etcd reports.
            Request::Downgrade(pb::DowngradeRequest { action: *rng.pick(&[0, 0, 2, 7, -1]), version })
        }
        _ => Request::Status(pb::StatusRequest {}),
    }
}

/// Raises alarms of one kind at a time: if there are two, etcd forgets the first. Two invalid requests are
/// left out: unknown actions, which are not compared, and alarms of an unknown kind, which crash etcd.
fn alarm(world: &World, rng: &mut Rng) -> pb::AlarmRequest {
    let member_id = *rng.pick(&[SELF, SELF, 0, 77, u64::MAX]);
    if world.kind != Kind::Alarms || rng.percent(20) {
        return pb::AlarmRequest { action: 0, member_id, alarm: *rng.pick(&[0, 1, 2, 7]) };
    }

    let on: Vec<&(i32, u64)> = world.alarms.iter().collect();
    match on.first() {
        Some((_, _)) if rng.percent(75) => {
            let (alarm, member_id) = **rng.pick(&on);
            pb::AlarmRequest { action: 2, member_id, alarm }
        }
        Some((kind, _)) if rng.percent(50) => pb::AlarmRequest { action: 1, member_id, alarm: *kind },
        None if world.leases.len() < LEASES_BEFORE_ALARM => {
            pb::AlarmRequest { action: 0, member_id, alarm: 0 }
        }
        None if rng.percent(70) => {
            pb::AlarmRequest { action: 1, member_id, alarm: *rng.pick(&[0, 1, 1, 2, 2]) }
        }
        _ => pb::AlarmRequest { action: 2, member_id, alarm: *rng.pick(&[0, 1, 2, 7]) },
    }
}

/// Returns a range request. Unknown enum values are allowed only in requests that write nothing.
pub fn range(world: &World, rng: &mut Rng, wild: u32, unknown_enums: bool) -> pb::RangeRequest {
    let (key, range_end) = world.range(rng, wild);
    let unknown = unknown_enums && rng.percent(4);
    pb::RangeRequest {
        key,
        range_end,
        limit: *rng.pick(&[0, 0, 0, 0, 1, 1, 1, 2, 2, 3, 5, 10, -1, i64::MAX, i64::MIN]),
        revision: world.read_revision(rng, wild),
        sort_order: if unknown { *rng.pick(&[3, -1]) } else { *rng.pick(&[0, 0, 0, 1, 2]) },
        // An unknown sort target is not compared here; a separate test checks Bramble's answer.
        sort_target: *rng.pick(&[0, 0, 0, 0, 1, 2, 3, 4]),
        serializable: rng.percent(20),
        keys_only: rng.percent(15),
        count_only: rng.percent(10),
        min_mod_revision: filter(world, rng),
        max_mod_revision: filter(world, rng),
        min_create_revision: filter(world, rng),
        max_create_revision: filter(world, rng),
    }
}

fn filter(world: &World, rng: &mut Rng) -> i64 {
    if rng.percent(10) { world.some_revision(rng) } else { 0 }
}

/// Returns a put.
pub fn put(world: &World, rng: &mut Rng, wild: u32) -> pb::PutRequest {
    let ignore_value = rng.percent(8);
    let ignore_lease = rng.percent(8);
    let mut value = if ignore_value && !rng.percent(15 + wild) { Bytes::new() } else { world.value(rng) };
    if rng.below(120) == 0 {
        value = Bytes::from(vec![b'v'; *rng.pick(&[TOO_LARGE_BYTES, MESSAGE_TOO_LARGE_BYTES, 300_000])]);
    }

    pb::PutRequest {
        key: world.key(rng, wild),
        value,
        lease: if !ignore_lease {
            world.lease(rng, wild)
        } else if rng.percent(30 + wild) {
            world.some_lease(rng).max(1)
        } else {
            0
        },
        prev_kv: rng.percent(30),
        ignore_value,
        ignore_lease,
    }
}

/// Returns a delete.
pub fn delete(world: &World, rng: &mut Rng, wild: u32) -> pb::DeleteRangeRequest {
    let (key, range_end) = world.range(rng, wild);
    // If it deleted all keys every time, there would be nothing to compare.
    let range_end = if range_end.as_ref() == b"\0" && !rng.percent(15) { Bytes::new() } else { range_end };
    pb::DeleteRangeRequest { key, range_end, prev_kv: rng.percent(40) }
}

fn compaction(world: &World, rng: &mut Rng, wild: u32) -> pb::CompactionRequest {
    let revision = match rng.below(100) {
        // Revision 0 can be compacted only once, before any other.
        0..=69 if world.floor < 0 => 0,
        0..=9 => world.floor,
        10..=14 => 0,
        15..=17 => -7,
        18..=24 => world.revision + 1,
        25..=29 => *rng.pick(&[i64::MAX, i64::MIN]),
        30..=36 => world.revision,
        _ if rng.percent(wild) => world.floor - 1,
        _ => rng.between(world.floor.max(0) + 1, world.revision.min(world.floor.max(1) + 40)),
    };
    pb::CompactionRequest { revision, physical: rng.percent(35) }
}

fn grant(world: &World, rng: &mut Rng) -> pb::LeaseGrantRequest {
    let picked = rng.percent(if world.picked_leases() { 60 } else { 20 });
    let id =
        if picked { 0 } else { *rng.pick(&[1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 77, -1, -9, i64::MAX, i64::MIN]) };
    let ttl = match rng.below(10) {
        0 | 3 => *rng.pick(&[0, -5, 1, 1, 1, i64::MIN]),
        1 => *rng.pick(&[9_000_000_001, i64::MAX]),
        2 => 9_000_000_000,
        _ => rng.between(1000, 5900),
    };
    pb::LeaseGrantRequest { ttl, id }
}

fn lease_asked(world: &World, rng: &mut Rng) -> i64 {
    match rng.below(10) {
        0 => 0,
        1 => *rng.pick(&[987_654, -3, i64::MIN]),
        _ => world.some_lease(rng),
    }
}

/// Returns a random action on a stream with these watchers.
pub fn act(world: &World, rng: &mut Rng, living: &[i64], pair: &StreamPair) -> Act {
    let retired = &pair.retired;
    match rng.below(100) {
        0..=64 => {
            let mut create = watch(world, rng, living);
            // With users, etcd checks only the first key of a range without an end.
            if world.kind == Kind::Auth && create.range_end.as_ref() == b"\0" {
                create.range_end = Bytes::new();
            }

            // Otherwise events that etcd has erased at the compacted revision could not be told from events
            // that it has yet to send.
            if pair.waits(world.revision) && create.start_revision == world.floor {
                create.start_revision = 0;
            }
            if world.kind == Kind::Auth {
                generate_auth::turn(&mut create.key, &mut create.range_end);
            }
            Act::Create(create)
        }
        65..=76 if !living.is_empty() => Act::Cancel(*rng.pick(living)),
        77..=79 if !retired.is_empty() => Act::Cancel(*rng.pick(retired)),
        80..=82 => Act::Cancel(*rng.pick(&[4242, -1, i64::MIN])),
        83..=95 => Act::Progress,
        _ => Act::Nothing,
    }
}

fn watch(world: &World, rng: &mut Rng, living: &[i64]) -> pb::WatchCreateRequest {
    let (key, range_end) = world.range(rng, 10);
    let watch_id = match rng.below(20) {
        0 => *rng.pick(&[7, 100, -5, i64::MAX]),
        1 if !living.is_empty() => *rng.pick(living),
        _ => 0,
    };

    pb::WatchCreateRequest {
        key,
        range_end,
        start_revision: start_revision(world, rng),
        progress_notify: rng.percent(20),
        filters: rng.pick(&[&[][..], &[], &[], &[0], &[1], &[0, 1], &[9]]).to_vec(),
        prev_kv: rng.percent(50),
        watch_id,
        fragment: rng.percent(30),
    }
}

fn start_revision(world: &World, rng: &mut Rng) -> i64 {
    match rng.below(20) {
        0..=6 => 0,
        7 => -1,
        8 => *rng.pick(&[i64::MIN, -1000]),
        9 => world.revision,
        10 => world.revision + 1,
        11 => world.revision + rng.between(2, 15),
        12 => world.floor.max(1),
        13..=15 => (world.floor - rng.between(1, 20)).max(1),
        _ => rng.between(world.floor.max(1), world.revision),
    }
}
