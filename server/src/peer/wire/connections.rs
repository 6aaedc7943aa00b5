//! The outgoing connections: one for each combination of URL list, pinned certificate and [`ConnectionKind`].
//!
//! A connection attempt runs in the background and is shared by all callers, because it may outlast each caller's
//! timeout. The pool key does not include the member id: one member may be dialled at several addresses, and several
//! members at one address. The key does include the pinned certificate, because this member may not have presented a
//! client certificate on a pinned connection.
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bramble_health::LinkCause;
use bramble_proto::peerpb::declined::Reason;
use bramble_proto::peerpb::peer_client::PeerClient;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::Status;

use super::channel::{Http2Sender, PeerChannel};
use super::dial::{DialProgress, Dialer, SLOW_AFTER};
use super::dns::HostNames;
use super::error::DialError;
use super::socket::OpenCalls;
use super::{ConnectionKind, WireSettings};
use crate::peer::{Address, Answer, PeerError, PeerResponse, Pin};

/// Maximum number of destinations. Each has up to three connections.
const DESTINATIONS_MAX: usize = 64;
/// A connection is closed after being idle for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const SWEEP_EVERY: Duration = Duration::from_secs(10);
/// Minimum interval between the starts of two connection attempts.
const REDIAL_PAUSE: Duration = Duration::from_millis(50);
/// Minimum interval before reconnecting after a connection attempt reached the wrong member.
const WRONG_MEMBER_PAUSE: Duration = Duration::from_millis(500);

/// The connection pool: all destinations that this member connects to.
pub(super) struct Destinations {
    settings: Arc<WireSettings>,
    names: HostNames,
    table: Mutex<DestinationTable>,
}

#[derive(Default)]
struct DestinationTable {
    destinations: HashMap<(Vec<String>, Option<Pin>), Arc<PeerDestination>>,
    sweeper_started: bool,
}

struct PeerDestination {
    dialer: Dialer,
    slots: Mutex<HashMap<ConnectionKind, ConnectionSlot>>,
}

struct ConnectionSlot {
    channel: Option<Arc<PeerChannel>>,
    /// The member ids whose requests reached a different member on `channel`. The next request for such an id replaces
    /// the channel. Until then the channel still serves other ids, so that searching for one member does not disrupt
    /// traffic to another.
    wrong_for: Vec<u64>,
    attempt: Option<Arc<DialAttempt>>,
    /// When the latest connection attempt started.
    dialled: Option<Instant>,
    /// Why the latest attempt failed, or why its connection was unusable.
    failure: Option<DialError>,
    used: Instant,
}

struct DialAttempt {
    starts_at: Instant,
    progress: DialProgress,
    result: watch::Sender<Option<Result<Arc<PeerChannel>, DialError>>>,
}

/// The connection used by one request or stream. It stays open as long as this value exists.
pub(super) struct PeerRoute {
    destination: Arc<PeerDestination>,
    channel: Arc<PeerChannel>,
    id: u64,
    _calls: Arc<OpenCalls>,
}

impl Destinations {
    pub(super) fn new(settings: Arc<WireSettings>) -> Destinations {
        Destinations { settings, names: HostNames::new(), table: Mutex::default() }
    }

    /// Returns a connection, waiting up to `within` for a new one. Every error is [`PeerError::Unreachable`].
    pub(super) async fn route(
        self: &Arc<Destinations>,
        to: &Address,
        kind: ConnectionKind,
        within: Duration,
    ) -> Result<PeerRoute, PeerError> {
        let unreachable = |error: DialError| PeerError::Unreachable(error.to_string());
        let destination = self.destination(to).map_err(unreachable)?;
        let channel = destination.channel(to.id, kind, within).await.map_err(unreachable)?;
        Ok(PeerRoute { destination, _calls: channel.status.begin_call(), channel, id: to.id })
    }

    fn destination(self: &Arc<Destinations>, to: &Address) -> Result<Arc<PeerDestination>, DialError> {
        let key = (to.urls.clone(), to.pin);
        let mut table = self.table.lock();
        if let Some(known) = table.destinations.get(&key) {
            return Ok(known.clone());
        }
        if table.destinations.len() >= DESTINATIONS_MAX {
            table.destinations.retain(|_, one| Arc::strong_count(one) > 1 || one.is_connected());
        }
        if table.destinations.len() >= DESTINATIONS_MAX {
            return Err(DialError::TooManyDestinations(DESTINATIONS_MAX));
        }

        if !std::mem::replace(&mut table.sweeper_started, true) {
            self.settings.spawn(self.clone().sweep());
        }
        if let Some(tls) = &self.settings.tls {
            tls.warn_if_unchecked(&to.urls);
        }

        let dialer = Dialer::new(to, &self.names, self.settings.clone());
        let new = Arc::new(PeerDestination { dialer, slots: Mutex::default() });
        table.destinations.insert(key, new.clone());
        Ok(new)
    }

    pub(super) fn dial_failure(&self, urls: Vec<String>) -> Option<LinkCause> {
        let destination = self.table.lock().destinations.get(&(urls, None))?.clone();
        let slots = destination.slots.lock();
        let kinds = [ConnectionKind::Raft, ConnectionKind::Other];
        kinds.iter().find_map(|kind| slots.get(kind)?.failure.as_ref()).map(DialError::cause)
    }

    pub(super) fn loss_percent(&self, to: &Address) -> Option<u64> {
        let destination = self.table.lock().destinations.get(&(to.urls.clone(), to.pin))?.clone();
        let slots = destination.slots.lock();
        let channel = slots.get(&ConnectionKind::Raft)?.open_channel()?;
        Some(channel.status.loss.lock().percent())
    }

    /// See [`Dialer::set_announced`].
    pub(super) fn set_announced(self: &Arc<Destinations>, to: &Address, addresses: Vec<IpAddr>) {
        if let Ok(destination) = self.destination(to) {
            destination.dialer.set_announced(addresses);
        }
    }

    /// See [`Dialer::local_address`].
    pub(super) fn local_address(&self, to: &Address) -> Option<IpAddr> {
        self.table.lock().destinations.get(&(to.urls.clone(), to.pin))?.dialer.local_address()
    }

    /// Closes idle connections and removes idle destinations.
    async fn sweep(self: Arc<Destinations>) {
        loop {
            sleep(SWEEP_EVERY).await;
            self.table.lock().destinations.retain(|_, destination| {
                let mut slots = destination.slots.lock();
                slots.retain(|_, slot| slot.is_busy() || slot.used.elapsed() < IDLE_TIMEOUT);
                !slots.is_empty() || Arc::strong_count(destination) > 1
            });
        }
    }
}

impl ConnectionSlot {
    fn new() -> ConnectionSlot {
        let used = Instant::now();
        ConnectionSlot {
            channel: None,
            wrong_for: Vec::new(),
            attempt: None,
            dialled: None,
            failure: None,
            used,
        }
    }

    fn open_channel(&self) -> Option<&Arc<PeerChannel>> {
        let channel = self.channel.as_ref()?;
        (channel.status.closed().is_none() && !channel.status.retired.is_cancelled()).then_some(channel)
    }

    fn is_busy(&self) -> bool {
        self.attempt.is_some() || self.channel.as_ref().is_some_and(|channel| Arc::strong_count(channel) > 1)
    }
}

impl PeerDestination {
    fn is_connected(&self) -> bool {
        self.slots.lock().values().any(|slot| slot.open_channel().is_some())
    }

    async fn channel(
        self: &Arc<PeerDestination>,
        id: u64,
        kind: ConnectionKind,
        within: Duration,
    ) -> Result<Arc<PeerChannel>, DialError> {
        let (attempt, failure) = {
            let mut slots = self.slots.lock();
            let slot = slots.entry(kind).or_insert_with(ConnectionSlot::new);
            slot.used = Instant::now();
            if let Some(channel) = slot.open_channel().filter(|_| !slot.wrong_for.contains(&id)) {
                return Ok(channel.clone());
            }
            (slot.attempt.clone().unwrap_or_else(|| self.start_attempt(kind, slot)), slot.failure.clone())
        };

        let mut result = attempt.result.subscribe();
        let _ = timeout(within, result.wait_for(Option::is_some)).await;
        let result = result.borrow().clone();
        result.unwrap_or_else(|| {
            // If the new attempt has only just started, the previous attempt's error is more informative than the
            // current progress.
            let failure = failure.filter(|_| attempt.starts_at.elapsed() < SLOW_AFTER);
            let reason = failure.or_else(|| self.dialer.describe(&attempt.progress));
            Err(reason.unwrap_or(DialError::NotConnectedYet))
        })
    }

    fn start_attempt(
        self: &Arc<PeerDestination>,
        kind: ConnectionKind,
        slot: &mut ConnectionSlot,
    ) -> Arc<DialAttempt> {
        let pause = if slot.wrong_for.is_empty() { REDIAL_PAUSE } else { WRONG_MEMBER_PAUSE };
        let now = Instant::now();
        let starts_at = slot.dialled.map_or(now, |dialled| now.max(dialled + pause));
        let attempt = Arc::new(DialAttempt {
            starts_at,
            progress: DialProgress::default(),
            result: Default::default(),
        });

        slot.attempt = Some(attempt.clone());
        slot.dialled = Some(starts_at);
        self.dialer.settings.spawn(self.clone().run(kind, attempt.clone()));
        attempt
    }

    async fn run(self: Arc<PeerDestination>, kind: ConnectionKind, attempt: Arc<DialAttempt>) {
        sleep_until(attempt.starts_at).await;
        let result = self.dialer.dial(&attempt.progress).await.map(Arc::new);
        if let Some(slot) = self.slots.lock().get_mut(&kind) {
            slot.channel = result.clone().ok();
            slot.failure = result.clone().err();
            slot.attempt = None;
            slot.wrong_for = Vec::new();
        }
        attempt.result.send_replace(Some(result));
    }
}

impl PeerRoute {
    pub(super) fn client(&self) -> PeerClient<Http2Sender> {
        self.channel.client.clone()
    }

    /// Completes when the connection must get no further requests.
    pub(super) fn until_retired(&self) -> impl Future<Output = ()> + use<> {
        self.channel.status.retired.clone().cancelled_owned()
    }

    /// Returns the response, and marks the connection if the request failed or reached the wrong member.
    pub(super) fn observe(&self, answer: Result<Answer, Status>) -> Result<Answer, PeerError> {
        let answer = answer.map_err(|status| self.discard(&status))?;
        if let Some(PeerResponse::Declined(declined)) = &answer.say
            && matches!(declined.reason(), Reason::OtherMember | Reason::OtherCluster)
        {
            let remote = self.channel.remote;
            self.destination.dialer.avoid(remote);
            for slot in self.destination.slots.lock().values_mut() {
                let same_remote = slot.channel.as_ref().is_some_and(|channel| channel.remote == remote);
                if same_remote && !slot.wrong_for.contains(&self.id) {
                    slot.wrong_for.push(self.id);
                    let address =
                        remote.map_or_else(|| "the unix socket".to_owned(), |remote| remote.to_string());
                    slot.failure = Some(DialError::WrongMember { address, reason: declined.text.clone() });
                }
            }
        }
        Ok(answer)
    }

    /// Removes the connection from the pool after any error, so that the next request reconnects.
    pub(super) fn discard(&self, status: &Status) -> PeerError {
        for slot in self.destination.slots.lock().values_mut() {
            slot.channel.take_if(|channel| Arc::ptr_eq(channel, &self.channel));
        }
        let closed = self.channel.status.closed();
        PeerError::Unanswered(closed.map_or_else(|| bramble_tls::explain(status), str::to_owned))
    }
}
