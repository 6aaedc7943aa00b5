//! Limits how much of a connection h2 reads before the tasks of its streams, and other connections, get a turn.
//!
//! h2 reads until the socket is empty, and queues each frame at a cost of about 250 bytes that it never frees. One read can
//! bring a thousand lease renewals.
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::frames::{FramePart, FrameReader, PREFACE};
use super::own_frames::{Announcements, Padding};

/// The length of a turn. Each frame counts as its size plus [`FRAME_COST`], so a turn has about 128 small frames.
const TURN_BYTES: usize = 64 << 10;
const FRAME_COST: usize = 512;
/// A turn can end after each this many bytes.
const STEP_BYTES: usize = 1 << 10;

/// What is left of the current turn.
#[derive(Clone, Default)]
pub(super) struct ReadTurn(Arc<AtomicUsize>);

impl ReadTurn {
    /// Starts the next turn. Call it whenever the connection's task is polled.
    pub(super) fn begin(&self) {
        self.0.store(TURN_BYTES, Ordering::Relaxed);
    }

    pub(super) fn has_read(&self) -> bool {
        self.0.load(Ordering::Relaxed) < TURN_BYTES
    }
}

/// An HTTP/2 connection that is read in turns.
pub(super) struct InTurns<S> {
    stream: S,
    turn: ReadTurn,
    preface_left: usize,
    frames: FrameReader,
    padding: Padding,
    announcements: Arc<Announcements>,
    /// Bytes that were read from `stream` but did not fit into their turn.
    held: Bytes,
}

impl<S> InTurns<S> {
    pub(super) fn new(stream: S, turn: ReadTurn, announcements: Arc<Announcements>) -> InTurns<S> {
        InTurns {
            stream,
            turn,
            preface_left: PREFACE.len(),
            frames: FrameReader::default(),
            padding: Padding::default(),
            announcements,
            held: Bytes::new(),
        }
    }

    /// Charges the beginning of `bytes` to the turn, and returns its length.
    fn charge(&mut self, bytes: &[u8]) -> usize {
        let mut length = self.preface_left.min(bytes.len());
        self.preface_left -= length;

        let mut left = self.turn.0.load(Ordering::Relaxed);
        for step in bytes[length..].chunks(STEP_BYTES) {
            let mut frames = 0;
            self.frames.read(step, |part| {
                frames += usize::from(matches!(part, FramePart::Head(_)));
                self.padding.received(part, &self.announcements);
            });
            length += step.len();
            left = left.saturating_sub(step.len() + frames * FRAME_COST);
            if left == 0 {
                break;
            }
        }
        self.turn.0.store(left, Ordering::Relaxed);
        length
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for InTurns<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.turn.0.load(Ordering::Relaxed) == 0 {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }

        let mut held = std::mem::take(&mut this.held);
        if !held.is_empty() {
            let length = this.charge(&held[..held.len().min(buffer.remaining())]);
            buffer.put_slice(&held[..length]);
            held.advance(length);
            this.held = held;
            return Poll::Ready(Ok(()));
        }

        let before = buffer.filled().len();
        ready!(Pin::new(&mut this.stream).poll_read(context, buffer))?;
        let end = before + this.charge(&buffer.filled()[before..]);
        this.held = Bytes::copy_from_slice(&buffer.filled()[end..]);
        buffer.set_filled(end);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for InTurns<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::io::AsyncReadExt;

    use super::*;

    #[test]
    fn many_frames_take_many_turns_and_arrive_unchanged() {
        for (frames, expected) in [(100, 1), (2000, 10)] {
            let mut sent = PREFACE.to_vec();
            sent.extend((0..frames).flat_map(|number: u32| [0, 0, 1, 0, 0, 0, 0, 0, 5, number as u8]));
            let turn = ReadTurn::default();
            let mut stream = InTurns::new(&sent[..], turn.clone(), Arc::new(Announcements::new(0)));

            let mut received = Vec::with_capacity(1 << 20);
            let mut turns = 0;
            while received.len() < sent.len() {
                turn.begin();
                turns += 1;
                stream.read_to_end(&mut received).now_or_never();
            }
            assert_eq!((turns, received), (expected, sent));
        }
    }
}
