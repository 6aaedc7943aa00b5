//! What the status, the health checks and the metrics say about the shipped changes.
use std::time::Duration;

use bramble_health::ChangeFacts;
use bramble_health::text::duration;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::metrics::Scrape;

/// A gap matters for as long as changes are kept, because a restore cannot reach the moments within it.
const GAP_SHOWN_FOR: Duration = Duration::from_secs(24 * 3600);

/// How much of the store is at the destination.
#[derive(Clone, Default)]
pub struct ChangesStatus {
    pub(super) coverage: Coverage,
    /// Why the last file was not stored.
    pub(super) error: Option<String>,
    /// Set while an upload takes much longer than its size explains.
    pub(super) hangs_for: Option<Duration>,
    /// The newest revision that this member has stored.
    pub(super) revision: Option<i64>,
    pub(super) files: u64,
    gaps: u64,
    last_gap: Option<Gap>,
}

/// How far the destination is behind the store.
#[derive(Clone, Copy, Default)]
pub(super) enum Coverage {
    /// Only the leader ships.
    #[default]
    NotLeading,
    /// This member has led since this moment, and has no backup to add changes to yet.
    Starting(Instant),
    /// The changes since this moment are not stored.
    UpTo(Instant),
    Complete,
}

/// Changes that will never be shipped.
#[derive(Clone)]
struct Gap {
    after_revision: i64,
    cause: String,
    at: Instant,
    is_closed: bool,
}

impl ChangesStatus {
    /// Returns whether all changes are saved.
    pub fn is_up_to_date(&self) -> bool {
        matches!(self.coverage, Coverage::Complete)
    }

    pub(super) fn open_gap(&mut self, after_revision: i64, cause: String, is_closed: bool, at: Instant) {
        self.gaps += 1;
        self.last_gap = Some(Gap { after_revision, cause, at, is_closed });
    }

    /// Returns whether a gap was open.
    pub(super) fn close_gap(&mut self) -> bool {
        self.last_gap.as_mut().is_some_and(|gap| !std::mem::replace(&mut gap.is_closed, true))
    }

    fn unsaved_s(&self) -> Option<u64> {
        match self.coverage {
            Coverage::NotLeading => None,
            Coverage::Starting(since) | Coverage::UpTo(since) => Some(since.elapsed().as_secs()),
            Coverage::Complete => Some(0),
        }
    }

    fn gap(&self) -> Option<String> {
        let gap = self.last_gap.as_ref().filter(|gap| gap.at.elapsed() < GAP_SHOWN_FOR)?;
        let outcome = match self.coverage {
            _ if gap.is_closed => {
                "a later backup has the resulting state, but the moments in between cannot be restored"
            }
            Coverage::NotLeading => "the next leader's backup will have the resulting state",
            _ => "the next backup will have the resulting state",
        };
        Some(format!(
            "{} ago, changes after revision {} were not shipped, because {}; {outcome}",
            duration(gap.at.elapsed().as_secs()),
            gap.after_revision,
            gap.cause
        ))
    }

    /// Returns the last error, or says that an upload hangs. A hang would otherwise show only after minutes of timeouts and
    /// retries.
    fn error(&self) -> Option<String> {
        let hang = |taken: Duration| format!("an upload has not ended after {}", duration(taken.as_secs()));
        self.error.clone().or_else(|| self.hangs_for.map(hang))
    }

    pub(super) fn facts(&self, every: Duration) -> ChangeFacts {
        ChangeFacts {
            every_s: every.as_secs(),
            unsaved_s: self.unsaved_s(),
            is_starting: matches!(self.coverage, Coverage::Starting(_)),
            error: self.error(),
            gap: self.gap(),
            ..ChangeFacts::default()
        }
    }

    /// Keys are stable; unknown values are `null`.
    pub(super) fn json(&self, every: Duration) -> Value {
        json!({
            "every_seconds": every.as_secs_f64(),
            "unsaved_seconds": self.unsaved_s(),
            "up_to_date": self.is_up_to_date(),
            "revision": self.revision,
            "files": self.files,
            "error": self.error(),
            "gap": self.gap(),
        })
    }

    pub(super) fn export_metrics(&self, every: Duration, scrape: &mut Scrape) {
        scrape.gauge(
            "bramble_backup_changes_unsaved_seconds",
            "On the leader, the age of the oldest change that is not at --backup-to yet; otherwise 0.",
            self.unsaved_s().unwrap_or(0) as f64,
        );
        scrape.gauge(
            "bramble_backup_changes_period_seconds",
            "The value of --backup-changes-every.",
            every.as_secs_f64(),
        );
        scrape.counter(
            "bramble_backup_changes_gaps_total",
            "Times that changes could not be shipped, so that only a backup has saved their result.",
            self.gaps,
        );
    }
}
