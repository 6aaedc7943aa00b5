//! Tells sustained failures of clients from isolated ones, such as a port scan or a mistyped password.
use std::collections::BTreeMap;
use std::time::Duration;

use bramble_health::{ClientFailure, FailureKind};
use parking_lot::Mutex;
use tokio::time::Instant;

/// A series is sustained once its first and last failure are this far apart. An election is shorter.
const SUSTAINED_AFTER: Duration = Duration::from_secs(12);
/// Covers a client that tries once a minute.
const FIRST_PAUSE_MAX: Duration = Duration::from_secs(70);
/// gRPC reconnects with exponential backoff, up to two minutes plus jitter.
const PAUSE_MAX: Duration = Duration::from_secs(150);
/// Failures within this time count as one attempt.
const ATTEMPT: Duration = Duration::from_secs(1);

/// The current series of each kind.
#[derive(Debug, Default)]
pub(crate) struct ClientFailures(Mutex<BTreeMap<FailureKind, FailureSeries>>);

#[derive(Debug)]
struct FailureSeries {
    first: Instant,
    last_attempt: Instant,
    /// The longest recent time between two attempts. Each attempt shortens it by a quarter.
    recent_pause: Duration,
    attempts: u64,
    report: ClientFailure,
}

impl FailureSeries {
    fn length(&self) -> Duration {
        self.last_attempt - self.first
    }

    fn has_ended(&self) -> bool {
        let pause_max = match self.report.kind {
            // Two elections must not add up to a series.
            FailureKind::Timeout | FailureKind::Error => SUSTAINED_AFTER,
            _ if self.attempts == 1 => FIRST_PAUSE_MAX,
            _ => (self.recent_pause * 3).clamp(SUSTAINED_AFTER, PAUSE_MAX),
        };
        self.last_attempt.elapsed() > pause_max
    }

    fn is_sustained(&self) -> bool {
        let attempts_min =
            if matches!(self.report.kind, FailureKind::Timeout | FailureKind::Error) { 3 } else { 5 };
        self.attempts >= attempts_min && self.length() >= SUSTAINED_AFTER && !self.has_ended()
    }
}

impl ClientFailures {
    pub(crate) fn record(&self, kind: FailureKind, describe: impl FnOnce() -> String) {
        let now = Instant::now();
        let mut all = self.0.lock();
        all.retain(|_, series| !series.has_ended());

        let new = || FailureSeries {
            first: now,
            last_attempt: now,
            recent_pause: Duration::ZERO,
            attempts: 1,
            report: ClientFailure::default(),
        };
        let series = all.entry(kind).or_insert_with(new);
        series.report.kind = kind;
        series.report.count += 1;
        if now - series.last_attempt >= ATTEMPT {
            series.recent_pause = (now - series.last_attempt).max(series.recent_pause * 3 / 4);
            series.last_attempt = now;
            series.attempts += 1;
            series.report.example = describe();
            series.report.for_s = series.length().as_secs();
        }
    }

    /// Tokens expire all the time, and their clients then log in again.
    pub(crate) fn record_login(&self) {
        self.0.lock().remove(&FailureKind::InvalidToken);
    }

    pub(crate) fn sustained(&self) -> Vec<ClientFailure> {
        self.0
            .lock()
            .values()
            .filter(|series| series.is_sustained())
            .map(|series| series.report.clone())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_lasting_failures_are_reported() {
        for (kind, pauses_s, is_reported) in [
            (FailureKind::Handshake, &[0; 100][..], false),
            (FailureKind::Handshake, &[1, 2, 3, 4, 7, 10, 17, 27, 43, 69, 110, 120], true),
            (FailureKind::Denied, &[7, 7, 0], false),
            (FailureKind::Denied, &[60; 5], true),
            (FailureKind::Denied, &[5, 5, 5, 5, 16], false),
            (FailureKind::Refused, &[300; 10], false),
            (FailureKind::Denied, &[5; 5], true),
            (FailureKind::Error, &[1; 8], false),
            (FailureKind::Timeout, &[7, 7, 7], true),
            (FailureKind::Timeout, &[7, 7, 13], false),
        ] {
            let failures = ClientFailures::default();
            for pause_s in pauses_s {
                failures.record(kind, String::new);
                tokio::time::advance(Duration::from_secs(*pause_s)).await;
            }
            assert_eq!(failures.sustained().len(), usize::from(is_reported), "{kind:?} {pauses_s:?}");
        }
    }
}
