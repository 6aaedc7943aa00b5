//! Limits the number of incoming connections. A new connection is never refused, because unauthenticated clients could
//! then lock members out. Instead, the connection least likely to belong to a member is evicted.
use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// Maximum number of connections across all listeners. A peer needs three connections for each URL of this member.
const CONNECTIONS_MAX: usize = 256;

/// The open connections, oldest first.
#[derive(Default)]
pub(super) struct IncomingConnections(Mutex<Vec<Weak<IncomingConnection>>>);

/// A connection counts towards the limit until this guard is dropped or the connection is evicted.
pub(super) struct IncomingConnection {
    remote: IpAddr,
    is_member: AtomicBool,
    pub(super) evicted: CancellationToken,
}

impl IncomingConnection {
    /// Records that the remote end presented a member certificate, or sent a request as a member.
    pub(super) fn set_member(&self) {
        self.is_member.store(true, Ordering::Relaxed);
    }
}

impl IncomingConnections {
    pub(super) fn admit(&self, remote: IpAddr) -> Arc<IncomingConnection> {
        let mut all = self.0.lock();
        let mut open: Vec<_> = all.iter().filter_map(Weak::upgrade).collect();
        if open.len() >= CONNECTIONS_MAX {
            let kinds: Vec<_> =
                open.iter().map(|one| (one.is_member.load(Ordering::Relaxed), one.remote)).collect();
            open.remove(choose_eviction(&kinds)).evicted.cancel();
        }

        let (is_member, evicted) = Default::default();
        let new = Arc::new(IncomingConnection { remote, is_member, evicted });
        *all = open.iter().chain([&new]).map(Arc::downgrade).collect();
        new
    }
}

/// Chooses the connection to evict, given `(is_member, remote address)` for each. Non-members are evicted before
/// members. Within that group, the oldest connection from the address with the most connections is chosen.
fn choose_eviction(connections: &[(bool, IpAddr)]) -> usize {
    let mut counts = HashMap::new();
    for connection in connections {
        *counts.entry(connection).or_insert(0) += 1;
    }
    let rank = |at: &usize| (connections[*at].0, Reverse(counts[&connections[*at]]));
    (0..connections.len()).min_by_key(rank).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn non_members_and_busy_addresses_are_evicted_first() {
        let [a, b] = [1, 2].map(|host| IpAddr::from([10, 0, 0, host]));
        assert_eq!(choose_eviction(&[(true, a), (true, a), (false, b)]), 2);
        assert_eq!(choose_eviction(&[(false, a), (false, b), (false, b)]), 1);
        assert_eq!(choose_eviction(&[(true, a), (true, b), (true, b)]), 1);
    }
}
