//! Repeats a question until one of its copies is answered. A slow link then needs no short timeout, and a lost message
//! no long wait. It suits heartbeats and read indexes: the answer to a later copy confirms at least as much.
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::timeout;

/// Calls `ask` at every `interval`, and returns the first result. Each call must have a timeout of its own.
pub(super) async fn repeated<F: Future>(interval: Duration, ask: impl Fn() -> F) -> F::Output {
    let mut copies = FuturesUnordered::new();
    loop {
        copies.push(ask());
        if let Ok(Some(result)) = timeout(interval, copies.next()).await {
            return result;
        }
    }
}
