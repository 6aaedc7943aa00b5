//! Random locks and elections. Their keys have the form `name/lease`, and plain puts write to them too.
use bramble_proto::v3electionpb as el;
use bramble_proto::v3lockpb as lk;
use bramble_tests::rng::Rng;
use bytes::Bytes;

use crate::rpc::Request;
use crate::world::World;

/// The names of locks and elections. With the leases 1 to 6, the first one gives keys that other requests
/// put.
const NAMES: &[&[u8]] = &[b"k", b"k", b"a", b"", b"k/1"];

/// Returns a request to the Lock or Election service.
pub fn request_to(rpc: &str, world: &World, rng: &mut Rng) -> Option<Request> {
    let name = Bytes::from_static(rng.pick::<&[u8]>(NAMES));
    let value = world.value(rng);
    Some(match rpc {
        "Lock" => Request::Lock(lk::LockRequest { name, lease: lease(world, rng) }),
        "Unlock" => Request::Unlock(lk::UnlockRequest { key: key(world, rng) }),
        "Campaign" => Request::Campaign(el::CampaignRequest { name, lease: lease(world, rng), value }),
        "Proclaim" => Request::Proclaim(el::ProclaimRequest { leader: leader(world, rng), value }),
        "Leader" => Request::Leader(el::LeaderRequest { name }),
        "Resign" => Request::Resign(el::ResignRequest { leader: leader(world, rng) }),
        _ => return None,
    })
}

/// Returns a lease, never 0, for which each server would choose another one.
fn lease(world: &World, rng: &mut Rng) -> i64 {
    let known = if rng.percent(10) { 0 } else { world.some_lease(rng) };
    if known == 0 { 987_654 } else { known }
}

fn key(world: &World, rng: &mut Rng) -> Bytes {
    if rng.percent(30) {
        return world.key(rng, 20);
    }
    key_of(rng.pick::<&[u8]>(NAMES), lease(world, rng))
}

fn leader(world: &World, rng: &mut Rng) -> Option<el::LeaderKey> {
    if rng.percent(5) {
        return None;
    }

    let name = rng.pick::<&[u8]>(NAMES);
    let lease = lease(world, rng);
    let key = match rng.below(20) {
        0 => Bytes::new(),
        1 | 2 => key(world, rng),
        _ => key_of(name, lease),
    };

    let held = world.held.get(&key).copied();
    let rev = held.filter(|_| !rng.percent(20)).unwrap_or_else(|| world.some_revision(rng));
    Some(el::LeaderKey { name: Bytes::from_static(name), key, rev, lease })
}

/// Returns the key under which a lease holds a name or waits for it.
pub fn key_of(name: &[u8], lease: i64) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    [name, format!("/{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat().into()
}
