//! Raises a connection's limit on streams by the number of its streams that may never end.
//!
//! The limit keeps a burst of calls waiting in the client, where they cost the member nothing. Behind keep-alives and
//! watches, they would wait there for ever.
//!
//! h2 cannot change this setting on an open connection. So h2 enforces only the total, and is asked to repeat its window
//! size. That entry of its SETTINGS frame is replaced on the way out. The first frame begins with the limit anyway.
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::frames::{self, FramePart, FrameReader, SETTING_BYTES, SETTINGS};

/// The limit changes only by at least this much.
const STEP: u32 = 32;

#[derive(Clone, Copy, Debug)]
pub(crate) struct StreamLimits {
    /// For calls that end by themselves.
    pub(crate) calls: u32,
    pub(crate) total: u32,
}

/// The limit that the client knows.
pub(super) struct StreamLimit {
    limits: StreamLimits,
    announced: u32,
    /// The value for the next SETTINGS frame; 0 once that is written.
    pending: Arc<AtomicU32>,
}

impl StreamLimit {
    pub(super) fn new<S>(limits: StreamLimits, socket: S) -> (StreamLimit, Announcing<S>) {
        let announced = limits.calls.min(limits.total);
        let pending = Arc::new(AtomicU32::new(announced));
        let socket = Announcing { socket, pending: pending.clone(), position: FramePosition::default() };
        (StreamLimit { limits, announced, pending }, socket)
    }

    /// Returns whether there is a new limit to write. `queue_settings` fails until the last frame is acknowledged.
    pub(super) fn follow(&mut self, open_streams: usize, queue_settings: impl FnOnce() -> bool) -> bool {
        let wanted = self.limits.calls.saturating_add(open_streams as u32).min(self.limits.total);
        let reaches_total = wanted == self.limits.total && wanted > self.announced;
        let is_changed = (reaches_total || wanted.abs_diff(self.announced) >= STEP) && queue_settings();
        if is_changed {
            self.announced = wanted;
            self.pending.store(wanted, Relaxed);
        }
        is_changed
    }
}

/// A socket that writes the pending limit into the next SETTINGS frame.
pub(super) struct Announcing<S> {
    socket: S,
    pending: Arc<AtomicU32>,
    position: FramePosition,
}

#[derive(Clone, Default)]
struct FramePosition {
    frames: FrameReader,
    /// The unwritten bytes of the first entry of a SETTINGS frame.
    entry_left: usize,
}

impl FramePosition {
    /// Returns the index of `byte` in that entry, if it belongs to it.
    fn advance(&mut self, byte: u8) -> Option<usize> {
        let index = (self.entry_left > 0).then(|| SETTING_BYTES - self.entry_left);
        self.entry_left = self.entry_left.saturating_sub(1);

        self.frames.read(&[byte], |part| {
            if matches!(part, FramePart::Head(head) if head.kind == SETTINGS && head.payload_bytes > 0) {
                self.entry_left = SETTING_BYTES;
            }
        });
        index
    }
}

impl<S: AsyncWrite + Unpin> Announcing<S> {
    fn poll_announce(
        &mut self,
        context: &mut Context<'_>,
        bytes: &[u8],
        limit: u32,
    ) -> Poll<io::Result<usize>> {
        let entry = frames::stream_limit_setting(limit);
        let mut ahead = self.position.clone();
        let changed: Vec<_> =
            bytes.iter().map(|byte| ahead.advance(*byte).map_or(*byte, |index| entry[index])).collect();

        let written = ready!(Pin::new(&mut self.socket).poll_write(context, &changed))?;
        for byte in &bytes[..written] {
            if self.position.advance(*byte) == Some(SETTING_BYTES - 1) {
                self.pending.store(0, Relaxed);
            }
        }
        Poll::Ready(Ok(written))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Announcing<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let limit @ 1.. = self.pending.load(Relaxed)
            && let Some(first) = slices.iter().find(|slice| !slice.is_empty())
        {
            return self.poll_announce(context, first, limit);
        }

        let written = ready!(Pin::new(&mut self.socket).poll_write_vectored(context, slices))?;
        let mut left = written;
        for slice in slices {
            let length = left.min(slice.len());
            self.position.frames.read(&slice[..length], |_| {});
            left -= length;
        }
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Announcing<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(context, buffer)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::time::Duration;

    use bytes::Bytes;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_real_client_learns_each_limit_even_if_writes_are_split() {
        let (near, far) = tokio::io::duplex(4);
        let (mut limit, socket) = StreamLimit::new(StreamLimits { calls: 100, total: 500 }, near);
        let server = h2::server::Builder::new().max_concurrent_streams(500).handshake::<_, Bytes>(socket);

        // The relay keeps both sides from blocking in a write.
        let (mut relayed, client_socket) = tokio::io::duplex(1 << 10);
        tokio::spawn(async move { tokio::io::copy_bidirectional(&mut { far }, &mut relayed).await });
        let (client, connection) = h2::client::handshake(client_socket).await.expect("connected");
        tokio::spawn(connection);
        let mut server = server.await.expect("accepted");

        for (open_streams, expected) in [(0, 100), (10, 100), (200, 300), (1000, 500), (0, 100)] {
            limit.follow(open_streams, || server.set_initial_window_size(65_535).is_ok());
            timeout(Duration::from_secs(1), poll_fn(|context| server.poll_closed(context)))
                .await
                .expect_err("it stays open");
            assert_eq!(client.current_max_send_streams(), expected);
        }
    }
}
