//! Delays the answers of a card: it handles one request at a time, and each takes as long as the model says.
use std::io::{self, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

use super::cost::{Model, Report};

/// A card model, and the statistics of the requests that it handled.
pub struct Timing {
    model: Model,
    /// The wear of the flash before the statistics were reset.
    before: super::cost::Wear,
    report: Report,
    opened: Instant,
    /// When the card has answered the previous request.
    free_at: Instant,
    record: Option<Box<dyn Write + Send>>,
    failed: Option<io::Error>,
}

impl Timing {
    pub fn new(model: Model) -> Timing {
        let now = Instant::now();
        let report = Report::of(&model);
        let before = model.wear();
        Timing { model, before, report, opened: now, free_at: now, record: None, failed: None }
    }

    /// Resets the statistics, and from now on records every write and flush in `record`.
    pub fn open_account(&mut self, record: Option<Box<dyn Write + Send>>) {
        self.before = self.model.wear();
        self.report = Report::of(&self.model);
        self.opened = Instant::now();
        self.record = record;
    }

    /// Counts a read; returns when to answer it.
    pub fn read(&mut self, length: u64) -> Instant {
        let seconds = self.model.read(length);
        self.report.read(length, seconds);
        self.answer_after(seconds)
    }

    /// Counts a write; returns when to answer it.
    pub fn write(&mut self, offset: u64, length: u64) -> Instant {
        let seconds = self.model.write(offset, length);
        self.report.wrote(length, seconds);
        self.note("W", offset, length);
        self.answer_after(seconds)
    }

    /// Counts a flush; returns when to answer it.
    pub fn flush(&mut self) -> Instant {
        let seconds = self.model.flush();
        self.report.flushed(seconds);
        self.note("F", 0, 0);
        self.answer_after(seconds)
    }

    /// Returns the statistics so far.
    ///
    /// # Errors
    /// The first error while writing the trace.
    pub fn report(&mut self) -> io::Result<Report> {
        if let Some(record) = &mut self.record {
            record.flush()?;
        }
        if let Some(error) = self.failed.take() {
            return Err(error);
        }
        Ok(Report { wear: self.model.wear() - self.before, ..self.report.clone() })
    }

    fn answer_after(&mut self, seconds: f64) -> Instant {
        self.free_at = self.free_at.max(Instant::now()) + Duration::from_secs_f64(seconds);
        self.free_at
    }

    fn note(&mut self, letter: &str, offset: u64, length: u64) {
        let Some(record) = &mut self.record else { return };
        let at = self.opened.elapsed().as_secs_f64();
        if let Err(error) = writeln!(record, "{at:.6} {letter} {offset} {length}") {
            self.failed.get_or_insert(error);
        }
    }
}

/// The timing that disk and test share, `None` for no delay; and the end of a stall.
#[derive(Clone, Default)]
pub struct SharedTiming(Arc<Mutex<Option<Timing>>>, Arc<Mutex<Option<Instant>>>);

impl SharedTiming {
    pub fn lock(&self) -> MutexGuard<'_, Option<Timing>> {
        self.0.lock()
    }

    /// Delays the answers to writes and flushes until this time.
    pub fn stall_until(&self, end: Instant) {
        *self.1.lock() = Some(end);
    }

    /// Waits as long as a read of `length` bytes takes.
    pub fn wait_for_read(&self, length: u64) {
        self.wait_for_model(|timing| timing.read(length));
    }

    /// Waits until the time that `ask` returns, and until the end of a stall.
    pub fn wait(&self, ask: impl FnOnce(&mut Timing) -> Instant) {
        self.wait_for_model(ask);

        // A later stall replaces this one, and may end it early.
        while let Some(left) = { *self.1.lock() }.and_then(|end| end.checked_duration_since(Instant::now())) {
            std::thread::sleep(left.min(Duration::from_millis(100)));
        }
    }

    fn wait_for_model(&self, ask: impl FnOnce(&mut Timing) -> Instant) {
        let until = self.lock().as_mut().map(ask);
        if let Some(until) = until {
            std::thread::sleep(until.saturating_duration_since(Instant::now()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cardsim::cost::{PRESETS, Preset, ReadClass};

    /// Returns a card that is busy for a day, so that the times of its answers do not depend on the clock.
    fn busy_card(preset: Preset) -> Timing {
        let mut timing = Timing::new(Model::with_capacity(preset, 256 << 20));
        timing.free_at += Duration::from_hours(24);
        timing
    }

    fn card_with_reads() -> Timing {
        busy_card(Preset { reads: Some(ReadClass::A2), ..Preset::linear(1.0, 4096.0) })
    }

    #[test]
    fn reads_and_writes_wait_for_each_other() {
        let mut timing = card_with_reads();
        let first_write = timing.write(0, 4096);
        let read = timing.read(4096);
        let second_write = timing.write(4096, 4096);

        assert_eq!(read - first_write, Duration::from_micros(250));
        assert_eq!(second_write - read, Duration::from_secs(1));
    }

    #[test]
    fn reads_are_counted_apart_from_writes() {
        let mut timing = card_with_reads();
        timing.write(0, 4096);
        for _ in 0..4000 {
            timing.read(4096);
        }

        let report = timing.report().expect("there is no trace to write");
        assert_eq!([report.reads, report.read_bytes], [4000, 4000 * 4096]);
        assert_eq!([report.writes(), report.host_bytes], [1, 4096]);
        assert_eq!((report.busy_s() * 1e3).round(), 2000.0);
    }

    #[test]
    fn reads_are_free_unless_a_class_is_asked_for() {
        for preset in PRESETS.into_iter().chain([Preset::linear(1.0, 4096.0)]) {
            let mut timing = busy_card(preset);
            let write = timing.write(0, 4096);
            assert_eq!(timing.read(1 << 20), write, "{}", preset.name);
        }
    }
}
