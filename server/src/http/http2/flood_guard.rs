//! Limits the HTTP/2 traffic that h2 does not limit. [`super::client_stream`] reports every frame to the guard and
//! follows its decisions.
//!
//! **Pings.** A client may ping every `--grpc-keepalive-min-time` while it has a stream open, and every two hours
//! otherwise. A ping after a response (headers or data) is always allowed. After two early pings, the next one closes
//! the connection with GOAWAY `too_many_pings`. These are exactly grpc-go's rules, because its clients back off only
//! after this GOAWAY.
//!
//! **Rate limit.** Frames without content, such as settings, priorities and resets, cost a client almost nothing to send,
//! so they are rate-limited, and so are calls that are cancelled before they start. Headers and data frames earn credit
//! against this limit, in both directions, because clients acknowledge responses. A client that keeps flooding is
//! disconnected, because its backlog would keep the server busy for a long time.
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

use super::frames::{ACK, DATA, HEADERS, Head, PING};
use crate::limits::budget::Share;
use crate::limits::refusals::Exceeded;

/// Number of pings that may violate the minimum ping interval before the connection is closed.
const EARLY_PINGS_MAX: u32 = 2;
/// The minimum ping interval for a client without open streams.
const IDLE_PING_INTERVAL: Duration = Duration::from_secs(2 * 60 * 60);
/// The minimum ping interval if the setting is zero. This is gRPC's default, which etcd does not override in that case.
const DEFAULT_PING_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// The cost of a frame without content, which limits such frames to 20,000 per second.
const EMPTY_FRAME_COST: Duration = Duration::from_micros(50);
/// The rate limit credit that a client earns for each frame with headers or data.
const CONTENT_CREDIT: Duration = Duration::from_micros(100);
/// The cost of a call that is cancelled before it starts. With the credit for its frames, that allows about 6,000 per
/// second. A client that is short of CPU time cancels thousands in this way, when their deadlines pass together.
const CANCELLED_CALL_COST: Duration = Duration::from_micros(300);
/// The burst allowance: how far a client may run ahead of the rate limit.
const BURST: Duration = Duration::from_millis(250);
/// The debt at which a client is disconnected. It is generous because a well-behaved client may cancel thousands of RPCs at
/// once.
const DEBT_MAX: Duration = Duration::from_secs(10);

/// The ping and frame rate limits of one connection.
#[derive(Debug)]
pub(crate) struct FloodGuard {
    pings: Pings,
    pace: FrameRate,
    too_many_pings: bool,
    /// Whether the client has cancelled calls since it last had no debt.
    has_cancelled_calls: bool,
}

impl FloodGuard {
    /// `ping_interval_min` is the minimum ping interval for a client with open streams; zero = gRPC's default.
    pub(crate) fn new(ping_interval_min: Duration) -> FloodGuard {
        FloodGuard {
            pings: Pings::new(ping_interval_min),
            pace: FrameRate::default(),
            too_many_pings: false,
            has_cancelled_calls: false,
        }
    }

    /// Records a frame received from the client.
    pub(super) fn received(&mut self, head: Head, now: Instant, has_streams: impl FnOnce() -> bool) {
        self.pace.received(head.kind, now);
        if head.kind == PING && head.flags & ACK == 0 {
            self.too_many_pings |= self.pings.received(now, has_streams());
        }
    }

    /// Records calls that were cancelled before they started.
    pub(super) fn cancelled(&mut self, calls: u32, now: Instant) {
        self.pace.charge(CANCELLED_CALL_COST * calls, now);
        self.has_cancelled_calls |= calls > 0;
    }

    /// Records a frame sent by the server.
    pub(super) fn sent(&mut self, head: Head) {
        if matches!(head.kind, HEADERS | DATA) {
            self.pings.has_answer = true;
            self.pace.credit(CONTENT_CREDIT);
        }
    }

    /// Records that the socket has no more input for now.
    pub(super) fn paused(&mut self) {
        if !self.pace.debt.is_zero() {
            self.pace.paused_at.get_or_insert_with(Instant::now);
        }
    }

    /// Records that the socket has input.
    pub(super) fn resumed(&mut self) {
        if let Some(paused_at) = self.pace.paused_at.take() {
            self.pace.debt = self.pace.debt.saturating_sub(paused_at.elapsed());
        }
        self.has_cancelled_calls &= !self.pace.debt.is_zero();
    }

    /// If the connection must be closed, counts that and returns the GOAWAY debug data.
    pub(super) fn violation(&self, share: &Share) -> Option<&'static [u8]> {
        if self.too_many_pings {
            let interval = self.pings.interval_min;
            share.refuse(
                Exceeded::Pings,
                format_args!("one in {interval:?}, or in {IDLE_PING_INTERVAL:?} without a call"),
            );
            Some(b"too_many_pings")
        } else if self.pace.debt > DEBT_MAX {
            let exceeded = if self.has_cancelled_calls { Exceeded::Resets } else { Exceeded::Frames };
            share.refuse(
                exceeded,
                format_args!("as many as are allowed in {DEBT_MAX:?}, with too few pauses"),
            );
            Some(b"too_many_frames")
        } else {
            None
        }
    }

    /// Ready when the server may continue reading.
    pub(super) fn poll_turn(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.pace.poll(context)
    }
}

/// Tracks a client's ping rate.
#[derive(Debug)]
struct Pings {
    interval_min: Duration,
    last: Option<Instant>,
    /// Number of pings that violated the minimum ping interval.
    early: u32,
    /// The server has sent headers or data since the last ping.
    has_answer: bool,
}

impl Pings {
    fn new(interval_min: Duration) -> Pings {
        let interval_min = if interval_min.is_zero() { DEFAULT_PING_INTERVAL } else { interval_min };
        Pings { interval_min, last: None, early: 0, has_answer: false }
    }

    /// Records a ping. Returns whether it exceeds the limit.
    fn received(&mut self, now: Instant, has_streams: bool) -> bool {
        let last = self.last.replace(now);
        if std::mem::take(&mut self.has_answer) {
            self.early = 0;
            return false;
        }
        let interval_min = if has_streams { self.interval_min } else { IDLE_PING_INTERVAL };
        if last.is_some_and(|last| now < last + interval_min) {
            self.early += 1;
        }
        self.early > EARLY_PINGS_MAX
    }
}

/// Tracks a client's frame rate.
#[derive(Debug, Default)]
struct FrameRate {
    /// The time by which all frames received so far would have arrived, had they been sent at the permitted rate.
    paid_at: Option<Instant>,
    sleep: Option<Pin<Box<Sleep>>>,
    /// The cost of the frames, less their credit and the time in which the socket had no input. Other time does not count,
    /// because a slow machine never reaches the permitted rate.
    debt: Duration,
    /// Since when the socket has had no input, if there is a debt.
    paused_at: Option<Instant>,
}

impl FrameRate {
    fn received(&mut self, kind: u8, now: Instant) {
        match kind {
            HEADERS | DATA => self.credit(CONTENT_CREDIT),
            _ => self.charge(EMPTY_FRAME_COST, now),
        }
    }

    fn charge(&mut self, cost: Duration, now: Instant) {
        self.paid_at = Some(self.paid_at.unwrap_or(now).max(now) + cost);
        self.debt += cost;
    }

    fn credit(&mut self, amount: Duration) {
        self.paid_at = self.paid_at.and_then(|at| at.checked_sub(amount));
        self.debt = self.debt.saturating_sub(amount);
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if let Some(paid_at) = self.paid_at.filter(|paid_at| *paid_at > Instant::now() + BURST) {
            let sleep = self.sleep.get_or_insert_with(|| Box::pin(sleep_until(paid_at - BURST)));
            ready!(sleep.as_mut().poll(context));
        }
        self.sleep = None;
        Poll::Ready(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIN: Duration = Duration::from_secs(5);

    /// Pings this far apart, with a stream open or without; how many there are until one is too many.
    fn until_too_many(apart: Duration, has_streams: bool) -> Option<usize> {
        let mut pings = Pings::new(MIN);
        let begun = Instant::now();
        (0..100u32).position(|n| pings.received(begun + apart * n, has_streams))
    }

    #[tokio::test]
    async fn three_pings_too_soon_are_too_many() {
        let soon = Duration::from_secs(1);
        assert_eq!(until_too_many(soon, true), Some(3), "the first is never too soon");
        assert_eq!(until_too_many(MIN, true), None);
        assert_eq!(until_too_many(MIN, false), Some(3), "without a stream they are two hours apart");
        assert_eq!(until_too_many(IDLE_PING_INTERVAL, false), None);
        let mut unset = Pings::new(Duration::ZERO);
        let begun = Instant::now();
        assert!((0..4).any(|n| unset.received(begun + 10 * MIN * n, true)), "gRPC's own five minutes");
    }

    #[tokio::test]
    async fn a_ping_after_an_answer_is_always_allowed() {
        let mut pings = Pings::new(MIN);
        let now = Instant::now();
        for n in 0..100 {
            pings.has_answer = n % 3 == 2;
            assert!(!pings.received(now, true), "ping {n}");
        }
    }
}
