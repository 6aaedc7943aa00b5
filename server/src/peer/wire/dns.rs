//! DNS lookups. `getaddrinfo` blocks and cannot be cancelled, so each name has at most one lookup in progress, on a
//! detached thread. All connections to that name share the lookup.
use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout};

/// Timeout for a lookup. Each unreachable name server adds five seconds per search domain.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a result is cached.
const CACHE_TTL: Duration = Duration::from_millis(400);
/// Maximum number of concurrent lookups.
const THREADS_MAX: usize = 32;
/// Maximum number of addresses tried per name.
const ADDRESSES_MAX: usize = 16;

/// The reason why a name could not be resolved.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum LookupError {
    #[error("DNS lookup of {0} timed out after {timeout:?}", timeout = LOOKUP_TIMEOUT)]
    TimedOut(String),
    #[error("DNS lookup of {host} failed: {reason}")]
    Failed { host: String, reason: String },
}

/// The host names that connections currently use.
pub(super) struct HostNames {
    names: Mutex<HashMap<(String, u16), Weak<HostName>>>,
    threads: Arc<Semaphore>,
}

/// A host name and port, with their cached lookup result.
pub(super) struct HostName {
    pub(super) host: String,
    pub(super) port: u16,
    lookups: watch::Sender<Lookups>,
    threads: Arc<Semaphore>,
}

#[derive(Default)]
struct Lookups {
    is_running: bool,
    /// When the latest lookup finished.
    ended: Option<Instant>,
    /// The error of the latest lookup.
    error: Option<String>,
    /// The result of the latest lookup that succeeded.
    addresses: Vec<SocketAddr>,
}

impl HostNames {
    pub(super) fn new() -> HostNames {
        HostNames { names: Mutex::default(), threads: Arc::new(Semaphore::new(THREADS_MAX)) }
    }

    pub(super) fn get(&self, host: &str, port: u16) -> Arc<HostName> {
        let mut names = self.names.lock();
        names.retain(|_, name| name.strong_count() > 0);
        let entry = names.entry((host.to_owned(), port)).or_default();
        entry.upgrade().unwrap_or_else(|| {
            let lookups = watch::Sender::default();
            let threads = self.threads.clone();
            let name = Arc::new(HostName { host: host.to_owned(), port, lookups, threads });
            *entry = Arc::downgrade(&name);
            name
        })
    }
}

impl HostName {
    /// Returns the addresses from the last successful lookup.
    pub(super) fn last_known(&self) -> Vec<SocketAddr> {
        self.lookups.borrow().addresses.clone()
    }

    /// Returns the current addresses, in the order in which to try them.
    pub(super) async fn resolve(self: &Arc<HostName>) -> Result<Vec<SocketAddr>, LookupError> {
        let mut lookups = self.lookups.subscribe();
        self.lookups.send_if_modified(|lookups| {
            if !lookups.is_running && lookups.ended.is_none_or(|ended| ended.elapsed() >= CACHE_TTL) {
                lookups.error = self.start().err().map(|error| error.to_string());
                lookups.is_running = lookups.error.is_none();
            }
            false
        });

        let Ok(Ok(lookups)) = timeout(LOOKUP_TIMEOUT, lookups.wait_for(|lookups| !lookups.is_running)).await
        else {
            return Err(LookupError::TimedOut(self.host.clone()));
        };
        match &lookups.error {
            Some(error) => Err(LookupError::Failed { host: self.host.clone(), reason: error.clone() }),
            None => Ok(lookups.addresses.clone()),
        }
    }

    fn start(self: &Arc<HostName>) -> io::Result<()> {
        let permit = self.threads.clone().try_acquire_owned();
        let permit =
            permit.map_err(|_| io::Error::other(format!("{THREADS_MAX} other lookups are still running")))?;
        let name = self.clone();
        let lookup = move || {
            let found = (name.host.as_str(), name.port).to_socket_addrs();
            drop(permit);
            name.lookups.send_modify(|lookups| {
                lookups.is_running = false;
                lookups.ended = Some(Instant::now());
                match found {
                    Ok(found) => lookups.addresses = interleaved(found.collect()),
                    Err(error) => {
                        let text = error.to_string();
                        let prefix = "failed to lookup address information: ";
                        lookups.error = Some(text.trim_start_matches(prefix).to_owned());
                    }
                }
            });
        };
        let thread = std::thread::Builder::new().name("lookup".into()).spawn(lookup);
        thread.map(drop).map_err(|error| io::Error::other(format!("cannot start a thread: {error}")))
    }
}

/// Alternates between IPv6 and IPv4, beginning with the family that the system prefers (RFC 8305).
fn interleaved(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let prefers_ipv6 = addresses.first().is_some_and(SocketAddr::is_ipv6);
    let (preferred, others): (Vec<_>, Vec<_>) =
        addresses.into_iter().partition(|address| address.is_ipv6() == prefers_ipv6);
    let pairs = (0..ADDRESSES_MAX).flat_map(|at| [preferred.get(at), others.get(at)]);
    pairs.flatten().copied().take(ADDRESSES_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_families_alternate() {
        let parsed =
            |text: &str| text.split(' ').map(|one| one.parse().expect("an address")).collect::<Vec<_>>();
        let found = parsed("[::1]:1 [::2]:1 [::3]:1 10.0.0.1:1");
        assert_eq!(interleaved(found), parsed("[::1]:1 10.0.0.1:1 [::2]:1 [::3]:1"));
    }
}
