//! Seeded random numbers for the tests of the store.
#![allow(dead_code)]
#[path = "../../../tests/harness/rng.rs"]
mod rng;
#[path = "../../../tests/harness/size.rs"]
pub mod size;

pub use rng::Rng;

/// Runs `test` with `runs` seeds, from the first one on. A failure prints its seed.
pub fn with_seeds(runs: u64, test: impl Fn(&mut Rng)) {
    let first = Rng::first_seed();
    for seed in (0..runs).map(|run| first.wrapping_add(run)) {
        let _named = NameSeed(seed);
        test(&mut Rng::from_seed(seed));
    }
}

struct NameSeed(u64);

impl Drop for NameSeed {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("repeat with BRAMBLE_SEED={}", self.0);
        }
    }
}
