//! A stream that its owner can revoke while another task is reading it.
use std::sync::Arc;
use std::task::{Poll, Waker};

use futures_util::{Stream, StreamExt, stream};
use parking_lot::Mutex;

/// The stream, and the waker of the task that polled it last.
type SharedStream<S> = Mutex<Option<(S, Waker)>>;

/// Dropping this guard drops the inner stream immediately, even while an item is pending. The reader then sees the end
/// of the stream.
pub(super) struct Revoker<S>(Arc<SharedStream<S>>);

/// Wraps `items` in a stream that ends when the returned revoker is dropped.
pub(super) fn revocable<S: Stream + Unpin>(items: S) -> (impl Stream<Item = S::Item>, Revoker<S>) {
    let slot = Arc::new(Mutex::new(Some((items, Waker::noop().clone()))));
    let revoker = Revoker(slot.clone());
    let items = stream::poll_fn(move |context| {
        let mut slot = slot.lock();
        let Some((items, reader)) = &mut *slot else { return Poll::Ready(None) };
        reader.clone_from(context.waker());
        items.poll_next_unpin(context)
    });
    (items, revoker)
}

impl<S> Drop for Revoker<S> {
    fn drop(&mut self) {
        let slot = self.0.lock().take();
        if let Some((_, reader)) = slot {
            reader.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn revoking_releases_the_lock_and_ends_the_stream() {
        let shared = Arc::new(tokio::sync::Mutex::new(()));
        let lock = shared.clone();
        let waits_with_the_lock = stream::once(async move {
            let _held = lock.lock().await;
            std::future::pending().await
        });
        let (items, revoker) = revocable(stream::iter([1, 2]).chain(waits_with_the_lock).boxed());
        let reader = tokio::spawn(items.collect::<Vec<u8>>());
        tokio::task::yield_now().await;
        assert!(shared.try_lock().is_err());

        drop(revoker);
        assert!(shared.try_lock().is_ok(), "before the reader has had a turn");
        let read = timeout(Duration::from_secs(1), reader).await.expect("the reader is woken");
        assert_eq!(read.expect("no panic"), [1, 2]);
    }
}
