//! Counts the results of local or remote backups.
use serde_json::{Value, json};

const OUTCOMES: [&str; 3] = ["made", "unchanged", "failed"];

/// The result of one scheduled backup.
pub(crate) enum Attempt {
    Made,
    /// The newest backup already held the current state.
    Unchanged,
    /// Holds the error message.
    Failed(String),
}

/// Counts results, and remembers the error of the last attempt.
#[derive(Debug, Default)]
pub(crate) struct BackupResults {
    /// The count of each result, in the order of [`OUTCOMES`].
    counts: [u64; 3],
    error: Option<String>,
}

/// How a result differs from the previous one; only changes are logged.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ResultChange {
    /// The attempt failed with a new error.
    NewError(String),
    /// The attempt succeeded after a failure.
    Recovered,
    /// The result is the same as before.
    Same,
}

impl BackupResults {
    /// Records an attempt.
    pub(crate) fn record(&mut self, attempt: Attempt) -> ResultChange {
        let (which, error) = match attempt {
            Attempt::Made => (0, None),
            Attempt::Unchanged => (1, None),
            Attempt::Failed(error) => (2, Some(error)),
        };
        self.counts[which] += 1;

        let before = std::mem::replace(&mut self.error, error);
        match &self.error {
            Some(error) if before.as_ref() != Some(error) => ResultChange::NewError(error.clone()),
            None if before.is_some() => ResultChange::Recovered,
            _ => ResultChange::Same,
        }
    }

    /// Returns the error of the last attempt, if it failed.
    pub(crate) fn error(&self) -> Option<&str> {
        self.error.as_deref()
    }

    /// Returns the number of attempts that have succeeded.
    pub(crate) fn successes(&self) -> u64 {
        let [made, unchanged, _] = self.counts;
        made + unchanged
    }

    /// Returns the counts as JSON.
    pub(crate) fn json(&self) -> Value {
        let [made, unchanged, failed] = self.counts;
        json!({ "made": made, "unchanged": unchanged, "failed": failed })
    }

    /// Returns the counts with their labels, for a metric.
    pub(crate) fn samples(&self) -> impl Iterator<Item = ([&'static str; 1], f64)> {
        OUTCOMES.iter().zip(self.counts).map(|(outcome, count)| ([*outcome], count as f64))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_error_and_a_recovery_are_reported() {
        let mut results = BackupResults::default();
        let failed = |error: &str| Attempt::Failed(error.into());
        assert_eq!(results.record(Attempt::Made), ResultChange::Same);
        assert_eq!(results.record(failed("full")), ResultChange::NewError("full".into()));
        assert_eq!(results.record(failed("full")), ResultChange::Same);
        assert_eq!(results.record(failed("gone")), ResultChange::NewError("gone".into()));
        assert_eq!((results.record(Attempt::Unchanged), results.error()), (ResultChange::Recovered, None));
        assert_eq!(results.json(), json!({ "made": 1, "unchanged": 1, "failed": 3 }));
    }
}
