//! The statistics of a simulated card.
use std::fmt;

use super::{Model, Trace, Wear};

/// A year of 365 days, in seconds.
const YEAR_S: f64 = 365.0 * 24.0 * 3600.0;
/// The wear of a padding byte in the buffer of single-level cells, relative to a normal byte.
const PADDING_WEAR: f64 = 0.1;

/// Requests, bytes, times and wear of one card.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Report {
    /// Puts that the client counted; 0 if unknown.
    pub puts: u64,
    /// Flushes.
    pub flushes: u64,
    /// Bytes that the host wrote.
    pub host_bytes: u64,
    /// The wear of the flash that they caused.
    pub wear: Wear,
    /// How many times a block of this card can be erased.
    pub cycles: u32,
    /// The seconds that each write or flush took, in order.
    pub request_s: Vec<f64>,
    /// Read requests.
    pub reads: u64,
    /// Bytes that the host read.
    pub read_bytes: u64,
    /// The seconds that all reads took.
    pub read_s: f64,
}

impl Report {
    /// Returns the empty statistics of a new card.
    pub fn of(model: &Model) -> Report {
        Report { cycles: model.preset().cycles, ..Report::default() }
    }

    /// Replays a trace `times` times, each request as soon as the previous one is answered.
    pub fn replay(model: &mut Model, trace: &Trace, times: u64) -> Report {
        let mut report = Report::of(model);
        for request in (0..times).flat_map(|_| &trace.requests) {
            match request.length {
                0 => report.flushed(model.flush()),
                length => report.wrote(length, model.write(request.offset, length)),
            }
        }
        report.puts = trace.puts * times;
        report.wear = model.wear();
        report
    }

    /// Counts a read.
    pub fn read(&mut self, bytes: u64, seconds: f64) {
        self.reads += 1;
        self.read_bytes += bytes;
        self.read_s += seconds;
    }

    /// Counts a write.
    pub fn wrote(&mut self, bytes: u64, seconds: f64) {
        self.host_bytes += bytes;
        self.request_s.push(seconds);
    }

    /// Counts a flush.
    pub fn flushed(&mut self, seconds: f64) {
        self.flushes += 1;
        self.request_s.push(seconds);
    }

    /// Returns the seconds in which the card was busy.
    pub fn busy_s(&self) -> f64 {
        self.request_s.iter().sum::<f64>() + self.read_s
    }

    /// Returns the quantile `part` of the times of writes and flushes, in seconds; 0.5 is the median.
    pub fn quantile_s(&self, part: f64) -> f64 {
        let mut sorted = self.request_s.clone();
        sorted.sort_by(f64::total_cmp);
        let at = (part * sorted.len() as f64) as usize;
        sorted.get(at.min(sorted.len().saturating_sub(1))).copied().unwrap_or(0.0)
    }

    /// Returns the bytes programmed per byte that the host wrote.
    pub fn amplification(&self) -> f64 {
        self.wear.nand_bytes as f64 / self.host_bytes.max(1) as f64
    }

    /// Returns the bytes programmed, with padding weighted by its lower wear.
    pub fn worn_bytes(&self) -> f64 {
        self.wear.nand_bytes as f64 + PADDING_WEAR * self.wear.padding_bytes as f64
    }

    /// Returns how many years a card of `capacity` bytes lasts if this load repeats every `seconds`. This is an upper
    /// bound: it assumes perfect static wear levelling.
    pub fn life_years(&self, capacity: f64, seconds: f64) -> f64 {
        capacity * f64::from(self.cycles) / (self.worn_bytes() / seconds * YEAR_S)
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mb = |bytes: u64| bytes as f64 / 1e6;
        let ms = |seconds: f64| seconds * 1e3;
        writeln!(
            f,
            "requests      {} writes, {} flushes, {} reads",
            self.writes(),
            self.flushes,
            self.reads
        )?;
        writeln!(
            f,
            "host          {:.2} MB written, {:.2} MB read",
            mb(self.host_bytes),
            mb(self.read_bytes)
        )?;

        let Wear { nand_bytes, padding_bytes, erases } = self.wear;
        writeln!(
            f,
            "flash         {:.2} MB programmed, {:.2} MB padding, {erases} erases",
            mb(nand_bytes),
            mb(padding_bytes)
        )?;

        writeln!(f, "amplification {:.1}", self.amplification())?;
        let [p50, p99, max] = [0.5, 0.99, 1.0].map(|part| ms(self.quantile_s(part)));
        write!(
            f,
            "busy          {:.2} s; a write or flush p50 {p50:.2}, p99 {p99:.2}, max {max:.1} ms",
            self.busy_s()
        )
    }
}

impl Report {
    /// Returns the number of writes.
    pub fn writes(&self) -> u64 {
        self.request_s.len() as u64 - self.flushes
    }
}
