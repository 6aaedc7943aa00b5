//! Sends one heartbeat to a follower.
//!
//! openraft sends the next heartbeat only when it has the answer to this one. On a slow link, or while the follower's
//! disk stalls, that would leave the follower without heartbeats. So this one is repeated until an answer arrives. The
//! answer to any of the copies confirms the leader, because all were sent after openraft asked for the heartbeat.
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::timeout;

use crate::peer::{Address, Answer, PeerNet, Question, Trouble};

/// Sends `heartbeat` at every `interval`, and returns the first answer or error. Each copy may take up to `within`.
pub(super) async fn send(
    net: &dyn PeerNet,
    to: &Address,
    heartbeat: Question,
    interval: Duration,
    within: Duration,
) -> Result<Answer, Trouble> {
    let mut copies = FuturesUnordered::new();
    loop {
        copies.push(net.ask(to, heartbeat.clone(), within));
        if let Ok(Some(answer)) = timeout(interval, copies.next()).await {
            return answer;
        }
    }
}
