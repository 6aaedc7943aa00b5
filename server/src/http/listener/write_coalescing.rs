//! Coalesces the writes that a connection makes during one poll of its task into a single system call.
//!
//! h2 writes every HTTP/2 response of more than a few bytes separately, and each write costs a system call, a packet
//! and a client wake-up. This module buffers responses while h2's task is polled, and writes them when the poll
//! ends:
//!
//! ```text
//!   streams ─► h2, polled ── writes ─► gathered ── end of the poll, or full ─► system
//! ```
//!
//! An upgraded connection, such as a WebSocket, writes to the socket directly.
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Size of the buffer: one full HTTP/2 frame and a few small ones. A write that does not fit is sent immediately,
/// together with the buffer.
const GATHERED_MAX: usize = 17 << 10;

/// A stream whose writes are coalesced.
pub(super) struct CoalescingStream<S>(Arc<Mutex<Inner<S>>>);

/// Polls the connection that writes to the stream, and flushes the buffer after each poll.
pub(super) struct Coalescer<S>(Arc<Mutex<Inner<S>>>);

struct Inner<S> {
    stream: S,
    gathered: Vec<u8>,
    /// Whether the connection is being polled.
    is_gathering: bool,
}

/// Wraps `stream` so that writes are buffered while the coalescer polls the connection.
pub(super) fn coalescing<S>(stream: S) -> (CoalescingStream<S>, Coalescer<S>) {
    let inner = Arc::new(Mutex::new(Inner { stream, gathered: Vec::new(), is_gathering: false }));
    (CoalescingStream(inner.clone()), Coalescer(inner))
}

impl<S: AsyncWrite + Unpin> Coalescer<S> {
    /// Polls a connection to completion.
    pub(super) async fn run<C: Future>(&self, mut connection: Pin<&mut C>) -> C::Output {
        poll_fn(|context| {
            self.0.lock().is_gathering = true;
            let polled = connection.as_mut().poll(context);
            let mut inner = self.0.lock();
            inner.is_gathering = false;
            // Any error is reported by the connection's next read or write. If the socket is not writable yet, this
            // task is woken when it becomes writable.
            let _ = inner.poll_flush(context);
            polled
        })
        .await
    }
}

impl<S: AsyncWrite + Unpin> Inner<S> {
    /// Writes the buffered data to the socket.
    fn poll_gathered(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut sent = 0;
        let written_all = loop {
            if sent == self.gathered.len() {
                break Poll::Ready(Ok(()));
            }
            match Pin::new(&mut self.stream).poll_write(context, &self.gathered[sent..]) {
                Poll::Ready(Ok(0)) => break Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(Ok(written)) => sent += written,
                Poll::Ready(Err(error)) => break Poll::Ready(Err(error)),
                Poll::Pending => break Poll::Pending,
            }
        };

        self.gathered.drain(..sent);
        if self.gathered.is_empty() {
            // An idle connection keeps no buffer.
            self.gathered = Vec::new();
        }
        written_all
    }

    fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_gathered(context))?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_write(&mut self, context: &mut Context<'_>, slices: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        let bytes: usize = slices.iter().map(|slice| slice.len()).sum();
        let fits = self.gathered.len() + bytes <= GATHERED_MAX;
        if self.is_gathering && fits {
            // More data is likely to follow, so allocate the full buffer once instead of growing it repeatedly.
            if self.gathered.len() + bytes > GATHERED_MAX / 8 {
                self.gathered.reserve_exact(GATHERED_MAX - self.gathered.len());
            }
            slices.iter().for_each(|slice| self.gathered.extend_from_slice(slice));
            return Poll::Ready(Ok(bytes));
        }

        while !self.gathered.is_empty() {
            let together = [&[IoSlice::new(&self.gathered)], slices].concat();
            let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(context, &together))?;
            let of_gathered = self.gathered.drain(..written.min(self.gathered.len())).len();
            if written > of_gathered || written == 0 {
                return Poll::Ready(Ok(written - of_gathered));
            }
        }
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for CoalescingStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CoalescingStream<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.0.lock().poll_write(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.0.lock().poll_write(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut inner = self.0.lock();
        // The buffer is flushed at the end of the poll.
        if inner.is_gathering { Poll::Ready(Ok(())) } else { inner.poll_flush(context) }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut inner = self.0.lock();
        ready!(inner.poll_gathered(context))?;
        Pin::new(&mut inner.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::Waker;

    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    /// What the client has been sent.
    fn arrived(client: &mut tokio::io::DuplexStream) -> usize {
        let mut bytes = vec![0; 1 << 20];
        let mut buffer = ReadBuf::new(&mut bytes);
        let _ = Pin::new(client).poll_read(&mut Context::from_waker(Waker::noop()), &mut buffer);
        buffer.filled().len()
    }

    #[tokio::test]
    async fn writes_of_one_poll_leave_at_its_end() {
        let (mut client, server) = duplex(1 << 20);
        let (mut stream, coalescer) = coalescing(server);
        let connection = async {
            for _ in 0..3 {
                stream.write_all(&[1; 1000]).await?;
                stream.flush().await?;
                assert_eq!(arrived(&mut client), 0, "the poll goes on");
            }
            stream.write_all(&[1; GATHERED_MAX]).await?;
            assert_eq!(arrived(&mut client), 3000 + GATHERED_MAX, "more than is gathered");
            stream.write_all(b"the end").await
        };

        coalescer.run(pin!(connection)).await.expect("written");
        assert_eq!(arrived(&mut client), 7);
        stream.write_all(b"taken over").await.expect("written");
        assert_eq!(arrived(&mut client), 10, "nobody polls the connection any more");
    }

    #[tokio::test]
    async fn a_client_that_takes_nothing_blocks_its_connection() {
        let (mut client, server) = duplex(100);
        let (mut stream, coalescer) = coalescing(server);
        let all: Vec<u8> = (0..40 * GATHERED_MAX).map(|at| (at % 251) as u8).collect();
        let sent = async {
            for piece in all.chunks(777) {
                stream.write_all(piece).await?;
                tokio::task::yield_now().await;
                assert!(stream.0.lock().gathered.len() <= GATHERED_MAX);
            }
            stream.shutdown().await
        };

        let mut received = Vec::new();
        let sent = pin!(sent);
        let (sent, read) = tokio::join!(coalescer.run(sent), client.read_to_end(&mut received));
        sent.and(read).expect("all of it");
        assert!(received == all, "in order, once");
    }
}
