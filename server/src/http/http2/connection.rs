//! Serves an HTTP/2 connection with h2: its settings, its streams, keepalive pings and shutdown.
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use h2::server::{Builder, SendResponse};
use h2::{Ping, PingPong, Reason};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, Sleep, sleep};
use tokio_util::sync::CancellationToken;

use super::own_frames::{Announcements, Announcing};
use super::stream::{self, Handler, SEND_BUFFER};
use super::stream_limit::{StreamLimit, StreamLimits};
use super::turns::{InTurns, ReadTurn};
use crate::limits::refusals::Exceeded;

/// Maximum decompressed size of a request's headers, which is enough for the largest tokens.
const HEADER_LIST: u32 = 64 << 10;
/// The largest window that HTTP/2 allows. If calls that wait could fill the connection's window, the calls that they wait
/// for would never get their data. The budget bounds unread data instead.
const CONNECTION_WINDOW: u32 = i32::MAX as u32;
/// The window of a stream as h2 knows it. The real windows are those of [`super::inbound`].
const NOMINAL_WINDOW: u32 = 1 << 30;
/// The cancelled calls that h2 may hold until they are accepted.
const UNACCEPTED_RESETS_MAX: usize = 1024;

/// Settings for HTTP/2 connections.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Http2Settings {
    pub streams: StreamLimits,
    /// How many unread bytes a client may send on one stream, unless its call has memory for more.
    pub stream_window: u32,
    /// How often the server pings a connection; zero = never.
    pub ping_interval: Duration,
    /// Timeout for a ping acknowledgement.
    pub ping_timeout: Duration,
    /// The minimum interval between a client's pings.
    pub client_ping_interval_min: Duration,
}

impl Http2Settings {
    fn builder(&self) -> Builder {
        let mut builder = Builder::new();
        builder
            .max_concurrent_streams(self.streams.total)
            .initial_window_size(NOMINAL_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_send_buffer_size(SEND_BUFFER)
            .max_header_list_size(HEADER_LIST)
            // A turn ends long before this, and before h2's limit on unread frames, which follows the connection's window.
            .max_pending_accept_reset_streams(UNACCEPTED_RESETS_MAX)
            // h2 counts over the whole life of a connection, and includes data that crosses the response to an expired
            // call.
            .max_local_error_reset_streams(None);
        builder
    }
}

/// Serves a connection until it ends. After `stop`, it accepts no further streams.
pub(crate) async fn serve<S>(
    socket: S,
    settings: Http2Settings,
    handler: Arc<impl Handler>,
    stop: &CancellationToken,
) where
    S: AsyncRead + AsyncWrite + Unpin,
{
    match accept_streams(socket, settings, &handler, stop).await {
        Err(error) if error.is_library() => handler.share().refuse(Exceeded::Protocol, error),
        Err(error) => tracing::debug!(%error, "connection ended"),
        Ok(()) => {}
    }
}

async fn accept_streams<S>(
    socket: S,
    settings: Http2Settings,
    handler: &Arc<impl Handler>,
    stop: &CancellationToken,
) -> Result<(), h2::Error>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let announcements = Arc::new(Announcements::new(settings.stream_window));
    let mut stream_limit = StreamLimit::new(settings.streams, announcements.clone());
    let turn = ReadTurn::default();
    turn.begin();
    let socket =
        InTurns::new(Announcing::new(socket, announcements.clone()), turn.clone(), announcements.clone());
    let mut connection = Box::pin(settings.builder().handshake(socket)).await?;
    let mut keepalive = connection.ping_pong().and_then(|pings| Keepalive::new(pings, settings));
    let mut stopped = pin!(stop.cancelled().fuse());

    poll_fn(|context| {
        announcements.register(context.waker());
        if stopped.as_mut().poll(context).is_ready() {
            connection.graceful_shutdown();
        }
        if announcements.take_ignored_window() {
            handler
                .share()
                .refuse(Exceeded::Protocol, format_args!("a window of {} bytes", settings.stream_window));
            connection.abrupt_shutdown(Reason::FLOW_CONTROL_ERROR);
        }

        turn.begin();
        while let Poll::Ready(accepted) = connection.poll_accept(context) {
            let Some((request, mut respond)) = accepted.transpose()? else { return Poll::Ready(Ok(())) };
            if is_reset(&mut respond) {
                handler.share().cancelled_calls.fetch_add(1, Ordering::Relaxed);
            } else {
                // Boxed, because the runtime moves the future several times.
                tokio::spawn(Box::pin(stream::serve(
                    handler.clone(),
                    announcements.clone(),
                    request,
                    respond,
                )));
            }
        }

        // The size alternates, because h2 promises a frame only for a new one.
        let change_window =
            |change: u32| connection.set_initial_window_size(NOMINAL_WINDOW + change % 2).is_ok();
        if stream_limit.follow(handler.share().open_streams(), change_window) {
            context.waker().wake_by_ref();
        }

        if keepalive.as_mut().is_some_and(|keepalive| keepalive.has_timed_out(context, turn.has_read())) {
            let limit = format_args!("--grpc-keepalive-timeout={:?}", settings.ping_timeout);
            handler.share().refuse(Exceeded::StalledClient, limit);
            return Poll::Ready(Ok(()));
        }
        Poll::Pending
    })
    .await
}

fn is_reset(respond: &mut SendResponse<Bytes>) -> bool {
    respond.poll_reset(&mut Context::from_waker(Waker::noop())).is_ready()
}

/// Pings a client regularly. Anything that it sends counts as a response.
struct Keepalive {
    pings: PingPong,
    settings: Http2Settings,
    timer: Pin<Box<Sleep>>,
    awaits_response: bool,
}

impl Keepalive {
    fn new(pings: PingPong, settings: Http2Settings) -> Option<Keepalive> {
        let timer = (!settings.ping_interval.is_zero()).then(|| Box::pin(sleep(settings.ping_interval)))?;
        Some(Keepalive { pings, settings, timer, awaits_response: false })
    }

    fn has_timed_out(&mut self, context: &mut Context<'_>, has_read: bool) -> bool {
        if has_read && std::mem::take(&mut self.awaits_response) {
            self.timer.as_mut().reset(Instant::now() + self.settings.ping_interval);
        }

        while self.timer.as_mut().poll(context).is_ready() {
            if std::mem::replace(&mut self.awaits_response, true) {
                return true;
            }
            // h2 sends a ping only after the response to the previous one was taken.
            let _ = self.pings.poll_pong(context);
            let _ = self.pings.send_ping(Ping::opaque());
            self.timer.as_mut().reset(Instant::now() + self.settings.ping_timeout);
        }
        false
    }
}
