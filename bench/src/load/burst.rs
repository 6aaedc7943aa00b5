//! A burst of large writes, and small writes beside it that stand for lease renewals.
//!
//! Times count from a `begin` that all writers of a run share.
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use bramble_core::disk::sim::Rng;
use bramble_proto::etcdserverpb::PutRequest;
use bramble_proto::etcdserverpb::kv_client::KvClient;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tonic::transport::Channel;

use super::work::stamped;
use super::{Data, Tally, Times};

/// The number of clients that write large values in a burst.
pub const WRITERS: usize = 20;
/// The values of large writes.
pub const LARGE: Data = Data { keys: 1, value_bytes: 200_000, noise_percent: 100, mixed: false };
/// The values of small writes.
pub const SMALL: Data = Data { value_bytes: 200, ..LARGE };
/// The time between two small writes.
pub const SMALL_EVERY: Duration = Duration::from_millis(100);
/// The timeout of a small write. Kubernetes' controllers exit after this time without a renewal.
pub const SMALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of a large write.
pub const LARGE_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// One request that has ended.
#[derive(Clone, Debug)]
struct Attempt {
    sent: Duration,
    ended: Duration,
    error: Option<String>,
}

/// The requests of one kind of write.
#[derive(Clone, Debug)]
pub struct Attempts {
    all: Vec<Attempt>,
    timeout: Duration,
}

/// Sends a small write at each interval until `end`, to each channel in turn, without waiting for earlier ones.
pub async fn write_small(channels: &[Channel], begin: Instant, end: Duration) -> Attempts {
    let mut rng = Rng::new(0);
    let due_times = (0..).map(|number| SMALL_EVERY * number).take_while(|due| *due < end);
    let writes = due_times.zip(channels.iter().cycle()).map(|(due, channel)| {
        let key = "/registry/leases/kube-system/bench".into();
        let request = PutRequest { key, value: stamped(&SMALL, &mut rng), ..PutRequest::default() };
        async move {
            sleep_until(begin + due).await;
            let error = put(channel, request, SMALL_TIMEOUT).await.err();
            Attempt { sent: due, ended: begin.elapsed(), error }
        }
    });

    Attempts { all: join_all(writes).await, timeout: SMALL_TIMEOUT }
}

/// Lets each writer create one large value after the other, and repeat a write that fails. Cancels the requests that
/// are open at the end of `period`.
pub async fn write_large(
    channels: &[Channel],
    writers: usize,
    begin: Instant,
    period: Range<Duration>,
) -> Attempts {
    let writers = Writers {
        count: writers,
        value_bytes: LARGE.value_bytes,
        values_each: u64::MAX,
        pause: Duration::ZERO,
    };
    write(channels, writers, begin, period).await
}

/// Clients that create incompressible values.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Writers {
    pub(crate) count: usize,
    pub(crate) value_bytes: usize,
    /// A client ends when it has stored this many.
    pub(crate) values_each: u64,
    /// The time that a client takes to write again.
    pub(crate) pause: Duration,
}

/// Like [`write_large`], for any writers.
pub(crate) async fn write(
    channels: &[Channel],
    writers: Writers,
    begin: Instant,
    period: Range<Duration>,
) -> Attempts {
    sleep_until(begin + period.start).await;

    let running = (0..writers.count).map(|writer| async move {
        let mut attempts = Vec::new();
        let writes = keep_writing(channels, writers, writer, begin, &mut attempts);
        let _ = timeout_at(begin + period.end, writes).await;
        attempts
    });
    Attempts { all: join_all(running).await.concat(), timeout: LARGE_TIMEOUT }
}

async fn keep_writing(
    channels: &[Channel],
    writers: Writers,
    writer: usize,
    begin: Instant,
    attempts: &mut Vec<Attempt>,
) {
    let data = Data { value_bytes: writers.value_bytes, ..LARGE };
    let mut rng = Rng::new(1 + writer as u64);
    let mut stored = 0_u64;

    for channel in channels.iter().cycle().skip(writer) {
        let key = format!("/registry/reports/writer-{writer}/{stored}").into();
        let request = PutRequest { key, value: stamped(&data, &mut rng), ..PutRequest::default() };
        let sent = begin.elapsed();
        let error = put(channel, request, LARGE_TIMEOUT).await.err();
        let has_failed = error.is_some();
        attempts.push(Attempt { sent, ended: begin.elapsed(), error });

        if has_failed {
            sleep(RETRY_PAUSE).await;
        } else {
            stored += 1;
        }
        if stored == writers.values_each {
            return;
        }
        if !writers.pause.is_zero() {
            sleep(writers.pause).await;
        }
    }
}

async fn put(channel: &Channel, request: PutRequest, within: Duration) -> Result<(), String> {
    let mut client = KvClient::new(channel.clone());
    match timeout(within, client.put(request)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(status)) => Err(status.message().to_owned()),
        Err(_) => Err(format!("no answer within {within:?}")),
    }
}

impl Attempts {
    /// Returns the number of requests that failed or timed out.
    pub fn failed(&self) -> usize {
        self.all.iter().filter(|attempt| attempt.error.is_some()).count()
    }

    /// Returns the different reasons for which requests failed.
    pub fn errors(&self) -> BTreeSet<&str> {
        self.all.iter().filter_map(|attempt| attempt.error.as_deref()).collect()
    }

    /// Returns the number of writes that were acknowledged within a period.
    pub fn acknowledged(&self, period: &Range<Duration>) -> usize {
        self.acknowledgements(period).count()
    }

    /// Returns the longest part of a period in which no write was acknowledged.
    pub fn longest_gap(&self, period: &Range<Duration>) -> Duration {
        let mut times: Vec<_> = self.acknowledgements(period).chain([period.start, period.end]).collect();
        times.sort_unstable();
        times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
    }

    /// Returns the latencies of the requests that were sent within a period. A failed request counts as its whole
    /// timeout, so that a server gains nothing by refusing quickly.
    pub fn latencies(&self, period: &Range<Duration>) -> Times {
        let mut tally = Tally::default();
        for attempt in self.all.iter().filter(|attempt| period.contains(&attempt.sent)) {
            let latency = if attempt.error.is_some() { self.timeout } else { attempt.ended - attempt.sent };
            tally.answered(latency, 0);
        }
        Times::of(&tally, period.end - period.start)
    }

    fn acknowledgements(&self, period: &Range<Duration>) -> impl Iterator<Item = Duration> {
        let successes = self.all.iter().filter(|attempt| attempt.error.is_none());
        successes.map(|attempt| attempt.ended).filter(|ended| period.contains(ended))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attempt(sent_s: u64, ended_s: u64, error: Option<&str>) -> Attempt {
        let sent = Duration::from_secs(sent_s);
        let ended = Duration::from_secs(ended_s);
        Attempt { sent, ended, error: error.map(str::to_owned) }
    }

    fn seconds(period: Range<u64>) -> Range<Duration> {
        Duration::from_secs(period.start)..Duration::from_secs(period.end)
    }

    #[test]
    fn a_refused_write_ends_no_gap_and_counts_as_its_timeout() {
        let all = vec![attempt(2, 9, None), attempt(5, 5, Some("busy")), attempt(0, 1, None)];
        let attempts = Attempts { all, timeout: Duration::from_secs(10) };

        assert_eq!(attempts.failed(), 1);
        assert_eq!(attempts.errors(), BTreeSet::from(["busy"]));
        assert_eq!(attempts.acknowledged(&seconds(0..8)), 1);
        assert_eq!(attempts.longest_gap(&seconds(0..10)), Duration::from_secs(8));
        assert_eq!(attempts.longest_gap(&seconds(0..30)), Duration::from_secs(21));
        assert_eq!(attempts.latencies(&seconds(0..3)).max_us / 1_000_000, 7);
        assert_eq!(attempts.latencies(&seconds(3..6)).max_us / 1_000_000, 10);
    }
}
