//! Prints the result of `du`.
use std::fmt::Write;

use bramble_health::text::count;
use serde_json::{Value, json};

use super::breakdown::{Breakdown, Columns, UsageCell};
use super::tally::Amount;
use crate::cli::bytes::human;
use crate::cli::report::Report;

/// What is known about the versions that a compaction would free.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum HistorySize {
    /// The breakdown has them.
    Counted,
    /// The bytes that etcd uses besides the live data.
    AtMost(u64),
    Unknown,
}

/// What a member reports about its whole store.
pub(super) struct StoreSize {
    pub(super) disk_bytes: u64,
    /// Set for etcd, whose file never shrinks by itself.
    pub(super) unused_bytes: Option<u64>,
    /// `None` if there is no quota, or the member does not report it.
    pub(super) quota_bytes: Option<u64>,
    pub(super) has_alarm: bool,
}

pub(super) struct DuReport {
    pub(super) breakdown: Breakdown,
    pub(super) revision: i64,
    pub(super) history: HistorySize,
    /// `None` for a backup, and for a user who may not ask for it.
    pub(super) store: Option<StoreSize>,
    pub(super) is_restricted: bool,
    /// The number of rows in each table.
    pub(super) limit: usize,
}

impl Columns for DuReport {
    fn cells(&self, amount: Amount, is_group: bool) -> Vec<UsageCell> {
        let size = |heading, json_name, bytes: u64| UsageCell {
            heading,
            text: human(bytes),
            json_name,
            json: bytes.into(),
        };
        let mut cells = vec![size("LIVE", "bytes", amount.bytes)];
        if is_group && self.history == HistorySize::Counted {
            cells.push(size("HISTORY", "history_bytes", amount.overhead_bytes));
        }
        if is_group {
            let text = amount.count.to_string();
            cells.push(UsageCell { heading: "KEYS", text, json_name: "keys", json: amount.count.into() });
        }
        cells
    }
}

impl Report for DuReport {
    fn text(&self) -> String {
        let total = self.breakdown.total;
        let keys = count(total.count, "key");
        let whose = if self.is_restricted { " that this user may read" } else { "" };
        let mut text =
            format!("Live data: {} in {keys}{whose}, at revision {}\n", human(total.bytes), self.revision);

        let _ = match self.history {
            HistorySize::Counted => {
                writeln!(text, "History:   {}, which a compaction would free", human(total.overhead_bytes))
            }
            HistorySize::AtMost(bytes) => {
                writeln!(text, "History:   at most {}; etcd does not tell it from its overhead", human(bytes))
            }
            HistorySize::Unknown => Ok(()),
        };

        if let Some(store) = &self.store {
            text += &store.text();
        }
        text + &self.breakdown.text(self.limit, self)
    }

    fn json(&self) -> Value {
        let mut json = self.breakdown.json(self.limit, self);
        json.insert("revision".into(), self.revision.into());
        json.insert("restricted".into(), self.is_restricted.into());
        json.insert("store".into(), self.store.as_ref().map(StoreSize::json).into());
        if let HistorySize::AtMost(bytes) = self.history {
            json.insert("history_bytes_max".into(), bytes.into());
        }
        json.into()
    }
}

impl StoreSize {
    fn text(&self) -> String {
        let mut text = format!("On disk:   {} for the whole store", human(self.disk_bytes));
        if let Some(quota) = self.quota_bytes {
            let percent = (100.0 * self.disk_bytes as f64 / quota as f64).floor();
            let _ = write!(text, ", {percent} % of the quota of {}", human(quota));
        }
        text.push('\n');

        if let Some(unused) = self.unused_bytes.filter(|unused| *unused > 0) {
            let _ =
                writeln!(text, "Unused:    {} of that, which a defragmentation would free", human(unused));
        }
        if self.has_alarm {
            text += "The alarm NOSPACE is raised, so puts are refused. Deletes still work.\n";
        }
        text
    }

    fn json(&self) -> Value {
        json!({
            "disk_bytes": self.disk_bytes,
            "unused_bytes": self.unused_bytes,
            "quota_bytes": self.quota_bytes,
            "alarm": self.has_alarm,
        })
    }
}
