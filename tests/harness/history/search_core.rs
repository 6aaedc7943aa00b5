//! The search algorithm for any model: that of Wing and Gong, with Lowe's cache of failed states.
//!
//! A call may come next if no other remaining call ended before it began. Reads that fit are placed at once,
//! since they exclude no other order. If several other calls fit, the search tries each in turn, and skips a
//! set of calls with a state that it has seen before. It tries a call that may not have happened only where
//! the model allows it and where it changes something.
use std::cmp::Reverse;
use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use super::Time;

/// The effects of calls.
pub trait Model {
    /// The state that calls change.
    type State: Clone + Hash + Eq;

    /// Returns the state before all calls.
    fn start(&self) -> Self::State;

    /// Applies a call to a state.
    fn step(&self, state: &Self::State, call: usize) -> Step<Self::State>;

    /// Returns the calls that may have happened in this state, but need not.
    fn optional(&self, state: &Self::State) -> Vec<usize>;
}

/// The effect of a call in a state.
pub enum Step<S> {
    /// The call cannot have happened here.
    No,
    /// The call fits and changes nothing, neither here nor anywhere else where it fits.
    Same,
    /// The call fits, and leads to one of these states.
    To(Vec<S>),
}

/// When a call was open, and whether it must have happened.
#[derive(Clone, Copy, Debug)]
pub struct Open {
    /// A moment before the call.
    pub began: Time,
    /// A moment after it, or `NEVER`.
    pub ended: Time,
    /// Whether it was answered, so that it must have happened.
    pub must: bool,
}

/// Why a search found no order.
#[derive(Debug)]
pub enum Failed<S> {
    /// There is none. This is the longest partial order, the state after it, and the calls that had to come
    /// next.
    Stuck {
        /// The calls, in order.
        placed: Vec<usize>,
        /// The state after them.
        state: S,
        /// The calls that had to come next, none of which fits.
        next: Vec<usize>,
    },
    /// The search looked at so many choices, and more are left.
    GaveUp(usize),
}

struct Choice<S> {
    /// The number of calls that were placed before it.
    placed: usize,
    /// The calls to try, each with the state it leads to; taken from the end.
    rest: Vec<(usize, S)>,
}

struct Search<'a, M: Model> {
    model: &'a M,
    calls: &'a [Open],
    /// The calls that must happen, by begin.
    order: Vec<usize>,
    /// For each call, its index in `order`.
    rank: Vec<usize>,
    placed: Vec<usize>,
    is_placed: Vec<bool>,
    /// All calls in `order` before this index are placed.
    floor: usize,
    /// The XOR of the placed calls' 128-bit hashes: equal sums mean equal sets.
    sum: u128,
    tried: HashSet<(u128, u128)>,
    longest: Option<(Vec<usize>, M::State, Vec<usize>)>,
    longest_must: usize,
    must_placed: usize,
}

/// Searches for an order, and gives up after `states_max` choices.
pub fn search<M: Model>(
    model: &M,
    calls: &[Open],
    states_max: usize,
) -> Result<Vec<usize>, Failed<M::State>> {
    let mut order: Vec<usize> = (0..calls.len()).filter(|call| calls[*call].must).collect();
    order.sort_unstable_by_key(|call| (calls[*call].began, *call));
    let mut rank = vec![usize::MAX; calls.len()];
    for (place, call) in order.iter().enumerate() {
        rank[*call] = place;
    }

    let mut search = Search {
        model,
        calls,
        order,
        rank,
        placed: Vec::new(),
        is_placed: vec![false; calls.len()],
        floor: 0,
        sum: 0,
        tried: HashSet::new(),
        longest: None,
        longest_must: 0,
        must_placed: 0,
    };
    search.run(states_max)
}

impl<M: Model> Search<'_, M> {
    fn run(&mut self, states_max: usize) -> Result<Vec<usize>, Failed<M::State>> {
        let must = self.order.len();
        let mut state = self.model.start();
        let mut choices: Vec<Choice<M::State>> = Vec::new();
        let mut looked = 0;

        loop {
            let mut fits = self.advance(&state);
            if self.must_placed == must {
                return Ok(std::mem::take(&mut self.placed));
            }

            if fits.len() == 1
                && let Some((call, next)) = fits.pop()
            {
                self.place(call);
                state = next;
                continue;
            }

            if fits.is_empty() {
                self.remember(&state);
            } else {
                choices.push(Choice { placed: self.placed.len(), rest: fits });
            }

            looked += 1;
            if looked > states_max {
                return Err(Failed::GaveUp(looked));
            }

            match self.next_choice(&mut choices) {
                Some(next) => state = next,
                None => {
                    let (placed, state, next) =
                        self.longest.take().unwrap_or_else(|| (Vec::new(), self.model.start(), Vec::new()));
                    return Err(Failed::Stuck { placed, state, next });
                }
            }
        }
    }

    /// Places all calls that change nothing, and returns the others that fit, the most likely one last.
    fn advance(&mut self, state: &M::State) -> Vec<(usize, M::State)> {
        loop {
            let mut fits = Vec::new();
            let mut placed_one = false;
            let (candidates, first_end) = self.candidates();
            for call in candidates {
                match self.model.step(state, call) {
                    Step::No => {}
                    Step::Same => {
                        self.place(call);
                        placed_one = true;
                    }
                    Step::To(states) => fits.extend(states.into_iter().map(|state| (call, state))),
                }
            }

            if placed_one {
                continue;
            }

            for call in self.model.optional(state) {
                if !self.is_placed[call]
                    && self.calls[call].began <= first_end
                    && let Step::To(states) = self.model.step(state, call)
                {
                    fits.extend(states.into_iter().map(|state| (call, state)));
                }
            }

            fits.sort_by_key(|(call, _)| {
                (self.calls[*call].must, Reverse(self.calls[*call].ended), Reverse(*call))
            });
            return fits;
        }
    }

    /// Returns the remaining calls that may come next, and the earliest end of any remaining call.
    fn candidates(&mut self) -> (Vec<usize>, Time) {
        while self.order.get(self.floor).is_some_and(|call| self.is_placed[*call]) {
            self.floor += 1;
        }

        let mut first_end = Time::MAX;
        let mut candidates = Vec::new();
        for call in &self.order[self.floor..] {
            if self.calls[*call].began > first_end {
                break;
            }
            if !self.is_placed[*call] {
                first_end = first_end.min(self.calls[*call].ended);
                candidates.push(*call);
            }
        }
        candidates.retain(|call| self.calls[*call].began <= first_end);
        (candidates, first_end)
    }

    fn next_choice(&mut self, choices: &mut Vec<Choice<M::State>>) -> Option<M::State> {
        loop {
            let choice = choices.last_mut()?;
            let Some((call, state)) = choice.rest.pop() else {
                choices.pop();
                continue;
            };
            let keep = choice.placed;
            self.take_back(keep);
            self.place(call);
            if self.tried.insert((self.sum, hash(&state))) {
                return Some(state);
            }
        }
    }

    fn place(&mut self, call: usize) {
        self.placed.push(call);
        self.is_placed[call] = true;
        self.sum ^= hash(&call);
        self.must_placed += usize::from(self.calls[call].must);
    }

    fn take_back(&mut self, keep: usize) {
        for call in self.placed.split_off(keep) {
            self.is_placed[call] = false;
            self.sum ^= hash(&call);
            self.must_placed -= usize::from(self.calls[call].must);
            self.floor = self.floor.min(self.rank[call]);
        }
    }

    fn remember(&mut self, state: &M::State) {
        if self.longest.is_none() || self.must_placed > self.longest_must {
            self.longest_must = self.must_placed;
            let (next, _) = self.candidates();
            self.longest = Some((self.placed.clone(), state.clone(), next));
        }
    }
}

/// With 128 bits, two different sets or states among millions collide with a probability below 10^-20.
fn hash(value: &impl Hash) -> u128 {
    let half = |salt: u64| {
        let mut hasher = DefaultHasher::new();
        salt.hash(&mut hasher);
        value.hash(&mut hasher);
        u128::from(hasher.finish())
    };
    half(0x5eed) << 64 | half(0xb0b)
}
