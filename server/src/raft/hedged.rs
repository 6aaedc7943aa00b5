//! Hedged requests: resends a request until one copy completes. The timeout can then be long enough for a slow link,
//! while a lost message causes only a short delay. This is safe for heartbeats, votes and read index requests, because
//! the response to a later copy gives at least the same guarantee. A leadership transfer applies to one term only.
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::timeout;

/// Calls `send` every `interval`, and returns the first result. Each call must have its own timeout.
pub(super) async fn hedged<F: Future>(interval: Duration, send: impl Fn() -> F) -> F::Output {
    let mut copies = FuturesUnordered::new();
    loop {
        copies.push(send());
        if let Ok(Some(result)) = timeout(interval, copies.next()).await {
            return result;
        }
    }
}
