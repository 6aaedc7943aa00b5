//! Sends the same random requests, with every option, to etcd and Bramble, and compares answers field by
//! field and watches event by event. Prints the coverage as a grid. [`allow`] has the allowed differences.
//!
//! `BRAMBLE_SEED` repeats a run, `BRAMBLE_COMPAT_REQUESTS` makes it longer, and `BRAMBLE_COMPAT_SELF=1`
//! compares etcd with itself, which tests the comparison.

mod allow;
mod allow_auth;
mod blocked;
mod call;
mod generate;
mod generate_auth;
mod generate_locks;
mod generate_txn;
mod grid;
mod matrix;
mod matrix_requests;
mod names;
mod options;
mod options_auth;
mod required;
mod rounds;
mod rpc;
mod scripted;
mod session;
mod side;
mod streams;
mod watch_feed;
mod watching;
mod world;
mod world_auth;

use std::time::Instant;

use bramble_tests::process::Setup;
use bramble_tests::rng::Rng;

use crate::grid::{Grid, HITS_MIN};
use crate::rounds::Run;

/// The default number of requests in a run.
const REQUESTS: usize = 10_000;
/// A run of this length must have few rare cells.
const THOROUGH: usize = 50_000;
/// The number of differences after which the run gives up.
const SHOWN_MAX: usize = 10;

fn is_compared_with_itself() -> bool {
    std::env::var("BRAMBLE_COMPAT_SELF").is_ok_and(|value| value == "1")
}

/// Returns the settings of etcd and of the server under test.
fn both() -> Option<[Setup; 2]> {
    // etcd reads users from its database, which lacks writes that are still in a batch. With this flag it
    // writes at once, so that its reads are current.
    let etcd = Setup::plain_etcd()?.in_memory().arg("--backend-batch-limit=1");
    let other = if is_compared_with_itself() { etcd.clone() } else { Setup::bramble().in_memory() };
    // The cheapest password hashes are enough for a comparison.
    Some([etcd, other].map(|setup| setup.arg("--bcrypt-cost=4")))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_call_under_every_identity() {
    let Some(setups) = both() else { return };
    let differences = matrix::ask(&setups).await;
    differences.iter().for_each(|what| println!("DIFFERENCE {what}"));
    let sides = side::Side::start_both(&setups).await;
    matrix::compare_health(&sides).await.expect("the same health");
    assert!(differences.is_empty(), "{} differences; the first: {}", differences.len(), differences[0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn answers_are_those_of_etcd() {
    let Some(setups) = both() else { return };
    let wanted = std::env::var("BRAMBLE_COMPAT_REQUESTS").ok().and_then(|text| text.parse().ok());
    let wanted: usize = wanted.unwrap_or(REQUESTS);
    let seed = Rng::first_seed();

    let started = Instant::now();
    let mut run = Run::new(setups, seed);
    let lacks = |grid: &Grid| {
        let never = required::REQUIRED.iter().any(|(rpc, option, outcome)| !grid.has(rpc, option, outcome));
        never || wanted >= THOROUGH && grid.is_thin()
    };
    let most = 2 * wanted.max(THOROUGH);
    while run.differences.len() < SHOWN_MAX
        && (run.counts.requests < wanted || run.counts.requests < most && lacks(&run.grid))
    {
        run.round().await;
    }

    let seconds = started.elapsed().as_secs();
    println!(
        "{} requests in {} sessions, {} cells, {seconds} s, seed {seed}",
        run.counts.requests,
        run.sessions,
        run.grid.len()
    );

    // Prints differences before the long grid, since CI keeps only a part of a long output.
    let differences = &run.differences;
    assert!(
        differences.is_empty(),
        "{} differences, seed {seed}; the first: {}",
        differences.len(),
        differences[0]
    );

    let thin = run.grid.thin_lines();
    println!("{} cells with fewer than {HITS_MIN} hits:\n{}", thin.len(), thin.join("\n"));
    assert!(wanted < THOROUGH || !run.grid.is_thin(), "too many thin cells, seed {seed}");
    for (rpc, option, outcome) in required::REQUIRED {
        assert!(run.grid.has(rpc, option, outcome), "never met: {rpc} [{option}] {outcome}, seed {seed}");
    }
    println!("{run}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scripts_walk_alike() {
    let Some(setups) = both() else { return };
    let (locks, downgrade, quota, hash, faults) = tokio::join!(
        scripted::locks(&setups),
        scripted::downgrade(&setups),
        scripted::quota(&setups),
        scripted::hash(&setups),
        scripted::two_faults(&setups)
    );

    let sorted = if is_compared_with_itself() { Ok(()) } else { scripted::sorted_stream(&setups).await };
    let differences: Vec<String> =
        [locks, downgrade, quota, hash, faults, sorted].into_iter().filter_map(Result::err).collect();
    assert!(differences.is_empty(), "{differences:#?}");
}
