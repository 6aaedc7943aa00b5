//! One half-dead board costs the clients of the others no more than a stopped one, and no steady fault keeps moving the
//! leadership. Each world is one cell of a table: a fault, who has it, and whether the third voter is a witness.
use std::time::Duration;

use bramble_core::disk::sim::Rng;
use bramble_core::types::{DeleteRequest, KeyRange};
use bramble_server::Caller;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::fault_plan::{FaultPlan, Proportions};
use super::net::{BadLink, RETRANSMISSION_MS};
use super::sick_minority::{SETTLED, SYNC_MS, end, member};
use super::sickness::incompressible;
use super::witness::WITNESS;
use super::world::World;
use super::{liveness, witnessed};

/// The time that the cluster gets to adapt to a fault, and how long writes are measured after that.
const ADAPTS: Duration = Duration::from_secs(30);
const MEASURED: Duration = Duration::from_secs(15);
/// How long a fault lasts with `BRAMBLE_SIM_TEN_MINUTES=1`.
const STEADY: Duration = Duration::from_secs(600);
/// The time after which the others have replaced a stopped member, and how long writes are measured after that.
const REPLACED: Duration = Duration::from_secs(8);
const MEASURED_WITHOUT: Duration = Duration::from_secs(4);
const LEADER_CHANGES_MAX: usize = 2;
/// What the clients of each member write in a second: two leases and an object.
const WRITES_BYTES: [usize; 3] = [400, 400, 6000];
const PATIENCE: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trouble {
    Narrow {
        kib_per_s: u64,
    },
    Link(BadLink),
    /// The link is down for 3 s of every 8 s.
    Flapping,
    Frozen {
        ms: u64,
        of_ms: u64,
    },
    Flush {
        ms: u64,
    },
}

const TROUBLES: [Trouble; 11] = [
    Trouble::Narrow { kib_per_s: 32 },
    Trouble::Narrow { kib_per_s: 12 },
    Trouble::Link(BadLink { delay_ms: 250, loss_percent: 0 }),
    Trouble::Link(BadLink { delay_ms: 0, loss_percent: 5 }),
    Trouble::Link(BadLink { delay_ms: 50, loss_percent: 15 }),
    Trouble::Link(BadLink { delay_ms: 0, loss_percent: 30 }),
    Trouble::Flapping,
    Trouble::Frozen { ms: 495, of_ms: 500 },
    Trouble::Frozen { ms: 1200, of_ms: 1400 },
    Trouble::Flush { ms: 500 },
    Trouble::Flush { ms: 1500 },
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victim {
    Leader,
    Follower,
    All,
}

const VICTIMS: [Victim; 3] = [Victim::Leader, Victim::Follower, Victim::All];
/// So many consecutive seeds have all cells.
pub const CELLS: usize = TROUBLES.len() * VICTIMS.len() * 2;

#[derive(Clone, Copy, Debug)]
struct Cell {
    trouble: Trouble,
    victim: Victim,
    has_witness: bool,
}

/// Runs the cell of a seed.
pub async fn live(seed: u64, verbose: bool) {
    let number = seed as usize % CELLS;
    let cell = Cell {
        trouble: TROUBLES[number / 2 / VICTIMS.len()],
        victim: VICTIMS[number / 2 % VICTIMS.len()],
        has_witness: number % 2 == 1,
    };
    let steady =
        if std::env::var_os("BRAMBLE_SIM_TEN_MINUTES").is_some() { STEADY } else { ADAPTS + MEASURED };

    let mut plan = FaultPlan::fair(SYNC_MS);
    plan.proportions = Proportions::Board;
    plan.witness = cell.has_witness;
    plan.members = if cell.has_witness { 2 } else { 3 };
    let mut world = World::begin(seed, verbose, plan, Rng::new(seed));
    world.shared.invariants.takes_longer(steady);
    sleep(SETTLED).await;
    if cell.has_witness {
        witnessed::begin(&mut world).await;
        world.net.witness.machine().sync_ms = SYNC_MS;
        sleep(SETTLED).await;
    }

    if let Err(why) = check(&world, cell, steady).await {
        world.shared.invariants.violated(format_args!("{cell:?}: {why}"));
    }
    heal(&world);
    sleep(SETTLED).await;
    let all = (0..world.plan.members).collect();
    end(world, &all).await;
}

async fn check(world: &World, cell: Cell, steady: Duration) -> Result<(), String> {
    let leader = liveness::leader(world).expect("a leader");
    let all = Vec::from_iter(0..world.plan.members);
    let sick = match cell.victim {
        Victim::Leader => vec![leader],
        Victim::Follower => vec![(leader + 1) % all.len()],
        Victim::All => all.clone(),
    };
    let healthy = Vec::from_iter(all.iter().copied().filter(|who| !sick.contains(who)));

    // The sick member has clients too.
    let changes_before = world.net.raft.leader_changes();
    let load = async { tokio::join!(biased; write(world, &healthy, steady), write(world, &sick, steady)).0 };
    let writes = tokio::select! {
        biased;
        () = cell.trouble.sustain(world, &sick) => unreachable!("it never returns"),
        writes = load => writes,
    };

    // Members that all lose their links for longer than the election timeout have no leader to keep.
    let changes = world.net.raft.leader_changes() - changes_before;
    let is_outage = cell.victim == Victim::All && cell.trouble == Trouble::Flapping;
    println!("{cell:?}: {changes} changes of the leader in {steady:?}");
    if changes > LEADER_CHANGES_MAX && !is_outage {
        return Err(format!("the leader changes {changes} times in {steady:?}"));
    }
    if cell.victim == Victim::All {
        return Ok(());
    }

    // A pair waits for its second copy, so a slow card delays it under either leader.
    let sick_follows = liveness::leader(world) != Some(sick[0]);
    if cell.has_witness && (sick_follows || matches!(cell.trouble, Trouble::Flush { .. })) {
        let late = || writes.iter().filter(|write| write.begun_after >= ADAPTS);
        let failed = late().filter(|write| write.took.is_err()).count();
        return if failed * 2 < late().count() { Ok(()) } else { Err(format!("{failed} writes fail")) };
    }
    let beside_sick = median_after(ADAPTS, &writes)?;

    // The witness elects a member only if that has caught up.
    heal(world);
    sleep(SETTLED / 2).await;
    isolate(world, &sick);
    let beside_stopped = median_after(REPLACED, &write(world, &healthy, REPLACED + MEASURED_WITHOUT).await)?;
    println!("{cell:?}: a write takes {beside_sick:?}, and {beside_stopped:?} with that member stopped");

    // A pair's second copy crosses the lossy link under either leader, so no transfer spares a write its retransmission.
    let is_lossy = matches!(cell.trouble, Trouble::Link(link) if link.loss_percent > 0);
    let second_copy_ms = if cell.has_witness && is_lossy { RETRANSMISSION_MS } else { 0 };
    if beside_sick > beside_stopped * 3 + Duration::from_millis(50 + second_copy_ms) {
        return Err(format!(
            "a write takes {beside_sick:?}, and {beside_stopped:?} with that member stopped"
        ));
    }
    Ok(())
}

impl Trouble {
    /// Never returns.
    async fn sustain(self, world: &World, sick: &[usize]) {
        for who in sick.iter().copied() {
            match self {
                Trouble::Narrow { kib_per_s } => world.net.throttle(who, kib_per_s << 10),
                Trouble::Link(link) => world.net.spoil(who, link),
                Trouble::Flush { ms } => world.slow_down_syncs(who, Duration::from_millis(ms)),
                Trouble::Flapping | Trouble::Frozen { .. } => {}
            }
        }

        loop {
            match self {
                Trouble::Flapping => {
                    isolate(world, sick);
                    sleep(Duration::from_secs(3)).await;
                    world.net.mend();
                    sleep(Duration::from_secs(5)).await;
                }
                Trouble::Frozen { ms, of_ms } => {
                    let pauses = &world.shared.registry.pauses;
                    sick.iter().for_each(|who| pauses.pause(*who, Duration::from_millis(ms)));
                    // The network releases the messages of a paused machine over some time.
                    sleep(Duration::from_millis(of_ms.max(ms + 35))).await;
                }
                _ => std::future::pending().await,
            }
        }
    }
}

fn isolate(world: &World, machines: &[usize]) {
    let others = || (0..world.plan.members).chain([WITNESS]);
    let ways = machines.iter().flat_map(|who| others().flat_map(move |other| [(*who, other), (other, *who)]));
    world.net.cut(ways.collect(), None);
}

fn heal(world: &World) {
    world.net.mend();
    (0..world.plan.members).for_each(|who| world.slow_down_syncs(who, Duration::ZERO));
}

pub struct Write {
    /// The time from the start of the load.
    pub begun_after: Duration,
    pub took: Result<Duration, String>,
}

/// Begins writes through these members at fixed times, however long the earlier ones take.
pub async fn write(world: &World, through: &[usize], time: Duration) -> Vec<Write> {
    let begun = Instant::now();
    let per_s = WRITES_BYTES.len();
    let one = async |who: usize, number: usize| {
        let begun_after = Duration::from_secs(number as u64) / per_s as u32;
        sleep_until(begun + begun_after).await;

        // Deleting a key that does not exist adds nothing to the history that the checkers keep.
        let key = incompressible(number as u64, WRITES_BYTES[number % per_s]);
        let request = DeleteRequest { range: KeyRange::of_key(key), prev_kv: false };
        let took = match timeout(PATIENCE, member(world, who).delete(&Caller::default(), request)).await {
            Ok(Ok(_)) => Ok(begun.elapsed() - begun_after),
            Ok(Err(error)) => {
                Err(format!("a write through member {who} fails after {begun_after:?}: {error}"))
            }
            Err(_) => Err(format!("a write through member {who} times out after {begun_after:?}")),
        };
        Write { begun_after, took }
    };

    let one = &one;
    let clients = through.iter().map(|who| {
        let writes = stream::iter(0..time.as_secs() as usize * per_s).map(move |number| one(*who, number));
        writes.buffer_unordered(per_s * (PATIENCE.as_secs() as usize + 1)).collect::<Vec<_>>()
    });
    join_all(clients).await.into_iter().flatten().collect()
}

/// Returns the median latency of the writes after `time`, of which none may fail.
fn median_after(time: Duration, writes: &[Write]) -> Result<Duration, String> {
    let late = writes.iter().filter(|write| write.begun_after >= time);
    let mut latencies = late.map(|write| write.took.clone()).collect::<Result<Vec<_>, _>>()?;
    latencies.sort_unstable();
    Ok(latencies[latencies.len() / 2])
}
