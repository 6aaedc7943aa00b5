//! Tells for how long writes have been waiting without progress, and why.
//!
//! The answer follows from the present state, not from how requests ended. So it needs no writes of its own, and a stall
//! ends with its cause even if no client tries again. It is computed on the caller's thread, because Raft's thread may be
//! the one that hangs.
use std::time::Duration;

use bramble_health::{StallCause, WriteStall};
use tokio::time::Instant;

use super::admission::Admission;

/// A pause between two attempts of a client that is shorter than this does not end a wait.
const RETRY_GAP: Duration = Duration::from_secs(2);

/// How this member's writes are doing.
#[derive(Debug, Default)]
pub(crate) struct WriteWait {
    /// For how long they have made no progress; zero if nothing is in their way.
    pub(crate) waited: Duration,
    /// Set if that is longer than the request timeout.
    pub(crate) stall: Option<WriteStall>,
    /// The time since this member's own storage last caused a stall.
    pub(crate) since_storage_stall: Option<Duration>,
}

/// This member's part in committing a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteRole {
    /// Raft's thread then flushes and applies entries itself, and publishes no positions meanwhile.
    OnlyMember {
        /// Whether Raft holds proposals, even if their callers have given up.
        has_proposals: bool,
    },
    Leader,
    Follower,
    Leaderless,
}

/// The path of a write at one moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct WritePath {
    pub(super) role: WriteRole,
    pub(super) admission: Admission,
    /// Whether the log is full only because it keeps entries for a member that the quorum needs.
    pub(super) log_awaits_quorum: bool,
    /// Whether so many entries wait for the log's disk that proposals are held.
    pub(super) has_backlog: bool,
    /// How long the current write to the log has taken.
    pub(super) log_wait: Duration,
    pub(super) last_index: u64,
    pub(super) committed: u64,
    pub(super) applied: u64,
}

impl WritePath {
    /// Returns whether a write is waiting for its commit, or would have to.
    fn awaits_commit(&self) -> bool {
        self.has_backlog
            || matches!(self.admission, Admission::Full | Admission::Behind)
            || self.last_index > self.committed
            || self.role == WriteRole::OnlyMember { has_proposals: true }
    }

    /// Returns what writes wait for. The lack of a leader has its own reports.
    fn cause(&self, timeout: Duration) -> Option<StallCause> {
        match self.role {
            _ if self.has_backlog || self.log_wait >= timeout / 2 => Some(StallCause::Disk),
            _ if self.committed > self.applied => Some(StallCause::Apply),
            _ if self.admission == Admission::Full && !self.log_awaits_quorum => Some(StallCause::LogFull),
            WriteRole::OnlyMember { .. } => Some(StallCause::Apply),
            WriteRole::Leader => Some(StallCause::Quorum),
            WriteRole::Follower => Some(StallCause::Leader),
            WriteRole::Leaderless => None,
        }
    }
}

/// Times a wait for a log index to advance.
#[derive(Default)]
struct IndexTimer(Option<IndexWait>);

#[derive(Clone, Copy)]
struct IndexWait {
    index: u64,
    since: Instant,
    last_seen: Instant,
}

impl IndexTimer {
    /// Records whether anything waits for `index` to advance, and returns for how long that has been so.
    fn record(&mut self, index: u64, is_awaited: bool) -> Duration {
        if !is_awaited {
            self.0.take_if(|wait| wait.last_seen.elapsed() > RETRY_GAP);
            return Duration::ZERO;
        }

        let now = Instant::now();
        let since = self.0.filter(|wait| wait.index == index).map_or(now, |wait| wait.since);
        self.0 = Some(IndexWait { index, since, last_seen: now });
        now - since
    }
}

/// Times the waits of a member's writes.
#[derive(Default)]
pub(super) struct WaitTimer {
    /// The number of callers that wait for a proposal.
    callers: usize,
    applied: IndexTimer,
    /// A leader commits the writes of its followers without flushing or applying them, so small ones depend only on this.
    committed: IndexTimer,
    storage_stalled_at: Option<Instant>,
}

impl WaitTimer {
    pub(super) fn caller_arrived(&mut self, applied: u64) {
        self.callers += 1;
        self.note_waiting(applied);
    }

    pub(super) fn caller_left(&mut self, applied: u64) {
        self.callers -= 1;
        if self.callers > 0 {
            self.note_waiting(applied);
        }
    }

    /// Records that a write waits while `applied` is the index of the last applied entry.
    pub(super) fn note_waiting(&mut self, applied: u64) {
        self.applied.record(applied, true);
    }

    /// Records the present state, and judges it by the request `timeout`.
    pub(super) fn check(&mut self, path: &WritePath, timeout: Duration) -> WriteWait {
        let awaits_apply = self.callers > 0 || path.awaits_commit() || path.committed > path.applied;
        let waited = self.applied.record(path.applied, awaits_apply).max(path.log_wait);
        let without_commit = self.committed.record(path.committed, path.awaits_commit());

        let mut stall = None;
        if waited >= timeout
            && let Some(cause) = path.cause(timeout)
        {
            let stall = stall.insert(WriteStall::default());
            stall.cause = cause;
            stall.for_s = waited.as_secs();
            stall.stops_cluster = path.role == WriteRole::Leader && without_commit >= timeout;
            if cause.is_storage() {
                self.storage_stalled_at = Some(Instant::now());
            }
        }
        WriteWait { waited, stall, since_storage_stall: self.storage_stalled_at.map(|at| at.elapsed()) }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const TIMEOUT: Duration = Duration::from_secs(7);
    const IDLE: WritePath = WritePath {
        role: WriteRole::Leader,
        admission: Admission::Free,
        log_awaits_quorum: false,
        has_backlog: false,
        log_wait: Duration::ZERO,
        last_index: 1,
        committed: 1,
        applied: 1,
    };
    const FULL: WritePath = WritePath { admission: Admission::Full, ..IDLE };

    #[tokio::test(start_paused = true)]
    async fn a_stall_has_its_cause() {
        use StallCause::*;
        let uncommitted = WritePath { last_index: 2, ..IDLE };
        let unapplied = WritePath { committed: 2, ..uncommitted };
        let cases = [
            (IDLE, None),
            (WritePath { admission: Admission::Slowed, ..IDLE }, None),
            (FULL, Some((LogFull, true))),
            (WritePath { log_awaits_quorum: true, ..FULL }, Some((Quorum, true))),
            (WritePath { role: WriteRole::Follower, ..FULL }, Some((LogFull, false))),
            (WritePath { has_backlog: true, ..IDLE }, Some((Disk, true))),
            (WritePath { log_wait: TIMEOUT, role: WriteRole::Leaderless, ..IDLE }, Some((Disk, false))),
            (WritePath { log_wait: SECOND, ..uncommitted }, Some((Quorum, true))),
            (unapplied, Some((Apply, false))),
            (WritePath { admission: Admission::Behind, ..unapplied }, Some((Apply, true))),
            (WritePath { role: WriteRole::OnlyMember { has_proposals: true }, ..IDLE }, Some((Apply, false))),
            (WritePath { role: WriteRole::OnlyMember { has_proposals: false }, ..IDLE }, None),
            (WritePath { role: WriteRole::Follower, ..uncommitted }, Some((Leader, false))),
            (WritePath { role: WriteRole::Leaderless, ..uncommitted }, None),
        ];

        for (path, expected) in cases {
            let mut timer = WaitTimer::default();
            timer.check(&path, TIMEOUT);
            advance(TIMEOUT).await;
            let stall = timer.check(&path, TIMEOUT).stall;
            assert_eq!(stall.map(|stall| (stall.cause, stall.stops_cluster)), expected, "{path:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stall_begins_after_the_timeout_and_ends_with_its_cause() {
        let mut timer = WaitTimer::default();
        for second in 0..10 {
            assert_eq!(timer.check(&FULL, TIMEOUT).stall.is_some(), second >= 7, "{second} s");
            advance(SECOND).await;
        }

        let after = timer.check(&IDLE, TIMEOUT);
        assert_eq!((after.stall, after.since_storage_stall), (None, Some(SECOND)));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_progress_is_no_stall() {
        let mut timer = WaitTimer::default();
        for second in 0..60 {
            let path = WritePath { last_index: 99, committed: second / 7, applied: second / 7, ..FULL };
            assert_eq!(timer.check(&path, TIMEOUT).stall, None, "{second} s");
            advance(SECOND).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_that_still_commits_does_not_stop_the_cluster() {
        let mut timer = WaitTimer::default();
        for second in 0..10 {
            let path = WritePath { last_index: 99, committed: 2 + second, ..IDLE };
            let stops_cluster = timer.check(&path, TIMEOUT).stall.map(|stall| stall.stops_cluster);
            assert_eq!(stops_cluster, (second >= 7).then_some(false), "{second} s");
            advance(SECOND).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn retries_add_up_but_separate_failures_do_not() {
        for (pause_s, is_stalled) in [(1, true), (3, false)] {
            let mut timer = WaitTimer::default();
            for _ in 0..2 {
                timer.check(&IDLE, TIMEOUT);
                timer.caller_arrived(1);
                advance(SECOND * 5).await;
                timer.check(&IDLE, TIMEOUT);
                timer.caller_left(1);
                advance(SECOND * pause_s).await;
            }

            assert_eq!(timer.check(&IDLE, TIMEOUT).stall, None, "no write waits");
            timer.caller_arrived(1);
            assert_eq!(timer.check(&IDLE, TIMEOUT).stall.is_some(), is_stalled);
        }
    }
}
