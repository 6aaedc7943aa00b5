//! Gathers what [`decision`] needs, and acts on its verdict until the member may open its store.
//!
//! ```text
//!   inspect ─► ask, decide ─► agree on the IDs ─► announce the start ─► ask, decide ─► serve
//!      ▲            └──────────────── wait, join or restore ────────────────┘
//!      └──────────────────────────────────────┘
//! ```
//! A waiting member does not lock its directory, so the command that it prints can run at once.
use std::time::Duration;

use bramble_health::LinkCause;
use bramble_setup::layout;
use bramble_setup::startup::{
    IfBlank, PeerAnswer, PeerPhase, Situation, StartVerdict, TokenState, decision, record_join,
};
use bramble_store::data_dir::aside::set_aside_for;
use bramble_store::data_dir::peers::PeerNote;
use bramble_store::data_dir::{DataDirError, DirectoryState, note, replacement};
use bramble_store::disk::Disk;
use futures_util::StreamExt;
use tokio::time::{Instant, sleep};

use super::context::{StartContext, Storage};
use super::described_store::{DescribedStore, StoreStamp};
use super::open::read_restored;
use super::peer_network::PeerNetwork;
use super::start_error::StartError;
use super::{client_tls, etcd_dir};
use crate::backups::blank;
use crate::cluster::bootstrap::{join, rejoin};
use crate::cluster::identity::outdated;
use crate::cluster::identity::roll_call::{self, Sighting};
use crate::cluster::membership::witness;
use crate::cluster::origin::etcd_cluster::EtcdCluster;
use crate::cluster::origin::placement::{Placement, foundation, placement_from_flags};
use crate::cluster::origin::restored::Restoration;
use crate::cluster::startup_inbox::StartupInbox;
use crate::config::Settings;
use crate::media::Media;
use crate::peer::{Authenticated, proto as pb};
use crate::threads::Threads;

/// The shortest pause between two attempts. A random part is added, so that two machines do not keep colliding.
const PAUSE: Duration = Duration::from_millis(500);
const STORAGE_PAUSE: Duration = Duration::from_secs(5);
const WARN_INTERVAL: Duration = Duration::from_secs(30);

/// A member that may serve.
pub(super) struct Admitted {
    pub(super) placement: Placement,
    /// What the verdict was based on.
    pub(super) situation: Situation,
}

/// Waits until the member may serve.
pub(super) async fn run(
    context: &mut StartContext,
    network: &PeerNetwork,
    inbox: &StartupInbox,
) -> Result<Admitted, StartError> {
    let configured = context.settings.cluster.clone();
    let mut admission = Admission {
        context,
        network,
        inbox,
        summary: None,
        choice: DescribedStore::default(),
        last_wait: None,
        silent_since: None,
    };

    loop {
        match admission.attempt().await {
            Ok(Some(admitted)) => return Ok(admitted),
            Ok(None) => {}
            // The operator is running the command that ends the wait.
            Err(StartError::DataDir(DataDirError::Locked { .. })) if admission.last_wait.is_some() => {
                sleep(PAUSE).await
            }
            Err(error) => return Err(error.advised(&admission.context.settings)),
        }
        admission.context.settings.cluster = configured.clone();
    }
}

/// Returns the situation as far as the directory and the settings tell it.
pub(super) fn local_situation(config: &Settings, disk: &dyn Disk) -> Result<Situation, DataDirError> {
    let mut situation = Situation::of_directory(disk, &config.data_dir)?;
    situation.is_forced = config.cluster.forced;
    situation.own_urls = config.advertise_peer.clone();
    situation.has_cofounders = config.others().next().is_some();
    situation.if_blank = config.if_blank;

    if let DirectoryState::Member(ids) = situation.state {
        situation.foundation = foundation(ids, config);
    }
    if config.cluster.joining {
        let inviter = config.cluster.invitation.iter().map(|invitation| vec![invitation.address.clone()]);
        situation.joins = inviter.chain(config.others().map(|other| other.peer_urls.clone())).collect();
    }
    Ok(situation)
}

/// Adds the backups to the situation of a member that would create a cluster, if they can change the verdict.
pub(super) async fn look_for_backups(situation: &mut Situation, config: &Settings, threads: &dyn Threads) {
    if !situation.state.has_store() && matches!(config.if_blank, IfBlank::Refuse | IfBlank::Restore) {
        let own =
            blank::StoreId { cluster: placement_from_flags(config).cluster, incarnation: blank::NO_STORE };
        situation.backups = Some(blank::find(config, own, threads).await.map_err(|error| error.to_string()));
    }
}

struct Admission<'a> {
    context: &'a mut StartContext,
    network: &'a PeerNetwork,
    inbox: &'a StartupInbox,
    /// Kept while the member waits, because it takes a scan of all restored data.
    summary: Option<Summarized>,
    choice: DescribedStore,
    last_wait: Option<LoggedWait>,
    /// See [`Situation::awaits_voters`].
    silent_since: Option<Instant>,
}

struct Summarized {
    /// Tells whether another restore has replaced the data since.
    store: StoreStamp,
    data: pb::Restored,
}

struct LoggedWait {
    reason: String,
    at: Instant,
}

/// What one attempt has found out.
struct Evidence {
    situation: Situation,
    /// The answers from which `situation.peers` were derived, in the same order.
    sightings: Vec<Authenticated<Sighting>>,
    /// The store that was inspected: see [`Admission::store_stamp`].
    store: StoreStamp,
    /// The machines to ask.
    known: PeerNote,
    cofounders: Vec<Vec<String>>,
    etcd: Option<EtcdCluster>,
    restored: Option<pb::Restored>,
}

#[derive(Default)]
struct RollCall {
    verified: Vec<Authenticated<Sighting>>,
    unverified: Vec<PeerAnswer>,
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

impl Admission<'_> {
    /// Returns `None` if the member must decide again.
    async fn attempt(&mut self) -> Result<Option<Admitted>, StartError> {
        let mut evidence = self.inspect().await?;
        self.present(&evidence, PeerPhase::Waiting);

        // An ordinary restart asks only once.
        let is_restart = matches!(evidence.situation.state, DirectoryState::Member(_))
            && self.last_wait.is_none()
            && evidence.situation.yielded.is_none();
        if !is_restart && !self.may_serve(&mut evidence).await? {
            return Ok(None);
        }

        let Some(placement) = self.place(&mut evidence).await? else { return Ok(None) };
        if !self.context.settings.cluster.joining {
            look_for_backups(&mut evidence.situation, &self.context.settings, &*self.context.threads).await;
        }

        evidence.situation.is_set_aside = false;
        self.present(&evidence, PeerPhase::Starting);
        let may_serve = self.may_serve(&mut evidence).await?;
        Ok(may_serve.then_some(Admitted { placement, situation: evidence.situation }))
    }

    /// Finishes pending changes to the data directory, and reads it.
    async fn inspect(&mut self) -> Result<Evidence, StartError> {
        let disk = self.context.disk();
        let dir = self.context.settings.data_dir.clone();
        if matches!(self.context.storage, Storage::Directory) {
            match replacement::resume(&dir)? {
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
        outdated::apply_note(&*disk, &mut self.context.settings)?;

        let mut situation = local_situation(&self.context.settings, &*disk)?;
        // A member that cannot ask its peers cannot wait for their answers either.
        if self.network.wire.is_none() {
            situation.was_forced = false;
            situation.joins.clear();
        } else if self.context.has_peers() {
            situation.take_place_in_roster(&*disk)?;
        }
        situation.silent_for = self.silent_since.map_or(Duration::ZERO, |since| since.elapsed());
        self.context.settings.cluster.forced = situation.forces();

        let config = &self.context.settings;
        if let DirectoryState::Unfinished(_) = situation.state {
            look_for_backups(&mut situation, config, &*self.context.threads).await;
        }

        let etcd = etcd_dir::origin(&*disk, &dir)?;
        let cofounders: Vec<_> =
            match etcd.as_ref().filter(|etcd| join::etcd_membership_applies(config, etcd)) {
                _ if situation.state.has_run() => Vec::new(),
                Some(etcd) if situation.forces() => {
                    situation.former.add_machines(etcd.others());
                    Vec::new()
                }
                Some(etcd) => etcd.others(),
                None => config.others().map(|other| other.peer_urls.clone()).collect(),
            };

        situation.cluster.add_machines(cofounders.clone());

        let mut known = situation.cluster.clone();
        known.own_urls = config.advertise_peer.clone();
        known.add_machines(situation.former.others.clone());
        known.add_machines(config.others().map(|other| other.peer_urls.clone()));
        known.add_machines(situation.yielded.iter().flat_map(|record| record.voters.clone()));

        let mut restored = None;
        if situation.state == DirectoryState::Restored && self.context.has_peers() {
            restored = Some(self.summarize().await?);
            situation.backup = restored.map(|data| data.history);
        }
        Ok(Evidence {
            situation,
            sightings: Vec::new(),
            store: self.store_stamp(),
            known,
            cofounders,
            etcd,
            restored,
        })
    }

    fn store_stamp(&self) -> StoreStamp {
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

    /// Tells the machines that ask how far this one has come.
    fn present(&self, evidence: &Evidence, phase: PeerPhase) {
        let Evidence { situation, cofounders, restored, .. } = evidence;
        let identity = match situation.state {
            DirectoryState::Blank if situation.is_set_aside => {
                roll_call::starting(Default::default(), 0, phase)
            }
            DirectoryState::Blank => pb::Identity::default(),
            DirectoryState::Restored if phase == PeerPhase::Waiting && !cofounders.is_empty() => {
                pb::Identity {
                    has_data: true,
                    restored: *restored,
                    replaces: situation.incarnation.replaces,
                    ..pb::Identity::default()
                }
            }
            _ => roll_call::starting(situation.candidate(), situation.voters(), phase),
        };
        self.inbox.present(identity, roll_call::own_details(situation, &self.context.settings));

        // Peers dial an invited machine before it has the cluster's CA. Their connections are left pending, not refused.
        let is_invited = self.context.settings.cluster.invitation.is_some() && !situation.state.has_store();
        if self.context.has_peers() && !(is_invited && self.network.tls.is_some()) {
            self.network.net.listen(self.inbox.inbox());
        }
    }

    /// Asks the peers, and acts on the verdict.
    async fn may_serve(&mut self, evidence: &mut Evidence) -> Result<bool, StartError> {
        self.ask(evidence).await;
        if self.store_stamp() != evidence.store {
            return Ok(false);
        }

        let mut verdict = self.decide(&mut evidence.situation)?;
        if verdict == StartVerdict::Serve {
            return Ok(true);
        }

        self.present(evidence, PeerPhase::Waiting);
        if matches!(verdict, StartVerdict::Wait(_) | StartVerdict::Refuse(_))
            && evidence.situation.offers_choice()
        {
            evidence.situation.summary = self.choice.describe(self.context, evidence.store).await;
            verdict = self.decide(&mut evidence.situation)?;
            self.present(evidence, PeerPhase::Waiting);
        }

        match verdict {
            StartVerdict::Wait(why) => {
                self.wait(why, if evidence.situation.backups.is_some() { STORAGE_PAUSE } else { PAUSE }).await
            }
            StartVerdict::Join(peer) => self.join(&evidence.sightings[peer]).await?,
            StartVerdict::JoinByToken | StartVerdict::SetAside => self.leave_store(&evidence.situation)?,
            StartVerdict::Restore(source) => self.restore(&source).await?,
            StartVerdict::Excluded(why) => return Err(StartError::Excluded(why)),
            StartVerdict::Refuse(why) => {
                // Programs tell the states of a directory apart by the type of the error.
                evidence.situation.state.ids(&evidence.situation.dir)?;
                return Err(StartError::Refused(why));
            }
            other => return Err(StartError::Refused(other.to_string())),
        }
        Ok(false)
    }

    /// Returns the verdict once all that must outlast it is on disk.
    fn decide(&mut self, situation: &mut Situation) -> Result<StartVerdict, DataDirError> {
        let disk = self.context.disk();
        let decision = decision(situation);
        self.silent_since = situation.awaits_voters().then(|| self.silent_since.unwrap_or_else(Instant::now));

        if let Some(change) = decision.record {
            change.apply(&*disk, situation)?;
        }
        Ok(decision.verdict)
    }

    async fn ask(&self, evidence: &mut Evidence) {
        let situation = &evidence.situation;
        let has_past = situation.state.has_store() || situation.is_set_aside;
        if !has_past || self.network.wire.is_none() {
            return;
        }

        if evidence.restored.is_some() && evidence.known.others.is_empty() && self.last_wait.is_none() {
            // A restore onto a blank card knows no peers. If they run, they dial this address.
            self.inbox.wait_for_identity(PAUSE).await;
        }
        if let Some(theirs) = self
            .inbox
            .heard()
            .identity
            .filter(|_| evidence.restored.is_some())
            .and_then(|heard| heard.members.clone())
        {
            evidence.known.add_machines(theirs.members.into_iter().map(|row| row.peer_urls));
        }

        let config = &self.context.settings;
        let (token, answers, hears_witness) = tokio::join!(
            rejoin::check_token(config, situation, &*self.network.net),
            self.roll_call(evidence),
            self.hears_witness(situation)
        );

        evidence.situation.peers = answers.verified.iter().map(|seen| evidence.interpret(seen)).collect();
        evidence.situation.unverified = answers.unverified;
        evidence.situation.hears_witness = hears_witness;
        let is_locked_out = token == TokenState::Unneeded && self.has_missed_rotation().await;
        evidence.situation.token = if is_locked_out { TokenState::Related } else { token };
        evidence.sightings = answers.verified;
    }

    /// Returns whether the inviting member has CAs that replace this member's.
    async fn has_missed_rotation(&self) -> bool {
        let Some(invitation) = &self.context.settings.cluster.invitation else { return false };
        let urls = vec![invitation.address.clone()];
        roll_call::ask(vec![urls.clone()], &*self.network.net).next().await;
        self.network.dial_failure(&urls) == Some(LinkCause::MissedRotation)
    }

    async fn hears_witness(&self, situation: &Situation) -> bool {
        match &situation.cluster.witness {
            Some(own) if situation.has_spent_flag() => witness::answers(&*self.network.net, own).await,
            _ => false,
        }
    }

    async fn roll_call(&self, evidence: &Evidence) -> RollCall {
        let situation = &evidence.situation;
        let mut heard = RollCall::default();
        let mut answers = roll_call::ask(evidence.known.others.clone(), &*self.network.net);

        while let Some(seen) = answers.next().await {
            let peer = evidence.interpret(&seen);
            let Ok(seen) = seen.authenticate(situation) else {
                heard.unverified.push(peer);
                continue;
            };
            heard.verified.push(seen);

            // The verdict is certain then, so do not wait for a machine that is down.
            if situation.state.has_run() && peer.phase == PeerPhase::Serving && situation.is_own(&peer) {
                break;
            }
        }

        if situation.is_new_card() {
            let has_other_authority = |urls: &&Vec<String>| {
                self.network.dial_failure(urls).is_some_and(|cause| cause != LinkCause::Other)
            };
            let refusing = situation.former.others.iter().filter(has_other_authority);
            heard.unverified.extend(refusing.map(|urls| PeerAnswer::of_other_authority(urls)));
        }

        heard.verified.sort_by(|one, other| one.urls.cmp(&other.urls));
        heard.unverified.sort_by(|one, other| one.urls.cmp(&other.urls));
        heard
    }

    /// Determines the IDs, which may take until other founders have started. Returns `None` if the verdict changes
    /// meanwhile.
    async fn place(&mut self, evidence: &mut Evidence) -> Result<Option<Placement>, StartError> {
        let disk = self.context.disk();
        let net = &*self.network.net;
        let inbox = self.context.has_peers().then_some(self.inbox);
        let mut config = self.context.settings.config.clone();

        if evidence.situation.token == TokenState::Spent
            && evidence.restored.is_some()
            && !evidence.known.others.is_empty()
        {
            // The token is still in the command line of a member that was restored in place.
            config.cluster.invitation = None;
            config.cluster.joining = false;
        }

        if let Some((members, authority)) = join::redeem_invitation(&config, &*disk, net, inbox).await? {
            if let Some(tls) = self.network.tls.as_ref().filter(|_| !authority.is_empty()) {
                tls.adopt(&authority)?;
            }
            config.cluster.initial = members;
            inbox.iter().for_each(|inbox| net.listen(inbox.inbox()));
        }

        if evidence.situation.is_set_aside {
            self.inbox.present(Default::default(), Default::default());
        }

        if self.last_wait.is_some() {
            self.inbox.forget_identity();
        }

        // The kind of device is not known yet.
        let patience = config.timing(Media::Ssd).election;
        let placed = tokio::select! {
            biased;
            placed = join::resolve_placement(&mut config, evidence.etcd.clone(), &*disk, net, inbox, patience) => placed,
            () = self.until_restored(evidence) => {
                return Err(StartError::Refused("a backup was restored meanwhile; start the member again".into()));
            }
        };
        if placed.is_err() && evidence.restored.is_some() && !self.may_serve(evidence).await? {
            return Ok(None);
        }

        let mut place = placed?;
        if evidence.cofounders.is_empty() {
            // Other machines that were restored from the same backup recognize this cluster by its data.
            place.restoration = place
                .restoration
                .or(evidence.restored.map(|data| Restoration { data, without_data: Vec::new() }));
        }
        self.context.settings.config = config;
        Ok(Some(place))
    }

    /// Completes if the operator restores a backup while a blank member waits. The restore may have changed the settings.
    async fn until_restored(&self, evidence: &Evidence) {
        if evidence.situation.state.has_store() || self.network.wire.is_none() {
            return std::future::pending().await;
        }
        while self.store_stamp() == evidence.store {
            sleep(PAUSE).await;
        }
    }

    async fn wait(&mut self, why: String, pause: Duration) {
        // The figures in later sentences change with every write to the other store.
        let reason = why.split(". ").next().unwrap_or_default().to_owned();
        if self
            .last_wait
            .as_ref()
            .is_none_or(|last| last.reason != reason || last.at.elapsed() >= WARN_INTERVAL)
        {
            tracing::warn!("waiting: {why}");
            self.last_wait = Some(LoggedWait { reason, at: Instant::now() });
        }
        self.inbox.set_stalled(&why);
        sleep(pause + Duration::from_millis(self.context.entropy.next_u64() % 500)).await;
    }

    async fn join(&mut self, peer: &Authenticated<Sighting>) -> Result<(), StartError> {
        let urls = peer.urls.join(",");
        match rejoin::enlist(&self.context.settings, peer, self.context.calendar.now_s(), &*self.network.net)
            .await
        {
            Ok(belongs) => {
                tracing::info!(peer = urls, "joining the cluster of a former peer");
                self.set_aside(Some(&belongs))?;
            }
            Err(error) => self.wait(format!("cannot join the cluster at {urls}: {error}"), PAUSE).await,
        }
        Ok(())
    }

    fn leave_store(&mut self, situation: &Situation) -> Result<(), StartError> {
        self.set_aside(None)?;
        if !situation.joins.is_empty() {
            record_join(&*self.context.disk(), &situation.dir)?;
        }

        if situation.token == TokenState::Clone {
            self.context.settings.rename_clone();
            let name = &self.context.settings.name;
            tracing::warn!(
                name,
                "the data was a copy of another member's, so this machine joins as a new member"
            );
        }
        Ok(())
    }

    fn set_aside(&self, belongs: Option<&str>) -> Result<(), StartError> {
        let disk = self.context.disk();
        let dir = &self.context.settings.data_dir;
        if layout::is_restored_with_tls(dir) {
            // Until now, only the restored store has said that this member needs TLS.
            client_tls::save_settings(self.context)?;
        }

        if let Some(aside) =
            set_aside_for(&*disk, dir, PeerNote::after_replacement(&*disk, dir, None), belongs)?
        {
            tracing::warn!(aside = %aside.display(), "this member copies the data of the cluster that it joins; its own was moved aside");
        }
        Ok(())
    }

    async fn restore(&self, source: &str) -> Result<(), StartError> {
        tracing::warn!(source, "the data directory is blank; restoring the newest backup");
        self.inbox.set_stalled("this member is restoring a backup");

        let config = &self.context.settings;
        let restored = blank::restore(source, &config.data_dir, &*self.context.threads).await;
        restored.map_err(|error| {
            StartError::Refused(format!("--if-blank=restore: cannot restore {source}: {error}"))
        })?;

        let event =
            format!("The data directory was blank, so this member restored the newest backup at {source}\n");
        note::write(&*self.context.disk(), &config.data_dir, note::BLANK, &event)?;

        let lacks_tls = config.client_tls.is_none() && !config.listen_client.is_empty();
        if lacks_tls && layout::is_restored_with_tls(&config.data_dir) {
            return Err(StartError::RestoredWithTls);
        }
        Ok(())
    }
}
