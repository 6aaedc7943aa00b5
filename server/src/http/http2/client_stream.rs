//! A client's byte stream, between the socket and h2 or hyper. All inspection happens in one pass:
//!
//! ```text
//! socket ─► first bytes in time ─► frames ─┬─► flood guard ─► continue, wait, or close with GOAWAY
//!                                          └─► authority: forbidden names corrected ─► h2
//! socket ◄─ GOAWAY between two frames ◄─ frames ◄──────────────────────────────────── h2
//! ```
//!
//! **First bytes.** Reads fail if the bytes that distinguish HTTP/2 from HTTP/1.1 miss a deadline. It is lifted once the
//! client has sent at least as many bytes as the HTTP/2 preface, or the server has responded.
//!
//! **Backpressure.** While a client is not reading its responses, the server reads at most [`READ_WHILE_BLOCKED_MAX`]
//! bytes from that client. Otherwise the client could request an unbounded number of responses without a body, which
//! HTTP/2 flow control does not limit. If others wait for the memory of such a client, its connection is closed.
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

use super::authority::AuthorityFilter;
use super::flood_guard::FloodGuard;
use super::frames::{FramePart, FrameReader, HEADERS, PREFACE, goaway};
use crate::http::connection_limits::SilentConnection;
use crate::limits::budget::Share;
use crate::limits::stall::StallTimer;

/// The HTTP/2 error code for a client that generates excessive load.
const ENHANCE_YOUR_CALM: u32 = 11;
/// How long the connection stays open after the GOAWAY. Closing it with unread input would make the kernel discard the
/// GOAWAY.
const LINGER: Duration = Duration::from_secs(1);
/// Maximum bytes read from a client that is not reading its responses.
const READ_WHILE_BLOCKED_MAX: usize = 64 << 10;
/// The read size while `:authority` values may still need rewriting.
const CHUNK_BYTES: usize = 4 << 10;

/// A client connection with a first-byte timeout, flood guard, authority filter and backpressure.
pub(crate) struct ClientStream<S> {
    stream: S,
    share: Arc<Share>,
    /// `Some` until the first bytes have arrived.
    first_bytes: Option<FirstBytes>,
    protocol: Protocol,
    incoming: FrameReader,
    last_stream: u32,
    /// `Some` while `:authority` may still need rewriting.
    authority: Option<AuthorityFilter>,
    /// Rewritten bytes. h2 has not yet read the bytes from offset `given` onward.
    corrected: Vec<u8>,
    given: usize,
    outgoing: FrameReader,
    guard: FloodGuard,
    end: End,
    /// Bytes read since writes to the socket began to block.
    read_while_blocked: Option<usize>,
    /// The read task, waiting for the socket to become writable again.
    reader: Option<Waker>,
    stall: StallTimer,
}

/// Tracks the timeout for the connection's first bytes.
struct FirstBytes {
    deadline: Pin<Box<Sleep>>,
    received: usize,
    _silent: SilentConnection,
}

/// The protocol that the client uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    /// The number of bytes of the HTTP/2 preface received so far.
    Preface(usize),
    Http2,
    Other,
}

impl Protocol {
    /// Consumes the next bytes, and returns any that follow the preface.
    fn read<'a>(&mut self, bytes: &'a [u8]) -> &'a [u8] {
        let Protocol::Preface(known) = *self else { return bytes };
        let (preface, rest) = bytes.split_at((PREFACE.len() - known).min(bytes.len()));
        let known_now = known + preface.len();
        *self = if &PREFACE[known..known_now] != preface {
            Protocol::Other
        } else if known_now == PREFACE.len() {
            Protocol::Http2
        } else {
            Protocol::Preface(known_now)
        };
        rest
    }
}

/// The stages of closing a connection that the flood guard has rejected.
enum End {
    Open,
    /// The GOAWAY bytes that remain to be written. The GOAWAY can start only at a frame boundary.
    Goaway(Vec<u8>),
    /// The GOAWAY has been written. Further input is read and discarded.
    Linger(Pin<Box<Sleep>>),
}

impl<S> ClientStream<S> {
    /// Wraps a connection whose first bytes must arrive within `timeout`. Until they arrive, the connection counts as
    /// `silent`.
    pub(crate) fn new(
        stream: S,
        guard: FloodGuard,
        share: Arc<Share>,
        timeout: Duration,
        silent: SilentConnection,
    ) -> ClientStream<S> {
        ClientStream {
            stream,
            share,
            first_bytes: Some(FirstBytes {
                deadline: Box::pin(sleep(timeout)),
                received: 0,
                _silent: silent,
            }),
            protocol: Protocol::Preface(0),
            incoming: FrameReader::default(),
            last_stream: 0,
            authority: Some(AuthorityFilter::default()),
            corrected: Vec::new(),
            given: 0,
            outgoing: FrameReader::default(),
            guard,
            end: End::Open,
            read_while_blocked: None,
            reader: None,
            stall: StallTimer::default(),
        }
    }

    /// Inspects bytes received from the client. While `:authority` may still need rewriting, the bytes that h2 may
    /// read are written to `corrected`.
    fn received(&mut self, bytes: &[u8]) {
        if let Some(read) = &mut self.read_while_blocked {
            *read += bytes.len();
        }

        let rest = self.protocol.read(bytes);
        let corrects = self.authority.is_some();
        if corrects {
            self.corrected.extend(&bytes[..bytes.len() - rest.len()]);
        }

        if self.protocol != Protocol::Http2 {
            if self.protocol == Protocol::Other && self.authority.take().is_some() {
                self.corrected.extend(rest);
            }
            return;
        }

        let now = Instant::now();
        self.guard.cancelled(self.share.cancelled_calls.swap(0, Ordering::Relaxed), now);
        self.incoming.read(rest, |part| {
            if let FramePart::Head(head) = part {
                self.guard.received(head, now, || self.share.open_calls() > 0);
                if head.kind == HEADERS {
                    self.last_stream = self.last_stream.max(head.stream);
                }
            }

            match self.authority.as_mut().map(|filter| filter.take(part, &mut self.corrected)) {
                Some(true) => {}
                Some(false) => self.authority = None,
                None if corrects => part.write(&mut self.corrected),
                None => {}
            }
        });

        if corrects && self.authority.is_none() {
            // h2 reads the rest of this frame header from the socket.
            self.corrected.extend(self.incoming.partial_head());
        }

        if matches!(self.end, End::Open)
            && let Some(why) = self.guard.violation(&self.share)
        {
            self.end = End::Goaway(goaway(self.last_stream, ENHANCE_YOUR_CALM, why));
        }
    }

    /// Handles EOF: passes an incomplete frame on for h2 to reject.
    fn received_end(&mut self) {
        if let Some(filter) = self.authority.take() {
            filter.finish(&mut self.corrected);
            self.corrected.extend(self.incoming.partial_head());
        }
    }

    /// Inspects bytes that were written to the socket.
    fn sent<'a>(&mut self, pieces: impl Iterator<Item = &'a [u8]>, mut bytes: usize) {
        if self.protocol != Protocol::Http2 {
            return;
        }

        for piece in pieces {
            let piece = &piece[..bytes.min(piece.len())];
            bytes -= piece.len();
            self.outgoing.read(piece, |part| {
                if let FramePart::Head(head) = part {
                    self.guard.sent(head);
                }
            });
        }
    }

    /// Records whether writes to the socket are blocked, and fails a write whose client has stalled.
    fn after_write(
        &mut self,
        context: &mut Context<'_>,
        written: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if written.is_pending() {
            self.read_while_blocked.get_or_insert(0);
            let stalled = self.stall.poll(context, &self.share, || self.share.holds_up_others());
            return stalled.map(|()| Err(io::ErrorKind::TimedOut.into()));
        }

        if self.read_while_blocked.take().is_some() {
            self.share.note_transfer();
            self.stall.reset();
        }
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
        written
    }

    /// Parks the task until a write makes progress.
    fn wait_for_write<T>(&mut self, context: &Context<'_>) -> Poll<T> {
        self.reader = Some(context.waker().clone());
        Poll::Pending
    }
}

impl<S: AsyncRead + Unpin> ClientStream<S> {
    /// Waits for the first bytes, and returns whether they are HTTP/2's preface. They can still be read afterwards.
    pub(crate) async fn is_http2(&mut self) -> io::Result<bool> {
        while matches!(self.protocol, Protocol::Preface(_)) && self.authority.is_some() {
            std::future::poll_fn(|context| self.poll_chunk(context)).await?;
        }
        Ok(self.protocol == Protocol::Http2)
    }

    /// Reads from the socket into `corrected`.
    fn poll_chunk(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut chunk = [0; CHUNK_BYTES];
        let mut chunk = ReadBuf::new(&mut chunk);
        ready!(self.poll_socket(context, &mut chunk))?;
        match chunk.filled() {
            [] => self.received_end(),
            bytes => self.received(bytes),
        }
        Poll::Ready(Ok(()))
    }

    /// Reads from the socket once backpressure and the flood guard permit it.
    fn poll_socket(&mut self, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.read_while_blocked.is_some_and(|read| read >= READ_WHILE_BLOCKED_MAX) {
            return self.wait_for_write(context);
        }

        ready!(self.guard.poll_turn(context));
        let before = buffer.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(context, buffer);
        if polled.is_ready() {
            self.guard.resumed();
        } else if tokio::task::coop::has_budget_remaining() {
            // Without a budget, the runtime makes the read wait although there may be input.
            self.guard.paused();
        }

        let Some(first_bytes) = &mut self.first_bytes else { return polled };
        first_bytes.received += buffer.filled().len() - before;
        if first_bytes.received >= PREFACE.len() {
            self.first_bytes = None;
        } else if polled.is_pending() && first_bytes.deadline.as_mut().poll(context).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        polled
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> ClientStream<S> {
    /// Writes as much of the GOAWAY as the socket accepts. Ready when all of it is written.
    fn poll_goaway(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let End::Goaway(rest) = &mut self.end {
            while !rest.is_empty() {
                let written = ready!(Pin::new(&mut self.stream).poll_write(context, rest))?;
                rest.drain(..written);
            }
            self.end = End::Linger(Box::pin(sleep(LINGER)));
            ready!(Pin::new(&mut self.stream).poll_flush(context))?;
            // Errors are ignored, because the client may already have disconnected.
            let _ = ready!(Pin::new(&mut self.stream).poll_shutdown(context));
        }
        Poll::Ready(Ok(()))
    }

    /// Reports EOF to h2 when the client disconnects or [`LINGER`] has passed.
    fn poll_linger(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let End::Linger(until) = &mut self.end {
            let mut ignored = [0; CHUNK_BYTES];
            while until.as_mut().poll(context).is_pending() {
                let mut ignored = ReadBuf::new(&mut ignored);
                ready!(Pin::new(&mut self.stream).poll_read(context, &mut ignored))?;
                if ignored.filled().is_empty() {
                    break;
                }
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for ClientStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if matches!(this.end, End::Goaway(_)) {
            if !this.outgoing.is_between() {
                // The current outgoing frame must be completed before the GOAWAY is sent.
                return this.wait_for_write(context);
            }
            ready!(this.poll_goaway(context))?;
        }

        if matches!(this.end, End::Linger(_)) {
            return this.poll_linger(context);
        }

        loop {
            let ready = &this.corrected[this.given..];
            if !ready.is_empty() {
                let bytes = ready.len().min(buffer.remaining());
                buffer.put_slice(&ready[..bytes]);
                this.given += bytes;
                return Poll::Ready(Ok(()));
            }

            this.corrected = Vec::new();
            this.given = 0;
            if this.authority.is_none() {
                let before = buffer.filled().len();
                let polled = this.poll_socket(context, buffer);
                this.received(&buffer.filled()[before..]);
                return polled;
            }
            ready!(this.poll_chunk(context))?;
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for ClientStream<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        this.first_bytes = None;
        let bytes = match &this.end {
            End::Open => bytes,
            End::Goaway(_) if !this.outgoing.is_between() => &bytes[..this.outgoing.bytes_to_end(bytes)],
            End::Goaway(_) => {
                ready!(this.poll_goaway(context))?;
                return Poll::Ready(Ok(bytes.len()));
            }
            // The client ignores all data after a GOAWAY that closes the connection.
            End::Linger(_) => return Poll::Ready(Ok(bytes.len())),
        };

        let written = Pin::new(&mut this.stream).poll_write(context, bytes);
        if let Poll::Ready(Ok(written)) = written {
            this.sent(std::iter::once(bytes), written);
        }
        this.after_write(context, written)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if !matches!(this.end, End::Open) {
            let first = slices.iter().find(|slice| !slice.is_empty());
            return Pin::new(this).poll_write(context, first.map_or(&[], |slice| slice));
        }

        this.first_bytes = None;
        let written = Pin::new(&mut this.stream).poll_write_vectored(context, slices);
        if let Poll::Ready(Ok(written)) = written {
            this.sent(slices.iter().map(|slice| &**slice), written);
        }
        this.after_write(context, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests;
