//! Checks and decompresses request messages before they reach the decoder.
//!
//! - If a message exceeds the size limit, the body fails with gRPC's standard error before any of the message is
//!   buffered. tonic also has a limit, but returns a different status code and error message.
//! - A compressed message (`grpc-encoding: gzip`, which etcd's server also supports) is decompressed here, up to the
//!   same limit. The decoder therefore sees only uncompressed messages, and errors use gRPC's standard wording.
//!   Decompression periodically yields to other tasks, because expanding 2 KiB to as much as 2 MiB takes milliseconds.
//! - A message's size is charged to the connection's share of the memory budget before its body is read. Until
//!   there is memory, flow control keeps the body in the client; then it lets the client send all of it at once.
//!   [`PROGRESS_TIMEOUT`] limits the wait for more of a partly received message, and for the single message of a
//!   unary RPC.
//! - A unary RPC needs one message. Like gRPC's Go implementation, the server ignores anything after that message.
//!   Clients send the end-of-stream marker together with the message, so the server waits for it only for
//!   [`END_TIMEOUT`].
use std::io::Read;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::BoxError;
use bytes::buf::Reader;
use bytes::{Buf, Bytes, BytesMut};
use flate2::bufread::MultiGzDecoder;
use futures_util::future::BoxFuture;
use http_body::{Frame, SizeHint};
use tokio::time::{Sleep, sleep};
use tonic::Status;

use super::framing::{COMPRESSED, MessageReader, PLAIN, PREFIX_BYTES, Prefix, Step, framed, torn};
use super::status;
use crate::error::{NotNow, Unknown};
use crate::limits::budget::{BudgetPermit, Kind, Loan};
use crate::limits::refusals::Exceeded;
use crate::limits::stall::{PROGRESS_BYTES, PROGRESS_TIMEOUT, StallTimer};
use crate::metrics::{CallMeter, MethodId};
use crate::trace;

/// Number of bytes decompressed before yielding to other tasks.
const DECOMPRESSION_STEP_BYTES: usize = 16 << 10;
/// The highest compression ratio of gzip.
const GZIP_RATIO_MAX: usize = 1032;
/// How long the server waits for the end of a unary request after receiving its message.
const END_TIMEOUT: Duration = Duration::from_secs(5);

/// The limits for the messages of a request.
pub(super) struct Terms {
    /// Maximum message size in bytes.
    pub(super) message_bytes_max: usize,
    /// Whether messages may be compressed.
    pub(super) is_gzip: bool,
    /// Whether the request is a stream, with any number of messages at any time. A unary RPC has one message.
    pub(super) is_stream: bool,
    /// The permit to which the message bytes are charged.
    pub(super) permit: Option<Arc<BudgetPermit>>,
    /// The meter that counts the messages for `/metrics`.
    pub(super) meter: Option<(Arc<CallMeter>, MethodId)>,
}

/// A request body that enforces the limits on its messages and decompresses them.
pub(super) struct RequestBody<B> {
    body: B,
    messages: Messages,
    /// Bytes that have been received but not read yet.
    piece: Bytes,
    decompression: Option<Decompression>,
    timeout: Option<Pin<Box<Sleep>>>,
    /// Bytes received since the timeout was last restarted for progress.
    progress_bytes: usize,
    stall: StallTimer,
    /// The beginning of a message, which the decoder must not see before its memory is reserved.
    held: Option<Received>,
}

impl<B> RequestBody<B> {
    pub(super) fn new(body: B, terms: Terms) -> RequestBody<B> {
        RequestBody {
            body,
            messages: Messages::new(terms),
            piece: Bytes::new(),
            decompression: None,
            timeout: None,
            progress_bytes: 0,
            stall: StallTimer::default(),
            held: None,
        }
    }

    fn receive(&mut self, piece: Bytes) {
        self.stall.reset();
        if let Some(permit) = &self.messages.terms.permit {
            permit.await_bytes(0);
        }
        self.progress_bytes += piece.len();
        if self.progress_bytes >= PROGRESS_BYTES {
            self.progress_bytes = 0;
            self.timeout = None;
        }
        self.piece = piece;
    }

    /// Called while the call is waiting for input. Returns whether the wait has timed out.
    fn is_overdue(&mut self, context: &mut Context<'_>) -> bool {
        let Some(time) = self.messages.timeout() else {
            self.timeout = None;
            return false;
        };
        let timeout = self.timeout.get_or_insert_with(|| Box::pin(sleep(time)));
        let has_timed_out = timeout.as_mut().poll(context).is_ready();
        let Some(permit) = self.messages.terms.permit.as_ref().filter(|_| !self.messages.is_complete())
        else {
            return has_timed_out;
        };

        if has_timed_out {
            permit.share().refuse(
                Exceeded::StalledClient,
                format_args!("{PROGRESS_TIMEOUT:?} without progress in a message"),
            );
        }
        has_timed_out || self.stall.poll(context, permit.share(), || permit.holds_up_others()).is_ready()
    }

    /// Returns the next received bytes for the decoder. Ready with `None` when there are none.
    fn poll_received(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        loop {
            if self.messages.reserving.is_some() {
                // The client is not at fault for this wait.
                self.timeout = None;
                ready!(self.messages.poll_memory(context));
            }
            match self.held.take() {
                Some(Received::Plain(bytes)) => return Poll::Ready(Ok(Some(bytes))),
                Some(Received::Compressed(bytes)) => self.decompression = Some(Decompression::new(bytes)),
                None => {}
            }

            if let Some(decompression) = &mut self.decompression {
                let is_whole = decompression.step(self.messages.terms.message_bytes_max)?;
                self.messages.check_could_fit(decompression.plain.len())?;
                if !is_whole {
                    context.waker().wake_by_ref();
                    return Poll::Pending;
                }
                let plain = framed(&decompression.plain);
                self.decompression = None;
                self.messages.shrink_memory(plain.len());
                return Poll::Ready(Ok(Some(plain)));
            }

            let whole = self.messages.whole;
            self.held = self.messages.next(&mut self.piece)?;
            if self.messages.whole != whole {
                // Restart the timeout for the next message.
                self.timeout = None;
                if !self.messages.terms.is_stream {
                    trace::restart();
                }
            }
            if self.held.is_none() && self.messages.reserving.is_none() {
                return Poll::Ready(Ok(None));
            }
        }
    }
}

impl<B> http_body::Body for RequestBody<B>
where
    B: http_body::Body<Data = Bytes> + Unpin,
    B::Error: Into<BoxError>,
{
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        loop {
            if let Some(bytes) = ready!(this.poll_received(context))? {
                return Poll::Ready(Some(Ok(Frame::data(bytes))));
            }

            if let Some(permit) = &this.messages.terms.permit {
                permit.await_bytes(this.messages.reader.message_left());
            }
            let is_complete = this.messages.is_complete();
            let polled = Pin::new(&mut this.body).poll_frame(context);
            let polled = polled.map_err(|error| Status::from_error(error.into()))?;
            let is_useless = match &polled {
                Poll::Pending => true,
                Poll::Ready(frame) => is_complete && frame.as_ref().is_some_and(Frame::is_data),
            };

            if is_useless && this.is_overdue(context) {
                return Poll::Ready(if is_complete {
                    None
                } else {
                    Some(Err(status::of(Unknown::TimedOut)))
                });
            }

            let Some(frame) = ready!(polled) else {
                // The decoder has not seen the partial prefix, and would treat this as a clean end of stream.
                let is_torn = this.messages.reader.is_in_prefix();
                return Poll::Ready(is_torn.then(|| Err(torn())));
            };

            match frame.into_data() {
                Ok(_) if is_complete => {}
                Ok(piece) => this.receive(piece),
                Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.piece.is_empty()
            && self.held.is_none()
            && self.decompression.is_none()
            && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::default()
    }
}

/// A chunk of received message data.
#[derive(Debug)]
enum Received {
    /// Bytes for the decoder.
    Plain(Bytes),
    /// A whole compressed message without its prefix.
    Compressed(Bytes),
}

/// Reads the messages of a request, which arrive in chunks.
struct Messages {
    terms: Terms,
    reader: MessageReader,
    /// The received bytes of the current message, if it is compressed.
    compressed: Option<BytesMut>,
    /// Number of complete messages received.
    whole: u64,
    /// Bytes charged to the permit for the last message.
    counted: usize,
    /// Set while the last message waits for its memory.
    reserving: Option<BoxFuture<'static, Loan>>,
}

impl Messages {
    fn new(terms: Terms) -> Messages {
        Messages {
            terms,
            reader: MessageReader::default(),
            compressed: None,
            whole: 0,
            counted: 0,
            reserving: None,
        }
    }

    /// Whether the message of a unary call is complete.
    fn is_complete(&self) -> bool {
        !self.terms.is_stream && self.whole > 0
    }

    /// Returns the timeout for what is currently awaited: the rest of a message, a unary RPC's message, or the end of
    /// the request.
    fn timeout(&self) -> Option<Duration> {
        if self.is_complete() {
            Some(END_TIMEOUT)
        } else {
            (!self.reader.is_between() || !self.terms.is_stream).then_some(PROGRESS_TIMEOUT)
        }
    }

    /// Consumes the next part of a body chunk. Returns `None` if the chunk has nothing more for the decoder.
    fn next(&mut self, piece: &mut Bytes) -> Result<Option<Received>, Status> {
        if self.terms.is_stream && self.reader.is_between() {
            // The call has finished processing the previous message.
            self.shrink_memory(0);
        }

        while !piece.is_empty() && !self.is_complete() {
            let (bytes, message_bytes) = match self.reader.step(piece) {
                // The reader buffers the partial prefix.
                Step::PartialPrefix(bytes) => {
                    piece.advance(bytes);
                    continue;
                }
                Step::Prefix(bytes, prefix) => {
                    self.begin(prefix)?;
                    let came_whole = bytes == PREFIX_BYTES;
                    let taken = piece.split_to(bytes);
                    (if came_whole { taken } else { Bytes::copy_from_slice(&prefix.bytes()) }, 0)
                }
                Step::Message(bytes) => (piece.split_to(bytes), bytes),
            };

            let is_whole = self.reader.is_between();
            self.whole += u64::from(is_whole);
            if let Some((meter, method)) = &self.terms.meter {
                meter.received(*method, u64::from(is_whole), message_bytes as u64);
            }

            let Some(compressed) = &mut self.compressed else {
                return Ok(Some(Received::Plain(bytes)));
            };
            if message_bytes > 0 {
                compressed.extend_from_slice(&bytes);
            }
            if is_whole {
                return Ok(self.compressed.take().map(|message| Received::Compressed(message.freeze())));
            }
        }
        piece.clear();
        Ok(None)
    }

    /// Validates the length prefix of a new message, and charges the message's size to the memory budget.
    fn begin(&mut self, Prefix { flag, message_bytes }: Prefix) -> Result<(), Status> {
        self.compressed = match flag {
            PLAIN => None,
            COMPRESSED if self.terms.is_gzip => Some(BytesMut::new()),
            COMPRESSED => {
                return Err(Status::internal("grpc: compressed flag set with identity or empty encoding"));
            }
            other => {
                return Err(Status::internal(format!("grpc: received unexpected payload format {other}")));
            }
        };

        let max = self.terms.message_bytes_max;
        if message_bytes > max {
            if let Some(permit) = &self.terms.permit {
                permit.share().refuse(Exceeded::RequestBytes, format_args!("{max} bytes in a message"));
            }
            let text = format!("grpc: received message larger than max ({message_bytes} vs. {max})");
            return Err(Status::resource_exhausted(text));
        }
        self.reserve_memory(message_bytes)
    }

    fn check_could_fit(&self, message_bytes: usize) -> Result<(), Status> {
        match &self.terms.permit {
            Some(permit) if message_bytes > permit.most(Kind::RequestBytes) => {
                permit.count_refusal(Kind::RequestBytes);
                Err(status::of(NotNow::TooManyRequests))
            }
            _ => Ok(()),
        }
    }

    /// Reserves all memory for a message at once: calls that wait while they hold some could wait for each other.
    fn reserve_memory(&mut self, message_bytes: usize) -> Result<(), Status> {
        self.check_could_fit(message_bytes)?;
        let Some(permit) = &self.terms.permit else { return Ok(()) };

        let mut bytes = message_bytes;
        if self.compressed.is_some() {
            bytes += self.terms.message_bytes_max.min(message_bytes * GZIP_RATIO_MAX);
        }
        if permit.try_reserve(Kind::RequestBytes, bytes) {
            self.counted = bytes;
        } else {
            let permit = permit.clone();
            self.reserving = Some(Box::pin(async move {
                permit.wanted_bytes.store(PREFIX_BYTES + message_bytes, Ordering::Relaxed);
                let loan = permit.reserve(Kind::RequestBytes, bytes).await;
                permit.wanted_bytes.store(0, Ordering::Relaxed);
                loan
            }));
        }
        Ok(())
    }

    fn poll_memory(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if let Some(reserving) = &mut self.reserving {
            let reserved = ready!(reserving.as_mut().poll(context));
            self.counted = reserved.bytes();
            self.reserving = None;
            reserved.keep();
        }
        Poll::Ready(())
    }

    fn shrink_memory(&mut self, bytes: usize) {
        if let Some(permit) = self.terms.permit.as_ref().filter(|_| self.counted > bytes) {
            permit.give(Kind::RequestBytes, self.counted - bytes);
            self.counted = bytes;
        }
    }
}

/// A message that is being decompressed.
struct Decompression {
    compressed: MultiGzDecoder<Reader<Bytes>>,
    is_empty: bool,
    plain: Vec<u8>,
}

impl Decompression {
    fn new(compressed: Bytes) -> Decompression {
        let is_empty = compressed.is_empty();
        Decompression { compressed: MultiGzDecoder::new(compressed.reader()), is_empty, plain: Vec::new() }
    }

    /// Runs one decompression step. Returns whether the message is complete.
    fn step(&mut self, message_bytes_max: usize) -> Result<bool, Status> {
        let wanted = DECOMPRESSION_STEP_BYTES.min(message_bytes_max + 1 - self.plain.len());
        let mut step = (&mut self.compressed).take(wanted as u64);
        let got = step.read_to_end(&mut self.plain).map_err(|error| self.refusal(&error))?;
        if self.plain.len() > message_bytes_max {
            let text =
                format!("grpc: received message after decompression larger than max {message_bytes_max}");
            return Err(Status::resource_exhausted(text));
        }
        Ok(got < wanted)
    }

    fn refusal(&self, error: &std::io::Error) -> Status {
        Status::internal(match error.kind() {
            _ if self.is_empty => "grpc: failed to decompress the message: EOF".to_owned(),
            _ if self.compressed.header().is_none() => {
                "grpc: failed to decompress the message: gzip: invalid header".to_owned()
            }
            std::io::ErrorKind::UnexpectedEof => {
                "grpc: failed to read decompressed data: unexpected EOF".to_owned()
            }
            _ => format!("grpc: failed to read decompressed data: {error}"),
        })
    }
}

#[cfg(test)]
mod tests;
