//! Tracks which backups hold earlier states of the same data, and thus form one history. The retention policy applies
//! only within a history.
//!
//! A copy of a data directory has the same ids as the original, and both go on to use the same revision numbers. Each
//! backup therefore records the *timeline* that it was taken from, as in PostgreSQL. A member without peers begins a
//! new timeline at each startup. A multi-member cluster has a single timeline, because its members detect any peer that
//! runs on a copied data directory.
use std::fmt;
use std::str::FromStr;

use sha2::{Digest, Sha256};

/// The maximum number of earlier timelines that a data directory records. The list must fit into gRPC metadata. Each
/// backup inherits any older timelines from the previous backup.
const NOTED_MAX: usize = 100;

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
    pub fn of_start(random: u64) -> History {
        History { timeline: format!("start-{random:016x}"), earlier: Vec::new() }
    }

    /// Returns the timeline of a cluster. Its name is a hash of the incarnation, which must stay secret because it is
    /// used as a key for the cluster's backups.
    pub fn of_cluster(incarnation: u64) -> History {
        let hash = hex::encode(Sha256::digest(incarnation.to_be_bytes()));
        History { timeline: format!("cluster-{}", &hash[..16]), earlier: Vec::new() }
    }

    /// Returns whether the timeline is that of a member without peers.
    pub fn is_of_single_member(&self) -> bool {
        self.timeline.starts_with("start-")
    }

    /// Returns the name of the timeline.
    pub fn timeline(&self) -> &str {
        &self.timeline
    }

    /// Returns whether the state at `revision` of a timeline is part of this history.
    pub fn includes(&self, timeline: &str, revision: i64) -> bool {
        self.timeline == timeline
            || self.earlier.iter().any(|(name, last)| name == timeline && revision <= *last)
    }

    /// Records that this timeline continues `before`, starting at `revision`. Keeps the newest `limit` earlier
    /// timelines.
    #[must_use]
    pub fn continuing(mut self, before: &History, revision: i64, limit: usize) -> History {
        let inherited = before.earlier.iter().cloned().chain([(before.timeline.clone(), revision)]);
        self.earlier.extend(inherited);
        self.earlier.retain(|(name, _)| *name != self.timeline);
        // If a timeline has two entries, keep the one with the higher revision.
        self.earlier.sort_by(|a, b| b.cmp(a));
        self.earlier.dedup_by(|a, b| a.0 == b.0);
        self.earlier.sort_by_key(|(_, last)| *last);
        self.earlier.drain(..self.earlier.len().saturating_sub(limit));
        self
    }
}

/// The history file in a data directory records the history and the revision of the last backup taken from that
/// directory.
impl History {
    /// Returns the history and the new contents of the history file after a backup of `revision` on this timeline.
    /// `noted` is the file's current contents; malformed contents are treated as empty.
    pub fn noted(mut self, mut revision: i64, noted: &str) -> (History, String) {
        if let Some((before, last)) = noted.trim_end().split_once(' ')
            && let (Ok(before), Ok(last)) = (before.parse::<History>(), last.parse())
        {
            if before.timeline == self.timeline {
                revision = revision.max(last);
            }
            self = self.continuing(&before, last, NOTED_MAX);
        }
        let note = format!("{self} {revision}\n");
        (self, note)
    }
}

/// Like [`History::includes`], for all timelines of the incarnation whose hash begins with these digits.
pub fn includes_incarnation(history: &History, digits: &str, revision: i64) -> bool {
    let is_named = |name: &str| name.strip_prefix("cluster-").is_some_and(|hash| hash.starts_with(digits));
    history.earlier.iter().any(|(name, last)| is_named(name) && revision <= *last)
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
    fn a_copy_shares_only_the_states_before_it_was_made() {
        let original = History::of_start(2).continuing(&History::of_start(1), 10, 9);
        let copy = History::of_start(3).continuing(&original, 20, 9);
        let first = History::of_start(1);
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
    }
}
