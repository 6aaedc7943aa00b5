//! The streams for programs that embed a member. Each yields one error, and then only `None`.
use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bramble_store::types::{Event, KeyValue};
use futures_util::stream::{self, BoxStream, Stream, StreamExt};
use parking_lot::Mutex;

use super::handle::Client;
use crate::error::{Error, NotNow};
use crate::replica::answers::{Answer, Caller, WatchCreate};
use crate::watch::{WatchStream, cancel_cause};

/// Ends a stream at its first error, and frees its resources.
pub(super) struct UntilError<T> {
    client: Client,
    /// The mutex is never locked. It makes the public types `Sync`.
    items: Mutex<Option<BoxStream<'static, Result<T, Error>>>>,
    /// Whether the stop of the member is an error, or only the end.
    reports_stop: bool,
}

impl<T> UntilError<T> {
    pub(super) fn new(
        client: Client,
        items: impl Stream<Item = Result<T, Error>> + Send + 'static,
    ) -> UntilError<T> {
        UntilError { client, items: Mutex::new(Some(items.boxed())), reports_stop: true }
    }

    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<T, Error>>> {
        let Some(items) = self.items.get_mut() else { return Poll::Ready(None) };
        let cause = match ready!(items.poll_next_unpin(context)).unwrap_or(Err(NotNow::Stopped.into())) {
            Ok(item) => return Poll::Ready(Some(Ok(item))),
            Err(Error::NotNow(NotNow::Stopped)) if !self.reports_stop => None,
            Err(error) => Some(self.client.replica().end_of_stream(error)),
        };
        *self.items.get_mut() = None;
        Poll::Ready(cause.map(Err))
    }
}

/// A [`Stream`] of changes, in order, each delivered once.
pub struct Changes(UntilError<Event>);

impl Changes {
    /// Returns once the watch is confirmed, after which it sees every write.
    pub(super) async fn open(
        client: &Client,
        caller: &Caller,
        create: WatchCreate,
    ) -> Result<Changes, Error> {
        let start = create.start_revision;
        let mut watch = client.watch(caller).await?;
        watch.create(create).await?;
        let created = watch.next().await.ok_or(NotNow::Stopped)??;
        if created.canceled {
            return Err(cancel_cause(&created, start));
        }

        let wanted = if start == 0 { created.header.revision + 1 } else { start };
        let reader = EventReader { watch, wanted, unread: Vec::new().into_iter() };
        let events = stream::unfold(reader, |mut reader| async { Some((reader.next().await, reader)) });
        Ok(Changes(UntilError::new(client.clone(), events)))
    }

    pub(super) fn ending_silently(mut self) -> Changes {
        self.0.reports_stop = false;
        self
    }

    /// Returns the next change; `None` after an error. Cancel safe.
    ///
    /// # Errors
    /// `NotNow::Stopped`; `NotNow::Failed`; or `Refusal::Compacted` if the reader fell so far behind that compaction
    /// removed changes it had not seen. In that case, start a new watch and read all keys again.
    pub async fn next(&mut self) -> Option<Result<Event, Error>> {
        StreamExt::next(self).await
    }
}

struct EventReader {
    watch: WatchStream,
    /// The revision after the last event.
    wanted: i64,
    unread: std::vec::IntoIter<Event>,
}

impl EventReader {
    async fn next(&mut self) -> Result<Event, Error> {
        loop {
            if let Some(event) = self.unread.next() {
                self.wanted = event.kv.mod_revision + 1;
                return Ok(event);
            }
            let response = self.watch.next().await.ok_or(NotNow::Stopped)??;
            if response.canceled {
                return Err(cancel_cause(&response, self.wanted));
            }
            self.unread = response.events.into_iter();
        }
    }
}

impl Stream for Changes {
    type Item = Result<Event, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next(context)
    }
}

impl fmt::Debug for Changes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Changes").finish_non_exhaustive()
    }
}

/// A [`Stream`] of the leaders of an election and their values. It waits while the cluster has no quorum.
pub struct Observed(pub(super) UntilError<Answer<KeyValue>>);

impl Observed {
    /// Returns the next leader value as a key-value record; `None` after an error. Cancel safe.
    pub async fn next(&mut self) -> Option<Result<Answer<KeyValue>, Error>> {
        StreamExt::next(self).await
    }
}

impl Stream for Observed {
    type Item = Result<Answer<KeyValue>, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next(context)
    }
}

impl fmt::Debug for Observed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Observed").finish_non_exhaustive()
    }
}
