//! Faults that leave a machine half-dead: it answers pings and heartbeats, but does not keep up.
use std::collections::BTreeSet;
use std::time::Duration;

use bramble_server::node::client::Caller;
use bramble_store::disk::sim::Rng;
use bramble_store::types::{DeleteRequest, KeyRange};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::supervisor::Order;
use super::world::World;
use crate::faults::Fault;
use crate::machine::LOG_BYTES_MAX;

/// The bandwidth of a slow link, in bytes per second.
const SLOW_LINK_BYTES_PER_S: u64 = 32 << 10;
/// The size of one write that fills the log. It fits into the smallest segment.
const WRITE_BYTES: usize = 20 << 10;
/// The number of concurrent writes, and the pause before each.
const WRITERS: usize = 4;
const WRITE_PAUSE: Duration = Duration::from_millis(50);
/// A writer gives up a request after this time, and starts another.
const PATIENCE: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sickness {
    FullDisk,
    HungDisk,
    SlowDisk,
    /// Only messages without entries pass, as with a wrong MTU.
    NarrowLink,
    SlowLink,
}

impl Sickness {
    /// Draws a sickness, or none.
    pub fn draw(rng: &mut Rng) -> Option<Sickness> {
        use Sickness::*;
        [FullDisk, HungDisk, SlowDisk, NarrowLink, SlowLink].get(rng.below(6) as usize).copied()
    }

    /// Makes a machine sick until [`World::end_faults`].
    pub fn inflict(self, world: &World, who: usize) {
        let event = match self {
            Sickness::FullDisk => {
                world.order(who, Order::Do(Fault::Full(32 << 20)));
                "a minority stayed full"
            }
            Sickness::HungDisk => {
                world.hang_disk(who);
                "a minority stayed hung"
            }
            Sickness::SlowDisk => {
                world.order(who, Order::SlowDown);
                "a minority stayed slow"
            }
            Sickness::NarrowLink => {
                world.net.throttle(who, 0);
                "a minority passed only small messages"
            }
            Sickness::SlowLink => {
                world.net.throttle(who, SLOW_LINK_BYTES_PER_S);
                "a minority stayed behind a slow link"
            }
        };
        world.shared.invariants.note(format_args!("machine {who}: {event}"));
        world.shared.invariants.hit(event);
    }
}

/// No write was acknowledged in time, after this many bytes had been.
#[derive(Debug)]
pub struct Stalled {
    pub written_bytes: u64,
}

/// Writes through these members until every log has wrapped around `times` times, counting its spare segments. Fails if
/// no write is acknowledged for `within`.
///
/// Each write deletes a long key that does not exist. That fills the log also during a NOSPACE alarm, and adds nothing to
/// the history that the checkers search.
pub async fn wrap_log(
    world: &World,
    through: &BTreeSet<usize>,
    times: u64,
    within: Duration,
) -> Result<(), Stalled> {
    let invariants = &world.shared.invariants;
    let mut members = through.iter().copied().cycle();
    let mut writes = FuturesUnordered::new();
    let mut written_bytes = 0;
    let mut acknowledged_at = Instant::now();

    while written_bytes < LOG_BYTES_MAX * times {
        let idle_writers = WRITERS - writes.len();
        writes.extend(members.by_ref().take(idle_writers).map(|who| write(world, who)));

        let Ok(is_acknowledged) = timeout_at(acknowledged_at + within, writes.next()).await else {
            return Err(Stalled { written_bytes });
        };
        if is_acknowledged == Some(true) {
            invariants.takes_longer(acknowledged_at.elapsed());
            acknowledged_at = Instant::now();
            written_bytes += WRITE_BYTES as u64;
        }
    }

    invariants.hit("the log wrapped while a minority stayed faulty");
    Ok(())
}

/// Returns whether the write was acknowledged.
async fn write(world: &World, who: usize) -> bool {
    sleep(WRITE_PAUSE).await;
    let Some(client) = world.shared.registry.clients().remove(&who) else { return false };

    let key = incompressible(world.shared.invariants.moment(), WRITE_BYTES);
    let request = DeleteRequest { range: KeyRange::single(key), prev_kv: false };
    matches!(timeout(PATIENCE, client.delete(&Caller::default(), request)).await, Ok(Ok(_)))
}

pub fn incompressible(seed: u64, bytes: usize) -> Vec<u8> {
    let mut rng = Rng::new(seed);
    (0..bytes / 8).flat_map(|_| rng.number().to_le_bytes()).collect()
}
