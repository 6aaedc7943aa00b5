//! Announces what h2 has no interface for: a stream limit that changes, and a window for each single stream.
//!
//! h2 is configured with limits that no client reaches. On their way out, its SETTINGS frames get the real values, and
//! its WINDOW_UPDATE frames for streams are replaced by those of [`super::inbound`], which also enforces the windows.
//! This relies only on the frame format of RFC 9113, not on how h2 orders its settings or divides its writes.
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::task::{Context, Poll, Waker, ready};

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::frames::{
    self, CONTINUATION, DATA, END_HEADERS, FramePart, HEAD_BYTES, HEADERS, Head, INITIAL_WINDOW_SIZE,
    MAX_CONCURRENT_STREAMS, PADDED, SETTING_BYTES, SETTINGS, WINDOW_UPDATE,
};

/// What a connection and its streams have to tell the client.
pub(super) struct Announcements {
    /// The initial window of a stream.
    pub(super) stream_window: u32,
    /// The value for the next SETTINGS frame.
    pub(super) stream_limit: AtomicU32,
    frames: Mutex<Vec<u8>>,
    has_frames: AtomicBool,
    is_window_ignored: AtomicBool,
    connection: AtomicWaker,
}

impl Announcements {
    pub(super) fn new(stream_window: u32) -> Announcements {
        Announcements {
            stream_window,
            stream_limit: AtomicU32::new(0),
            frames: Mutex::default(),
            has_frames: AtomicBool::new(false),
            is_window_ignored: AtomicBool::new(false),
            connection: AtomicWaker::new(),
        }
    }

    /// Names the task that polls the connection.
    pub(super) fn register(&self, waker: &Waker) {
        self.connection.register(waker);
    }

    /// Lets the client send so many more bytes on a stream.
    pub(super) fn open_window(&self, stream: u32, bytes: u32) {
        self.frames.lock().extend(frames::window_update(stream, bytes));
        self.has_frames.store(true, Ordering::Release);
        self.connection.wake();
    }

    /// Has the connection closed, because its client ignores flow control.
    pub(super) fn note_ignored_window(&self) {
        self.is_window_ignored.store(true, Ordering::Relaxed);
        self.connection.wake();
    }

    pub(super) fn take_ignored_window(&self) -> bool {
        self.is_window_ignored.swap(false, Ordering::Relaxed)
    }

    /// Returns the frame that the client gets in place of a whole frame of h2.
    fn replacement(&self, head: Head, payload: &[u8]) -> Vec<u8> {
        if head.kind == WINDOW_UPDATE {
            return Vec::new();
        }

        let own = [
            frames::setting(MAX_CONCURRENT_STREAMS, self.stream_limit.load(Ordering::Relaxed)),
            frames::setting(INITIAL_WINDOW_SIZE, self.stream_window),
        ];
        let mut settings = own.concat();
        let others =
            payload.chunks(SETTING_BYTES).filter(|entry| own.iter().all(|own| own[..2] != entry[..2]));
        settings.extend(others.flatten());
        head.with(&settings)
    }
}

fn is_replaced(head: Head) -> bool {
    match head.kind {
        SETTINGS => head.payload_bytes > 0,
        WINDOW_UPDATE => head.stream != 0,
        _ => false,
    }
}

/// Reopens windows by the padding of the client's DATA frames, which streams never see.
#[derive(Default)]
pub(super) struct Padding {
    /// The stream of a padded frame whose first byte, the length of the padding, comes next.
    stream: Option<u32>,
}

impl Padding {
    pub(super) fn received(&mut self, part: FramePart<'_>, announcements: &Announcements) {
        match part {
            FramePart::Head(head) => {
                self.stream = (head.kind == DATA && head.flags & PADDED != 0).then_some(head.stream);
            }
            FramePart::Payload(bytes) => {
                if let Some(stream) = self.stream.take() {
                    announcements.open_window(stream, 1 + u32::from(bytes[0]));
                }
            }
        }
    }
}

/// A position in h2's output.
#[derive(Clone, Copy, Default)]
struct OutputPosition {
    /// The bytes that remain of a frame that passes unchanged.
    frame_left: usize,
    /// Whether a CONTINUATION frame must follow.
    is_in_headers: bool,
}

impl OutputPosition {
    fn enter(&mut self, head: Head) {
        self.frame_left = HEAD_BYTES + head.payload_bytes;
        self.is_in_headers = matches!(head.kind, HEADERS | CONTINUATION) && head.flags & END_HEADERS == 0;
    }

    /// Advances by at most `limit` bytes, up to a frame that is replaced or whose head is cut off. Returns how far.
    fn pass(&mut self, slices: &[IoSlice<'_>], limit: usize) -> usize {
        let mut passed = 0;
        for slice in slices {
            let mut rest = &slice[..];
            while !rest.is_empty() && passed < limit {
                if self.frame_left == 0 {
                    match Head::at_start_of(rest) {
                        Some(head) if !is_replaced(head) => self.enter(head),
                        _ => return passed,
                    }
                }
                let step = self.frame_left.min(rest.len()).min(limit - passed);
                self.frame_left -= step;
                passed += step;
                rest = &rest[step..];
            }
        }
        passed
    }
}

/// A socket that writes the announcements.
pub(super) struct Announcing<S> {
    socket: S,
    announcements: Arc<Announcements>,
    position: OutputPosition,
    /// The beginning of a frame of h2 that cannot pass as it is.
    held: Vec<u8>,
    /// Bytes that precede any further ones of h2.
    unsent: Vec<u8>,
}

impl<S: AsyncWrite + Unpin> Announcing<S> {
    pub(super) fn new(socket: S, announcements: Arc<Announcements>) -> Announcing<S> {
        let position = OutputPosition::default();
        Announcing { socket, announcements, position, held: Vec::new(), unsent: Vec::new() }
    }

    /// Writes the own frames, if the output is between two frames of h2.
    fn poll_own(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let OutputPosition { frame_left, is_in_headers } = self.position;
        let Announcements { frames, has_frames, .. } = &*self.announcements;
        if frame_left == 0 && !is_in_headers && has_frames.load(Ordering::Acquire) {
            has_frames.store(false, Ordering::Release);
            self.unsent.extend(std::mem::take(&mut *frames.lock()));
        }

        while !self.unsent.is_empty() {
            match ready!(Pin::new(&mut self.socket).poll_write(context, &self.unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => drop(self.unsent.drain(..written)),
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Takes bytes of a frame that cannot pass as it is. Returns how many.
    fn hold(&mut self, bytes: &[u8]) -> usize {
        let payload_bytes = Head::at_start_of(&self.held).map_or(0, |head| head.payload_bytes);
        let taken = bytes.len().min(HEAD_BYTES + payload_bytes - self.held.len());
        self.held.extend(&bytes[..taken]);

        match Head::at_start_of(&self.held) {
            Some(head) if !is_replaced(head) => {
                self.position.enter(head);
                self.position.frame_left -= HEAD_BYTES;
                self.unsent.append(&mut self.held);
            }
            Some(head) if self.held.len() == HEAD_BYTES + head.payload_bytes => {
                let frame = std::mem::take(&mut self.held);
                self.unsent.extend(self.announcements.replacement(head, &frame[HEAD_BYTES..]));
            }
            Some(_) | None => {}
        }
        taken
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
        ready!(self.poll_own(context))?;
        let Some(first) = slices.iter().find(|slice| !slice.is_empty()) else { return Poll::Ready(Ok(0)) };

        let mut ahead = self.position;
        let unchanged = if self.held.is_empty() { ahead.pass(slices, usize::MAX) } else { 0 };
        let written = match unchanged {
            0 => return Poll::Ready(Ok(self.hold(first))),
            _ if unchanged == slices.iter().map(|slice| slice.len()).sum::<usize>() => {
                ready!(Pin::new(&mut self.socket).poll_write_vectored(context, slices))?
            }
            _ => {
                ready!(Pin::new(&mut self.socket).poll_write(context, &first[..unchanged.min(first.len())]))?
            }
        };

        if written == unchanged {
            self.position = ahead;
        } else {
            self.position.pass(slices, written);
        }
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_own(context))?;
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Announcing<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // h2 need not write when it has nothing to say, but it always reads.
        if let Poll::Ready(Err(error)) = self.poll_own(context) {
            return Poll::Ready(Err(error));
        }
        Pin::new(&mut self.socket).poll_read(context, buffer)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
        Head { payload_bytes: 0, kind, flags, stream }.with(payload)
    }

    /// Another version of h2 may order its settings and divide its writes in any way.
    #[tokio::test]
    async fn frames_are_replaced_however_they_are_written() {
        let other = frames::setting(5, 20_000);
        let of_h2 = [
            other,
            frames::setting(INITIAL_WINDOW_SIZE, 1 << 30),
            frames::setting(MAX_CONCURRENT_STREAMS, 99),
        ];
        let real =
            [frames::setting(MAX_CONCURRENT_STREAMS, 7), frames::setting(INITIAL_WINDOW_SIZE, 1000), other];
        let headers = [frame(HEADERS, 0, 1, b"ab"), frame(CONTINUATION, END_HEADERS, 1, b"cd")].concat();
        let rest =
            [frames::window_update(0, 5), frame(SETTINGS, 1, 0, b""), frame(DATA, 0, 1, &[SETTINGS; 20])]
                .concat();

        let before = [&frame(SETTINGS, 0, 0, &of_h2.concat())[..], &headers[..10]].concat();
        let after = [&headers[10..], &frames::window_update(1, 5), &rest].concat();
        let own = frames::window_update(3, 9);

        for piece in 1..=after.len() {
            let (near, mut far) = tokio::io::duplex(piece % 13 + 1);
            let announcements = Arc::new(Announcements::new(1000));
            announcements.stream_limit.store(7, Ordering::Relaxed);
            let mut socket = Announcing::new(near, announcements.clone());

            let write = async {
                for bytes in before.chunks(piece) {
                    socket.write_all(bytes).await?;
                }
                announcements.open_window(3, 9);
                for bytes in after.chunks(piece) {
                    socket.write_all(bytes).await?;
                }
                socket.flush().await?;
                socket.shutdown().await
            };
            let mut received = Vec::new();
            tokio::try_join!(write, far.read_to_end(&mut received)).expect("a pipe");

            let expected = [&frame(SETTINGS, 0, 0, &real.concat())[..], &headers, &own, &rest].concat();
            assert_eq!(received, expected, "in pieces of {piece}");
        }
    }
}
