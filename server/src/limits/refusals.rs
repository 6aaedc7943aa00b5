//! Counts and logs every call that is refused, and every connection that is closed, because of a limit.
use std::fmt::Display;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bramble_health::FailureKind;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::metrics::ClientFailures;

/// Minimum time between two log lines about one limit.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// A limit that a client has exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exceeded {
    Connections,
    Requests,
    RequestBytes,
    AnswerBytes,
    WatchStreams,
    OtherStreams,
    Watches,
    WaitingBytes,
    StalledWrites,
    StalledClient,
    Idle,
    Pings,
    Frames,
    Resets,
    Protocol,
}

impl Exceeded {
    pub(crate) const ALL: [Exceeded; 15] = [
        Exceeded::Connections,
        Exceeded::Requests,
        Exceeded::RequestBytes,
        Exceeded::AnswerBytes,
        Exceeded::WatchStreams,
        Exceeded::OtherStreams,
        Exceeded::Watches,
        Exceeded::WaitingBytes,
        Exceeded::StalledWrites,
        Exceeded::StalledClient,
        Exceeded::Idle,
        Exceeded::Pings,
        Exceeded::Frames,
        Exceeded::Resets,
        Exceeded::Protocol,
    ];

    /// The value of the label `kind` in metrics and in the log.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Exceeded::Connections => "connections",
            Exceeded::Requests => "requests",
            Exceeded::RequestBytes => "request_bytes",
            Exceeded::AnswerBytes => "answer_bytes",
            Exceeded::WatchStreams => "watch_streams",
            Exceeded::OtherStreams => "other_streams",
            Exceeded::Watches => "watches",
            Exceeded::WaitingBytes => "waiting_bytes",
            Exceeded::StalledWrites => "stalled_writes",
            Exceeded::StalledClient => "stalled_client",
            Exceeded::Idle => "idle",
            Exceeded::Pings => "pings",
            Exceeded::Frames => "frames",
            Exceeded::Resets => "resets",
            Exceeded::Protocol => "protocol",
        }
    }

    fn warning(self) -> Option<&'static str> {
        Some(match self {
            // The listeners log these, with the client's address and the limit on open files.
            Exceeded::Connections => return None,
            // Browsers and port scans do this all the time.
            Exceeded::Idle => return None,
            Exceeded::OtherStreams => {
                "refused a keep-alive or other stream because too many are open; raise --memory-max"
            }
            Exceeded::Requests | Exceeded::WaitingBytes => {
                "refused a request because too many are waiting; send fewer at once, or raise --memory-max"
            }
            Exceeded::RequestBytes => {
                "refused a request that is too large; raise --max-request-bytes and --memory-max"
            }
            Exceeded::AnswerBytes => {
                "refused a response that is too large; request fewer keys, or raise --memory-max"
            }
            Exceeded::WatchStreams => {
                "refused a watch stream, lock or election because too many are open; raise --memory-max or \
                 remove --profile=pi"
            }
            Exceeded::Watches => {
                "refused a watcher because there are too many; raise --memory-max or remove --profile=pi"
            }
            Exceeded::StalledWrites => {
                "refused a write because no earlier write has completed; run `bramblectl doctor`"
            }
            Exceeded::StalledClient => {
                "ended a call or connection whose client has stopped reading or sending"
            }
            Exceeded::Pings => {
                "closed a connection that pings too often; lower --grpc-keepalive-min-time to allow that"
            }
            Exceeded::Frames => "closed a connection that sends too many HTTP/2 frames without content",
            Exceeded::Resets => "closed a connection that keeps cancelling calls before they start",
            Exceeded::Protocol => "closed a connection that violates HTTP/2",
        })
    }
}

/// The refusals since startup.
#[derive(Debug, Default)]
pub(crate) struct RefusalCounts {
    counts: [RefusalCount; Exceeded::ALL.len()],
    /// Tells whether clients keep being refused.
    pub(crate) failures: ClientFailures,
}

#[derive(Debug, Default)]
struct RefusalCount {
    total: AtomicU64,
    logged_at: Mutex<Option<Instant>>,
}

impl RefusalCounts {
    /// Counts a refusal, and logs it with the value of the limit.
    pub(crate) fn record(&self, exceeded: Exceeded, limit: impl Display) {
        self.record_as(FailureKind::OverLimit, exceeded, limit);
    }

    /// Like [`RefusalCounts::record`], for a member that is so full that it refuses honest clients too.
    pub(crate) fn record_turned_away(&self, exceeded: Exceeded, limit: impl Display) {
        self.record_as(FailureKind::TurnedAway, exceeded, limit);
    }

    fn record_as(&self, kind: FailureKind, exceeded: Exceeded, limit: impl Display) {
        let count = &self.counts[exceeded as usize];
        let total = count.total.fetch_add(1, Ordering::Relaxed) + 1;

        if exceeded != Exceeded::Idle {
            self.failures.record(kind, || format!("that of {} ({limit})", exceeded.name()));
        }

        let mut logged_at = count.logged_at.lock();
        if let Some(message) = exceeded.warning()
            && logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL)
        {
            *logged_at = Some(Instant::now());
            tracing::warn!(kind = exceeded.name(), %limit, total, "{message}");
        } else {
            tracing::debug!(kind = exceeded.name(), %limit, total, "a limit was exceeded");
        }
    }

    pub(crate) fn total(&self, exceeded: Exceeded) -> u64 {
        self.counts[exceeded as usize].total.load(Ordering::Relaxed)
    }
}
