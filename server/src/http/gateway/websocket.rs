//! Serves gateway paths over a websocket: each incoming text message is a chunk of the request body, and each response
//! line is sent as a text message. Browsers cannot set headers on a websocket, so the token is passed as a subprotocol
//! (`Sec-WebSocket-Protocol: Bearer, <token>`) or in the cookie `token`.
//!
//! Memory: a message is limited to [`MESSAGE_BYTES_MAX`], and the next message is read only after the RPC has consumed
//! the previous one. The request's permit is held for the lifetime of the socket. Each response is charged to that
//! permit until it has been written to the socket.
use std::pin::{Pin, pin};
use std::sync::Arc;

use axum::body::Body;
use axum::extract::ws::{Message, Utf8Bytes, WebSocket, WebSocketUpgrade};
use axum::extract::{FromRequestParts, Request};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::{SinkExt, Stream, StreamExt, stream};
use http::{HeaderMap, HeaderValue, Method, header};
use http_body_util::BodyExt;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::{Gateway, json_error};
use crate::http::connection_limits::{GRACE, OpenConnection};
use crate::http::response_permit::PermitBody;
use crate::limits::budget::{BudgetPermit, Loan};
use crate::rpc::ResponseForm;

/// Maximum size of a client's message or frame. Like the first bytes of a request body, these messages are not charged
/// to the budget. A client must split a longer request into several messages.
const MESSAGE_BYTES_MAX: usize = 64 << 10;
/// The size of the socket's read buffer.
const READ_BUFFER_BYTES: usize = 4 << 10;

/// Whether the request is a websocket upgrade.
pub(super) fn asked(headers: &HeaderMap) -> bool {
    let names = |name, word: &str| {
        let words = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
        words.flat_map(|value| value.split(',')).any(|value| value.trim().eq_ignore_ascii_case(word))
    };
    names(header::CONNECTION, "upgrade") && names(header::UPGRADE, "websocket")
}

/// Accepts the websocket upgrade, and serves the RPC over the websocket.
pub(super) async fn upgrade(gateway: Arc<Gateway>, request: Request) -> Response {
    let (mut parts, _) = request.into_parts();
    let connection = parts.extensions.remove::<Arc<OpenConnection>>();
    let permit = parts.extensions.get::<Arc<BudgetPermit>>().cloned();
    let (Some(connection), Some(permit)) = (connection, permit) else {
        return json_error::alone(&Status::internal("a websocket without a permit"));
    };
    let upgrade = match WebSocketUpgrade::from_request_parts(&mut parts, &()).await {
        Ok(upgrade) => upgrade,
        Err(refusal) => return refusal.into_response(),
    };

    let upgrade = upgrade
        .max_message_size(MESSAGE_BYTES_MAX)
        .max_frame_size(MESSAGE_BYTES_MAX)
        .read_buffer_size(READ_BUFFER_BYTES);
    let headers = headers(&parts.headers);
    let upgrade = if bearer(&parts.headers).is_some() { upgrade.protocols(["Bearer"]) } else { upgrade };
    upgrade.on_upgrade(move |socket| async move {
        let (pieces, body) = mpsc::channel(1);
        let mut request = Request::new(Body::from_stream(ReceiverStream::new(body)));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = parts.uri;
        *request.headers_mut() = headers;
        *request.extensions_mut() = parts.extensions;

        let own = permit.clone();
        let answer = async move {
            PermitBody::new(gateway.answer(request, ResponseForm::Whole).await.into_body(), own)
        };
        let lines = pin!(stream::once(answer).flat_map(PermitBody::into_data_stream));
        let mut talk = pin!(converse(socket, pieces, lines, &permit));
        tokio::select! {
            () = talk.as_mut() => {}
            () = connection.revoked() => {}
            // As on any other connection, in-flight RPCs are given time to finish.
            () = connection.stop().cancelled() => drop(tokio::time::timeout(GRACE, talk).await),
        }
    })
}

/// Returns the RPC's headers, with the token taken from the subprotocol or the cookie.
fn headers(given: &HeaderMap) -> HeaderMap {
    let mut headers = HeaderMap::new();
    let token = cookie(given, "token").or_else(|| bearer(given));
    if let Some(token) = token.and_then(|token| HeaderValue::try_from(token).ok()) {
        headers.insert(header::AUTHORIZATION, token);
    }
    headers
}

/// Extracts the token from `Bearer, <token>`.
fn bearer(headers: &HeaderMap) -> Option<&str> {
    let protocols = headers.get(header::SEC_WEBSOCKET_PROTOCOL)?.to_str().ok()?;
    Some(protocols.strip_prefix("Bearer,")?.trim())
}

fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let cookies = headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
    let mut pairs = cookies.flat_map(|value| value.split(';')).filter_map(|pair| pair.trim().split_once('='));
    pairs.find(|(key, _)| *key == name).map(|(_, value)| value)
}

/// Forwards each incoming message to the RPC as a body chunk followed by a newline, and sends the response line by
/// line, until either side closes. After the RPC stops consuming messages, the socket is still read to detect a client
/// disconnect. Reading pauses whenever a response line or a pong cannot be sent.
async fn converse(
    mut socket: WebSocket,
    pieces: mpsc::Sender<Result<Bytes, !>>,
    mut lines: Pin<&mut impl Stream<Item = Result<Bytes, axum::Error>>>,
    permit: &Arc<BudgetPermit>,
) {
    let mut waiting = None;
    let mut copied: Option<Loan> = None;
    loop {
        tokio::select! {
            room = pieces.reserve(), if waiting.is_some() => match (room, waiting.take()) {
                (Ok(room), Some(piece)) => room.send(Ok(piece)),
                (Err(_), _) | (_, None) => {}
            },
            message = socket.next(), if waiting.is_none() => match message {
                Some(Ok(Message::Text(text))) => waiting = Some(with_line_break(text.as_bytes())),
                Some(Ok(Message::Binary(bytes))) => waiting = Some(with_line_break(&bytes)),
                Some(Ok(Message::Ping(_))) => match socket.flush().await {
                    Ok(()) => {}
                    Err(_) => return,
                },
                Some(Ok(Message::Pong(_))) => {}
                // A request body may end before the response, but a closed socket means that the client has
                // disconnected.
                Some(Ok(Message::Close(_)) | Err(_)) | None => return,
            },
            line = lines.next() => {
                let Some(Ok(line)) = line else { break };
                // The socket copies each line into a buffer that never shrinks.
                if copied.as_ref().is_none_or(|copied| copied.bytes() < line.len()) {
                    copied = Some(permit.borrow_anyway(line.len()));
                }
                if socket.send(text(&line)).await.is_err() {
                    return;
                }
            }
        }
    }
    // The client may already have disconnected.
    let _ = socket.close().await;
}

fn with_line_break(piece: &[u8]) -> Bytes {
    [piece, b"\n"].concat().into()
}

/// Converts a line to a text message without the trailing newline, and without copying.
fn text(line: &Bytes) -> Message {
    let line = line.slice(..line.strip_suffix(b"\n").map_or(line.len(), <[u8]>::len));
    match Utf8Bytes::try_from(line.clone()) {
        Ok(text) => Message::Text(text),
        Err(_) => Message::Text(String::from_utf8_lossy(&line).into_owned().into()),
    }
}
