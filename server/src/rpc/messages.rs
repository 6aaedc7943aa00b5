//! Reads the single message of a request and writes the messages of a response. Used by the service that bypasses
//! tonic's router.
//!
//! `request_body` has already validated and decompressed the messages. Using tonic would add overhead: it boxes the
//! request, its decoder and three futures, and passes the caller's identity in a hash map.
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Response};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use prost::Message;
use tonic::Status;
use tonic::body::Body;

use super::framing::{self, OneMessage};
use super::response_body::{GRPC_STATUS, trailers};

/// The response to an RPC, or its error status.
pub(super) type Handled = Result<Response<Body>, Status>;

/// Reads a request to the end and returns its message in a separate buffer, because a slice would keep the connection's
/// whole buffer in memory.
pub(super) async fn read_one<B>(body: &mut B) -> Result<Bytes, Status>
where
    B: http_body::Body<Data = Bytes, Error = Status> + Unpin,
{
    let mut message = OneMessage::default();
    while let Some(frame) = body.frame().await {
        match frame?.into_data() {
            Ok(piece) => message.push(&piece),
            Err(_trailers) => break,
        }
    }

    if message.has_begun() {
        message.whole().ok_or_else(framing::torn)
    } else {
        Err(Status::internal("Missing request message."))
    }
}

/// Decodes a request.
pub(super) fn decode<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    M::decode(message).map_err(|error| Status::internal(error.to_string()))
}

/// Returns a response with one message. It is encoded when the body is first polled.
pub(super) fn one(message: impl Message + Unpin + 'static) -> Response<Body> {
    one_encoded_by(move || framing::encoded(&message))
}

/// Like [`one`], with a function that returns the message and its length prefix.
pub(super) fn one_encoded_by(encode: impl FnOnce() -> Bytes + Send + Unpin + 'static) -> Response<Body> {
    response(Body::new(UnaryBody { encode: Some(encode), has_ended: false }))
}

/// Returns a response that streams the given encoded message bytes. The first error ends the stream.
pub(super) fn streamed(pieces: impl Stream<Item = Result<Bytes, Status>> + Send + 'static) -> Response<Body> {
    let frames = stream::unfold(Some(pieces.boxed()), |pieces| async {
        let mut pieces = pieces?;
        Some(match pieces.next().await {
            Some(Ok(piece)) => (Ok(Frame::data(piece)), Some(pieces)),
            Some(Err(status)) => (trailers(&status), None),
            None => (Ok(success()), None),
        })
    });
    response(Body::new(StreamBody::new(frames)))
}

fn response(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

/// Returns the final frame of a successful RPC.
fn success() -> Frame<Bytes> {
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(GRPC_STATUS, HeaderValue::from_static("0"));
    Frame::trailers(trailers)
}

/// A response body with one message followed by the status.
struct UnaryBody<F> {
    encode: Option<F>,
    has_ended: bool,
}

impl<F: FnOnce() -> Bytes + Unpin> http_body::Body for UnaryBody<F> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = match self.encode.take() {
            Some(encode) => Some(Frame::data(encode())),
            None => (!std::mem::replace(&mut self.has_ended, true)).then(success),
        };
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.has_ended
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn read(pieces: &[&'static [u8]]) -> Result<Bytes, String> {
        let frames = pieces.iter().map(|piece| Ok(Frame::data(Bytes::from_static(piece))));
        read_one(&mut StreamBody::new(stream::iter(frames)))
            .await
            .map_err(|status| status.message().to_owned())
    }

    #[tokio::test]
    async fn a_request_needs_one_whole_message() {
        assert_eq!(read(&[b"\0\0\0\0\x03", b"a", b"bc"]).await, Ok("abc".into()));
        assert_eq!(read(&[b"\0\0\0\0\x03abc"]).await, Ok("abc".into()));
        assert_eq!(read(&[b"\0\0\0\0\0"]).await, Ok("".into()));
        assert_eq!(read(&[]).await, Err("Missing request message.".into()));
        assert_eq!(read(&[b"\0\0\0\0\x03", b"ab"]).await, Err("Unexpected EOF decoding stream.".into()));
    }

    #[tokio::test]
    async fn a_response_ends_with_its_status() {
        let ended = async |response: Response<Body>| {
            let all = response.into_body().collect().await.expect("frames");
            (all.trailers().expect("a status")[GRPC_STATUS].clone(), all.to_bytes())
        };
        assert_eq!(ended(one(true)).await, (0.into(), Bytes::from_static(b"\0\0\0\0\x02\x08\x01")));
        let piece = |text| Ok(Bytes::from_static(text));
        assert_eq!(ended(streamed(stream::iter([piece(b"a"), piece(b"b")]))).await, (0.into(), "ab".into()));
        let fails = stream::iter([piece(b"a"), Err(Status::unavailable("")), piece(b"b")]);
        assert_eq!(ended(streamed(fails)).await, (14.into(), "a".into()));
    }
}
