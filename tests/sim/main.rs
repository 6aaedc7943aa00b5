//! The simulated world: whole members in one process, on a disk that loses power, in virtual time, all by one
//! seed. Only the threads, the disk, the clock and the random numbers are simulated; everything else is the
//! shipped code.
//!
//! Each seed runs in a process of its own, started from this binary: hash maps and the runtimes use the
//! system's random numbers, which follow the seed there. The same seed gives the same hash over every turn of
//! a thread, disk call, applied entry, request and answer.
//!
//! ```text
//! BRAMBLE_SIM_SEEDS=1000 cargo test --profile long --workspace --test sim     more seeds
//! BRAMBLE_SIM_SEED=42    cargo test --profile long --workspace --test sim     one seed, with its trace
//! ```
//! For clusters: `BRAMBLE_SIM_CLUSTERS=1000` and `BRAMBLE_SIM_SEED=c42`. For clusters with about five times
//! as many faults: `BRAMBLE_SIM_LONG=100` and `l42`. For clusters in which cards stall and nothing else goes wrong:
//! `BRAMBLE_SIM_MINUTES=100` and `m42` for two minutes, `BRAMBLE_SIM_HOURS=2` and `h42` for an hour. For two members
//! and a witness: `BRAMBLE_SIM_WITNESS=1000` and `w42`. For clusters with a sick minority: `BRAMBLE_SIM_SICK=160` and `s42`.
//! For members on saturated cards: `BRAMBLE_SIM_OVERLOAD=120` and `o42`. For the cells of the benchmark `grid`:
//! `BRAMBLE_SIM_GRID=40` and `g7`. For the table of one half-dead board: `BRAMBLE_SIM_TABLE=66` and `t7`. For a leader
//! whose link loses entries: `BRAMBLE_SIM_BAD_LEADER=12` and `b7`.
mod check;
mod clients;
mod cluster;
mod confirmations;
mod convert;
mod coroutines;
mod coverage;
mod faults;
mod full_log;
mod heal;
mod invariants;
mod leases;
mod machine;
mod medium;
mod random;
mod record;
mod runs;
mod seams;
mod threads;
mod truth;
mod watchers;
mod world;

use std::time::Duration;
use std::{env, fmt};

use tracing_subscriber::filter::{LevelFilter as Level, Targets};
use tracing_subscriber::prelude::*;

/// Names the world that a child process runs.
pub const WORLD: &str = "BRAMBLE_SIM_WORLD";
/// Set together with it, prints the trace and the members' logs.
pub const TRACE: &str = "BRAMBLE_SIM_TRACE";

/// The number of faults in a long world.
const LONG_FAULTS: u64 = 60;
/// How long the two kinds of worlds with stalling cards last.
const MINUTES: Duration = Duration::from_secs(120);
const HOUR: Duration = Duration::from_secs(3600);

/// The kinds of worlds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// One member, with faults.
    Member,
    /// A cluster, with faults.
    Cluster,
    /// A cluster, with faults for two minutes.
    Long,
    /// A cluster on cards that stall, for two minutes.
    Minutes,
    /// The same for an hour.
    Hour,
    /// Two members and a witness, with faults.
    Witness,
    /// A cluster with a sick minority, while the log wraps around many times.
    Sick,
    /// One member or a cluster, whose clients write more than the cards can take.
    Overload,
    /// One cell of the grid of cards and loads.
    Grid,
    /// One cell of the table of faults that leave a board half-dead.
    Table,
    /// A leader whose link loses entries, beside followers on cards of several speeds.
    BadLeader,
}

/// The kind and the seed of a world, written as `42`, `c42`, `l42`, `m42`, `h42`, `w42`, `s42`, `o42`, `g42`, `t42` or `b42`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WorldId {
    kind: Kind,
    seed: u64,
}

impl Kind {
    /// Returns the prefix of the seed.
    fn letter(self) -> &'static str {
        match self {
            Kind::Member => "",
            Kind::Cluster => "c",
            Kind::Long => "l",
            Kind::Minutes => "m",
            Kind::Hour => "h",
            Kind::Witness => "w",
            Kind::Sick => "s",
            Kind::Overload => "o",
            Kind::Grid => "g",
            Kind::Table => "t",
            Kind::BadLeader => "b",
        }
    }
}

impl WorldId {
    fn read(text: &str) -> Option<WorldId> {
        [
            Kind::Member,
            Kind::Cluster,
            Kind::Long,
            Kind::Minutes,
            Kind::Hour,
            Kind::Witness,
            Kind::Sick,
            Kind::Overload,
            Kind::Grid,
            Kind::Table,
            Kind::BadLeader,
        ]
        .into_iter()
        .find_map(|kind| {
            let seed = text.strip_prefix(kind.letter())?.parse().ok()?;
            Some(WorldId { kind, seed })
        })
    }
}

impl fmt::Display for WorldId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.kind.letter(), self.seed)
    }
}

fn main() {
    let number = |name: &str| env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let which = |name: &str| env::var(name).ok().and_then(|text| WorldId::read(&text));
    if let Some(which) = which(WORLD) {
        return live(which, env::var_os(TRACE).is_some());
    }

    // Understands the arguments that `cargo test` passes to a test binary.
    let words: Vec<_> = env::args().skip(1).collect();
    if words.iter().any(|word| word == "--list") {
        return println!("sim: test");
    }

    let names: Vec<_> = words.iter().filter(|word| !word.starts_with('-')).collect();
    if !names.is_empty() && !names.iter().any(|name| "sim".contains(name.as_str())) {
        return;
    }

    match which("BRAMBLE_SIM_SEED") {
        Some(which) => runs::one(which),
        None => runs::many(
            [
                "SEEDS",
                "CLUSTERS",
                "LONG",
                "MINUTES",
                "WITNESS",
                "SICK",
                "OVERLOAD",
                "GRID",
                "TABLE",
                "BAD_LEADER",
                "HOURS",
            ]
            .map(|of| number(&format!("BRAMBLE_SIM_{of}"))),
        ),
    }
}

fn live(WorldId { seed, kind }: WorldId, verbose: bool) {
    random::seed(seed);
    let printing = verbose.then(|| {
        let layer = tracing_subscriber::fmt::layer().without_time().with_ansi(false);
        // At debug level openraft logs a hundred times as much as everything else; its warnings mostly show enough.
        let raft = env::var("BRAMBLE_SIM_RAFT").map_or(Level::WARN, |name| name.parse().expect("a level"));
        let levels = Targets::new().with_default(Level::DEBUG).with_target("openraft", raft);
        layer.with_filter(levels)
    });

    tracing_subscriber::registry().with(full_log::layer()).with(printing).init();
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build().expect("a runtime");
    match kind {
        Kind::Member => runtime.block_on(world::live(seed, verbose)),
        Kind::Cluster => runtime.block_on(cluster::live(seed, None, verbose)),
        Kind::Witness => runtime.block_on(cluster::live_with_witness(seed, verbose)),
        Kind::Sick => runtime.block_on(cluster::live_with_sick_minority(seed, verbose)),
        Kind::Overload => runtime.block_on(cluster::live_with_overload(seed, verbose)),
        Kind::Grid => runtime.block_on(cluster::live_in_grid(seed, verbose)),
        Kind::Table => runtime.block_on(cluster::live_half_dead(seed, verbose)),
        Kind::BadLeader => runtime.block_on(cluster::live_with_bad_leader(seed, verbose)),
        Kind::Long => runtime.block_on(cluster::live(seed, Some(LONG_FAULTS), verbose)),
        Kind::Minutes => runtime.block_on(cluster::live_with_stalls(seed, MINUTES, verbose)),
        Kind::Hour => runtime.block_on(cluster::live_with_stalls(seed, HOUR, verbose)),
    }
    // Threads whose last turn never came are asleep: nothing waits for them.
    std::process::exit(0);
}
