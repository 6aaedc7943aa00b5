//! Counts what this member writes, across restarts, and projects how long the device will last.
//!
//! ```text
//!  disk calls, engine, flushes ┐            ┌─► report: /metrics, /debug/wear
//!  device (/sys)  ─────────────┼─► sample ──┤
//!  keys applied ─► Keys ───────┘  by day    └─► note ─► stored with the log's frames
//! ```
//! A *note* is a checkpoint of the counters that is stored in the log. The rules:
//! - Counting causes no additional writes. The checkpoint is stored with log frames that are written anyway, and when
//!   an idle or stopping member seals its log. An idle member writes nothing.
//! - The counters are read only to build a checkpoint or a report. At other times, only applied keys are counted.
//! - The checkpoint records the last revision whose keys were counted, so entries that are replayed after a restart are
//!   counted only once. A crash loses all other counts since the latest checkpoint. The lost period is at most
//!   [`NOTE_EVERY`] on a busy member, and the time since the last write on an idle member.
mod days;
mod life;
mod note;
mod prefixes;
mod report;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bramble_core::engine::EngineWork;
use bramble_core::seams::Clock;
use bramble_core::store::OmittedChanges;
use bramble_core::types::{Changes, EventKind};
use bytes::Bytes;
use parking_lot::Mutex;

use crate::calendar::Calendar;
use crate::config::Media;
use crate::metrics::{Device, DiskMeter, FlushMeter, LogMeter};
use days::{Count, DayCounts, Days};
use note::Note;
pub(crate) use prefixes::{KeyNames, OTHER_KEYS, Prefixes};
pub(crate) use report::Report;

/// While the log is being written to, the wear counters are checkpointed at least this often.
const NOTE_EVERY: Duration = Duration::from_secs(300);
/// The wear counters are also checkpointed after this many bytes have been written to the log. A checkpoint uses up to
/// 3 KiB, so the overhead is below 0.1 %.
const NOTE_BYTES: u64 = 4 << 20;
/// When the log is sealed, an extra write for a wear checkpoint is made if this many bytes were written since the last
/// checkpoint.
const ALONE_BYTES: u64 = 64 << 10;
/// An extra write for a wear checkpoint is also made if this much time has passed since the last checkpoint, because
/// the projected lifetime depends on the running time.
const ALONE_AFTER: Duration = Duration::from_secs(3600);

/// The sources of the counts.
pub(crate) struct Sources {
    pub(crate) disk: Arc<DiskMeter>,
    pub(crate) log: LogMeter,
    pub(crate) engine: FlushMeter,
    pub(crate) device: Option<Device>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) calendar: Arc<dyn Calendar>,
}

/// The settings for the device.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Medium {
    pub(crate) media: Media,
    /// The configured endurance in bytes.
    pub(crate) endurance_bytes: Option<u64>,
}

/// The wear counts of one member.
pub(crate) struct Wear {
    sources: Sources,
    medium: Medium,
    begun: Duration,
    /// Bytes that the engine has written, as of its last report.
    engine_flush_bytes: AtomicU64,
    compaction_bytes: AtomicU64,
    keys: Mutex<WrittenKeys>,
    account: Mutex<Account>,
}

/// Counts of client writes, updated only by the apply thread.
#[derive(Clone, Default)]
struct WrittenKeys {
    /// The last revision that has been counted.
    revision: u64,
    bytes: u64,
    writes: u64,
    prefixes: Prefixes,
}

struct Account {
    days: Days,
    /// The counter values at the last reading.
    seen: DayCounts,
    /// The time of the latest checkpoint, and the counter values at that time.
    noted: (Duration, DayCounts),
}

impl WrittenKeys {
    /// Counts a write at main revision `main`. Returns false if it was already counted before a restart.
    fn is_new(&mut self, main: i64) -> bool {
        let revision = u64::try_from(main).unwrap_or_default();
        let is_new = revision > self.revision;
        if is_new {
            self.revision = revision;
            self.writes += 1;
        }
        is_new
    }
}

/// Adapts the checkpoint of a replaced store. Its revision and its keys say nothing about the new one.
pub(crate) fn inherit(note: &[u8]) -> Option<Bytes> {
    Some(Note { days: Note::decode(note)?.days, ..Note::default() }.encode())
}

impl Wear {
    /// Resumes counting from the latest checkpoint of the wear counters.
    pub(crate) fn begin(sources: Sources, medium: Medium, note: Option<&Bytes>) -> Wear {
        let last = note.and_then(|bytes| {
            let last = Note::decode(bytes);
            if last.is_none() {
                tracing::warn!("the wear counters in the log have an unknown format; resetting them");
            }
            last
        });

        let Note { days, prefixes, revision } = last.unwrap_or_default();
        let begun = sources.clock.now();
        let keys = WrittenKeys { revision, prefixes, ..WrittenKeys::default() };
        let mut seen = DayCounts::default();
        count_device(&mut seen, sources.device.as_ref());

        Wear {
            sources,
            medium,
            begun,
            engine_flush_bytes: AtomicU64::new(0),
            compaction_bytes: AtomicU64::new(0),
            keys: Mutex::new(keys),
            account: Mutex::new(Account { days, seen, noted: (begun, seen) }),
        }
    }

    /// Counts the keys of applied entries. Skips those that were counted before a restart.
    pub(crate) fn changed(&self, applied: &[Changes]) {
        let mut keys = self.keys.lock();
        for Changes { main, changes } in applied {
            if !keys.is_new(*main) {
                continue;
            }

            for change in changes {
                let key = &change.kv.key;
                let value = &change.kv.value;
                let bytes = match change.kind {
                    EventKind::Put => key.len() + value.len(),
                    EventKind::Delete => key.len(),
                } as u64;
                keys.bytes += bytes;
                keys.prefixes.add(key, bytes);
            }
        }
    }

    /// Counts a revision whose individual changes were omitted, attributing all of it to the prefix of its first key.
    pub(crate) fn changed_many(&self, omitted: &OmittedChanges) {
        let mut keys = self.keys.lock();
        if keys.is_new(omitted.main) {
            let bytes = omitted.put_bytes + omitted.deleted_bytes;
            keys.bytes += bytes;
            keys.prefixes.add(&omitted.first_key, bytes);
        }
    }

    /// Updates the engine's counts.
    pub(crate) fn engine_worked(&self, work: &EngineWork) {
        self.engine_flush_bytes.fetch_max(work.flush_bytes, Ordering::Relaxed);
        self.compaction_bytes.fetch_max(work.compaction_written_bytes, Ordering::Relaxed);
    }

    /// Returns a checkpoint of the wear counters to store with the next log frame, if one is due. Does not block:
    /// returns `None` while a report is being built.
    pub(crate) fn note_if_due(&self) -> Option<Bytes> {
        let (at, counts) = self.account.try_lock()?.noted;
        let due = self.sources.clock.now().saturating_sub(at) >= NOTE_EVERY
            || self.written_to_log().saturating_sub(counts.get(Count::Log)) >= NOTE_BYTES;
        due.then(|| self.note())
    }

    /// Returns a checkpoint of the wear counters if they have changed enough to justify a separate write.
    pub(crate) fn note_if_worth_a_write(&self) -> Option<Bytes> {
        let (at, noted) = self.account.lock().noted;
        let written = self.counters(&self.keys()).own().saturating_sub(noted.own());
        let worth = written >= ALONE_BYTES || self.sources.clock.now().saturating_sub(at) >= ALONE_AFTER;
        worth.then(|| self.note())
    }

    /// Returns a checkpoint of the current wear counters.
    pub(crate) fn note(&self) -> Bytes {
        let mut account = self.account.lock();
        let keys = self.sample(&mut account);
        account.noted = (self.sources.clock.now(), account.seen);
        let WrittenKeys { revision, prefixes, .. } = keys;
        Note { days: account.days.clone(), prefixes, revision }.encode()
    }

    /// Returns the bytes that clients have written so far, by prefix.
    pub(crate) fn prefixes(&self) -> Prefixes {
        self.keys().prefixes
    }

    /// Returns a report with the current counts.
    pub(crate) fn report(&self, names: KeyNames) -> Report {
        let mut account = self.account.lock();
        let keys = self.sample(&mut account);
        let days = account.days.clone();
        drop(account);
        let latency = self.sources.log.latency();
        Report::new(&days, &keys.prefixes, names, latency, self.sources.device.as_ref(), self.medium)
    }

    fn keys(&self) -> WrittenKeys {
        self.keys.lock().clone()
    }

    /// Adds the increase since the last reading to today's counts.
    fn sample(&self, account: &mut Account) -> WrittenKeys {
        let keys = self.keys();
        let mut now = self.counters(&keys);
        if now.get(Count::Device) == 0 {
            // The device's counters could not be read; keep the last values.
            now.set(Count::Device, account.seen.get(Count::Device));
            now.set(Count::DeviceFlushes, account.seen.get(Count::DeviceFlushes));
        }
        account.days.add(self.sources.calendar.today(), &now.since(&account.seen));
        account.seen = now;
        keys
    }

    fn written_to_log(&self) -> u64 {
        self.sources.disk.written().iter().find(|(cause, _)| *cause == "log").map_or(0, |(_, bytes)| *bytes)
    }

    /// Reads all counters for the current run.
    fn counters(&self, keys: &WrittenKeys) -> DayCounts {
        let Sources { disk, log, engine, device, clock, .. } = &self.sources;
        let mut counts = DayCounts::default();
        for (name, bytes) in disk.written() {
            if let Some((count, _)) = days::CAUSES.iter().find(|(_, cause)| *cause == name) {
                counts.set(*count, bytes);
            }
        }

        counts.set(Count::EngineFlush, self.engine_flush_bytes.load(Ordering::Relaxed));
        counts.set(Count::Compaction, self.compaction_bytes.load(Ordering::Relaxed));
        counts.set(Count::User, keys.bytes);
        counts.set(Count::Writes, keys.writes);
        counts.set(Count::Flushes, log.flushes() + engine.engine_flushes());
        counts.set(Count::RunningSeconds, clock.now().saturating_sub(self.begun).as_secs());
        count_device(&mut counts, device.as_ref());
        counts
    }
}

fn count_device(counts: &mut DayCounts, device: Option<&Device>) {
    if let Some(work) = device.and_then(Device::work) {
        counts.set(Count::Device, work.written_bytes);
        counts.set(Count::DeviceFlushes, work.flushes);
    }
}

#[cfg(test)]
mod tests;
