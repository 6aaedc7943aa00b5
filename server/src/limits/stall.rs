//! Detects a client that has stopped reading or sending while others wait for the memory that it holds.
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

use super::budget::Share;
use super::refusals::Exceeded;

/// Seconds without progress after which a client is stalled. They are counted one by one, so that a pause of this
/// process counts as one. On a congested link, TCP's retransmissions alone take several seconds.
pub(crate) const STALLED_AFTER_S: u32 = 8;
/// A message times out unless this much of it arrives within each [`PROGRESS_TIMEOUT`].
pub(crate) const PROGRESS_BYTES: usize = 16 << 10;
pub(crate) const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);
const SECOND: Duration = Duration::from_secs(1);

/// Times one wait for a client.
#[derive(Default)]
pub(crate) struct StallTimer(Option<RunningTimer>);

struct RunningTimer {
    next_check: Pin<Box<Sleep>>,
    transfers: u64,
    quiet_s: u32,
}

impl StallTimer {
    /// Ends the wait, because the client has made progress.
    pub(crate) fn reset(&mut self) {
        self.0 = None;
    }

    /// Ready, with the refusal counted, once the caller must give up on the client. Progress of the connection's other
    /// calls excuses it, because they may be what fills a slow link.
    pub(crate) fn poll(
        &mut self,
        context: &mut Context<'_>,
        share: &Share,
        holds_up_others: impl Fn() -> bool,
    ) -> Poll<()> {
        loop {
            if ready!(self.poll_second(context, share)) >= STALLED_AFTER_S && holds_up_others() {
                share.refuse(
                    Exceeded::StalledClient,
                    format_args!("{STALLED_AFTER_S} s while others wait for its memory"),
                );
                return Poll::Ready(());
            }
        }
    }

    /// Ready once a second, with the seconds for which the connection has made no progress.
    pub(crate) fn poll_second(&mut self, context: &mut Context<'_>, share: &Share) -> Poll<u32> {
        let start =
            || RunningTimer { next_check: Box::pin(sleep(SECOND)), transfers: share.transfers(), quiet_s: 0 };
        let timer = self.0.get_or_insert_with(start);
        ready!(timer.next_check.as_mut().poll(context));
        timer.next_check.as_mut().reset(Instant::now() + SECOND);

        let before = std::mem::replace(&mut timer.transfers, share.transfers());
        timer.quiet_s = if timer.transfers == before { timer.quiet_s + 1 } else { 0 };
        Poll::Ready(timer.quiet_s)
    }
}
