//! The request data of one stream, from its arrival until the call reads it.
//!
//! Data leaves h2 at once, because h2 closes a connection that has many unread frames, and does not say how much memory
//! they take. Here it is contiguous and charged to the budget. The stream's window reopens only when the call asks for
//! more, so a call that waits holds one window at most. A call that has the memory for a large message gets a window for
//! all of it, which saves a round trip for each further window.
//!
//! Some proxies forward the frames of all streams in order. A closed window then also holds back the data of the calls
//! that have memory, and that the waiting call waits for. So if a connection stands still in that state, the waiting call
//! takes its whole message into the memory of waiting calls. If that has no room, it fails before the others time out.
//! The standstill is timed for the whole connection, so the next call that blocks it need not wait again.
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use h2::RecvStream;
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::own_frames::Announcements;
use crate::limits::budget::{BudgetPermit, SMALL_BYTES, Share, WaitingCharge};
use crate::limits::refusals::Exceeded;
use crate::limits::stall::StallTimer;

/// The window that a client assumes until it has the server's settings.
const DEFAULT_WINDOW: u64 = 65_535;
/// Keeps a window below the limit of HTTP/2, whatever the size of a message.
const WINDOW_MAX: usize = 1 << 29;
/// A sender may wait until a whole frame fits into its window.
const FRAME_BYTES: u64 = 16 << 10;

/// Why a stream ends before its response is complete.
pub(super) enum Aborted {
    /// The client has reset the stream, or the connection is closed.
    Gone,
    /// There is no memory for its unread data.
    Overflow,
    /// The client has stalled, or the response body has failed.
    Failed,
    /// The client has sent more than the window allows.
    WindowIgnored,
}

impl From<h2::Error> for Aborted {
    /// h2 enforces the default window until the client has acknowledged the settings.
    fn from(error: h2::Error) -> Aborted {
        let has_ignored_window = error.is_library() && error.reason() == Some(h2::Reason::FLOW_CONTROL_ERROR);
        if has_ignored_window { Aborted::WindowIgnored } else { Aborted::Gone }
    }
}

#[derive(Default)]
struct UnreadData {
    bytes: Vec<u8>,
    /// The size of the chunk that the call is working on.
    in_use: usize,
    has_ended: bool,
    /// Whether the call has dropped the body.
    is_unwanted: bool,
    reader: Option<Waker>,
    permit: Weak<BudgetPermit>,
    /// The size of a message that may arrive although it still waits for its memory.
    buffered_bytes: usize,
}

impl UnreadData {
    /// Returns how many more bytes the client may have in flight.
    fn room(&self, stream_window: usize) -> usize {
        let awaited = match (&self.reader, self.permit.upgrade()) {
            (Some(_), Some(permit)) => permit.awaited_bytes(),
            _ => self.buffered_bytes,
        };
        awaited.clamp(stream_window, WINDOW_MAX).saturating_sub(self.bytes.len() + self.in_use)
    }
}

/// Ties the window of a stream to the memory of its call.
pub(crate) struct StreamWindow(Arc<Mutex<UnreadData>>);

impl StreamWindow {
    pub(crate) fn follow(self, permit: &Arc<BudgetPermit>) {
        self.0.lock().permit = Arc::downgrade(permit);
    }
}

/// Feeds an [`InboundBody`], which must be read in the same task.
pub(super) struct Inbound<'a> {
    stream: RecvStream,
    data: Arc<Mutex<UnreadData>>,
    share: &'a Share,
    charge: WaitingCharge,
    announcements: &'a Announcements,
    /// The bytes that the client has sent, and that it may send, since the stream began.
    received: u64,
    granted: u64,
    /// The part of `received` for which the connection's window has reopened.
    released: u64,
    /// Runs while the window is closed.
    blocked: StallTimer,
}

/// The body of a request.
pub(crate) struct InboundBody {
    data: Arc<Mutex<UnreadData>>,
    /// What is left of the `content-length`, which h2 enforces.
    bytes_left: Option<u64>,
}

impl<'a> Inbound<'a> {
    pub(super) fn new(
        stream: RecvStream,
        length: Option<u64>,
        share: &'a Arc<Share>,
        announcements: &'a Announcements,
    ) -> (Inbound<'a>, InboundBody) {
        let body = InboundBody { data: Arc::default(), bytes_left: length };
        let inbound = Inbound {
            stream,
            data: body.data.clone(),
            share,
            charge: WaitingCharge::new(share.clone()),
            announcements,
            received: 0,
            released: 0,
            blocked: StallTimer::default(),
            granted: announcements.stream_window.into(),
        };
        (inbound, body)
    }

    /// Returns a function that says whether the client has ended its request. Until then, a reset ends `during`.
    pub(super) fn has_ended(&self) -> impl Fn() -> bool + Send + Sync + use<> {
        let data = self.data.clone();
        move || data.lock().has_ended
    }

    /// Receives data while `work` runs.
    pub(super) async fn during<T>(
        &mut self,
        mut work: Pin<&mut impl Future<Output = Result<T, Aborted>>>,
    ) -> Result<T, Aborted> {
        poll_fn(|context| {
            self.receive(context)?;
            let polled = work.as_mut().poll(context);
            if polled.is_pending() {
                self.end_standstill(context)?;
                self.account()?;
            }
            polled
        })
        .await
    }

    fn receive(&mut self, context: &mut Context<'_>) -> Result<(), Aborted> {
        let mut data = self.data.lock();
        while !data.has_ended
            && let Poll::Ready(next) = self.stream.poll_data(context)
        {
            let next = next.transpose()?;
            self.received += next.as_ref().map_or(0, Bytes::len) as u64;
            if self.received > self.granted.max(DEFAULT_WINDOW) {
                return Err(Aborted::WindowIgnored);
            }

            match next {
                None => data.has_ended = true,
                Some(_) if data.is_unwanted => {}
                Some(chunk) => {
                    if chunk.len() > SMALL_BYTES {
                        self.share.note_transfer();
                        let rest = data.buffered_bytes.saturating_sub(data.bytes.len());
                        data.bytes.reserve_exact(chunk.len().max(rest));
                    }
                    data.bytes.extend_from_slice(&chunk);
                }
            }

            // The task itself is about to poll its work.
            if let Some(reader) = data.reader.take().filter(|reader| !reader.will_wake(context.waker())) {
                reader.wake();
            }
        }
        Ok(())
    }

    fn end_standstill(&mut self, context: &mut Context<'_>) -> Result<(), Aborted> {
        if self.received + FRAME_BYTES <= self.granted {
            self.blocked.reset();
            return Ok(());
        }

        let mut data = self.data.lock();
        let wanted = data.permit.upgrade().map_or(0, |permit| permit.wanted_bytes.load(Ordering::Relaxed));
        if wanted <= data.buffered_bytes {
            return Ok(());
        }

        let mut was_quiet = false;
        while let Poll::Ready(quiet_s) = self.blocked.poll_second(context, self.share) {
            was_quiet = quiet_s > 0;
        }
        if !self.share.awaits_data() {
            return Ok(());
        }

        let now = Instant::now();
        let mut standstill = self.share.standstill.lock();
        if was_quiet {
            standstill.count_quiet_second(now);
        }

        if standstill.has_begun() && self.charge.could_hold(wanted) {
            data.buffered_bytes = wanted;
        } else if standstill.demands_way(now) {
            self.share
                .refuse(Exceeded::WaitingBytes, "large requests behind a proxy that forwards them in order");
            return Err(Aborted::Overflow);
        }
        Ok(())
    }

    fn account(&mut self) -> Result<(), Aborted> {
        let data = self.data.lock();
        if !data.has_ended {
            // This reopens only the connection's window.
            if self.received > self.released {
                self.stream.flow_control().release_capacity((self.received - self.released) as usize)?;
                self.released = self.received;
            }

            // Small updates would cost a frame for each message.
            let window = self.granted.saturating_sub(self.received);
            let wanted = self.received + data.room(self.announcements.stream_window as usize) as u64;
            if wanted > self.granted + window / 2 {
                self.announcements
                    .open_window(self.stream.stream_id().into(), (wanted - self.granted) as u32);
                self.granted = wanted;
                debug_assert!(self.granted - self.received <= WINDOW_MAX as u64, "h2 would reset the stream");
            }
        }

        debug_assert!(self.released <= self.received, "the window reopens only for data that has arrived");
        self.charge
            .set(data.bytes.capacity().max(data.buffered_bytes) + data.in_use)
            .map_err(|_| Aborted::Overflow)
    }
}

impl InboundBody {
    pub(crate) fn window(&self) -> StreamWindow {
        StreamWindow(self.data.clone())
    }
}

impl http_body::Body for InboundBody {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        let this = self.get_mut();
        let mut data = this.data.lock();
        let chunk = std::mem::take(&mut data.bytes);
        data.in_use = chunk.len();
        data.buffered_bytes = 0;

        if !chunk.is_empty() {
            this.bytes_left = this.bytes_left.map(|left| left.saturating_sub(chunk.len() as u64));
            Poll::Ready(Some(Ok(Frame::data(chunk.into()))))
        } else if data.has_ended {
            Poll::Ready(None)
        } else {
            data.reader = Some(context.waker().clone());
            Poll::Pending
        }
    }

    fn size_hint(&self) -> SizeHint {
        self.bytes_left.map(SizeHint::with_exact).unwrap_or_default()
    }
}

impl Drop for InboundBody {
    fn drop(&mut self) {
        let mut data = self.data.lock();
        data.bytes = Vec::new();
        data.in_use = 0;
        data.buffered_bytes = 0;
        data.reader = None;
        data.is_unwanted = true;
    }
}
