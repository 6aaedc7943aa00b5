//! Limits client connections, in total and per address, and gives each a share of the member's budget.
//!
//! The budget determines the total limit. Nearly all connections may come from one address, because a Kubernetes API
//! server opens one per resource type and is often the only client. An excess connection is closed immediately, because
//! a client that receives an error can try another member, whereas a client waiting in the accept queue cannot. Only
//! health probes and the administrator of this machine are still served; see `serve`.
//!
//! A connection is called silent until it has sent its first bytes. The number of silent connections is limited, and at
//! the limit the oldest one is closed. Real clients send data immediately, so they are unaffected, and idle connections
//! cannot lock them out.
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::TaskTrackerToken;
use tracing::warn;

use crate::limits::budget::{Budget, Kind, Share};
use crate::limits::descriptors::ADMINISTRATORS;
use crate::tls::pki::ClientSession;

/// Shutdown grace period. When it expires, the server closes the remaining watches and any requests still waiting for a
/// quorum.
pub(super) const GRACE: Duration = Duration::from_secs(3);
/// Maximum number of connections that have sent no data yet. It exceeds the number that a Kubernetes API server opens
/// at once.
const SILENT_MAX: usize = 1024;
/// Minimum interval between warnings about refused connections.
const WARN_INTERVAL: Duration = Duration::from_secs(10);

/// Tracks and limits the connections of a group of listeners.
pub(super) struct ConnectionLimits {
    budget: Arc<Budget>,
    /// Advice for the log message on how to allow more connections. If `None`, rejected connections are not logged.
    advice: Option<String>,
    counts: Mutex<ConnectionCounts>,
    /// The connections that the administrator may have beyond the limits.
    reserve: Arc<Semaphore>,
}

/// A client address. `None` represents unix socket clients, which all count as one address.
type Address = Option<IpAddr>;

#[derive(Default)]
struct ConnectionCounts {
    by_address: HashMap<Address, AddressCounts>,
    /// Connections accepted so far.
    total: u64,
    warned: Option<Instant>,
}

/// Connections from one address.
#[derive(Default)]
struct AddressCounts {
    all: usize,
    /// Cancellation tokens for closing the connections that have sent no data yet, oldest first.
    silent: BTreeMap<u64, CancellationToken>,
}

/// A guard that counts a connection until the guard is dropped.
pub(super) struct Connection {
    limits: Arc<ConnectionLimits>,
    address: Address,
    share: Arc<Share>,
    /// Its place in the reserve, if it was admitted beyond the limits.
    _reserved: Option<OwnedSemaphorePermit>,
}

/// A guard that counts a connection as silent (no bytes received yet) until the guard is dropped.
pub(super) struct SilentConnection {
    limits: Arc<ConnectionLimits>,
    address: Address,
    number: u64,
    evicted: CancellationToken,
}

/// A guard that counts a connection towards the limits and closes it at server shutdown, even after a WebSocket
/// upgrade.
pub(super) struct OpenConnection {
    connection: Connection,
    stop: CancellationToken,
    /// Set if the cluster has issued the client's certificate.
    pub(super) session: Option<Arc<ClientSession>>,
    _awaited: TaskTrackerToken,
}

impl OpenConnection {
    /// Creates a connection that closes when `stop` is cancelled. Shutdown waits for the connection until `awaited` is
    /// dropped.
    pub(super) fn new(
        connection: Connection,
        stop: CancellationToken,
        session: Option<Arc<ClientSession>>,
        awaited: TaskTrackerToken,
    ) -> OpenConnection {
        OpenConnection { connection, stop, session, _awaited: awaited }
    }

    /// Completes when the client's certificate is no longer trusted.
    pub(super) async fn revoked(&self) {
        match &self.session {
            Some(session) => session.closed.cancelled().await,
            None => std::future::pending().await,
        }
    }

    /// The connection's share of the budget.
    pub(super) fn share(&self) -> &Arc<Share> {
        &self.connection.share
    }

    /// Cancelled when the server stops.
    pub(super) fn stop(&self) -> &CancellationToken {
        &self.stop
    }
}

impl ConnectionLimits {
    pub(super) fn new(budget: Arc<Budget>, advice: Option<String>) -> Arc<ConnectionLimits> {
        let reserve = Arc::new(Semaphore::new(ADMINISTRATORS));
        Arc::new(ConnectionLimits { budget, advice, counts: Mutex::default(), reserve })
    }

    /// Counts a new connection. Returns `None` if a limit is reached and the connection must be closed.
    pub(super) fn admit(
        self: &Arc<ConnectionLimits>,
        address: Address,
    ) -> Option<(Connection, SilentConnection)> {
        let mut counts = self.counts.lock();
        let advice = self.advice.as_deref();
        let own = counts.by_address.get(&address).map_or(0, |own| own.all);
        if address.is_some() && own >= self.budget.limit(Kind::Connections).one {
            self.budget.count_refusal(Kind::Connections);
            counts.warn(address, "too many connections from one address; closing the new one", advice);
            return None;
        }

        let Some(share) = self.budget.connection() else {
            counts.warn(address, "too many connections; closing the new one", advice);
            return None;
        };
        let (all_max, own_max) = self.silent_max();
        if counts.evict_silent(address, all_max, own_max) {
            self.budget.count_refusal(Kind::Connections);
            counts.warn(address, "too many connections that have sent no data; closing the oldest", advice);
        }

        drop(counts);
        Some(self.count(address, share, None))
    }

    /// Like [`ConnectionLimits::admit`], for one of a few connections that no limit refuses.
    pub(super) fn admit_administrator(
        self: &Arc<ConnectionLimits>,
        address: Address,
    ) -> Option<(Connection, SilentConnection)> {
        let reserved = self.reserve.clone().try_acquire_owned().ok()?;
        Some(self.count(address, self.budget.connection_anyway(), Some(reserved)))
    }

    fn count(
        self: &Arc<ConnectionLimits>,
        address: Address,
        share: Arc<Share>,
        reserved: Option<OwnedSemaphorePermit>,
    ) -> (Connection, SilentConnection) {
        let mut counts = self.counts.lock();
        counts.total += 1;
        let number = counts.total;
        let evicted = CancellationToken::new();
        let own = counts.by_address.entry(address).or_default();
        own.all += 1;
        own.silent.insert(number, evicted.clone());
        drop(counts);
        let silent = SilentConnection { limits: self.clone(), address, number, evicted };
        (Connection { limits: self.clone(), address, share, _reserved: reserved }, silent)
    }

    /// Returns the limits on connections that have sent no data yet, in total and per address. The limits always leave
    /// room for active connections.
    fn silent_max(&self) -> (usize, usize) {
        let all = SILENT_MAX.min(self.budget.limit(Kind::Connections).all / 8 * 7);
        (all, all / 8 * 7)
    }

    fn update(&self, address: Address, change: impl FnOnce(&mut AddressCounts)) {
        let mut counts = self.counts.lock();
        if let Some(own) = counts.by_address.get_mut(&address) {
            change(own);
            if own.all == 0 && own.silent.is_empty() {
                counts.by_address.remove(&address);
            }
        }
    }
}

impl ConnectionCounts {
    /// Evicts the oldest silent connection (one that has sent no data) if a new connection would exceed a limit. The
    /// evicted connection is from `address`, or from the address with the most silent connections. Returns whether a
    /// connection was evicted.
    fn evict_silent(&mut self, address: Address, all_max: usize, own_max: usize) -> bool {
        let silent: usize = self.by_address.values().map(|counts| counts.silent.len()).sum();
        let own = self.by_address.get(&address).map_or(0, |own| own.silent.len());
        let from = match () {
            () if own >= own_max => self.by_address.get_mut(&address),
            () if silent >= all_max => self.by_address.values_mut().max_by_key(|other| other.silent.len()),
            () => None,
        };

        let longest = from.and_then(|from| from.silent.pop_first());
        if let Some((_, evicted)) = &longest {
            evicted.cancel();
        }
        longest.is_some()
    }

    /// Logs a rejected connection, because the client only sees that the connection was closed.
    fn warn(&mut self, address: Address, what: &'static str, advice: Option<&str>) {
        let Some(advice) = advice else { return };
        if self.warned.is_some_and(|when| when.elapsed() < WARN_INTERVAL) {
            return;
        }
        self.warned = Some(Instant::now());
        let from = address.map_or_else(|| "a unix socket".to_owned(), |address| address.to_string());
        let own = self.by_address.get(&address).map_or(0, |own| own.all);
        let all: usize = self.by_address.values().map(|counts| counts.all).sum();
        warn!(from, own, all, "{what}; {advice}");
    }
}

impl Connection {
    /// The connection's share of the budget.
    pub(super) fn share(&self) -> &Arc<Share> {
        &self.share
    }
}

impl SilentConnection {
    /// Cancelled when the connection is evicted.
    pub(super) fn evicted(&self) -> CancellationToken {
        self.evicted.clone()
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.limits.update(self.address, |own| own.all -= 1);
    }
}

impl Drop for SilentConnection {
    fn drop(&mut self) {
        self.limits.update(self.address, |own| drop(own.silent.remove(&self.number)));
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use crate::config::{MEMORY_MIN_BYTES, Profile};
    use crate::limits::memory::Memory;

    fn address(last: u8) -> Option<IpAddr> {
        Some(Ipv4Addr::new(10, 0, 0, last).into())
    }

    #[test]
    fn few_may_be_silent_and_the_oldest_of_them_is_closed() {
        let budget = Budget::new(Memory::of(Profile::Default).clients);
        let limits = ConnectionLimits::new(budget.clone(), None);
        let admit = |from: u8, count: usize| {
            (0..count).map(|_| limits.admit(address(from)).expect("there is room")).collect::<Vec<_>>()
        };
        let gone = |connections: &[(Connection, SilentConnection)]| {
            connections.iter().map(|(_, silent)| silent.evicted.is_cancelled()).collect::<Vec<_>>()
        };
        let (all_max, own_max) = limits.silent_max();
        let first = admit(1, own_max + 2);
        let gone_first = gone(&first);
        assert!(gone_first[..2].iter().all(|gone| *gone) && !gone_first[2..].contains(&true));

        let second = admit(2, all_max - own_max - 1);
        assert!(
            !gone(&second).contains(&true) && !gone(&first)[2..].contains(&true),
            "there is room for all"
        );

        let third = admit(3, 2);
        assert_eq!(gone(&first)[..5], [true, true, true, false, false], "of the address that has most");
        assert_eq!(gone(&third), [false, false]);
        assert_eq!(budget.usage(Kind::Connections).refused, 3);

        // A connection that has spoken stays open.
        let (spoke, silent): (Vec<_>, Vec<_>) = first.into_iter().partition(|(_, silent)| silent.number == 4);
        let spoke = spoke.into_iter().map(|(connection, silent)| (connection, silent.evicted())).next();
        let (_connection, evicted) = spoke.expect("it was there");
        let more = admit(1, 2 * all_max);
        assert!(!evicted.is_cancelled());
        drop((_connection, silent, second, third, more));
        assert!(limits.counts.lock().by_address.is_empty(), "nothing is left of them");
    }

    #[test]
    fn nearly_all_connections_may_come_from_one_address() {
        let budget = Budget::new(Memory::within(Profile::Pi, Some(MEMORY_MIN_BYTES)).clients);
        let limits = ConnectionLimits::new(budget.clone(), None);
        let most = budget.limit(Kind::Connections);
        let admit = |address| limits.admit(address).map(|(connection, _)| connection);
        let connections: Vec<_> = (0..most.all).filter_map(|_| admit(address(1))).collect();
        assert_eq!(connections.len(), most.one);
        assert!(most.one > 250, "an API server opens 226, and more with resources of others");

        let more: Vec<_> = (0..most.all).filter_map(|_| admit(None)).collect();
        assert_eq!(connections.len() + more.len(), most.all);
        assert_eq!(budget.usage(Kind::Connections).used, most.all);
        drop((connections, more));
        assert_eq!(budget.usage(Kind::Connections).used, 0);
        assert!(limits.counts.lock().by_address.is_empty());
    }
}
