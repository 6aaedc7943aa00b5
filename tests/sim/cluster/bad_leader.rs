//! The leader's link passes heartbeats and votes, but loses entries. So its log is the longest, and it would win each
//! election for which it is in time. Each world is one cell of a table: the cards of the followers and of the leader, and the
//! number of members.
use std::collections::BTreeSet;
use std::time::Duration;

use bramble_core::disk::sim::Rng;
use tokio::time::sleep;

use super::fault_plan::{FaultPlan, Proportions};
use super::half_dead::write;
use super::liveness;
use super::sick_minority::{SERVED, SETTLED, SYNC_MS, end};
use super::sickness::Sickness;
use super::world::World;

const FOLLOWER_FLUSHES_MS: [u64; 3] = [0, 300, 1000];
/// So many consecutive seeds have all cells.
pub const CELLS: usize = FOLLOWER_FLUSHES_MS.len() * 2 * 2;
/// How long the fault lasts.
const FAULTY: Duration = Duration::from_secs(50);

#[derive(Clone, Copy, Debug)]
struct Cards {
    members: usize,
    follower_flush: Duration,
    leader_flush: Duration,
}

/// Runs the cell of a seed.
pub async fn live(seed: u64, verbose: bool) {
    let number = seed as usize % CELLS;
    let follower_flush = Duration::from_millis(FOLLOWER_FLUSHES_MS[number / 4]);
    let cards = Cards {
        members: [3, 5][number / 2 % 2],
        follower_flush,
        leader_flush: [Duration::ZERO, follower_flush][number % 2],
    };

    let mut plan = FaultPlan::fair(SYNC_MS);
    plan.proportions = Proportions::SmallMemory;
    plan.members = cards.members;
    let world = World::begin(seed, verbose, plan, Rng::new(seed));
    world.shared.invariants.takes_longer(SETTLED + FAULTY);
    sleep(SETTLED).await;

    if let Err(why) = check(&world, cards).await {
        world.shared.invariants.violated(format_args!("{cards:?}: {why}"));
    }
    (0..cards.members).for_each(|who| world.slow_down_syncs(who, Duration::ZERO));
    world.end_faults();
    sleep(SETTLED).await;
    end(world, &BTreeSet::from_iter(0..cards.members)).await;
}

async fn check(world: &World, cards: Cards) -> Result<(), String> {
    let first_leader = liveness::leader(world).expect("a leader");
    let all = Vec::from_iter(0..cards.members);
    for who in all.iter().copied() {
        world.slow_down_syncs(
            who,
            if who == first_leader { cards.leader_flush } else { cards.follower_flush },
        );
    }
    write(world, &all, SETTLED).await;

    let leader = liveness::leader(world).expect("a leader");
    let healthy = Vec::from_iter(all.iter().copied().filter(|who| *who != leader));
    let changes_before = world.net.raft.leader_changes();
    Sickness::NarrowLink.inflict(world, leader);
    let sick = [leader];
    let (writes, _) = tokio::join!(biased; write(world, &healthy, FAULTY), write(world, &sick, FAULTY));

    let mut answered_after =
        Vec::from_iter(writes.iter().filter_map(|write| Some(write.begun_after + write.took.clone().ok()?)));
    answered_after.extend([Duration::ZERO, FAULTY]);
    answered_after.sort_unstable();
    let pauses = answered_after.array_windows().map(|[earlier, later]| *later - *earlier);
    let longest_pause = pauses.max().expect("there are two times");

    let changes = world.net.raft.leader_changes() - changes_before;
    println!("{cards:?}: writes stop for {longest_pause:?}, and the leader changes {changes} times");
    if longest_pause > SERVED {
        return Err(format!("writes stop for {longest_pause:?}"));
    }
    if changes != 1 {
        return Err(format!("the leader changes {changes} times"));
    }
    Ok(())
}
