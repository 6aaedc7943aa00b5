//! Planted bugs: does each layer of tests find the mistakes that it is there for?
//!
//! Every `*.patch` here adds a mistake to the product and names the test that must fail. A run tests
//! [`IN_EACH_RUN`]. `BRAMBLE_PLANTED` names other patches, or the number to draw by `BRAMBLE_SEED`, or a share such as
//! `3/8`, or `all`. Patches that only random clusters of the simulation can find are never drawn, since the seeds that find
//! them change with every change of the server.
//!
//! ```text
//! BRAMBLE_PLANTED=all cargo test --profile long --workspace --test planted -- --nocapture
//! ```
mod patch;
mod workspace;

use bramble_tests::rng::Rng;
use bramble_tests::tools;

use crate::patch::Patch;
use crate::workspace::{Found, Workspace};

/// The default patches: two in the store, which builds fastest.
const IN_EACH_RUN: &str = "log-is-not-synced,revision-read-off-the-last-row";
/// Each default patch has its own copy of the workspace, so it is built again only if the store has changed.
const COPIES: usize = 2;
/// With fewer patches, the test would prove little.
const PATCHES_MIN: usize = 40;

#[test]
fn every_patch_applies_to_the_product_of_today() {
    let Some(git) = tools::git() else { return };
    let patches = Patch::all();
    assert!(patches.len() >= PATCHES_MIN, "there are {} patches", patches.len());
    for patch in &patches {
        patch.applies(&git, tools::workspace()).unwrap_or_else(|why| panic!("{}: {why}", patch.name));
    }
}

#[test]
fn planted_bugs_are_found() {
    let Some(git) = tools::git() else { return };
    let asked = std::env::var("BRAMBLE_PLANTED").unwrap_or_else(|_| IN_EACH_RUN.to_owned());
    let chosen = chosen(Patch::all(), &asked);
    assert!(!chosen.is_empty(), "BRAMBLE_PLANTED={asked} selects no patch");

    let mut missed = Vec::new();
    for (at, patch) in chosen.iter().enumerate() {
        println!("planted: {}: {}", patch.name, patch.bug);
        match Workspace::open(git.clone(), at % COPIES).test(patch) {
            Ok(Found { built, ran, printed }) => {
                println!("  found by {} in {ran:.1?}, built in {built:.1?}: {printed}", patch.test.join(" "))
            }
            Err(why) => missed.push(format!("{}: {why}", patch.name)),
        }
    }
    assert!(missed.is_empty(), "{} of {} were not found:\n{}", missed.len(), chosen.len(), missed.join("\n"));
}

#[test]
fn the_shares_hold_every_patch_once() {
    let shares = (1..=8).flat_map(|share| chosen(Patch::all(), &format!("{share}/8")));
    let mut names: Vec<String> = shares.map(|patch| patch.name).collect();
    names.sort();

    let all: Vec<String> = Patch::all().into_iter().map(|patch| patch.name).collect();
    assert_eq!(names, all);
}

/// Returns the patches that a value of `BRAMBLE_PLANTED` selects.
fn chosen(all: Vec<Patch>, asked: &str) -> Vec<Patch> {
    if asked == "all" {
        return all;
    }

    if let Some((share, shares)) = asked.split_once('/') {
        let share: usize = share.parse().expect("the number of a share");
        let shares: usize = shares.parse().expect("the number of all shares");
        assert!((1..=shares).contains(&share), "there is no share {asked}");
        return all.into_iter().skip(share - 1).step_by(shares).collect();
    }

    if let Ok(number) = asked.parse::<usize>() {
        let mut rng = Rng::from_seed(Rng::first_seed());
        let mut sure: Vec<_> = all.into_iter().filter(|patch| !patch.needs_random_clusters()).collect();
        return (0..number.min(sure.len())).map(|_| sure.swap_remove(rng.below(sure.len()))).collect();
    }

    let names: Vec<_> = asked.split(',').filter(|name| !name.is_empty()).collect();
    for name in &names {
        assert!(all.iter().any(|patch| patch.name == *name), "there is no tests/planted/{name}.patch");
    }
    all.into_iter().filter(|patch| names.contains(&patch.name.as_str())).collect()
}
