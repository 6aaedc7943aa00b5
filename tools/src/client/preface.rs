//! Exchanges the first bytes of the HTTP/2 prefaces before handing a connection to hyper.
//!
//! hyper considers a connection established once it has written its own preface. Only the server's response proves that
//! a member is listening and, with TLS 1.3, that it accepts the client certificate.
use std::io::{self, Cursor, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};

/// The HTTP/2 client connection preface.
const MAGIC: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The frame type of a server's first frame. The type byte follows the three-byte length.
const SETTINGS: u8 = 4;
/// The first bytes of a TLS alert record.
const TLS_ALERT: [u8; 2] = [21, 3];

/// A connected socket, with or without TLS.
pub(super) trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

/// The server's response to the client's preface.
pub(super) enum FirstBytes {
    Http2(Greeted),
    TlsAlert,
    /// Why a member does not serve.
    OutOfService(String),
    Other,
}

/// Sends the client's first bytes, and waits for the server's first bytes.
pub(super) async fn exchange(mut socket: Box<dyn Socket>) -> io::Result<FirstBytes> {
    // Ignore write errors and report only the read error: the server may have sent a TLS alert before closing the
    // connection.
    let _ = socket.write_all(MAGIC).await;
    let _ = socket.flush().await;
    let mut first = [0; 4];
    socket.read_exact(&mut first).await?;

    Ok(match first {
        [0, _, _, SETTINGS] => {
            FirstBytes::Http2(Greeted { socket, read: Cursor::new(first), sent: MAGIC.len() })
        }
        _ if first.starts_with(&TLS_ALERT) => FirstBytes::TlsAlert,
        _ if first == *b"HTTP" => {
            out_of_service(socket).await.map_or(FirstBytes::Other, FirstBytes::OutOfService)
        }
        _ => FirstBytes::Other,
    })
}

/// Reads the rest of an HTTP/1.1 response, and returns its text if it is a member's refusal.
async fn out_of_service(mut socket: Box<dyn Socket>) -> Option<String> {
    const HEAD: &[u8] = b"/1.1 503 Service Unavailable\r\nServer: bramble\r\n\r\n";
    const REASON_BYTES_MAX: u64 = 4096;

    // Another server may send less, and keep the connection open.
    for expected in HEAD {
        socket.read_u8().await.ok().filter(|byte| byte == expected)?;
    }
    let mut reason = String::new();
    socket.take(REASON_BYTES_MAX).read_to_string(&mut reason).await.ok()?;
    Some(reason)
}

/// Wraps a connection after [`exchange`] so that it appears unused to hyper.
pub(super) struct Greeted {
    socket: Box<dyn Socket>,
    /// The server's first bytes, which are replayed to the reader.
    read: Cursor<[u8; 4]>,
    /// The number of bytes to skip in upcoming writes because they were already sent.
    sent: usize,
}

impl AsyncRead for Greeted {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.read.position() < self.read.get_ref().len() as u64 {
            return Pin::new(&mut self.read).poll_read(cx, to);
        }
        Pin::new(&mut self.socket).poll_read(cx, to)
    }
}

impl AsyncWrite for Greeted {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.sent > 0 {
            let skipped = self.sent.min(bytes.len());
            self.sent -= skipped;
            return Poll::Ready(Ok(skipped));
        }
        Pin::new(&mut self.socket).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match parts.iter().find(|part| !part.is_empty()) {
            Some(first) if self.sent > 0 => self.poll_write(cx, first),
            _ => Pin::new(&mut self.socket).poll_write_vectored(cx, parts),
        }
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
