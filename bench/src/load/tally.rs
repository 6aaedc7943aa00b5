//! Counts requests and their latencies.
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use hdrhistogram::Histogram;
use serde_json::{Value, json};
use tonic::Code;

/// The largest latency that is recorded; longer ones count as this.
const LONGEST: Duration = Duration::from_secs(600);

/// The counts of one or more clients.
#[derive(Clone, Debug)]
pub struct Tally {
    /// Latencies in microseconds, to three digits.
    took_us: Histogram<u64>,
    bytes: u64,
    failed: BTreeMap<i32, u64>,
}

impl Default for Tally {
    fn default() -> Tally {
        let took_us = Histogram::new_with_max(LONGEST.as_micros() as u64, 3).expect("bounds that fit");
        Tally { took_us, bytes: 0, failed: BTreeMap::new() }
    }
}

impl Tally {
    /// Counts an answered request or a received event.
    pub fn answered(&mut self, took: Duration, bytes: u64) {
        self.took_us.saturating_record((took.as_nanos().div_ceil(1000) as u64).max(1));
        self.bytes += bytes;
    }

    /// Counts a failed request.
    pub fn failed(&mut self, code: Code) {
        *self.failed.entry(code as i32).or_default() += 1;
    }

    /// Returns true if no request has failed.
    pub fn is_well(&self) -> bool {
        self.failed.is_empty()
    }

    /// Adds the counts of another client.
    pub fn add(&mut self, other: &Tally) {
        self.took_us.add(&other.took_us).expect("made with the same bounds");
        self.bytes += other.bytes;
        for (code, times) in &other.failed {
            *self.failed.entry(*code).or_default() += times;
        }
    }
}

/// Latencies and rates of one kind of request.
#[derive(Clone, Debug, PartialEq)]
pub struct Times {
    /// The number of requests.
    pub count: u64,
    /// Requests per second.
    pub per_s: f64,
    /// Bytes of values per second.
    pub bytes_per_s: f64,
    /// The 50th, 90th, 99th and 99.9th percentile, in microseconds.
    pub quantiles_us: [u64; 4],
    /// The mean, in microseconds.
    pub mean_us: f64,
    /// The maximum, in microseconds.
    pub max_us: u64,
    /// The latency distribution for a chart: pairs of fraction and microseconds; empty without requests.
    pub curve: Vec<(f64, u64)>,
}

/// The fractions of [`Times::quantiles_us`].
const QUANTILES: [f64; 4] = [0.5, 0.9, 0.99, 0.999];

/// The fractions of [`Times::curve`], closer together where the curve is steep.
const CURVE: [f64; 18] =
    [0.0, 0.05, 0.1, 0.2, 0.3, 0.4, 0.5, 0.6, 0.7, 0.8, 0.9, 0.95, 0.98, 0.99, 0.995, 0.999, 0.9999, 1.0];

impl Times {
    /// Summarizes the counts of a run of this length.
    pub fn of(tally: &Tally, measured: Duration) -> Times {
        let took = &tally.took_us;
        let seconds = measured.as_secs_f64();
        let at = |part| (part, took.value_at_quantile(part));
        Times {
            count: took.len(),
            per_s: took.len() as f64 / seconds,
            bytes_per_s: tally.bytes as f64 / seconds,
            quantiles_us: QUANTILES.map(|part| took.value_at_quantile(part)),
            mean_us: took.mean(),
            max_us: took.max(),
            curve: if took.is_empty() { Vec::new() } else { CURVE.map(at).to_vec() },
        }
    }

    /// Returns the values as JSON, without the distribution.
    pub fn json(&self) -> Value {
        let [p50, p90, p99, p999] = self.quantiles_us;
        json!({
            "count": self.count, "per_s": self.per_s, "bytes_per_s": self.bytes_per_s, "p50_us": p50,
            "p90_us": p90, "p99_us": p99, "p999_us": p999, "mean_us": self.mean_us, "max_us": self.max_us,
        })
    }
}

impl fmt::Display for Times {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = |us: u64| us as f64 / 1e3;
        let [p50, p90, p99, p999] = self.quantiles_us.map(ms);
        write!(
            f,
            "{} in all, {:.1}/s, {:.2} MB/s; p50 {p50:.3}, p90 {p90:.3}, p99 {p99:.3}, p99.9 {p999:.3}, max {:.3} ms",
            self.count,
            self.per_s,
            self.bytes_per_s / 1e6,
            ms(self.max_us)
        )
    }
}

/// The results of a run.
#[derive(Clone, Debug, PartialEq)]
pub struct Summary {
    /// The answered requests.
    pub requests: Times,
    /// The events that watchers received, with their delay since the put was sent; `None` without watchers.
    pub events: Option<Times>,
    /// The number of failed requests by gRPC code.
    pub failed: BTreeMap<i32, u64>,
}

impl Summary {
    pub(super) fn of(asked: &Tally, received: &Tally, measured: Duration) -> Summary {
        let mut both = asked.clone();
        both.add(received);
        let events = (!received.took_us.is_empty()).then(|| Times::of(received, measured));
        Summary { requests: Times::of(asked, measured), events, failed: both.failed }
    }

    /// Returns the results as JSON, with times in microseconds.
    pub fn json(&self) -> Value {
        let failed: BTreeMap<_, _> = self.failed.iter().map(|(code, times)| (name(*code), times)).collect();
        json!({
            "requests": self.requests.json(),
            "events": self.events.as_ref().map(Times::json),
            "failed": failed,
        })
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "requests  {}", self.requests)?;
        if let Some(events) = &self.events {
            write!(f, "\nevents    {events}")?;
        }
        for (code, times) in &self.failed {
            write!(f, "\nfailed    {times} with {}", name(*code))?;
        }
        Ok(())
    }
}

fn name(code: i32) -> String {
    format!("{:?}", Code::from(code))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_clients_counted_is_told_together() {
        let mut one = Tally::default();
        let mut other = Tally::default();
        (1..=99).for_each(|ms| one.answered(Duration::from_millis(ms), 10));
        other.answered(Duration::from_secs(2), 10);
        other.failed(Code::Unavailable);
        one.add(&other);

        let summary = Summary::of(&one, &Tally::default(), Duration::from_secs(10));
        assert_eq!((summary.requests.count, summary.requests.per_s), (100, 10.0));
        assert_eq!(summary.requests.bytes_per_s, 100.0);
        let [p50, _, p99, p999] = summary.requests.quantiles_us;
        assert!((49_900..=50_100).contains(&p50) && (98_900..=99_100).contains(&p99), "{p50} {p99}");
        assert!(p999 >= 2_000_000 && summary.requests.max_us >= 2_000_000);
        assert_eq!(summary.json()["failed"]["Unavailable"], 1);
        assert!(summary.events.is_none() && summary.to_string().contains("1 with Unavailable"));
    }
}
