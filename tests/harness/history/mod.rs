//! The history of a run, with all requests and answers, and the checkers for it.
//!
//! A history is plain data, so tests of real processes and the simulation can both record one. Times are
//! nanoseconds or ticks of a clock that never goes back; [`History::second`] says how many make a second. A
//! call is open from `began` to `ended`. One whose outcome is [`Outcome::Unknown`] may take effect at any
//! time after `began`, or never, whatever its client does next.
//!
//! ```text
//! calls, watches ─→ replay  (C1)  takes each revision in turn, in linear time; gives the log for the others
//!                ─→ search  (C2)  looks for any order that explains the answers: a second opinion
//!          log   ─→ watch         checks nine guarantees of etcd's watches, and four more
//!          log   ─→ lease         checks that leases end neither too early nor too late, with all their keys
//! ```
//!
//! The store is assumed to be empty at revision 1 when the history begins. The checkers learn from watches of
//! all keys what happened at revisions that are in no answer. So a history with unknown outcomes or expired
//! leases needs such a watch, from its beginning to its end.
mod full_watches;
pub mod lease;
mod matching;
pub mod model;
mod order;
pub mod replay;
pub mod search;
mod search_core;
pub mod search_key;
mod text;
mod types;
pub mod watch;
pub mod wire;

pub use types::*;

/// A moment, in a unit that the history chooses.
pub type Time = u64;

/// The end of a call that never ended.
pub const NEVER: Time = Time::MAX;

/// Everything that was recorded of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// The length of a second in this unit.
    pub second: Time,
    /// The calls, in any order.
    pub calls: Vec<Call>,
    /// The watches, each from its creation to its end; a resumed watch counts as two.
    pub watches: Vec<Watch>,
    /// When members began to lead, which may have restarted the time to live of all leases.
    pub led: Vec<Time>,
    /// When the cluster had no quorum, in order. This time does not count against leases.
    pub outages: Vec<std::ops::Range<Time>>,
    /// Whether several members answered. A member that lags behind may show a watcher history that the others
    /// have compacted, as etcd's do.
    pub several: bool,
}

/// A guarantee that the checkers look at.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Property {
    /// Replay: every revision has exactly one cause.
    Revisions,
    /// Replay: every answer matches the state at its revision.
    Answers,
    /// Replay: a call that ended before another began takes effect before it.
    RealTime,
    /// Replay: reads below a compaction are refused, and no others.
    Compaction,
    /// Search: some order of the calls explains all answers.
    Linearizable,
    /// Search: it finds an order, or that there is none, within its bound.
    Decided,
    /// Watch: only the requested events come.
    Filter,
    /// Watch: events come in the order of the changes.
    Ordered,
    /// Watch: no event comes twice.
    Unique,
    /// Watch: all events of a revision come together.
    Atomic,
    /// Watch: a progress notification comes after all events up to its revision, and before all others.
    Bookmarkable,
    /// Watch: it can start at any revision that is not compacted.
    Resumable,
    /// Watch: value, version, creation revision and lease are as written.
    Content,
    /// Watch: no event is missing, and none is made up.
    Reliable,
    /// Watch: previous values are present and correct.
    PrevKv,
    /// Watch: no event is older than the start revision.
    Start,
    /// Watch: its creation comes once and first, and nothing follows its end.
    Lifecycle,
    /// Watch: it is cancelled as compacted exactly if its revision is compacted.
    CompactedWatch,
    /// Watch: the revisions in headers neither go back nor run ahead.
    Header,
    /// Lease: it does not end before its time.
    Early,
    /// Lease: it ends within the bound after its time.
    Late,
    /// Lease: all its keys go in one revision.
    AllKeys,
    /// Lease: it is renewed only while it exists.
    Renewed,
    /// Lease: keys are attached to it only while it exists.
    Attached,
    /// Lease: answers name the time to live that was granted.
    Ttl,
}

/// A violated guarantee, and where.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The guarantee.
    pub property: Property,
    /// The finding, the expected result, and the calls around it.
    pub text: String,
}

impl Violation {
    fn new(property: Property, text: impl Into<String>) -> Violation {
        Violation { property, text: text.into() }
    }
}

/// Runs all checkers. Watches and leases are compared with the replayed log, so they are checked only if that
/// has no violations.
pub fn check(history: &History, bounds: lease::Bounds) -> Vec<Violation> {
    let (log, mut violations) = replay::check(history);
    violations.extend(search::check(history));
    if violations.is_empty() {
        violations.extend(watch::check(history, &log));
        violations.extend(lease::check(history, &log, bounds));
    }
    violations
}
