//! An in-memory history of a member's last hour: operations per second, and write and flush latency.
//!
//! ```text
//! counters ── every 10 s ─► what was added since ─► 360 samples, about 6 KiB
//! ```
use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;

use super::Latency;

/// The time between two samples.
pub(crate) const SAMPLE_EVERY: Duration = Duration::from_secs(10);
/// One hour.
const SAMPLES_MAX: usize = 360;
/// Device latency is computed over this many samples: ten minutes.
const DEVICE_SAMPLES: usize = 60;
/// Every sixth sample's flush histogram is kept, to compute the device latency over a sliding window.
const DEVICE_STEP: usize = 6;

/// A point-in-time reading of a member's counters.
#[derive(Clone, Debug, Default)]
pub(super) struct CounterReading {
    pub(super) writes: u64,
    pub(super) reads: u64,
    /// Write latency as seen by clients.
    pub(super) writing: Latency,
    /// Log flush latency.
    pub(super) flushing: Latency,
}

/// The rates and latencies in one sampling interval.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct RateSample {
    /// Puts and deletes per second applied by this member, regardless of which member received the requests.
    pub(crate) writes_per_s: f32,
    /// Ranges per second read by this member.
    pub(crate) reads_per_s: f32,
    /// p99 write latency of this member's clients; `None` = there were no writes.
    pub(crate) write_p99_s: Option<f32>,
}

/// The samples of the last hour.
#[derive(Default)]
pub(crate) struct LastHour(Mutex<Samples>);

#[derive(Default)]
struct Samples {
    samples: VecDeque<RateSample>,
    /// When the counters were last read, and their values.
    seen: Option<(Duration, CounterReading)>,
    /// Earlier readings of the flush histogram, oldest first.
    flushes: VecDeque<Latency>,
    /// The number of samples since startup.
    taken: usize,
}

impl LastHour {
    /// Adds a sample for the interval since the last call. The first call only records the baseline.
    pub(super) fn add(&self, now: Duration, counts: CounterReading) {
        let mut state = self.0.lock();
        if state.taken.is_multiple_of(DEVICE_STEP) {
            state.flushes.push_back(counts.flushing.clone());
            if state.flushes.len() > DEVICE_SAMPLES / DEVICE_STEP {
                state.flushes.pop_front();
            }
        }

        state.taken += 1;
        let Some((at, before)) = state.seen.replace((now, counts.clone())) else { return };
        let took_s = now.saturating_sub(at).as_secs_f64();
        if took_s <= 0.0 {
            return;
        }

        let per_s = |now: u64, before: u64| (now.saturating_sub(before) as f64 / took_s) as f32;
        let sample = RateSample {
            writes_per_s: per_s(counts.writes, before.writes),
            reads_per_s: per_s(counts.reads, before.reads),
            write_p99_s: estimate(&counts.writing.since(&before.writing), 0.99).map(|p99| p99 as f32),
        };
        state.samples.push_back(sample);
        if state.samples.len() > SAMPLES_MAX {
            state.samples.pop_front();
        }
    }

    /// Returns the samples, oldest first.
    pub(crate) fn samples(&self) -> Vec<RateSample> {
        self.0.lock().samples.iter().copied().collect()
    }

    /// Returns the number of log flushes in the last ten minutes, and their p99 latency.
    pub(crate) fn flushes(&self) -> (u64, Duration) {
        let state = self.0.lock();
        let Some(((_, newest), oldest)) = state.seen.as_ref().zip(state.flushes.front()) else {
            return (0, Duration::ZERO);
        };
        let flushes = newest.flushing.since(oldest);
        (flushes.count, Duration::from_secs_f64(estimate(&flushes, 0.99).unwrap_or_default()))
    }
}

/// Estimates a quantile as Prometheus does: by linear interpolation within its bucket. `None` without samples.
fn estimate(latency: &Latency, share: f64) -> Option<f64> {
    let wanted = latency.count as f64 * share;
    let mut lower = 0.0;
    let mut below = 0;
    for (bound, count) in &latency.buckets {
        if *count > 0 && *count as f64 >= wanted {
            let inside = (wanted - below as f64) / (count - below) as f64;
            return Some(lower + (bound - lower) * inside);
        }
        lower = *bound;
        below = *count;
    }
    // The quantile is above the highest bucket bound.
    (latency.count > 0).then_some(lower)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn latency(counts: [u64; 3], all: u64) -> Latency {
        let buckets = [0.1, 0.2, 0.4].into_iter().zip(counts).collect();
        Latency { count: all, sum_seconds: 0.0, buckets }
    }

    #[test]
    fn quantiles_lie_within_their_bucket() {
        assert_eq!(estimate(&Latency::default(), 0.99), None);
        assert_eq!(estimate(&latency([0, 0, 0], 0), 0.99), None);
        assert_eq!(estimate(&latency([100, 100, 100], 100), 0.5), Some(0.05));
        let half = estimate(&latency([0, 10, 10], 10), 0.5).expect("samples");
        assert!((half - 0.15).abs() < 1e-9, "{half}");
        assert_eq!(estimate(&latency([0, 0, 1], 10), 0.99), Some(0.4), "longer than every bound");
    }

    #[test]
    fn a_sample_is_what_was_added_and_the_oldest_is_forgotten() {
        let history = LastHour::default();
        let at = |n: u64| SAMPLE_EVERY * n as u32;
        let counts = |n: u64| CounterReading {
            writes: 50 * n,
            reads: 1000 * n,
            writing: latency([10 * n; 3], 10 * n),
            flushing: latency([0, 0, n], n),
        };

        history.add(at(1), counts(1));
        assert_eq!((history.samples().len(), history.flushes()), (0, (0, Duration::ZERO)));
        history.add(at(2), counts(2));
        let [sample] = history.samples()[..] else { panic!("one sample") };
        assert_eq!((sample.writes_per_s, sample.reads_per_s), (5.0, 100.0));
        assert!(sample.write_p99_s.is_some_and(|p99| (0.09..0.1).contains(&p99)), "{sample:?}");

        // The same moment twice is no sample, and a quiet time has no duration.
        history.add(at(2), counts(2));
        history.add(at(3), counts(2));
        assert_eq!(history.samples()[1..], [RateSample::default()]);

        for n in 4..1000 {
            history.add(at(n), counts(n));
        }
        assert_eq!(history.samples().len(), SAMPLES_MAX);
    }

    #[test]
    fn the_device_is_judged_by_the_last_ten_minutes() {
        let history = LastHour::default();
        for n in 0..200_u64 {
            // The first 50 flushes took long, the later ones did not.
            let quick = n.saturating_sub(50);
            let flushing = latency([quick, quick, n], n);
            history.add(SAMPLE_EVERY * n as u32, CounterReading { flushing, ..CounterReading::default() });

            let is_slow = history.flushes().1 > Duration::from_millis(200);
            match n {
                1..=50 => assert!(is_slow, "sample {n}"),
                0 | 110.. => assert!(!is_slow, "sample {n}"),
                // Some of the slow flushes are still among those of the last ten minutes.
                _ => {}
            }
        }
    }
}
