//! Serves one stream: passes its request to the handler, and sends the response as fast as the client reads it.
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use http::{HeaderMap, Request, header};
use http_body::Body as _;

use super::inbound::{Aborted, Inbound, InboundBody};
use super::own_frames::Announcements;
use crate::error::NotNow;
use crate::limits::budget::{BudgetPermit, Share};
use crate::limits::stall::StallTimer;
use crate::rpc::status;

/// Maximum response bytes that h2 buffers per stream, regardless of the client's flow control window.
pub(super) const SEND_BUFFER: usize = 64 << 10;

/// Answers the requests of one connection.
pub(crate) trait Handler: Send + Sync + 'static {
    /// The connection's share of the budget.
    fn share(&self) -> &Arc<Share>;

    fn answer(&self, request: Request<InboundBody>) -> impl Future<Output = CallResponse> + Send;
}

/// A response, and the permit of its call if that was admitted.
pub(crate) struct CallResponse {
    pub(crate) response: Response,
    pub(crate) permit: Option<Arc<BudgetPermit>>,
}

pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    let content_type = headers.get(header::CONTENT_TYPE);
    content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}

/// Serves a stream.
pub(super) async fn serve(
    handler: Arc<impl Handler>,
    announcements: Arc<Announcements>,
    request: Request<RecvStream>,
    mut respond: SendResponse<Bytes>,
) {
    let (head, stream) = request.into_parts();
    let is_grpc = is_grpc(&head.headers);
    let length = head.headers.get(header::CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse().ok());
    let (mut inbound, body) = Inbound::new(stream, length, handler.share(), &announcements);

    let answered = {
        let mut answer = pin!(handler.answer(Request::from_parts(head, body)));
        let unless_reset = poll_fn(|context| match answer.as_mut().poll(context) {
            Poll::Ready(response) => Poll::Ready(Ok(response)),
            Poll::Pending => respond.poll_reset(context).map(|_| Err(Aborted::Gone)),
        });
        inbound.during(pin!(unless_reset)).await
    };
    let sent = match answered {
        Ok(response) => {
            let has_request_ended = inbound.has_ended();
            inbound.during(pin!(send(&mut respond, response, has_request_ended))).await
        }
        Err(Aborted::Overflow) if is_grpc => {
            let refusal = status::of(NotNow::TooManyRequests).into_http();
            respond.send_response(refusal, true).map(drop).map_err(Aborted::from)
        }
        Err(aborted) => Err(aborted),
    };

    match sent {
        Ok(()) | Err(Aborted::Gone) => {}
        Err(Aborted::WindowIgnored) => announcements.note_ignored_window(),
        Err(Aborted::Overflow) => respond.send_reset(Reason::ENHANCE_YOUR_CALM),
        // After this code, etcd's client resumes a watch.
        Err(Aborted::Failed) => respond.send_reset(Reason::INTERNAL_ERROR),
    }
}

async fn send(
    respond: &mut SendResponse<Bytes>,
    CallResponse { response, permit }: CallResponse,
    has_request_ended: impl Fn() -> bool + Sync,
) -> Result<(), Aborted> {
    let (head, mut body): (_, Body) = response.into_parts();
    let is_empty = body.is_end_stream();
    let mut stream = respond.send_response(Response::from_parts(head, ()), is_empty)?;
    if is_empty {
        return Ok(());
    }

    loop {
        let next = poll_fn(|context| match Pin::new(&mut body).poll_frame(context) {
            Poll::Ready(frame) => Poll::Ready(frame.transpose().map_err(|_| Aborted::Failed)),
            Poll::Pending if has_request_ended() => stream.poll_reset(context).map(|_| Err(Aborted::Gone)),
            // A task that waits for a reset is also woken by each message that it sends.
            Poll::Pending => Poll::Pending,
        });
        let Some(frame) = next.await? else { return Ok(stream.send_data(Bytes::new(), true)?) };
        match frame.into_data() {
            Ok(data) => send_data(&mut stream, data, permit.as_deref()).await?,
            Err(last) => return Ok(stream.send_trailers(last.into_trailers().unwrap_or_default())?),
        }
    }
}

/// Gives h2 only what the client's window allows, so that a client that stalls is noticed here.
async fn send_data(
    stream: &mut SendStream<Bytes>,
    mut data: Bytes,
    permit: Option<&BudgetPermit>,
) -> Result<(), Aborted> {
    while !data.is_empty() {
        stream.reserve_capacity(data.len().min(SEND_BUFFER));
        let capacity = match stream.capacity() {
            0 => wait_for_window(stream, permit).await?,
            capacity => capacity,
        };
        stream.send_data(data.split_to(capacity.min(data.len())), false)?;
    }
    Ok(())
}

async fn wait_for_window(
    stream: &mut SendStream<Bytes>,
    permit: Option<&BudgetPermit>,
) -> Result<usize, Aborted> {
    let mut timer = StallTimer::default();
    poll_fn(|context| {
        while let Poll::Ready(capacity) = stream.poll_capacity(context) {
            let capacity = capacity.ok_or(Aborted::Gone)??;
            if capacity > 0 {
                permit.inspect(|permit| permit.share().note_transfer());
                return Poll::Ready(Ok(capacity));
            }
        }
        let Some(permit) = permit else { return Poll::Pending };
        timer.poll(context, permit.share(), || permit.holds_up_others()).map(|()| Err(Aborted::Failed))
    })
    .await
}
