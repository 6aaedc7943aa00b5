//! The request data of one stream, from its arrival until the call reads it.
//!
//! Data leaves h2 at once, because h2 closes a connection that has many unread frames, and does not say how much memory
//! they take. Here it is contiguous and charged to the budget. The stream's window reopens only when the call asks for
//! more, so a call that waits holds one window at most.
use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use h2::RecvStream;
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;

use crate::limits::budget::{SMALL_BYTES, Share, WaitingCharge};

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
    /// Bytes that the call is done with, and for which the window has not reopened yet.
    consumed: usize,
    has_ended: bool,
    /// Whether the call has dropped the body.
    is_unwanted: bool,
    reader: Option<Waker>,
}

/// Feeds an [`InboundBody`], which must be read in the same task.
pub(super) struct Inbound<'a> {
    stream: RecvStream,
    data: Arc<Mutex<UnreadData>>,
    share: &'a Share,
    charge: WaitingCharge,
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
    ) -> (Inbound<'a>, InboundBody) {
        let body = InboundBody { data: Arc::default(), bytes_left: length };
        (Inbound { stream, data: body.data.clone(), share, charge: WaitingCharge::new(share.clone()) }, body)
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
            match next.transpose()? {
                None => data.has_ended = true,
                Some(chunk) if data.is_unwanted => data.consumed += chunk.len(),
                Some(chunk) => {
                    if chunk.len() > SMALL_BYTES {
                        self.share.note_transfer();
                        data.bytes.reserve_exact(chunk.len());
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

    fn account(&mut self) -> Result<(), Aborted> {
        let mut data = self.data.lock();
        if data.consumed > 0 && !data.has_ended {
            self.stream.flow_control().release_capacity(std::mem::take(&mut data.consumed))?;
        }
        self.charge.set(data.bytes.capacity() + data.in_use).map_err(|_| Aborted::Overflow)
    }
}

impl http_body::Body for InboundBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let this = self.get_mut();
        let mut data = this.data.lock();
        let chunk = std::mem::take(&mut data.bytes);
        data.consumed += std::mem::replace(&mut data.in_use, chunk.len());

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
        data.consumed += std::mem::take(&mut data.bytes).len() + std::mem::take(&mut data.in_use);
        data.is_unwanted = true;
    }
}
