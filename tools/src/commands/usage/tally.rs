//! Adds up amounts by name, in bounded memory.
//!
//! A full table drops its lighter half. As in the *space-saving* algorithm (Metwally et al. 2005), a name that arrives
//! later ranks as if it had the largest weight dropped so far. So a name that keeps returning stays in the table,
//! however many others pass through. The reported amounts are only those that were counted, and never too high.
use std::cmp::Reverse;
use std::collections::HashMap;
use std::ops::AddAssign;

/// The number of names that remain when a full table is halved.
pub(super) const NAMES_KEPT: usize = 4096;
/// Longer names are cut off. The key of a Kubernetes object is shorter.
const NAME_BYTES_MAX: usize = 1024;

/// What some keys hold, or what was written to them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Amount {
    /// Keys for `du`, writes for `top`.
    pub(super) count: u64,
    /// Bytes of keys and values.
    pub(super) bytes: u64,
    /// Their further cost: the history for `du`, the flushes for `top`.
    pub(super) overhead_bytes: u64,
}

impl Amount {
    /// Returns the measure by which rows are ordered.
    pub(super) fn weight(self) -> u64 {
        self.bytes + self.overhead_bytes
    }
}

impl AddAssign for Amount {
    fn add_assign(&mut self, other: Amount) {
        self.count += other.count;
        self.bytes += other.bytes;
        self.overhead_bytes += other.overhead_bytes;
    }
}

/// How often a name is added.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Occurs {
    /// The heaviest names are then always exact.
    Once,
    Repeatedly,
}

struct Counter {
    amount: Amount,
    /// The weight that the name may have had before it entered the table.
    inherited: u64,
}

impl Counter {
    fn rank(&self) -> u64 {
        self.inherited + self.amount.weight()
    }
}

pub(super) struct Tally {
    occurs: Occurs,
    counters: HashMap<Box<[u8]>, Counter>,
    /// The highest rank of a name that was dropped and may return.
    dropped_rank: u64,
}

impl Tally {
    pub(super) fn new(occurs: Occurs) -> Tally {
        Tally { occurs, counters: HashMap::new(), dropped_rank: 0 }
    }

    pub(super) fn add(&mut self, name: &[u8], amount: Amount) {
        let name = &name[..name.len().min(NAME_BYTES_MAX)];
        if let Some(counter) = self.counters.get_mut(name) {
            counter.amount += amount;
            return;
        }

        if self.counters.len() >= 2 * NAMES_KEPT {
            self.drop_lighter_half();
        }
        self.counters.insert(name.into(), Counter { amount, inherited: self.dropped_rank });
        debug_assert!(self.counters.len() <= 2 * NAMES_KEPT);
    }

    fn drop_lighter_half(&mut self) {
        let mut counters: Vec<_> = self.counters.drain().collect();
        let (_, (_, heaviest_dropped), _) =
            counters.select_nth_unstable_by_key(NAMES_KEPT, |(_, counter)| Reverse(counter.rank()));
        if self.occurs == Occurs::Repeatedly {
            self.dropped_rank = heaviest_dropped.rank();
        }

        counters.truncate(NAMES_KEPT);
        self.counters.extend(counters);
    }

    /// Returns the heaviest names, in descending order.
    pub(super) fn heaviest(&self, limit: usize) -> Vec<(&[u8], Amount)> {
        let mut rows: Vec<_> =
            self.counters.iter().map(|(name, counter)| (&**name, counter.amount)).collect();
        rows.sort_unstable_by_key(|(name, amount)| (Reverse(amount.weight()), *name));
        rows.truncate(limit);
        rows
    }

    /// Returns false if a name may have lost a part of its amount.
    pub(super) fn is_exact(&self) -> bool {
        self.dropped_rank == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one(bytes: u64) -> Amount {
        Amount { count: 1, bytes, overhead_bytes: 0 }
    }

    #[test]
    fn a_small_key_that_keeps_changing_is_found_in_a_flood_of_larger_ones() {
        let mut tally = Tally::new(Occurs::Repeatedly);
        for number in 0..200_000 {
            tally.add(format!("once-{number}").as_bytes(), one(1000));
            // It begins when the table is already full.
            if number >= 20_000 && number % 100 == 0 {
                tally.add(b"hot", one(100));
            }
        }

        assert!(tally.counters.len() <= 2 * NAMES_KEPT && !tally.is_exact());
        assert_eq!(tally.heaviest(1), [(&b"hot"[..], Amount { count: 1800, ..one(180_000) })]);
    }

    #[test]
    fn the_largest_of_many_keys_are_exact() {
        let mut tally = Tally::new(Occurs::Once);
        tally.add(b"first", one(101));
        (0..100_000).for_each(|number| tally.add(format!("{number}").as_bytes(), one(100)));
        tally.add(&[b'x'; 5000], one(102));

        assert!(tally.is_exact());
        assert_eq!(tally.heaviest(2), [(&[b'x'; NAME_BYTES_MAX][..], one(102)), (&b"first"[..], one(101))]);
    }
}
