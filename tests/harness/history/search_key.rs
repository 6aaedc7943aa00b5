//! The search for each key, without revisions: it treats the key as a register with value, version and lease.
//! From the server it needs only answers and the times at which they came.
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use bytes::Bytes;

use super::full_watches::FullWatches;
use super::replay::ops;
use super::search::{gave_up, searched};
use super::search_core::{Failed, Model, Open, Step, search};
use super::text;
use super::{
    Answer, Body, Call, Compare, History, KeyValue, NEVER, Op, OpAnswer, Property, Put, Range, Relation,
    Request, Span, Target, Txn, Violation,
};

/// Searches an order for every key by itself.
pub fn by_key(history: &History, states_max: usize) -> Vec<Violation> {
    let index = Index::of(history);
    index.points.keys().filter_map(|key| one(history, key, &index, states_max)).collect()
}

/// The calls that concern each key.
struct Index<'a> {
    /// For each key, the calls that name it or found it in a range.
    points: BTreeMap<&'a Bytes, Vec<usize>>,
    /// The calls on ranges.
    wide: Vec<usize>,
    /// For each lease, when it was first requested, and its revocations.
    granted: HashMap<i64, u64>,
    revokes: HashMap<i64, Vec<usize>>,
    /// The values that watches of all keys saw, if there are any.
    values_seen: Option<HashSet<Bytes>>,
}

impl<'a> Index<'a> {
    fn of(history: &'a History) -> Index<'a> {
        let mut index = Index {
            points: BTreeMap::new(),
            wide: Vec::new(),
            granted: HashMap::new(),
            revokes: HashMap::new(),
            values_seen: values_seen(history),
        };

        for (number, call) in history.calls.iter().enumerate().filter(|(_, call)| searched(call)) {
            index.take(number, call);
        }
        index
    }

    fn take(&mut self, number: usize, call: &'a Call) {
        match &call.request {
            Request::Grant { lease, .. } => {
                let first = self.granted.entry(*lease).or_insert(call.began);
                *first = call.began.min(*first);
            }
            Request::Revoke(lease) => self.revokes.entry(*lease).or_default().push(number),
            Request::Txn(txn) => {
                txn.compares
                    .iter()
                    .for_each(|compare| self.points.entry(&compare.key).or_default().push(number));
            }
            Request::Op(_) | Request::Compact(_) | Request::KeepAlive(_) => {}
        }

        for op in ops(&call.request) {
            match op {
                Op::Put(Put { key, .. })
                | Op::Range(Range { keys: Span::Key(key), .. })
                | Op::Delete { keys: Span::Key(key), .. } => self.points.entry(key).or_default().push(number),
                Op::Range(_) | Op::Delete { .. } => self.wide.push(number),
            }
        }

        // This also adds keys that a read found though nobody put them.
        let Some(Answer { body: Body::Op(OpAnswer::Range { kvs, .. }), .. }) = call.answer() else { return };
        kvs.iter().for_each(|kv| self.points.entry(&kv.key).or_default().push(number));
    }

    /// Returns the calls that concern a key, and the leases it may have been attached to.
    fn about(&self, history: &History, key: &Bytes) -> (Vec<usize>, BTreeSet<i64>) {
        let points = self.points.get(key).map_or(&[] as &[usize], Vec::as_slice);
        let on = |op: &Op| matches!(op, Op::Put(put) if put.key == *key && put.lease != 0);
        let puts = points.iter().flat_map(|call| ops(&history.calls[*call].request)).filter(|op| on(op));
        let leases: BTreeSet<i64> = puts.filter_map(lease_of).collect();
        let revokes = leases.iter().filter_map(|lease| self.revokes.get(lease)).flatten();
        let mut calls: Vec<usize> = points.iter().chain(&self.wide).chain(revokes).copied().collect();
        calls.sort_unstable();
        calls.dedup();
        (calls, leases)
    }
}

fn lease_of(op: &Op) -> Option<i64> {
    match op {
        Op::Put(put) => Some(put.lease),
        Op::Range(_) | Op::Delete { .. } => None,
    }
}

/// Returns the values that watches of all keys saw, if there are any. A value that they did not see was not
/// put.
fn values_seen(history: &History) -> Option<HashSet<Bytes>> {
    let full_watches = FullWatches::of(history);
    let values = full_watches.events().map(|event| event.kv.value.clone()).collect();
    (full_watches.last() > 1).then_some(values)
}

fn one(history: &History, key: &Bytes, index: &Index<'_>, states_max: usize) -> Option<Violation> {
    let register = Register::of(history, key, index);
    let opens: Vec<Open> = register.calls.iter().map(|one| one.open).collect();
    let name = format!("key {}", key.escape_ascii());
    match search(&register, &opens, states_max) {
        Ok(_) => None,
        Err(Failed::GaveUp(looked)) => Some(gave_up(&name, looked)),
        Err(Failed::Stuck { placed, state, next }) => {
            let line = |index: &usize| match register.calls[*index].call {
                Some(call) => format!("    {}\n", text::call(&history.calls[call])),
                None => "    a lease ended\n".to_string(),
            };
            let end = placed.len().saturating_sub(6);
            let before: String = placed[end..].iter().map(line).collect();
            let next: String = next.iter().map(line).collect();

            Some(Violation::new(
                Property::Linearizable,
                format!(
                    "{name}: no order explains the answers, whatever the revisions. The longest beginning has {} \
                     calls and ends with\n{before}which leaves {state:?}; none of these fits next:\n{next}",
                    placed.len()
                ),
            ))
        }
    }
}

/// The content of a key, without revisions.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Cell {
    value: Bytes,
    version: i64,
    lease: i64,
}

/// What a call says about the key before a step.
#[derive(Clone, Debug)]
enum Expected {
    Anything,
    Present,
    Is(Option<Cell>),
    On(i64),
}

#[derive(Clone, Debug)]
enum Action {
    Nothing,
    Put(Bytes, i64),
    Delete,
}

/// Compares of this key that must be true or false, and then steps.
#[derive(Clone, Debug, Default)]
struct Effect {
    guards: Vec<(Compare, bool)>,
    steps: Vec<(Expected, Action)>,
}

/// A call as it affects the key. One of unknown outcome may have several possible effects.
struct KeyCall {
    call: Option<usize>,
    open: Open,
    effects: Vec<Effect>,
}

struct Register {
    calls: Vec<KeyCall>,
    /// The calls of unknown outcome.
    optional: Vec<usize>,
    /// For each lease, its end.
    ends: HashMap<i64, usize>,
}

impl Register {
    fn of(history: &History, key: &Bytes, index: &Index<'_>) -> Register {
        let mut key_calls = Vec::new();
        let (calls, leases) = index.about(history, key);
        for number in calls {
            let call = &history.calls[number];
            let mut effects = effects(call, key);
            if let Some(seen) = index.values_seen.as_ref().filter(|_| call.unknown()) {
                effects.retain(|effect| effect.puts().all(|value| seen.contains(value)));
            }
            if effects.iter().any(|effect| !effect.steps.is_empty() || !effect.guards.is_empty()) {
                let open = Open { began: call.began, ended: call.ended, must: !call.unknown() };
                key_calls.push(KeyCall { call: Some(number), open, effects });
            }
        }

        let optional = (0..key_calls.len()).filter(|index| !key_calls[*index].open.must).collect();
        let mut ends = HashMap::new();
        for lease in leases {
            ends.insert(lease, key_calls.len());
            let began = index.granted.get(&lease).copied().unwrap_or(0);
            let effect = Effect { guards: Vec::new(), steps: vec![(Expected::On(lease), Action::Delete)] };
            key_calls.push(KeyCall {
                call: None,
                open: Open { began, ended: NEVER, must: false },
                effects: vec![effect],
            });
        }
        Register { calls: key_calls, optional, ends }
    }
}

/// Returns the possible effects of a call on a key.
fn effects(call: &Call, key: &Bytes) -> Vec<Effect> {
    match (&call.request, call.answer().map(|answer| &answer.body)) {
        (Request::Op(op), Some(Body::Op(answer))) => {
            vec![Effect { guards: Vec::new(), steps: steps(op, Some(answer), key) }]
        }
        (Request::Op(op), _) => vec![Effect { guards: Vec::new(), steps: steps(op, None, key) }],
        (Request::Txn(txn), Some(Body::Txn { succeeded, answers })) => {
            vec![branch(txn, *succeeded, Some(answers), key)]
        }
        (Request::Txn(txn), _) => vec![branch(txn, true, None, key), branch(txn, false, None, key)],
        // A revocation deletes the key if it is attached to the lease, and otherwise leaves it.
        (Request::Revoke(lease), _) => {
            let off =
                Compare { key: key.clone(), target: Target::Lease(*lease), relation: Relation::NotEqual };
            let deletes = Effect { guards: Vec::new(), steps: vec![(Expected::On(*lease), Action::Delete)] };
            vec![deletes, Effect { guards: vec![(off, true)], steps: Vec::new() }]
        }
        _ => Vec::new(),
    }
}

fn branch(txn: &Txn, succeeded: bool, answers: Option<&Vec<OpAnswer>>, key: &Bytes) -> Effect {
    let own = txn.compares.iter().filter(|compare| compare.key == *key && !of_revision(&compare.target));
    // If one of several compares failed, the answer does not say which.
    let telling = succeeded || txn.compares.len() == 1;
    let guards = own.filter(|_| telling).map(|compare| (compare.clone(), succeeded)).collect();
    let ops = if succeeded { &txn.success } else { &txn.failure };
    let answer = |index: usize| answers.and_then(|answers| answers.get(index));
    let steps = ops.iter().enumerate().flat_map(|(index, op)| steps(op, answer(index), key)).collect();
    Effect { guards, steps }
}

/// Compares of revisions are left out, except for those with 0, which test whether the key exists.
fn of_revision(target: &Target) -> bool {
    matches!(target, Target::Create(given) | Target::Mod(given) if *given != 0)
}

fn steps(op: &Op, answer: Option<&OpAnswer>, key: &Bytes) -> Vec<(Expected, Action)> {
    match (op, answer) {
        (Op::Range(range), Some(OpAnswer::Range { kvs, more, .. })) if range.keys.contains(key) => {
            let found = kvs.iter().find(|kv| kv.key == *key);
            let beyond = *more && kvs.last().is_none_or(|last| last.key < *key);
            if beyond { Vec::new() } else { vec![(Expected::Is(found.map(cell)), Action::Nothing)] }
        }
        (Op::Put(put), answer) if put.key == *key => {
            let seen = match answer {
                Some(OpAnswer::Put(prev)) if put.prev_kv => Expected::Is(prev.as_ref().map(cell)),
                _ => Expected::Anything,
            };
            vec![(seen, Action::Put(put.value.clone(), put.lease))]
        }
        (Op::Delete { keys, prev_kv }, answer) if keys.contains(key) => {
            let seen = match answer {
                Some(OpAnswer::Delete { prev, .. }) if *prev_kv => {
                    Expected::Is(prev.iter().find(|kv| kv.key == *key).map(cell))
                }
                Some(OpAnswer::Delete { deleted: 0, .. }) => Expected::Is(None),
                Some(OpAnswer::Delete { .. }) if matches!(keys, Span::Key(_)) => Expected::Present,
                _ => Expected::Anything,
            };
            vec![(seen, Action::Delete)]
        }
        _ => Vec::new(),
    }
}

fn cell(kv: &KeyValue) -> Cell {
    Cell { value: kv.value.clone(), version: kv.version, lease: kv.lease }
}

fn holds(compare: &Compare, cell: Option<&Cell>) -> bool {
    let order = match &compare.target {
        // Only compares with 0 get here, and every revision of an existing key is greater.
        Target::Create(_) | Target::Mod(_) => i64::from(cell.is_some()).cmp(&0),
        Target::Version(given) => cell.map_or(0, |cell| cell.version).cmp(given),
        Target::Lease(given) => cell.map_or(0, |cell| cell.lease).cmp(given),
        Target::Value(given) => match cell {
            Some(cell) => cell.value.cmp(given),
            None => return false,
        },
    };

    match compare.relation {
        Relation::Equal => order.is_eq(),
        Relation::Greater => order.is_gt(),
        Relation::Less => order.is_lt(),
        Relation::NotEqual => order.is_ne(),
    }
}

impl Effect {
    /// Returns the values that it puts.
    fn puts(&self) -> impl Iterator<Item = &Bytes> {
        self.steps.iter().filter_map(|(_, action)| match action {
            Action::Put(value, _) => Some(value),
            Action::Nothing | Action::Delete => None,
        })
    }

    /// Whether it changes nothing in any state.
    fn reads(&self) -> bool {
        self.steps.iter().all(|(_, action)| matches!(action, Action::Nothing))
    }

    /// Returns the content of the key afterwards, or `None` if this effect is impossible.
    fn go(&self, start: &Option<Cell>) -> Option<Option<Cell>> {
        if self.guards.iter().any(|(compare, expected)| holds(compare, start.as_ref()) != *expected) {
            return None;
        }

        let mut cell = start.clone();
        for (seen, action) in &self.steps {
            let fits = match seen {
                Expected::Anything => true,
                Expected::Present => cell.is_some(),
                Expected::Is(seen) => cell == *seen,
                Expected::On(lease) => cell.as_ref().is_some_and(|cell| cell.lease == *lease),
            };
            if !fits {
                return None;
            }

            match action {
                Action::Nothing => {}
                Action::Put(value, lease) => {
                    let version = cell.map_or(0, |cell| cell.version) + 1;
                    cell = Some(Cell { value: value.clone(), version, lease: *lease });
                }
                Action::Delete => cell = None,
            }
        }
        Some(cell)
    }
}

impl Model for Register {
    type State = Option<Cell>;

    fn start(&self) -> Option<Cell> {
        None
    }

    fn step(&self, state: &Option<Cell>, index: usize) -> Step<Option<Cell>> {
        let one = &self.calls[index];
        let mut ends: Vec<Option<Cell>> = one.effects.iter().filter_map(|effect| effect.go(state)).collect();
        if one.open.must && ends.first() == Some(state) && one.effects.iter().all(Effect::reads) {
            return Step::Same;
        }
        // A delete that finds nothing here may have found something later, so the search must be able to
        // place it there.
        ends.retain(|end| one.open.must || end != state);
        if ends.is_empty() { Step::No } else { Step::To(ends) }
    }

    fn optional(&self, state: &Option<Cell>) -> Vec<usize> {
        let end = state.as_ref().and_then(|cell| self.ends.get(&cell.lease));
        self.optional.iter().chain(end).copied().collect()
    }
}
