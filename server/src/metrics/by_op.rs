//! Histograms by operation and outcome.
use std::time::Duration;

use parking_lot::RwLock;
use prometheus::{Histogram, HistogramVec};

use super::{Latency, seconds};

/// Returns the label values for an operation and its outcome.
type Labels = fn(&'static str, &'static str) -> Vec<&'static str>;

/// Histograms by operation. There are few operations, so a linear search finds them; rows are created on first use.
pub(super) struct ByOp {
    all: HistogramVec,
    labels: Labels,
    /// For each operation, the histograms for failure and success.
    rows: RwLock<Vec<(&'static str, [Histogram; 2])>>,
}

impl ByOp {
    pub(super) fn new(all: HistogramVec, labels: Labels) -> ByOp {
        ByOp { all, labels, rows: RwLock::default() }
    }

    pub(super) fn observe(&self, op: &'static str, succeeded: bool, took: Duration) {
        let found = |rows: &[(&'static str, [Histogram; 2])]| {
            let row = rows.iter().find(|(known, _)| *known == op)?;
            row.1[usize::from(succeeded)].observe(seconds(took));
            Some(())
        };
        if found(&self.rows.read()).is_some() {
            return;
        }

        let mut rows = self.rows.write();
        if rows.iter().all(|(known, _)| *known != op) {
            let both =
                ["false", "true"].map(|success| self.all.with_label_values(&(self.labels)(op, success)));
            rows.push((op, both));
        }
        found(&rows);
    }

    /// Returns the combined latency of these operations, whether successful or not.
    pub(super) fn latency(&self, ops: &[&str]) -> Latency {
        let rows = self.rows.read();
        let mut all = Latency::default();
        for (_, histograms) in rows.iter().filter(|(op, _)| ops.contains(op)) {
            histograms.iter().for_each(|histogram| all.add(&Latency::of(histogram)));
        }
        all
    }
}
