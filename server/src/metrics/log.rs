//! Metrics of the log thread and of the background thread, which flushes the engine.
//!
//! A log commit is one direct, synchronous write, which returns when the data is on the device. As a result,
//! `wal_write` (each write system call) and `wal_fsync` (the write, plus a sync if the file system does not support
//! direct writes) are almost equal in Bramble.
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use prometheus::Histogram;
use prometheus::core::Metric;

use super::disk::DiskMeter;
use super::register::{Register, exponential};
use super::seconds;

/// Measures the log thread.
#[derive(Clone)]
pub(crate) struct LogMeter {
    fsync: Histogram,
    flush: Histogram,
    disk: Arc<DiskMeter>,
    flushed_bytes: Arc<AtomicU64>,
}

/// A latency histogram at one moment.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Latency {
    /// The number of samples.
    pub(crate) count: u64,
    /// The sum of all samples.
    pub(crate) sum_seconds: f64,
    /// Upper bounds in seconds, ascending, each with its cumulative sample count.
    pub(crate) buckets: Vec<(f64, u64)>,
}

impl Latency {
    /// Returns the lowest bucket bound that covers the fraction `share` of the samples; `None` if there are no samples
    /// or no such bound.
    pub(crate) fn within(&self, share: f64) -> Option<f64> {
        let enough = (self.count as f64 * share).ceil().max(1.0) as u64;
        self.buckets.iter().find(|(_, count)| *count >= enough).map(|(bound, _)| *bound)
    }

    /// Returns the samples that were added since `before`.
    pub(crate) fn since(&self, before: &Latency) -> Latency {
        let counts = before.buckets.iter().map(|(_, count)| *count).chain(std::iter::repeat(0));
        let buckets = self.buckets.iter().zip(counts);
        Latency {
            count: self.count.saturating_sub(before.count),
            sum_seconds: self.sum_seconds - before.sum_seconds,
            buckets: buckets.map(|((bound, count), old)| (*bound, count.saturating_sub(old))).collect(),
        }
    }

    /// Adds the samples of another histogram with the same bounds.
    pub(super) fn add(&mut self, other: &Latency) {
        if self.buckets.is_empty() {
            self.buckets = other.buckets.iter().map(|(bound, _)| (*bound, 0)).collect();
        }
        self.count += other.count;
        self.sum_seconds += other.sum_seconds;
        for ((_, count), (_, more)) in self.buckets.iter_mut().zip(&other.buckets) {
            *count += more;
        }
    }

    /// Returns all samples of a histogram.
    pub(super) fn of(histogram: &Histogram) -> Latency {
        let metric = histogram.metric();
        let histogram = metric.get_histogram();
        let buckets = histogram.get_bucket().iter();
        Latency {
            count: histogram.get_sample_count(),
            sum_seconds: histogram.get_sample_sum(),
            buckets: buckets.map(|bucket| (bucket.upper_bound(), bucket.cumulative_count())).collect(),
        }
    }
}

/// Measures the background thread.
#[derive(Clone)]
pub(crate) struct FlushMeter {
    engine: Histogram,
    /// Engine flushes are reported as etcd snapshots, because both allow old log entries to be dropped.
    snapshot: Histogram,
}

/// Creates the log meter, the flush meter, and the meter for the disk that the log uses.
pub(super) fn meters(register: &Register<'_>) -> (LogMeter, FlushMeter, Arc<DiskMeter>) {
    let etcds = exponential(0.001, 2.0, 14);
    let flushes = register.histograms(
        "bramble_flush_duration_seconds",
        "Time to make data durable: Raft log batches (cause=\"log\", clients wait for them) and storage engine \
         memtables (cause=\"engine\", no client waits).",
        exponential(0.000_1, 2.0, 20),
        &["cause"],
    );

    let snapshot = register.histogram(
        "etcd_debugging_snap_save_total_duration_seconds",
        "Time to flush the engine, after which the log can drop the applied entries.",
        etcds.clone(),
    );
    let write = register.histogram(
        "etcd_disk_wal_write_duration_seconds",
        "Time of each write to the log. Writes are synchronous where the file system supports that, so this is the \
         device latency.",
        etcds.clone(),
    );

    let fsync = register.histogram(
        "etcd_disk_wal_fsync_duration_seconds",
        "Time to write and sync one batch of the Raft log.",
        etcds,
    );
    let disk = Arc::new(DiskMeter::new(write));
    let log = LogMeter {
        fsync,
        flush: flushes.with_label_values(&["log"]),
        disk: disk.clone(),
        flushed_bytes: Arc::default(),
    };
    (log, FlushMeter { engine: flushes.with_label_values(&["engine"]), snapshot }, disk)
}

impl LogMeter {
    /// Records a flush of the log, successful or not.
    pub(crate) fn flushed(&self, took: Duration) {
        self.fsync.observe(seconds(took));
        self.flush.observe(seconds(took));
    }

    /// Returns the number of flushes of the log.
    pub(crate) fn flushes(&self) -> u64 {
        self.flush.get_sample_count()
    }

    /// Returns the log flush latencies.
    pub(crate) fn latency(&self) -> Latency {
        Latency::of(&self.flush)
    }

    /// Runs a flush of the log, and records its time and its bytes.
    pub(crate) fn measure<T>(&self, flush: impl FnOnce() -> T) -> T {
        let started = Instant::now();
        let bytes_before = self.written_bytes();
        let result = flush();

        self.flushed(started.elapsed());
        self.flushed_bytes.fetch_add(self.written_bytes() - bytes_before, Ordering::Relaxed);
        result
    }

    /// Returns the bytes of all flushes. That includes the zeros that they needed, but not those of an idle log.
    pub(crate) fn flushed_bytes(&self) -> u64 {
        self.flushed_bytes.load(Ordering::Relaxed)
    }

    fn written_bytes(&self) -> u64 {
        self.disk.written().iter().map(|(_, bytes)| bytes).sum()
    }

    /// Marks startup as complete: from now on, only the log thread writes.
    pub(crate) fn begin(&self) {
        self.disk.begin_running();
    }
}

impl FlushMeter {
    /// Records a flush of the engine.
    pub(crate) fn engine_flushed(&self, took: Duration) {
        self.engine.observe(seconds(took));
        self.snapshot.observe(seconds(took));
    }

    /// Returns the number of flushes of the engine.
    pub(crate) fn engine_flushes(&self) -> u64 {
        self.engine.get_sample_count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_of_times() {
        let none = Latency::default();
        assert_eq!(none.within(0.5), None);
        let latency =
            Latency { count: 100, sum_seconds: 1.0, buckets: vec![(0.1, 50), (0.2, 98), (0.4, 99)] };
        let within = |share| latency.within(share);
        assert_eq!(
            [within(0.0), within(0.5), within(0.51), within(0.99)],
            [Some(0.1), Some(0.1), Some(0.2), Some(0.4)]
        );
        assert_eq!(within(0.999), None, "one took longer than every bound");
    }
}
