//! The cells of the benchmark `grid`, in simulated time. In each, clients get a third of what the healthy cards allow,
//! or three quarters with small values, and the small writes beside them stay quick. Only the log uses the cards; the engine is in memory.
use std::cell::Cell as Counter;
use std::time::Duration;

use bramble_cells::{Arrival, CELLS, CardSpeed, Cell, cells};
use bramble_core::disk::sim::Rng;
use bramble_core::types::{KeyRange, PutRequest, RangeRequest};
use bramble_server::{Caller, Consistency};
use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use tokio::time::{Instant, sleep, timeout};

use super::fault_plan::{FaultPlan, Proportions};
use super::liveness;
use super::net::Conditions;
use super::sick_minority::{SETTLED, end, member};
use super::sickness::incompressible;
use super::world::World;

/// A steady load lasts for as long as the card needs for this many writes of each client, or for these bytes.
const ROUNDS: usize = 24;
const BYTES_MAX: usize = 32_000_000;
const SHARE_OF_LIMIT_MIN: f64 = 1.0 / 3.0;
/// Steady writers of small values share each flush: see [`Cell::has_many_small_writers`].
const SHARE_OF_GATHERED_MIN: f64 = 0.75;
/// The longest time that a forwarded write spends on the simulated network.
const NETWORK_TIME: Duration = Duration::from_millis(8);
/// What the batch costs in addition that opens the next segment of the log.
const ROTATION_FLUSHES: u32 = 3;
const BREAK_PERMILLE: u64 = 10;
const SMALL_EVERY: Duration = Duration::from_millis(130);

/// Runs the cell of a seed. Consecutive seeds have all cells.
pub async fn live(seed: u64, verbose: bool) {
    let cell = cells().nth(seed as usize % CELLS).expect("a cell");
    let members = cell.load.members;
    let mut plan = FaultPlan::fair(0);
    plan.members = members.count();
    plan.proportions = Proportions::Board;
    let world = World::begin(seed, verbose, plan, Rng::new(seed));
    sleep(SETTLED).await;

    // The leader is known from its messages, and a single member sends none.
    let leader = if members.count() == 1 { 0 } else { liveness::leader(&world).expect("a leader") };
    for who in 0..members.count() {
        let is_worn = members.worn(leader) == Some(who);
        insert_card(&world, who, if is_worn { cell.card.worn() } else { cell.card });
    }

    let endpoints = members.endpoints(leader);
    let checks = async {
        check(&world, cell, &endpoints).await?;
        match members.worn(leader) {
            Some(worn) => check_clients_of_worn(&world, cell, worn).await,
            None if members.count() > 1 && cell.has_many_small_writers() => {
                check_broken_streams(&world, cell, &endpoints).await
            }
            None => Ok(()),
        }
    };
    if let Err(why) = checks.await {
        world.shared.invariants.violated(format_args!("{cell}: {why}"));
    }

    (0..members.count()).for_each(|who| world.slow_down_syncs(who, Duration::ZERO));
    world.end_faults();
    end(world, &endpoints.into_iter().collect()).await;
}

fn insert_card(world: &World, who: usize, card: CardSpeed) {
    world.limit_disk(who, card.bytes_per_s);
    world.slow_down_syncs(who, card.flush);
}

async fn check(world: &World, cell: Cell, endpoints: &[usize]) -> Result<(), String> {
    for _ in 0..3 {
        try_join_all(endpoints.iter().map(|who| put(world, *who, "/leases/idle", "renewed".into()))).await?;
    }
    sleep(SETTLED).await;

    let network_time = if cell.load.members.count() > 1 { NETWORK_TIME } else { Duration::ZERO };
    let round_time = cell.round_time() + network_time;
    let rounds = ROUNDS.min(BYTES_MAX / (cell.load.clients * cell.load.value_bytes));
    let time = round_time * rounds as u32;
    let small_time = if cell.load.has_small_writes() { time } else { Duration::ZERO };
    let (writes_per_s, slowest) =
        tokio::join!(run_load(world, cell, endpoints, time), write_small(world, endpoints, small_time));

    let share = writes_per_s? * round_time.as_secs_f64() / cell.load.clients as f64;
    let slowest = slowest?;
    println!("{cell}: {share:.2} of the limit, small writes within {slowest:?}");
    let share_min = if cell.has_many_small_writers() { SHARE_OF_GATHERED_MIN } else { SHARE_OF_LIMIT_MIN };
    if share < share_min {
        return Err(format!("the clients get {share:.2} of the card's limit"));
    }
    // The slowest write of all waits for two full batches, one of which opens a segment.
    if slowest > Duration::from_secs(2) + (4 + ROTATION_FLUSHES) * cell.card.flush {
        return Err(format!("a small write takes {slowest:?}"));
    }
    Ok(())
}

/// An API server uses all members. One whose card keeps up with the bytes serves at the pace of the quorum.
async fn check_clients_of_worn(world: &World, cell: Cell, worn: usize) -> Result<(), String> {
    sleep(3 * SETTLED).await;

    let within = cell.card.worn().flush / 4 + (1 + ROTATION_FLUSHES) * cell.card.flush;
    let begun = Instant::now();
    while begun.elapsed() < 4 * cell.card.worn().flush {
        let write = timeout(within, put(world, worn, "/leases/worn", "renewed".into()));
        write.await.map_err(|_| "a write through the worn member waits for its card")??;
    }
    Ok(())
}

/// A follower whose stream breaks sends again what the leader's log lacks. That includes nothing that is held for a batch.
async fn check_broken_streams(world: &World, cell: Cell, endpoints: &[usize]) -> Result<(), String> {
    world.net.set_conditions(Conditions { break_permille: BREAK_PERMILLE, ..world.plan.conditions });
    let clients = (0..cell.load.clients).map(async |client| {
        let member = member(world, endpoints[client % endpoints.len()]);
        let mut most_applications = 0;
        for round in 0..4 * ROUNDS {
            // Each write has its own key, whose version then counts how often it was applied.
            let key = Bytes::from(format!("/once/{client}/{round}"));
            let request = PutRequest { key: key.clone(), ..PutRequest::default() };
            drop(member.put(&Caller::default(), request).await);

            let earlier = RangeRequest::new(KeyRange::of_prefix(format!("/once/{client}/")));
            if let Ok(found) = member.range(&Caller::default(), earlier, Consistency::Serializable).await {
                most_applications = found.body.kvs.iter().map(|kv| kv.version).max().unwrap_or(0);
            }
        }
        most_applications
    });

    world.shared.invariants.takes_longer(cell.card.flush * 16 * ROUNDS as u32);
    let most_applications = join_all(clients).await.into_iter().max();
    world.net.set_conditions(world.plan.conditions);
    match most_applications {
        Some(1) => Ok(()),
        times => Err(format!("a write was applied {times:?} times")),
    }
}

/// Returns the writes per second.
async fn run_load(world: &World, cell: Cell, endpoints: &[usize], time: Duration) -> Result<f64, String> {
    let acknowledged = Counter::new(0_u32);
    let clients = (0..cell.load.clients).map(async |client| {
        let key = format!("/reports/{client}");
        let value = Bytes::from(incompressible(client as u64, cell.load.value_bytes));
        loop {
            put(world, endpoints[client % endpoints.len()], &key, value.clone()).await?;
            acknowledged.set(acknowledged.get() + 1);
            if cell.load.arrival == Arrival::Burst {
                return Ok::<(), String>(());
            }
        }
    });

    let begun = Instant::now();
    if let Ok(ended) = timeout(time, try_join_all(clients)).await {
        ended?;
    }
    Ok(f64::from(acknowledged.get()) / begun.elapsed().as_secs_f64())
}

/// Sends small writes at fixed times, to each member in turn. Returns the longest latency.
async fn write_small(world: &World, endpoints: &[usize], time: Duration) -> Result<Duration, String> {
    let due_times = (0..).map(|number| SMALL_EVERY * number).take_while(|due| *due < time);
    let writes = due_times.zip(endpoints.iter().cycle()).map(async |(due, who)| {
        sleep(due).await;
        let begun = Instant::now();
        put(world, *who, "/leases/busy", "renewed".into()).await.map(|()| begun.elapsed())
    });

    let latencies: Vec<Duration> = join_all(writes).await.into_iter().collect::<Result<_, _>>()?;
    Ok(latencies.into_iter().max().unwrap_or_default())
}

async fn put(world: &World, who: usize, key: &str, value: Bytes) -> Result<(), String> {
    let request = PutRequest { key: key.to_owned().into(), value, ..PutRequest::default() };
    let answer = member(world, who).put(&Caller::default(), request).await;
    answer.map(drop).map_err(|error| format!("a write of {key} to member {who} fails: {error}"))
}
