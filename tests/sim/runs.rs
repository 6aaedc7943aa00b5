//! Runs many seeds, each in a process of its own: those that once failed, new ones, and some twice.
use std::collections::BTreeMap;
use std::process::{Command, Output, Stdio};
use std::sync::Mutex;
use std::thread;
use std::time::Instant;

use bramble_tests::rng::Rng;

use crate::coverage;
use crate::{Kind, TRACE, WORLD, WorldId};

/// The default numbers of seeds: for one member, for clusters, for long worlds, for minutes with stalls, with a
/// witness, with a sick minority, and with overload.
const SEEDS: u64 = 10;
const CLUSTERS: u64 = 40;
const LONG: u64 = 2;
const MINUTES: u64 = 10;
const WITNESSED: u64 = 30;
const SICK: u64 = 24;
const OVERLOAD: u64 = 12;
/// Each cell of the grid runs once.
const GRID: u64 = bramble_cells::CELLS as u64;
/// So does each cell of the table of half-dead boards.
const TABLE: u64 = crate::cluster::HALF_DEAD_CELLS as u64;
const BAD_LEADER: u64 = crate::cluster::BAD_LEADER_CELLS as u64;
/// The number of new seeds that run twice, unless that is more than half of them.
const PAIRS: u64 = 3;
/// If a rare event has not happened yet, more seeds run, up to so many times as many.
const LENGTH_MAX: u64 = 10;
/// The seeds that once failed.
const STORED: &str = include_str!("seeds");

/// The results that a world printed.
struct WorldReport {
    reached: BTreeMap<String, u64>,
    numbers: BTreeMap<String, u64>,
    hash: String,
}

/// Runs one seed and prints its trace.
pub fn one(which: WorldId) {
    let mut command = world(which);
    let status = command.env(TRACE, "1").stdout(Stdio::inherit()).status().expect("this binary runs");
    assert!(status.success(), "seed {which} fails");
}

/// Runs as many seeds as asked for: for one member, for clusters, for long worlds, for minutes, with a witness, with a sick
/// minority, with overload, of the grid, of the table, with a bad leader, and for hours. Runs all kinds but the last if none is named.
pub fn many(asked: [Option<u64>; 11]) {
    let [seeds, clusters, long, minutes, witnessed, sick, overload, grid, table, bad_leader, hours] =
        if asked.iter().all(Option::is_none) {
            [SEEDS, CLUSTERS, LONG, MINUTES, WITNESSED, SICK, OVERLOAD, GRID, TABLE, BAD_LEADER, 0]
        } else {
            asked.map(Option::unwrap_or_default)
        };
    let kinds = [
        (Kind::Member, seeds),
        (Kind::Cluster, clusters),
        (Kind::Long, long),
        (Kind::Minutes, minutes),
        (Kind::Witness, witnessed),
        (Kind::Sick, sick),
        (Kind::Overload, overload),
        (Kind::Grid, grid),
        (Kind::Table, table),
        (Kind::BadLeader, bad_leader),
        (Kind::Hour, hours),
    ];

    for (kind, seeds) in kinds {
        if seeds > 0 {
            some(kind, seeds, &coverage::required(kind));
        }
    }
}

fn some(kind: Kind, seeds: u64, required: &[&str]) {
    let begun = Instant::now();
    let stored = STORED.lines().filter_map(|line| WorldId::read(line.split_whitespace().next()?));
    let stored = stored.filter(|which| which.kind == kind);
    let first = Rng::first_seed();
    let fresh =
        |batch: u64| (first + batch * seeds..first + (batch + 1) * seeds).map(|seed| WorldId { kind, seed });
    let mut next: Vec<_> =
        stored.chain(fresh(0)).chain(fresh(0).take(PAIRS.min(seeds / 2) as usize)).collect();
    let mut worlds = 0;
    let mut hashes = BTreeMap::new();
    let mut reached = BTreeMap::new();
    let mut sums = BTreeMap::new();
    let mut never = Vec::new();

    for batch in 1..=LENGTH_MAX {
        worlds += next.len();
        for (which, report) in live_all(next) {
            let first = hashes.entry(which).or_insert_with(|| report.hash.clone());
            assert_eq!(*first, report.hash, "seed {which} ran twice with different results");
            add(&mut reached, &report.reached);
            add(&mut sums, &report.numbers);
        }

        never = required.iter().filter(|what| !reached.contains_key(**what)).collect();
        if never.is_empty() {
            break;
        }
        next = fresh(batch).collect();
    }

    println!(
        "{worlds} worlds of the kind {kind:?}, {} seeds, in {:?}: {sums:?}",
        hashes.len(),
        begun.elapsed()
    );
    for (what, times) in &reached {
        println!("{times:>8} {what}");
    }
    assert!(never.is_empty(), "never reached: {never:?}");
}

fn add(sums: &mut BTreeMap<String, u64>, more: &BTreeMap<String, u64>) {
    for (what, number) in more {
        *sums.entry(what.clone()).or_default() += number;
    }
}

fn world(which: WorldId) -> Command {
    let mut command = Command::new(std::env::current_exe().expect("this binary has a path"));
    command.env(WORLD, which.to_string()).stderr(Stdio::inherit()).stdin(Stdio::null());
    command
}

/// Runs the worlds, as many at a time as there are processors. After a failure no further one begins.
fn live_all(seeds: Vec<WorldId>) -> Vec<(WorldId, WorldReport)> {
    let waiting = Mutex::new(seeds.into_iter());
    let waiting = || waiting.lock().expect("nobody panics with it");
    let live_some = || {
        let mut outputs = Vec::new();
        while let Some(seed) = { waiting().next() } {
            let output = world(seed).output().expect("this binary runs");
            if !output.status.success() {
                waiting().by_ref().for_each(drop);
            }
            outputs.push((seed, output));
        }
        outputs
    };

    let outputs: Vec<_> = thread::scope(|scope| {
        let processors = thread::available_parallelism().map_or(1, usize::from);
        let threads: Vec<_> = (0..processors).map(|_| scope.spawn(live_some)).collect();
        threads.into_iter().flat_map(|thread| thread.join().expect("its outputs")).collect()
    });
    outputs.into_iter().map(|(seed, output)| (seed, read_report(seed, &output))).collect()
}

/// Reads the results of a world.
fn read_report(seed: WorldId, output: &Output) -> WorldReport {
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success(),
        "{text}\nseed {seed} fails ({}); BRAMBLE_SIM_SEED={seed} shows its whole trace",
        output.status
    );

    let mut report = WorldReport { reached: BTreeMap::new(), numbers: BTreeMap::new(), hash: String::new() };
    for line in text.lines() {
        let words: Vec<_> = line.splitn(3, ' ').collect();
        if let ["reached", times, what] = words[..] {
            report.reached.insert(what.to_owned(), times.parse().unwrap_or(0));
        } else if line.starts_with("world ") {
            let words: Vec<_> = line.split(' ').collect();
            for &[name, value] in words.as_chunks().0 {
                match (name, value.parse()) {
                    ("hash", _) => report.hash = value.to_owned(),
                    ("world", _) | (_, Err(_)) => {}
                    (name, Ok(number)) => drop(report.numbers.insert(name.to_owned(), number)),
                }
            }
        }
    }
    assert!(!report.hash.is_empty(), "seed {seed} ended without a result: {text}");
    report
}
