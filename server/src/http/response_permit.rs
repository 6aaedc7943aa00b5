//! A response body that holds its request's permit. The permit is released when the last byte has been written to the
//! socket, not when it is buffered, so a client that does not read its responses cannot acquire further permits.
//!
//! Streamed responses are charged to the budget here, because their size is not known in advance. A stream waits
//! for memory before it builds a large message.
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::BoxError;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body::{Frame, SizeHint};

use crate::limits::budget::{BudgetPermit, Kind, Loan};

/// A response body and its permit.
pub(super) struct PermitBody<B> {
    body: B,
    permit: Arc<BudgetPermit>,
    is_between_messages: bool,
    wait: Option<BoxFuture<'static, Loan>>,
}

impl<B> PermitBody<B> {
    pub(super) fn new(body: B, permit: Arc<BudgetPermit>) -> PermitBody<B> {
        PermitBody { body, permit, is_between_messages: true, wait: None }
    }

    fn is_stream(&self) -> bool {
        self.permit.kind() != Kind::Requests
    }

    /// Ready when the budget is not overdrawn.
    fn poll_memory(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.wait.is_none() && self.permit.take(Kind::AnswerBytes, 1) {
            self.permit.give(Kind::AnswerBytes, 1);
            return Poll::Ready(());
        }

        let permit = self.permit.clone();
        let wait = self
            .wait
            .get_or_insert_with(|| Box::pin(async move { permit.queue_for(Kind::AnswerBytes, 1).await }));
        ready!(wait.as_mut().poll(context));
        self.wait = None;
        Poll::Ready(())
    }
}

/// Response bytes, together with the permit that they are charged to.
struct PermitBytes {
    bytes: Bytes,
    _permit: Arc<BudgetPermit>,
    _counted: Option<Loan>,
}

impl AsRef<[u8]> for PermitBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl<B> http_body::Body for PermitBody<B>
where
    B: http_body::Body<Data = Bytes> + Unpin,
    B::Error: Into<BoxError>,
{
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = self.get_mut();
        // A body that is in the middle of a message is always polled, because it may hold memory that others wait for.
        if this.is_between_messages && this.permit.kind() == Kind::WatchStreams {
            ready!(this.poll_memory(context));
        }
        let polled = Pin::new(&mut this.body).poll_frame(context);
        this.is_between_messages = polled.is_ready();

        let frame = ready!(polled);
        let with_permit = |bytes: Bytes| {
            let counted = this.is_stream().then(|| this.permit.borrow_anyway(bytes.len()));
            Bytes::from_owner(PermitBytes { bytes, _permit: this.permit.clone(), _counted: counted })
        };
        Poll::Ready(frame.map(|frame| match frame {
            Ok(frame) => Ok(frame.map_data(with_permit)),
            Err(error) => Err(axum::Error::new(error)),
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use axum::body::Body;
    use http_body_util::BodyExt;

    use super::*;
    use crate::config::Profile;
    use crate::limits::budget::Budget;
    use crate::limits::memory::Memory;

    #[tokio::test(start_paused = true)]
    async fn the_permit_lasts_as_long_as_the_bytes() {
        let budget = Budget::new(Memory::of(Profile::Pi).clients);
        let share = budget.connection().expect("a share");
        for (kind, counted) in [(Kind::Requests, 0), (Kind::WatchStreams, 5)] {
            let permit = share.permit(kind).expect("a permit");
            let mut body = PermitBody::new(Body::from("hello"), permit);
            let frame = body.frame().await.expect("a frame").expect("no error");
            drop(body);
            let bytes = frame.into_data().expect("data").slice(1..);
            assert_eq!((share.open_calls(), budget.usage(Kind::AnswerBytes).used), (1, counted), "{kind:?}");
            assert_eq!(bytes, "ello");
            drop(bytes);
            assert_eq!((share.open_calls(), budget.usage(Kind::AnswerBytes).used), (0, 0), "{kind:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_waits_for_memory() {
        let budget = Budget::new(Memory::of(Profile::Pi).clients);
        let share = budget.connection().expect("a share");
        let hog = budget.in_process();
        let hogged = hog.permit(Kind::Requests).expect("a permit");
        hogged.take_anyway(Kind::AnswerBytes, hogged.most(Kind::AnswerBytes));

        let permit = share.permit(Kind::WatchStreams).expect("a permit");
        // The connection has also used up its guaranteed part.
        let _more = permit.borrow_anyway(1 << 20);
        let mut body = PermitBody::new(Body::from("hello"), permit);
        let waited = tokio::time::timeout(Duration::from_secs(9), body.frame()).await;
        assert!(waited.is_err(), "there is none");

        drop(hogged);
        let frame = body.frame().await.expect("a frame").expect("no error");
        assert_eq!(frame.into_data().expect("data"), "hello");
    }
}
