//! The state shared by the `cluster` modules.
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bramble_core::data_dir::marker::Marker;
use bramble_core::data_dir::start::Starts;
use bramble_core::members::{Roster, RosterMember, absent};
use bramble_health::RotationFacts;
use bramble_setup::credentials::{AuthoritySet, RotationStage};
use bramble_setup::startup::{Situation, shares_url};
use parking_lot::Mutex;

use super::acquaintances::Acquaintances;
use super::contacts::Contacts;
use super::incoming_image::{ImageSpool, IncomingImage};
use super::invitations::Invitations;
use super::own_health::{Measuring, OwnHealth};
use super::shared_settings::SharedSettings;
use crate::cluster::foreign_calls::ForeignCalls;
use crate::cluster::origin::etcd_handover::EtcdHandover;
use crate::config::{PeerFiles, Settings, urls};
use crate::environment::Environment;
use crate::lease::Leases;
use crate::peer::proto as pb;
use crate::peer::tls::PeerTls;
use crate::peer::{Routes, Trust};
use crate::replica::{Replica, View};
use crate::tls::pki::Pki;
use bramble_machine::media::Media;

/// This member's state and services, as the `cluster` modules use them.
pub(crate) struct Cluster {
    pub(crate) replica: Arc<Replica>,
    /// The settings that the cluster can change. Where it can, they replace those in `config`.
    pub(crate) settings: Arc<SharedSettings>,
    /// Handles lease requests from peers while this member is the leader.
    pub(crate) leases: Arc<Leases>,
    pub(crate) config: Arc<Settings>,
    pub(crate) environment: Environment,
    /// The kind of storage device that this member is tuned for.
    pub(crate) media: Media,
    /// The start ids recorded in the data directory. Peers use them to detect a stale copy of the directory.
    pub(crate) starts: Starts,
    /// What the data directory said about its store when it was opened.
    pub(crate) situation: Situation,
    /// The instance IDs of an empty cluster that this member's data has outranked since it began to run.
    pub(crate) outranked: Mutex<Vec<u64>>,
    /// The present and former members, as they were last recorded.
    pub(crate) known_roster: Mutex<Roster>,
    /// Signals that the membership has changed.
    pub(crate) roster_is_due: tokio::sync::Notify,
    /// The Unix time at which the revision last rose, if that is known.
    pub(crate) last_write_s: Mutex<Option<u64>>,
    pub(crate) acquaintances: Acquaintances,
    pub(crate) foreign_calls: ForeignCalls,
    /// The summary of the restored data from which the cluster was bootstrapped.
    pub(crate) restored: Option<pb::Restored>,
    handover: EtcdHandover,
    /// The client URLs advertised at startup, with the ports that the system assigned.
    client_urls: Vec<String>,
    /// The CA for client certificates, if the cluster has one.
    pub(crate) pki: Option<Arc<Pki>>,
    pub(crate) peer_tls: Option<PeerTls>,
    pub(crate) invitations: Arc<Invitations>,
    /// Reachability between this member and its peers.
    pub(crate) contacts: Contacts,
    /// The partial file of an interrupted snapshot transfer. Locked while a snapshot is being received.
    pub(crate) incoming: Arc<tokio::sync::Mutex<Option<IncomingImage>>>,
    pub(crate) image_spool: ImageSpool,
    /// See [`Cluster::may_be_early_copy`].
    started_unrecorded: bool,
    /// Whether this member has logged that another cluster uses the same addresses.
    pub(crate) logged_foreign_cluster: AtomicBool,
    /// Whether this member has learnt that its data is stale.
    pub(crate) is_outdated: AtomicBool,
    /// Whether this member has been a voter since it started.
    pub(crate) was_voter: AtomicBool,
    /// Held from planning a membership change until it is made. A stale plan would revert other changes.
    pub(crate) planning: tokio::sync::Mutex<()>,
    /// Held while the record of a rollback is updated.
    pub(crate) rollback_record: tokio::sync::Mutex<()>,
    pub(crate) health: Mutex<OwnHealth>,
    /// Why this member cannot serve clients for a long time; empty if it can.
    pub(crate) out_of_service: tokio::sync::watch::Sender<String>,
    pub(crate) measuring: Measuring,
}

/// The inputs of [`Cluster::new`]. See the fields of [`Cluster`].
pub(crate) struct ClusterParts {
    pub(crate) replica: Arc<Replica>,
    pub(crate) leases: Arc<Leases>,
    pub(crate) config: Arc<Settings>,
    pub(crate) environment: Environment,
    pub(crate) settings: Arc<SharedSettings>,
    pub(crate) routes: Arc<Routes>,
    pub(crate) media: Media,
    pub(crate) pki: Option<Arc<Pki>>,
    pub(crate) peer_tls: Option<PeerTls>,
    pub(crate) starts: Starts,
    pub(crate) situation: Situation,
    pub(crate) client_urls: Vec<String>,
    pub(crate) restored: Option<pb::Restored>,
    pub(crate) handover: EtcdHandover,
}

impl Cluster {
    pub(crate) fn new(parts: ClusterParts) -> Cluster {
        let ClusterParts { replica, config, restored, .. } = parts;
        let recorded = Marker::Roster.text(&*parts.environment.disk, &config.data_dir);
        Cluster {
            contacts: Contacts::new(&replica, config.advertise_peer.clone(), parts.routes),
            started_unrecorded: restored.is_none()
                && replica.raft.last_index() > 0
                && is_unrecorded_founder(&replica),
            image_spool: ImageSpool::new(parts.environment.clone(), &config.data_dir),
            was_voter: AtomicBool::new(replica.raft.instance_has_vote()),
            replica,
            settings: parts.settings,
            leases: parts.leases,
            config,
            environment: parts.environment,
            media: parts.media,
            starts: parts.starts,
            situation: parts.situation,
            outranked: Mutex::default(),
            known_roster: Mutex::new(Roster::decode(&recorded)),
            roster_is_due: Default::default(),
            last_write_s: Mutex::default(),
            acquaintances: Acquaintances::default(),
            foreign_calls: ForeignCalls::default(),
            restored,
            handover: parts.handover,
            client_urls: parts.client_urls,
            pki: parts.pki,
            peer_tls: parts.peer_tls,
            invitations: Arc::default(),
            incoming: Arc::default(),
            logged_foreign_cluster: AtomicBool::new(false),
            is_outdated: AtomicBool::new(false),
            planning: Default::default(),
            rollback_record: Default::default(),
            health: Mutex::default(),
            out_of_service: Default::default(),
            measuring: Measuring::default(),
        }
    }

    /// Returns the machines that a backup of this view lists.
    pub(crate) fn roster(&self, view: &View) -> Roster {
        let mut roster = view.membership().map(|(_, row)| Roster::of_encoded(row)).unwrap_or_default();
        let known = self.known_roster.lock();
        if !self.replica.raft.incarnation().is_original() {
            let named = |machine: RosterMember| match known.machine_at(&machine.peer_urls) {
                Some(before) if machine.name.is_empty() => absent(before),
                _ => machine,
            };
            roster.add(self.situation.inherited_machines().into_iter().map(named));
        }

        let own_urls = self.contacts.own_urls();
        for member in roster.members.iter_mut().filter(|member| !member.is_absent) {
            member.access = match known.machine_at(&member.peer_urls) {
                _ if shares_url(&member.peer_urls, &own_urls) => self.config.access.clone(),
                before => before.and_then(|before| before.access.clone()),
            };
        }

        roster.remember(known.machines());
        if !self.situation.former.own_urls.is_empty() {
            roster.remember(self.situation.former.roster.machines());
        }
        roster
    }

    /// Returns whose answers this member believes.
    pub(crate) fn trust(&self) -> Trust {
        let members = self.replica.raft.members();
        if members.peers.is_empty() {
            return Trust::of_flags(&self.config);
        }
        Trust::of_cluster(members.peers.values().flat_map(|peer| &peer.peer_urls))
    }

    /// Returns whether only members can send and receive peer messages, so that those may carry secrets.
    pub(crate) fn has_authenticated_peers(&self) -> bool {
        let peers = &self.config.cluster;
        let verifies_callers =
            |files: &PeerFiles| files.server.client_auth || files.server.authority().is_some();
        let members = self.replica.raft.members();

        peers.tls.as_ref().is_some_and(verifies_callers)
            && peers.listen.iter().all(|url| url.tls)
            && members.peers.values().flat_map(|peer| &peer.peer_urls).all(|url| urls::is_encrypted(url))
    }

    /// Returns the advertised client URLs. If the member issues its own server certificate, the client URLs are updated
    /// whenever the address in the peer URL changes.
    pub(crate) fn advertised_client_urls(&self) -> Vec<String> {
        let configured = &self.config.advertise_peer;
        let current = self.contacts.own_urls();
        let moved = configured.first().zip(current.first()).filter(|_| self.pki.is_some());
        let follow = |url: &String| moved.and_then(|(from, to)| urls::moved_like(url, from, to));
        self.client_urls.iter().map(|url| follow(url).unwrap_or_else(|| url.clone())).collect()
    }

    /// Returns whether this founding member started with a log that ends just after bootstrap, before any entry
    /// recorded the member's instance. If the peers have recorded a different instance, that log may predate a restore.
    pub(crate) fn may_be_early_copy(&self) -> bool {
        self.started_unrecorded && is_unrecorded_founder(&self.replica)
    }

    /// Returns whether this member has created its store empty, and is its only member.
    pub(crate) fn has_founded_alone(&self) -> bool {
        let raft = &self.replica.raft;
        raft.incarnation().is_original() && raft.members().peers.len() == 1
    }

    /// Returns whether this member has neither restored data nor any entry after the bootstrap membership.
    pub(crate) fn is_blank(&self) -> bool {
        let is_empty = || self.replica.view().is_ok_and(|view| view.revision() <= 1);
        self.restored.is_none() && self.replica.raft.last_index() == 0 && is_empty()
    }

    /// Returns the data directories that have got these CAs during their rotation, and have left the cluster.
    pub(crate) fn departed_holders(&self, set: &AuthoritySet) -> BTreeSet<u64> {
        let instances = self.replica.raft.members().peers.values().map(|peer| peer.instance).collect();
        &set.holders - &instances
    }

    /// Describes the rotation of the CAs, if it is open, or has failed to lock a card out.
    pub(crate) fn open_rotation(&self) -> Option<RotationFacts> {
        let pki = self.pki.as_ref()?;
        let set = pki.authorities();

        let facts = RotationFacts {
            open_for_s: self.environment.calendar.now_s().saturating_sub(set.begun_at_s),
            is_exposed: !self.departed_holders(&set).is_empty(),
            is_finished: set.stage == RotationStage::Finished,
            old_connections: pki.old_connections().into_iter().collect(),
        };
        (facts.is_exposed || !facts.is_finished).then_some(facts)
    }

    /// Returns the etcd members that must receive the data before clients are served: see [`EtcdHandover::awaited`].
    pub(crate) fn awaited_from_etcd(&self) -> Option<Vec<String>> {
        self.handover.awaited(|| self.replica.raft.members())
    }
}

fn is_unrecorded_founder(replica: &Replica) -> bool {
    replica.raft.may_vote() && replica.raft.peer(replica.ids.member).is_some_and(|own| own.instance == 0)
}
