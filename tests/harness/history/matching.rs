//! Matches revisions with the calls of unknown outcome that may have made them, one revision after the other.
//!
//! Several calls may have made a revision that is in no answer, but each call makes one at most. This uses
//! Kuhn's augmenting paths: if all candidates of a revision are taken, another revision gives up its call if
//! it has a different candidate. A revision that finds no call has none under any assignment of the revisions
//! before it.
use std::collections::{HashMap, HashSet};

/// The candidates of each revision, and the assignment so far.
#[derive(Debug, Default)]
pub struct Matching {
    candidates: HashMap<i64, Vec<usize>>,
    taken: HashMap<usize, i64>,
}

impl Matching {
    /// Assigns a call to one more revision. Returns false if no assignment serves all revisions.
    pub fn place(&mut self, revision: i64, candidates: Vec<usize>) -> bool {
        self.candidates.insert(revision, candidates);
        self.augment(revision, &mut HashSet::new())
    }

    fn augment(&mut self, revision: i64, tried: &mut HashSet<usize>) -> bool {
        let candidates = self.candidates.get(&revision).cloned().unwrap_or_default();
        if let Some(free) = candidates.iter().find(|call| !self.taken.contains_key(call)) {
            self.taken.insert(*free, revision);
            return true;
        }

        for call in candidates {
            let holder = self.taken.get(&call).copied();
            if tried.insert(call) && holder.is_some_and(|holder| self.augment(holder, tried)) {
                self.taken.insert(call, revision);
                return true;
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::Matching;

    #[test]
    fn a_revision_with_another_candidate_gives_up_its_call() {
        let mut matching = Matching::default();
        assert!(matching.place(5, vec![1, 2]));
        assert!(matching.place(6, vec![1]), "5 can take 2");
        assert!(matching.place(7, vec![2, 3]));
        assert!(!matching.place(8, vec![1, 2, 3]), "three calls make three revisions");
        let mut taken: Vec<_> = matching.taken.into_iter().collect();
        taken.sort_unstable();
        assert_eq!(taken, [(1, 6), (2, 5), (3, 7)]);
    }
}
