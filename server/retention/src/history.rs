//! Tracks which backups hold earlier states of the same data, and thus form one history. The retention policy applies
//! only within a history.
//!
//! A copy of a data directory has the same ids as the original, and both go on to use the same revision numbers. Each
//! backup therefore records the *timeline* that it was taken from, as in PostgreSQL. A member without peers begins a
//! new timeline at each startup. A multi-member cluster has a single timeline, because its members detect any peer that
//! runs on a copied data directory.
//!
//! | name | timeline |
//! |---|---|
//! | `start-STORE-RANDOM` | one run of a member without peers. Whatever follows it records exactly where it has ended |
//! | `start-RANDOM` | the same, by 0.2.0 or earlier. What follows it records only its last backup |
//! | `cluster-STORE` | a store while it has several members. As an earlier timeline of another store, all of that store |
//! | `bramble-CLUSTER-STORE` | all of a store that a restore has superseded |
//! | `before-STORE` | whatever a store has written before its first recorded timeline |
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use bramble_core::ancestry::{Ancestry, Fork, ForkKind, ForkPoint, Relation, relate};
use sha2::{Digest, Sha256};

/// The maximum number of earlier timelines that a data directory records. The list must fit into gRPC metadata. Each
/// backup inherits any older timelines from the previous backup.
const NOTED_MAX: usize = 100;
/// The maximum number of earlier timelines that a backup records.
pub const TIMELINES_MAX: usize = 4096;
/// After this many runs in a row without a write, a member is taken to be in a loop of restarts.
const IDLE_RUNS_MAX: usize = 10;
/// The digits of the store's hash in the name of a run. With longer names, the history file would exceed its size limit.
const RUN_DIGITS: usize = 4;

/// The incarnation must stay secret, because it is used as a key for the store's backups.
fn hash_of(incarnation: u64) -> String {
    hex::encode(&Sha256::digest(incarnation.to_be_bytes())[..8])
}

/// Returns the digits of the store in the name of a run.
fn digits_of_run(timeline: &str) -> Option<&str> {
    Some(timeline.strip_prefix("start-")?.split_once('-')?.0)
}

/// Returns the digits with which the name of a store ends.
pub fn store_digits(incarnation: u64) -> String {
    hash_of(incarnation)[..8].to_owned()
}

/// Returns the public name of a store, which is also that of its directory at a URL.
pub fn store_name(cluster: u64, incarnation: u64) -> String {
    format!("bramble-{cluster:016x}-{}", store_digits(incarnation))
}

/// A timeline and its ancestors. The text form is `TIMELINE,EARLIER:REVISION,…`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct History {
    timeline: String,
    /// The ancestor timelines, oldest first, each with the last revision that it shares with this timeline.
    earlier: Vec<(String, i64)>,
}

/// The text is not a valid [`History`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected TIMELINE,EARLIER:REVISION,…")]
pub struct HistoryError;

impl History {
    /// Returns the timeline for one run of a member without peers.
    pub fn of_start(incarnation: u64, random: u64) -> History {
        History::named(format!("start-{}-{:011x}", &hash_of(incarnation)[..RUN_DIGITS], random % (1 << 44)))
    }

    /// Returns the timeline of a cluster.
    pub fn of_cluster(incarnation: u64) -> History {
        History::named(format!("cluster-{}", hash_of(incarnation)))
    }

    /// Returns the timeline that stands for a store's unrecorded past. Copies from that time have it in common.
    pub fn before_records(incarnation: u64) -> History {
        History::named(format!("before-{}", store_digits(incarnation)))
    }

    pub(crate) fn named(timeline: String) -> History {
        History { timeline, earlier: Vec::new() }
    }

    /// Returns whether the timeline is that of a member without peers.
    pub fn is_of_single_member(&self) -> bool {
        self.timeline.starts_with("start-")
    }

    /// Returns the name of the timeline.
    pub fn timeline(&self) -> &str {
        &self.timeline
    }

    /// Returns whether the timeline is a run of this store, whose end will be recorded.
    pub fn is_run_of(&self, incarnation: u64) -> bool {
        digits_of_run(&self.timeline).is_some_and(|digits| hash_of(incarnation).starts_with(digits))
    }

    /// Returns this timeline if a start at `revision` must continue it, because the member is in a loop of restarts. If
    /// each of those starts began a new timeline, the timeline of the last backup would drop out of the record, and the
    /// history would split.
    pub fn resumed_in_loop(&self, revision: i64) -> Option<History> {
        let idle_runs = self.earlier.iter().filter(|(_, last)| *last == revision).count();
        (idle_runs >= IDLE_RUNS_MAX).then(|| History::named(self.timeline.clone()))
    }

    /// Returns whether the forks of this timeline are exact. Any other timeline may have gone on beyond the recorded one.
    pub(crate) fn has_exact_forks(&self) -> bool {
        digits_of_run(&self.timeline).is_some()
    }

    /// Returns whether this history would list the timeline of `other` if it descended from that timeline. It may not,
    /// because a member that has joined a cluster does not know the runs of the cluster's founder.
    pub(crate) fn would_list(&self, other: &History) -> bool {
        let has_run_of = |digits| self.earlier.iter().any(|(name, _)| digits_of_run(name) == Some(digits));
        self.is_of_single_member() || digits_of_run(&other.timeline).is_some_and(has_run_of)
    }

    /// Returns the history in the form that [`relate`] takes. Its oldest timelines may have been dropped.
    pub fn ancestry(&self) -> Ancestry<&str> {
        let point = |last: i64| ForkPoint { revision: Some(last), by: ForkKind::Unrecorded };
        let forks = self.earlier.iter().map(|(name, last)| Fork { from: name.as_str(), point: point(*last) });
        Ancestry { timeline: Some(&self.timeline), forks: forks.collect(), is_complete: false }
    }

    /// Returns the last revision of a timeline that is part of this history; `None` if it is not known to have any.
    pub fn fork_from(&self, timeline: &str) -> Option<i64> {
        let earlier = Ancestry { timeline: Some(timeline), forks: Vec::new(), is_complete: false };
        match relate(&earlier, &self.ancestry()) {
            Relation::Same => Some(i64::MAX),
            Relation::Ancestor(point) => point.revision,
            _ => None,
        }
    }

    /// Like [`History::fork_from`], for all timelines of the store with this [name](store_name).
    pub fn fork_from_store(&self, store: &str) -> Option<i64> {
        // A recovered member may never have known the timelines on which the founder saved alone.
        let digits = store.rsplit_once('-').map(|(_, digits)| digits).filter(|digits| digits.len() == 8);
        let as_cluster = digits.map(|digits| format!("cluster-{digits}"));
        let earlier = self.earlier.iter().map(|(name, _)| name.as_str());
        let aliases = earlier.filter(|name| as_cluster.as_ref().is_some_and(|start| name.starts_with(start)));

        aliases.chain([store]).filter_map(|name| self.fork_from(name)).max()
    }

    /// Returns whether the state at `revision` of a timeline is part of this history.
    pub fn includes(&self, timeline: &str, revision: i64) -> bool {
        self.fork_from(timeline).is_some_and(|fork| revision <= fork)
    }

    /// Records that this timeline continues `before`, starting at `revision`. Keeps the newest `limit` earlier
    /// timelines.
    #[must_use]
    pub fn continuing(mut self, before: &History, revision: i64, limit: usize) -> History {
        let mut entries = before.earlier.clone();
        entries.push((before.timeline.clone(), revision));
        entries.append(&mut self.earlier);
        entries.retain(|(name, _)| *name != self.timeline);

        // If a timeline has two entries, the higher revision counts. Timelines without a write stay in their order, so
        // that the oldest is dropped first.
        entries.sort_by_key(|(_, last)| *last);
        let places: BTreeMap<_, _> =
            entries.iter().enumerate().map(|(place, (name, _))| (name, place)).collect();
        let kept = entries.iter().enumerate().filter(|(place, (name, _))| places[name] == *place);
        self.earlier = kept.map(|(_, entry)| entry.clone()).collect();

        self.earlier.drain(..self.earlier.len().saturating_sub(limit));
        self
    }

    /// Returns the history without the timelines that a data directory would have dropped.
    #[must_use]
    pub fn shortened(&self) -> History {
        let dropped = self.earlier.len().saturating_sub(NOTED_MAX);
        History { timeline: self.timeline.clone(), earlier: self.earlier[dropped..].to_vec() }
    }
}

/// The history file in a data directory records the history, and the last revision that is known to be on its timeline.
impl History {
    /// Parses the history file. Returns `None` if it is empty or malformed.
    pub fn from_note(noted: &str) -> Option<(History, i64)> {
        let (history, last) = noted.trim_end().split_once(' ')?;
        Some((history.parse().ok()?, last.parse().ok()?))
    }

    /// Returns the history and the new contents of the history file, once this timeline has reached `revision`. `noted`
    /// is the file's current contents.
    pub fn noted(mut self, mut revision: i64, noted: &str) -> (History, String) {
        if let Some((before, last)) = History::from_note(noted) {
            let reached =
                if before.timeline == self.timeline { Some(last) } else { before.fork_from(&self.timeline) };
            revision = reached.map_or(revision, |reached| reached.max(revision));
            self = self.continuing(&before, last, NOTED_MAX);
        }
        let note = format!("{self} {revision}\n");
        (self, note)
    }

    /// Like [`History::noted`], for the member that runs the store `incarnation` at `revision`. If the file names an
    /// earlier run of that store, all revisions so far belong to that run. Any other timeline ends at the revision in
    /// the file.
    pub fn noted_by_member(self, incarnation: u64, revision: i64, noted: &str) -> (History, String) {
        match History::from_note(noted) {
            Some((before, _)) if before.is_run_of(incarnation) => {
                self.noted(revision, &before.noted(revision, noted).1)
            }
            _ => self.noted(revision, noted),
        }
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.timeline)?;
        self.earlier.iter().try_for_each(|(name, last)| write!(f, ",{name}:{last}"))
    }
}

impl FromStr for History {
    type Err = HistoryError;

    fn from_str(text: &str) -> Result<History, HistoryError> {
        let name = |text: &str| {
            let is_name =
                !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
            is_name.then(|| text.to_owned())
        };
        let entry = |text: &str| {
            let (timeline, last) = text.split_once(':')?;
            Some((name(timeline)?, last.parse().ok()?))
        };

        let mut parts = text.split(',');
        let timeline = parts.next().and_then(name).ok_or(HistoryError)?;
        Ok(History { timeline, earlier: parts.map(entry).collect::<Option<_>>().ok_or(HistoryError)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loop_of_restarts_keeps_the_timeline_of_the_last_backup() {
        let start = |noted: &str, random: u64, revision: i64| {
            let resumed = History::from_note(noted).and_then(|(last, _)| last.resumed_in_loop(revision));
            resumed.unwrap_or_else(|| History::of_start(7, random)).noted_by_member(7, revision, noted)
        };
        let (saved, mut noted) = start("", 0, 5);

        let mut looping = saved.clone();
        for random in 1..=2 * NOTED_MAX as u64 {
            (looping, noted) = start(&noted, random, 9);
        }
        assert!(looping.includes(saved.timeline(), 5));
        assert_ne!(start(&noted, 999, 10).0.timeline(), looping.timeline(), "a write ends the loop");
    }

    #[test]
    fn a_copy_shares_only_the_states_before_it_was_made() {
        let original = History::of_start(7, 2).continuing(&History::of_start(7, 1), 10, 9);
        let copy = History::of_start(7, 3).continuing(&original, 20, 9);
        let first = History::of_start(7, 1);
        let second = original.timeline();
        assert!(copy.includes(first.timeline(), 10) && !copy.includes(first.timeline(), 11));
        assert!(copy.includes(second, 20) && !copy.includes(second, 21));
        assert!(original.includes(second, 21) && !original.includes(copy.timeline(), 20));
        assert_eq!(copy.to_string().parse(), Ok(copy));

        for wrong in ["", "a,b", "a,b:", "a,:1", "a b"] {
            assert_eq!(wrong.parse::<History>(), Err(HistoryError), "{wrong:?}");
        }
    }

    #[test]
    fn the_newest_timelines_are_kept_once_each() {
        let history = |text: &str| text.parse::<History>().expect("a history");
        let merged = history("d,b:7,c:9").continuing(&history("b,z:1,a:3,d:4"), 5, 3);
        assert_eq!(merged.to_string(), "d,a:3,b:7,c:9");

        let idle = history("c").continuing(&history("m,a:5,z:5"), 5, 2);
        assert_eq!(idle.to_string(), "c,z:5,m:5");
    }

    #[test]
    fn only_a_run_of_the_same_store_ends_where_the_next_one_begins() {
        for (case, before, fork) in [
            ("a restart", History::of_start(7, 1), 50),
            ("a restore in place", History::of_start(8, 1), 10),
            ("a run of 0.2.0", History::named("start-00000000000000aa".into()), 10),
            ("a cluster that has shrunk", History::of_cluster(7), 10),
        ] {
            let (_, noted) = before.clone().noted(10, "");
            let (_, noted) = History::of_start(7, 2).noted_by_member(7, 50, &noted);
            let (later, _) = History::of_start(7, 2).noted_by_member(7, 90, &noted);
            assert_eq!(later.fork_from(before.timeline()), Some(fork), "{case}");
        }
    }

    #[test]
    fn a_full_history_file_fits_into_a_marker() {
        let revision = 999_000_000_000;
        let restart = |noted: String, run| History::of_start(7, run).noted_by_member(7, revision, &noted).1;
        assert!((0..300).fold(String::new(), restart).len() < 4000);
    }
}
