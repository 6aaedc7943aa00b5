//! Random runs of the log with power failures, and a test that they can find a bug.

use crate::common::size::scaled;
use crate::crash::{Coverage, Run};

/// Makes a run of `steps` operations. An error includes the seed.
fn run(seed: u64, steps: u64, lying: bool) -> Result<Coverage, String> {
    go(Run::new(seed), seed, steps, lying)
}

fn go(mut run: Run, seed: u64, steps: u64, lying: bool) -> Result<Coverage, String> {
    run.disk.set_lying(lying);
    let mut go = || {
        run.open()?;
        (0..steps).try_for_each(|_| run.step())
    };
    match go() {
        Ok(()) => Ok(run.coverage),
        Err(wrong) => Err(format!("seed {seed}, {:?}: {wrong}", run.options)),
    }
}

fn asked(name: &str, otherwise: u64) -> u64 {
    std::env::var(name).ok().and_then(|number| number.parse().ok()).unwrap_or(otherwise)
}

#[test]
fn cuts_lose_nothing_acknowledged_and_invent_nothing() {
    let mut all = Coverage::default();
    let mut seed = crate::common::Rng::first_seed();
    let reopens_min = asked("BRAMBLE_CRASHES", scaled(12_000));
    while all.reopens < reopens_min {
        let coverage = run(seed, 400, false).unwrap_or_else(|wrong| panic!("{wrong}"));
        all.add(&coverage);
        seed += 1;
    }
    println!("{} runs: {all:?}", seed - crate::common::Rng::first_seed());
    all.check();
}

#[test]
fn cuts_lose_nothing_of_a_log_on_a_partition() {
    let mut all = Coverage::default();
    let first = crate::common::Rng::first_seed();
    let mut seed = first;
    let reopens_min = asked("BRAMBLE_CRASHES", scaled(1500));
    while all.reopens < reopens_min {
        let coverage =
            go(Run::on_partition(seed), seed, 400, false).unwrap_or_else(|wrong| panic!("{wrong}"));
        all.add(&coverage);
        seed += 1;
    }
    println!("{} runs: {all:?}", seed - first);
    all.check();
}

#[test]
fn a_disk_that_does_not_flush_is_noticed() {
    let first = crate::common::Rng::first_seed();
    let noticed = (first..first + 20).filter(|seed| run(*seed, 400, true).is_err()).count();
    println!("noticed in {noticed} of 20 runs from seed {first}");
    assert!(noticed >= 18, "only {noticed} of 20 runs on a lying disk were noticed");
}
