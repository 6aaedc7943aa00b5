//! Reads a stream on a task of its own, one item ahead of the consumer.
//!
//! openraft purges the log only when no replication stream is in the middle of a read, and runs no other command until
//! then. So a read must finish even if flow control has stopped the stream that asked for it.
use futures_util::{Stream, StreamExt};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;

/// Returns the items, and a guard that ends them when it is dropped.
pub(super) fn read_ahead<S>(mut items: S) -> (ReceiverStream<S::Item>, AbortOnDropHandle<()>)
where
    S: Stream<Item: Send> + Send + Unpin + 'static,
{
    let (sender, receiver) = mpsc::channel(1);
    let reader = tokio::spawn(async move {
        while let Ok(slot) = sender.reserve().await
            && let Some(item) = items.next().await
        {
            slot.send(item);
        }
    });
    (ReceiverStream::new(receiver), AbortOnDropHandle::new(reader))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use futures_util::{FutureExt, stream};
    use tokio::sync::Mutex;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_read_finishes_although_the_consumer_has_stopped() {
        let log = Arc::new(Mutex::new(0));
        let reads = stream::repeat(log.clone()).then(|log| async move {
            let mut finished_reads = log.lock().await;
            sleep(Duration::from_millis(10)).await;
            *finished_reads += 1;
        });
        let (mut items, reader) = read_ahead(reads.boxed());

        assert_eq!(items.next().now_or_never(), None);
        sleep(Duration::from_secs(1)).await;
        assert_eq!(*log.try_lock().expect("no read is in progress"), 1);

        drop(reader);
        assert_eq!(items.count().await, 1);
    }
}
