//! How well this member reaches the others: the latest round trip to each, and why one does not answer.
//!
//! Raft's messages go from the leader to its followers only. So each member asks all others now and then, as etcd does:
//! a broken path between two followers is found before one of them has to lead.
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::state::Cluster;
use crate::peer::Ask;
use crate::peer::words as pb;

/// Time between two measurements.
const EVERY: Duration = Duration::from_secs(30);
/// The same while a member does not answer.
const AGAIN_AFTER: Duration = Duration::from_secs(5);

/// What is known about the other members.
#[derive(Default)]
pub(crate) struct Contacts {
    round_trips: Mutex<BTreeMap<u64, Duration>>,
    silent: Mutex<Vec<String>>,
}

impl Contacts {
    /// Returns the latest round trip to each member that answered.
    pub(crate) fn round_trips(&self) -> BTreeMap<u64, Duration> {
        locked(&self.round_trips).clone()
    }

    /// Returns the members that this one should hear from and does not, each with what it answered, for people.
    pub(crate) fn silent(&self) -> Vec<String> {
        locked(&self.silent).clone()
    }

    #[allow(dead_code)]
    pub(super) fn set_silent(&self, silent: Vec<String>) {
        *locked(&self.silent) = silent;
    }
}

fn locked<T>(value: &Mutex<T>) -> MutexGuard<'_, T> {
    value.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Measures the round trips for as long as the node runs.
pub(crate) async fn measure(cluster: Arc<Cluster>) {
    while cluster.replica.alive().is_ok() {
        let members = cluster.replica.raft.members();
        let others: Vec<u64> =
            members.peers.keys().copied().filter(|id| *id != cluster.replica.ids.member).collect();
        let measured = join_all(others.iter().map(|id| round_trip(&cluster, *id))).await;
        let trips = others.iter().zip(measured).filter_map(|(id, trip)| Some((*id, trip?)));
        let trips: BTreeMap<u64, Duration> = trips.collect();
        let pause = if trips.len() == others.len() { EVERY } else { AGAIN_AFTER };
        *locked(&cluster.contacts.round_trips) = trips;
        sleep(pause).await;
    }
}

/// Returns how long a member takes to answer a question that it need not think about.
async fn round_trip(cluster: &Cluster, id: u64) -> Option<Duration> {
    let ask = async || {
        let begun = Instant::now();
        let ask = Ask::Understands(pb::Understands {});
        let answer = cluster.replica.raft.ask(id, ask, cluster.replica.timing.election).await;
        answer.ok().map(|_| begun.elapsed())
    };
    // The first question may have to make the connection.
    let (first, second) = (ask().await?, ask().await?);
    Some(first.min(second))
}
