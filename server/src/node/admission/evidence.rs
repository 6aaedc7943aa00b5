//! Gathers what the start is decided from: the data directory, the settings, and the answers of other machines.
use bramble_core::data_dir::peers::PeerNote;
use bramble_core::data_dir::unusable_file::UnusableFile;
use bramble_core::data_dir::{DataDirError, DirectoryState, replacement};
use bramble_core::disk::Disk;
use bramble_health::LinkCause;
use bramble_setup::host::member_url::MemberUrl;
use bramble_setup::startup::consent::{self, EarlierStoreSign};
use bramble_setup::startup::evidence::markers::check_markers;
use bramble_setup::startup::evidence::start_facts::{self, PeerAccess, PeerAnswers, StartSettings};
use bramble_setup::startup::{IfBlank, PeerAnswer, PeerPhase, Situation, Surroundings, TokenState};
use futures_util::StreamExt;
use futures_util::future::join_all;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{Admission, PAUSE};
use crate::cluster::bootstrap::{join, rejoin};
use crate::cluster::identity::outdated;
use crate::cluster::identity::roll_call::{self, Sighting};
use crate::cluster::origin::etcd_cluster::EtcdCluster;
use crate::cluster::origin::placement::cluster_by_ids;
use crate::config::Settings;
use crate::node::context::Storage;
use crate::node::described_store::StoreStamp;
use crate::node::etcd_dir;
use crate::node::open::read_restored;
use crate::node::start_error::StartError;
use crate::peer::{Authenticated, PeerNet, proto as pb};
use bramble_machine::media::Kernel;

/// What one attempt has found out.
pub(super) struct Evidence {
    pub(super) situation: Situation,
    /// The answers from which `situation.peers` were derived, in the same order.
    pub(super) sightings: Vec<Authenticated<Sighting>>,
    /// The store that was inspected.
    pub(super) store: StoreStamp,
    /// The machines to ask.
    pub(super) known: PeerNote,
    pub(super) cofounders: Vec<Vec<String>>,
    pub(super) etcd: Option<EtcdCluster>,
    pub(super) restored: Option<pb::Restored>,
}

pub(super) struct Summarized {
    /// Tells whether another restore has replaced the data since.
    store: StoreStamp,
    data: pb::Restored,
}

#[derive(Default)]
struct RollCall {
    verified: Vec<Authenticated<Sighting>>,
    unverified: Vec<PeerAnswer>,
    unasked: Vec<Vec<String>>,
}

impl Evidence {
    fn interpret(&self, seen: &Sighting) -> PeerAnswer {
        let Situation { state, dir, own_urls, .. } = &self.situation;
        let instance = state.ids(dir).ok().flatten().map(|ids| ids.instance);

        let mut answer = seen.seen_by(own_urls, instance);
        answer.is_cofounder = answer.is_at(self.cofounders.iter().flatten());
        answer
    }
}

/// A machine that is slow, or refuses this one's certificate, is not absent. Returns its URLs if it accepts connections.
async fn running_machine(urls: &[String]) -> Option<Vec<String>> {
    for MemberUrl { address, .. } in urls.iter().filter_map(|url| MemberUrl::parse(url)) {
        if let Ok(Ok(_)) = timeout(PAUSE, TcpStream::connect(address)).await {
            return Some(urls.to_vec());
        }
    }
    None
}

/// Returns the URLs of a machine that accepts connections, and neither answers nor refuses. A failure at once comes from
/// another program or cluster, and would not end by waiting.
async fn stalled_machine(urls: &[String], net: &dyn PeerNet) -> Option<Vec<String>> {
    let urls = running_machine(urls).await?;

    // The first request may only see the end of an earlier attempt to connect.
    for _ in 0..2 {
        let mut answers = roll_call::ask(vec![urls.clone()], net);
        if !matches!(timeout(roll_call::ANSWER_TIMEOUT / 2, answers.next()).await, Ok(None)) {
            return Some(urls);
        }
    }
    None
}

/// Returns `--if-blank`, unless the operator has consented to an empty store.
fn if_blank(config: &Settings, disk: &dyn Disk) -> IfBlank {
    let dir = &config.data_dir;
    let has_consent = EarlierStoreSign::Backups.is_overruled(disk, dir)
        || config.overrules_refusal && consent::was_refused(disk, dir);
    if has_consent { IfBlank::New } else { config.if_blank }
}

fn start_settings(config: &Settings, disk: &dyn Disk, state: &DirectoryState) -> StartSettings {
    let configured: Vec<_> = config.others().map(|other| other.peer_urls.clone()).collect();
    let inviter = config.invitation.iter().map(|invitation| vec![invitation.address.clone()]);

    StartSettings {
        is_forced: config.cluster.forced,
        own_urls: config.advertise_peer.clone(),
        joins: if config.cluster.joining { inviter.chain(configured.clone()).collect() } else { Vec::new() },
        configured,
        cluster_by_ids: match state {
            DirectoryState::Member(ids) => cluster_by_ids(*ids, config, disk),
            _ => None,
        },
        if_blank: if_blank(config, disk),
        transport: if config.cluster.listen.is_empty() { PeerAccess::DialsOnly } else { PeerAccess::Listens },
    }
}

fn surroundings(config: &Settings, kernel: &Kernel) -> Surroundings {
    Surroundings {
        is_on_overlay_in_ram: !config.allows_overlay_in_ram && kernel.is_on_overlay_in_ram(&config.data_dir),
        other_data: config.other_data.clone(),
        ..Surroundings::default()
    }
}

/// Returns the situation as far as the directory and the settings tell it.
pub(in crate::node) fn local_situation(
    config: &Settings,
    disk: &dyn Disk,
) -> Result<Situation, DataDirError> {
    check_markers(disk, &config.data_dir)?;
    let mut situation = Situation::of_directory(disk, &config.data_dir)?;
    start_settings(config, disk, &situation.state).add_to(&mut situation);
    situation.operator = config.operator;
    situation.surroundings = surroundings(config, &Kernel::default());
    Ok(situation)
}

impl Admission<'_> {
    /// Finishes pending changes to the data directory, and reads it.
    pub(super) async fn inspect(&mut self) -> Result<Evidence, StartError> {
        self.check_disk().await?;
        if !self.context.settings.is_incomplete && self.context.settings.are_outdated() {
            return Err(self.store_was_replaced());
        }
        self.finish_pending_changes().await?;

        let disk = self.context.disk();
        check_markers(&*disk, &self.context.settings.data_dir)?;
        if self.context.settings.is_incomplete || self.context.settings.are_outdated() {
            return Err(StartError::IncompleteSettings);
        }

        let mut situation = Situation::of_directory(&*disk, &self.context.settings.data_dir)?;
        let mut settings = start_settings(&self.context.settings, &*disk, &situation.state);
        if self.network.wire.is_none() {
            settings.transport = PeerAccess::Custom;
        } else if settings.transport == PeerAccess::DialsOnly && !self.context.is_command_line {
            settings.transport = PeerAccess::EmbeddedAlone;
        }
        settings.add_to(&mut situation);
        situation.operator = self.context.settings.operator;
        if matches!(self.context.storage, Storage::Directory) {
            situation.surroundings = surroundings(&self.context.settings, &self.context.kernel);
        }
        start_facts::add_outranked(&mut situation, &self.outranked);
        if settings.transport == PeerAccess::Listens {
            situation.take_place_in_roster(&*disk)?;
        }

        // The steps after the admission must not act on a flag that was used already.
        self.context.settings.cluster.forced = situation.forces();
        let config = &self.context.settings;
        if let DirectoryState::Unfinished(_) = situation.state {
            self.backup_search.add_to(&mut situation, config, &self.context.threads).await;
        }

        let etcd = EtcdCluster::noted(&*disk, &config.data_dir)?;
        let of_etcd = etcd.as_ref().filter(|etcd| join::etcd_membership_applies(config, etcd));
        let cofounders = settings.add_cofounders(&mut situation, of_etcd.map(EtcdCluster::others));
        let known = settings.machines_to_ask(&situation);

        // Other machines recognize a restore by its data.
        let mut restored = None;
        if situation.state == DirectoryState::Restored && self.context.has_peers() {
            let data = self.summarize().await?;
            start_facts::add_restored_backup(&mut situation, data.history);
            restored = Some(data);
        }

        let store = self.store_stamp();
        Ok(Evidence { situation, sightings: Vec::new(), store, known, cofounders, etcd, restored })
    }

    /// Ends an attempt whose disk has gone during a wait. The `bramble` program must then read its settings again.
    pub(super) async fn check_disk(&self) -> Result<(), StartError> {
        if self.context.is_command_line && self.context.missing_disk(&self.context.settings).is_some() {
            return Err(StartError::IncompleteSettings);
        }
        self.context.until_mounted(&self.context.settings).await;
        Ok(())
    }

    async fn finish_pending_changes(&mut self) -> Result<(), StartError> {
        if matches!(self.context.storage, Storage::Directory) {
            // The steps below would fail on an unusable file too, but their errors would not say what to do.
            UnusableFile::check_all(&self.context.settings.data_dir)?;

            match replacement::resume(&self.context.settings.data_dir)? {
                Some(resumed) if resumed.is_installed => {
                    tracing::warn!("finished installing a restored or repaired store")
                }
                Some(_) => tracing::warn!(
                    "a restore, import or repair was interrupted, and has not changed the data"
                ),
                None => {}
            }
        }

        etcd_dir::import(self.context).await?;
        Ok(outdated::apply_note(&*self.context.disk(), &mut self.context.settings)?)
    }

    pub(super) fn store_stamp(&self) -> StoreStamp {
        StoreStamp::of(&self.context.settings.data_dir)
    }

    async fn summarize(&mut self) -> Result<pb::Restored, StartError> {
        let store = self.store_stamp();
        if let Some(summary) = self.summary.as_ref().filter(|summary| summary.store == store) {
            return Ok(summary.data);
        }

        // Founders must not take this machine for one without data meanwhile.
        self.network.net.listen(self.inbox.inbox());
        let data = read_restored(self.context).await?;
        // Opening restored data rewrites IDENTITY.
        self.summary = Some(Summarized { store: self.store_stamp(), data });
        Ok(data)
    }

    /// Asks the known machines and the inviting member.
    pub(super) async fn ask(&self, evidence: &mut Evidence) {
        let has_past = evidence.situation.state.has_store() || evidence.situation.is_set_aside;
        if !has_past || self.network.wire.is_none() {
            return;
        }
        self.add_callers(evidence).await;

        let (token, heard) = tokio::join!(
            rejoin::check_token(&self.context.settings, &evidence.situation, &*self.network.net),
            self.roll_call(evidence)
        );
        let is_locked_out = token == TokenState::Unneeded && self.has_missed_rotation().await;

        let answers = PeerAnswers {
            verified: heard.verified.iter().map(|seen| evidence.interpret(seen)).collect(),
            unverified: heard.unverified,
            unasked: heard.unasked,
            token: if is_locked_out { TokenState::Related } else { token },
        };
        answers.add_to(&mut evidence.situation);
        evidence.sightings = heard.verified;
    }

    /// A machine that looks for its cluster may not know where that is now. If the members run, they dial this address.
    async fn add_callers(&self, evidence: &mut Evidence) {
        let situation = &evidence.situation;
        if evidence.restored.is_none() && !situation.is_set_aside && situation.yielded.is_none() {
            return;
        }
        if evidence.restored.is_some() && evidence.known.others.is_empty() && self.last_wait.is_none() {
            self.inbox.wait_for_identity(PAUSE).await;
        }
        if let Some(theirs) = self.inbox.heard().identity.and_then(|heard| heard.members.clone()) {
            evidence.known.add_machines(theirs.members.into_iter().map(|row| row.peer_urls));
        }
    }

    /// Returns whether the inviting member has CAs that replace this member's.
    async fn has_missed_rotation(&self) -> bool {
        let Some(invitation) = &self.context.settings.invitation else { return false };
        let urls = vec![invitation.address.clone()];
        roll_call::ask(vec![urls.clone()], &*self.network.net).next().await;
        self.network.dial_failure(&urls) == Some(LinkCause::MissedRotation)
    }

    async fn roll_call(&self, evidence: &Evidence) -> RollCall {
        let situation = &evidence.situation;
        let mut heard = RollCall::default();
        let mut answers = roll_call::ask(evidence.known.others.clone(), &*self.network.net);
        let mut answered = Vec::new();

        while let Some(seen) = answers.next().await {
            answered.push(seen.urls.clone());
            // The roster may list this machine under another of its names.
            let is_self = seen.details.notes.own_urls == situation.own_urls;
            if is_self && situation.is_new_card() {
                continue;
            }

            let peer = evidence.interpret(&seen);
            let Ok(seen) = roll_call::authenticate(seen, situation) else {
                heard.unverified.push(peer);
                continue;
            };
            heard.verified.push(seen);

            // Nothing outranks a serving cluster that has data, so do not wait for a machine that is down.
            let is_unwritten = peer.details.notes.is_unwritten;
            let serves_own_store = peer.phase == PeerPhase::Serving && situation.is_own(&peer);
            if situation.state.has_run() && serves_own_store && !is_unwritten {
                break;
            }
        }

        if situation.is_new_card() && !situation.overrules() {
            let silent = situation.former.others.iter().filter(|urls| !answered.contains(urls));
            let unasked = join_all(silent.map(|urls| running_machine(urls))).await;
            heard.unasked.extend(unasked.into_iter().flatten());
        } else {
            // Cofounders need each other's votes anyway.
            let is_silent =
                |urls: &&Vec<String>| !answered.contains(urls) && !evidence.cofounders.contains(urls);
            let silent =
                evidence.known.others.iter().filter(is_silent).filter(|urls| situation.must_hear_from(urls));
            let stalled = join_all(silent.map(|urls| stalled_machine(urls, &*self.network.net))).await;
            heard.unasked.extend(stalled.into_iter().flatten());
        }

        heard.verified.sort_by(|one, other| one.urls.cmp(&other.urls));
        heard.unverified.sort_by_key(PeerAnswer::urls);
        heard
    }
}
