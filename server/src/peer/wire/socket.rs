//! A peer socket that fails when the remote end has been silent for too long.
//!
//! The dialling side pings while it has calls, and the accepting side pings less often. Ping latency is a poor signal: on
//! a slow link, a ping queues behind large messages. Instead, any received bytes count as activity. TCP ACKs also count,
//! but only while this side has a send backlog, because the kernel sends ACKs even for a stopped process.
use std::io::{self, IoSlice};
use std::os::fd::{AsRawFd, RawFd};
use std::pin::Pin;
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep};
use tokio_util::sync::CancellationToken;

use super::Timing;
use super::error::DialError;
use super::packet_loss::{PacketLoss, SentPackets};

/// Limit on unsent bytes in the kernel (`TCP_NOTSENT_LOWAT`). A higher limit would delay heartbeats that are queued
/// behind a large message.
const UNSENT_BYTES_MAX: u32 = 32 << 10;
/// Upper limit for the round-trip time that is added to [`Timing::silence`].
const ROUND_TRIP_MAX: Duration = Duration::from_secs(10);
const CLOSED: &str = "connection closed by peer";
/// The first bytes of a TLS alert. No HTTP/2 connection begins with them.
const TLS_ALERT: [u8; 2] = [0x15, 0x03];

/// A connected socket, TCP or unix, with or without TLS.
pub(super) trait PeerStream: AsyncRead + AsyncWrite + AsRawFd + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + AsRawFd + Unpin + Send> PeerStream for S {}

impl AsRawFd for Box<dyn PeerStream> {
    fn as_raw_fd(&self) -> RawFd {
        (**self).as_raw_fd()
    }
}

/// Sets the socket options. Errors are ignored: the connection also works without them.
pub(super) fn configured(socket: TcpStream) -> Box<dyn PeerStream> {
    let _ = socket.set_nodelay(true);
    let _ = socket2::SockRef::from(&socket).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
    Box::new(socket)
}

/// Returns the cause of a connection's error, for the log.
pub(super) fn explain(error: &io::Error) -> String {
    if let Some(rustls::Error::AlertReceived(alert)) = error.get_ref().and_then(|inner| inner.downcast_ref())
    {
        return format!("the peer rejected this member's TLS handshake ({alert:?}); see the peer's log");
    }
    match error.kind() {
        io::ErrorKind::ConnectionRefused => "connection refused".to_owned(),
        io::ErrorKind::UnexpectedEof => CLOSED.to_owned(),
        _ => bramble_tls::explain(error),
    }
}

/// The state of a [`WatchedSocket`], accessible after hyper has taken ownership of the socket.
#[derive(Default)]
pub(super) struct SocketStatus {
    closed: OnceLock<String>,
    /// Cancelled when the first bytes arrive from the peer, or by `close`.
    ready_or_closed: CancellationToken,
    /// Cancelled when the connection is about to be closed. It then gets no further requests, but delivers responses.
    pub(super) retired: CancellationToken,
    calls: Mutex<Weak<OpenCalls>>,
    pub(super) loss: Mutex<PacketLoss>,
}

/// Shared by the outgoing calls of a connection.
pub(super) struct OpenCalls {
    since: Instant,
}

impl SocketStatus {
    /// Applies the shorter timeout for as long as the result lives.
    pub(super) fn begin_call(&self) -> Arc<OpenCalls> {
        let mut calls = self.calls.lock();
        let open = calls.upgrade().unwrap_or_else(|| Arc::new(OpenCalls { since: Instant::now() }));
        *calls = Arc::downgrade(&open);
        open
    }
    /// Makes all further reads and writes fail. The first reason is kept.
    pub(super) fn close(&self, reason: &str) {
        self.closed.get_or_init(|| reason.to_owned());
        self.ready_or_closed.cancel();
    }

    /// Returns why the connection was closed; `None` while it is open.
    pub(super) fn closed(&self) -> Option<&str> {
        self.closed.get().map(String::as_str)
    }

    /// Waits for the first bytes from the other side.
    pub(super) async fn established(&self) -> Result<(), DialError> {
        self.ready_or_closed.cancelled().await;
        self.closed().map_or(Ok(()), |reason| Err(DialError::Transport(reason.to_owned())))
    }
}

/// A plain or TLS stream with the silence timeout described in the module documentation.
pub(super) struct WatchedSocket<S> {
    stream: S,
    timing: Timing,
    status: Arc<SocketStatus>,
    has_read: bool,
    /// Whether this side has connected. Until the first bytes arrive, only the dialler's handshake timeout applies then: a
    /// handshake takes several round trips, and behind a proxy the kernel does not know how long those are.
    has_dialled: bool,
    /// The time of the last activity from the peer.
    last_activity: Instant,
    check: Pin<Box<Sleep>>,
}

impl<S: AsRawFd> WatchedSocket<S> {
    pub(super) fn accepted(stream: S, timing: Timing) -> WatchedSocket<S> {
        WatchedSocket {
            stream,
            timing,
            status: Arc::default(),
            has_read: false,
            has_dialled: false,
            last_activity: Instant::now(),
            check: Box::pin(sleep(timing.ping)),
        }
    }

    pub(super) fn dialled(stream: S, timing: Timing, status: Arc<SocketStatus>) -> WatchedSocket<S> {
        let mut socket = WatchedSocket::accepted(stream, timing);
        socket.status = status;
        socket.has_dialled = true;
        socket
    }

    /// Polls the stream, unless the connection is closed or has timed out.
    fn guarded<T>(
        &mut self,
        context: &mut Context<'_>,
        poll: impl FnOnce(&mut S, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if self.status.closed().is_none() {
            match poll(&mut self.stream, context) {
                Poll::Ready(result) => {
                    return Poll::Ready(result.inspect_err(|error| self.status.close(&explain(error))));
                }
                Poll::Pending => self.check_silence(context),
            }
        }
        self.status.closed().map_or(Poll::Pending, |reason| Poll::Ready(Err(io::Error::other(reason))))
    }

    /// Returns how long after the last activity one of the sides sends a ping.
    fn ping_delay(&self) -> Duration {
        let Timing { ping, .. } = self.timing;
        match self.status.calls.lock().upgrade() {
            Some(calls) => (calls.since - self.last_activity).clamp(ping, self.timing.idle_ping()),
            None if self.has_read => self.timing.idle_ping(),
            None => ping,
        }
    }

    fn check_silence(&mut self, context: &mut Context<'_>) {
        if self.has_dialled && !self.has_read {
            return;
        }

        let Timing { ping, silence } = self.timing;
        while self.check.as_mut().poll(context).is_ready() {
            let now = Instant::now();
            let tcp = TcpActivity::of(self.stream.as_raw_fd());
            self.status.loss.lock().record(tcp.sent);
            if let Some(active) = tcp.idle.and_then(|idle| now.checked_sub(idle)) {
                self.last_activity = self.last_activity.max(active);
            }

            let limit = self.ping_delay() + silence + tcp.round_trip.min(ROUND_TRIP_MAX);
            if now >= self.last_activity + limit {
                return self.status.close(&format!("connection timed out: nothing received for {limit:.1?}"));
            }
            // Check often enough to observe a send backlog before it drains.
            self.check.as_mut().reset((now + ping).min(self.last_activity + limit));
        }
    }
}

/// The kernel's `TCP_INFO` for a connection; empty for a unix socket.
#[derive(Default)]
struct TcpActivity {
    /// The time since the last packet that counts as activity.
    idle: Option<Duration>,
    /// The longest expected round-trip time, computed like TCP's retransmission timeout.
    round_trip: Duration,
    sent: SentPackets,
}

impl TcpActivity {
    #[allow(unsafe_code)]
    fn of(socket: RawFd) -> TcpActivity {
        let mut length = size_of::<libc::tcp_info>() as libc::socklen_t;
        // SAFETY: `tcp_info` is plain data, for which all zeros is a valid value. The kernel writes at most `length`
        // bytes into it. If the system call fails, the struct remains zeroed.
        let info = unsafe {
            let mut info: libc::tcp_info = std::mem::zeroed();
            libc::getsockopt(
                socket,
                libc::IPPROTO_TCP,
                libc::TCP_INFO,
                (&raw mut info).cast(),
                &raw mut length,
            );
            info
        };

        // Use the kernel's receive time, because a TLS record that arrives slowly cannot be read until it is complete.
        let data = (info.tcpi_bytes_received > 0).then_some(info.tcpi_last_data_recv);
        let has_backlog = info.tcpi_notsent_bytes > 0 && info.tcpi_unacked > 0;
        let idle_ms = data.into_iter().chain(has_backlog.then_some(info.tcpi_last_ack_recv)).min();
        TcpActivity {
            idle: idle_ms.map(|ms| Duration::from_millis(ms.into())),
            round_trip: Duration::from_micros(u64::from(info.tcpi_rtt) + 4 * u64::from(info.tcpi_rttvar)),
            sent: SentPackets {
                all: info.tcpi_data_segs_out,
                retransmitted: info.tcpi_total_retrans,
                needless: info.tcpi_dsack_dups,
            },
        }
    }
}

impl<S> Drop for WatchedSocket<S> {
    fn drop(&mut self) {
        self.status.close("connection closed");
    }
}

impl<S: AsyncRead + AsRawFd + Unpin> AsyncRead for WatchedSocket<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buffer.filled().len();
        std::task::ready!(
            this.guarded(context, |stream, context| Pin::new(stream).poll_read(context, buffer))
        )?;
        this.last_activity = Instant::now();

        match &buffer.filled()[before..] {
            [] if buffer.remaining() > 0 => this.status.close(CLOSED),
            _ if this.has_read => {}
            first if first.starts_with(&TLS_ALERT) => {
                this.status.close("the peer expects TLS; use https:// instead of http://");
            }
            _ => {
                this.has_read = true;
                this.status.ready_or_closed.cancel();
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + AsRawFd + Unpin> AsyncWrite for WatchedSocket<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().guarded(context, |stream, context| Pin::new(stream).poll_write(context, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut()
            .guarded(context, |stream, context| Pin::new(stream).poll_write_vectored(context, slices))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().guarded(context, |stream, context| Pin::new(stream).poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().guarded(context, |stream, context| Pin::new(stream).poll_shutdown(context))
    }
}
