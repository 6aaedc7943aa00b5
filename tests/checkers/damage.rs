//! Damages many correct histories, one kind of damage at a time, which a checker must find in each.
use std::collections::BTreeMap;

use bramble_tests::history::replay::{self, Log};
use bramble_tests::history::{History, Property, Violation};
use bramble_tests::rng::Rng;

use crate::world::{self, Plan};

/// The number of histories that get each kind of damage.
const HISTORIES_EACH: usize = 20;
/// The most histories that are searched for a place where the damage is possible.
const TRIED: u64 = 3000;

/// Damages a history. Returns `None` if it has no place for that.
pub type Damage = fn(&mut History, &Log, &mut Rng) -> Option<()>;

/// Checks a damaged history, given the log of the correct one.
pub type Checker = fn(&History, &Log) -> Vec<Violation>;

/// Checks that the checker finds every kind of damage, and reports the guarantee that it breaks.
pub fn all_are_found(kinds: &[(&str, Damage, Property)], checker: Checker) {
    assert!(kinds.len() >= 12, "a checker is to find twelve kinds of damage, not {}", kinds.len());
    let first = Rng::first_seed();
    let mut damaged: BTreeMap<&str, usize> = BTreeMap::new();
    for seed in first..first + TRIED {
        let short = |kind: &&(&str, Damage, Property)| {
            damaged.get(kind.0).is_none_or(|count| *count < HISTORIES_EACH)
        };
        let open: Vec<_> = kinds.iter().filter(short).collect();
        if open.is_empty() {
            break;
        }

        let good = world::history(seed, Plan { calls: 200, clients: 4, lost_per_mille: 15 });
        let (log, _) = replay::check(&good);
        for (name, damage, property) in open {
            let mut bad = good.clone();
            if damage(&mut bad, &log, &mut Rng::from_seed(seed)).is_none() {
                continue;
            }

            assert!(bad != good, "seed {seed}: {name} changed nothing");
            let violations = checker(&bad, &log);
            let found: Vec<Property> = violations.iter().map(|violation| violation.property).collect();
            assert!(
                found.contains(property),
                "seed {seed}: {name} was not found to break {property:?}: {violations:#?}"
            );

            let report = violations.iter().find(|violation| violation.property == *property);
            assert!(
                report.is_some_and(|report| report.text.len() > 20),
                "seed {seed}: the description of {name} is too short"
            );
            *damaged.entry(name).or_default() += 1;
        }
    }

    println!("found: {damaged:?}");
    for (name, ..) in kinds {
        let done = damaged.get(name).copied().unwrap_or(0);
        assert!(done >= HISTORIES_EACH, "{name} could be done to {done} histories only");
    }
}
