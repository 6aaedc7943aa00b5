//! The model: a log as a list, and counts of what the runs covered.
use bramble_core::command::Entry;
use bramble_core::log::Vote;
use bramble_core::types::LogId;

/// What the runs must cover at least once.
#[derive(Clone, Debug, Default)]
pub struct Coverage {
    /// How often the log was opened again.
    pub reopens: u64,
    /// Power failures that left an incomplete frame.
    pub torn: u64,
    /// Power failures while the log wrote zeros.
    pub cut_in_fill: u64,
    /// Power failures during the very first start.
    pub cut_in_first_start: u64,
    /// Power failures during a later start.
    pub cut_in_open: u64,
    /// New segments.
    pub rotations: u64,
    /// The most times that one run reused a segment.
    pub wraps: u64,
    /// How often the ring had to grow.
    pub grown: u64,
    /// Purges that removed entries.
    pub purges: u64,
    /// Truncations that removed entries.
    pub truncations: u64,
    /// Logs that were restarted at a given position.
    pub resets: u64,
    /// Seals.
    pub seals: u64,
    /// Batches that needed more than one frame.
    pub split: u64,
    /// Processes that ended without a power failure.
    pub kills: u64,
    /// Starts at which the engine was ahead of the log.
    pub engine_ahead: u64,
    /// Failed disk calls.
    pub faults: u64,
    /// Entries that were read back and compared.
    pub compared: u64,
}

impl Coverage {
    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Coverage) {
        self.reopens += other.reopens;
        self.torn += other.torn;
        self.cut_in_fill += other.cut_in_fill;
        self.cut_in_first_start += other.cut_in_first_start;
        self.cut_in_open += other.cut_in_open;
        self.rotations += other.rotations;
        self.grown += other.grown;
        self.purges += other.purges;
        self.truncations += other.truncations;
        self.resets += other.resets;
        self.seals += other.seals;
        self.split += other.split;
        self.kills += other.kills;
        self.engine_ahead += other.engine_ahead;
        self.faults += other.faults;
        self.compared += other.compared;
        self.wraps = self.wraps.max(other.wraps);
    }

    /// Panics if something was never covered, since the runs would then prove less than they seem to.
    pub fn check(&self) {
        assert!(self.wraps >= 2, "the ring never wrapped twice: {self:?}");
        let counters = [
            ("torn frames", self.torn),
            ("cuts during zero-fill", self.cut_in_fill),
            ("cuts during the first start", self.cut_in_first_start),
            ("cuts during an open", self.cut_in_open),
            ("rotations", self.rotations),
            ("growth", self.grown),
            ("purges", self.purges),
            ("truncations", self.truncations),
            ("resets", self.resets),
            ("seals", self.seals),
            ("split batches", self.split),
            ("kills", self.kills),
            ("an engine ahead of the log", self.engine_ahead),
        ];

        for (what, count) in counters {
            assert!(count > 0, "the runs never met: {what}");
        }
    }
}

/// The state of a log, with its entries as a list.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct State {
    pub entries: Vec<Entry>,
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
    pub purged: Option<LogId>,
}

impl State {
    pub fn last(&self) -> Option<LogId> {
        self.entries.last().map(|e| e.id).or(self.purged)
    }

    pub fn next(&self) -> u64 {
        self.last().map_or(0, |id| id.index + 1)
    }

    /// Returns the committed position as recovery reports it: never after the last entry.
    pub fn committed_in_log(&self) -> Option<LogId> {
        let last = self.last()?;
        self.committed.map(|id| if id.index > last.index { last } else { id })
    }

    /// If an entry differs from the committed one, it and all entries after it are removed too.
    pub fn purge(&mut self, id: LogId) {
        if !self.entries.iter().any(|e| e.id == id) {
            self.entries.clear();
        }
        self.entries.retain(|e| e.id.index > id.index);
        self.purged = Some(id);
        self.committed = self.committed_in_log();
    }
}
