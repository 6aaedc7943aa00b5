//! Acts on the verdict of [`decision`], until the member may open its store.
//!
//! ```text
//!   inspect ─► ask, decide ─► agree on the IDs ─► announce the start ─► ask, decide ─► serve
//!      ▲            └──────────────── wait, join or restore ────────────────┘
//!      └──────────────────────────────────────┘
//! ```
//! A waiting member does not lock its directory, so the command that it prints can run at once.
mod backup_search;
mod evidence;

use std::time::Duration;

use bramble_core::data_dir::aside::set_aside_for;
use bramble_core::data_dir::marker::Marker;
use bramble_core::data_dir::peers::PeerNote;
use bramble_core::data_dir::{DataDirError, DirectoryState, note};
use bramble_core::repair::former_cluster;
use bramble_setup::host::container;
use bramble_setup::layout;
use bramble_setup::startup::evidence::markers::reason_to_wait;
use bramble_setup::startup::evidence::start_facts::{self, verdict_without_figures, without_usable_answer};
use bramble_setup::startup::{
    PeerPhase, Situation, StartVerdict, TokenState, consent, decision, record_join, unwritten,
};
use tokio::time::{Instant, sleep};

use super::client_tls;
use super::context::StartContext;
use super::described_store::{DescribedStore, StoreStamp};
use super::peer_network::PeerNetwork;
use super::start_error::{JoinError, StartError};
use crate::backups::{self, blank};
use crate::cluster::bootstrap::founding::Patience;
use crate::cluster::bootstrap::{join, rejoin};
use crate::cluster::identity::outdated;
use crate::cluster::identity::roll_call::{self, Sighting};
use crate::cluster::origin::placement::Placement;
use crate::cluster::origin::restored::Restoration;
use crate::cluster::startup_inbox::StartupInbox;
use crate::peer::{Authenticated, proto as pb};
pub(super) use backup_search::BackupSearch;
use bramble_machine::media::Media;
pub(super) use evidence::local_situation;
use evidence::{Evidence, Summarized};

/// The shortest pause between two attempts. A random part is added, so that two machines do not keep colliding.
const PAUSE: Duration = Duration::from_millis(500);
const STORAGE_PAUSE: Duration = Duration::from_secs(5);
/// Each attempt of a removed member opens its store.
const EXCLUSION_PAUSE: Duration = Duration::from_secs(15);
/// A machine that is starting cannot be asked either. So a new card gives no advice about one until this time has passed.
const START_OF_PEER: Duration = Duration::from_secs(10);
const WARN_INTERVAL: Duration = Duration::from_secs(30);

const PLAIN_LISTENER: &str = "a store whose clients need a certificate was restored while this member waited, but \
    its --listen-client-urls has no TLS. It would serve that store to everybody, so it waits. Restart the member \
    without that flag and --advertise-client-urls. For a drill without TLS, restart it as it is";

/// A member that may serve.
#[derive(Clone)]
pub(super) struct Admitted {
    pub(super) placement: Placement,
    /// What the verdict was based on.
    pub(super) situation: Situation,
    /// The store that it was about.
    pub(super) store: StoreStamp,
}

/// Waits until the member may serve.
pub(super) async fn run(
    context: &mut StartContext,
    network: &PeerNetwork,
    inbox: &StartupInbox,
) -> Result<Admitted, StartError> {
    let configured = context.settings.cluster.clone();
    let invitation = context.settings.invitation.clone();
    let mut admission = Admission {
        context,
        network,
        inbox,
        summary: None,
        backup_search: BackupSearch::default(),
        choice: DescribedStore::default(),
        last_wait: None,
        unasked_since: None,
        outranked: Vec::new(),
    };

    if let Some(why) = admission.context.exclusion.take() {
        admission.wait(why.clone(), StartVerdict::Excluded(why), EXCLUSION_PAUSE).await;
    }

    loop {
        match admission.attempt().await {
            Ok(Some(admitted)) => return Ok(admitted),
            Ok(None) => {}
            // The operator is running the command that ends the wait.
            Err(StartError::DataDir(DataDirError::Locked { .. })) if admission.last_wait.is_some() => {
                sleep(PAUSE).await
            }
            // The member would restart, and then take its listener without TLS as the operator's wish to serve the restored
            // store without TLS.
            Err(StartError::DataDir(DataDirError::Replaced { .. })) if admission.would_drop_tls() => {
                admission
                    .wait(PLAIN_LISTENER.to_owned(), StartVerdict::Wait(PLAIN_LISTENER.to_owned()), PAUSE)
                    .await
            }
            Err(StartError::DataDir(error) | StartError::Join(JoinError::DataDir(error))) => {
                admission.wait_for_file(error).await?
            }
            // A machine may be started before it is added, as the new pods of a StatefulSet are.
            Err(StartError::Join(error @ (JoinError::Stranger { .. } | JoinError::Unknown { .. })))
                if network.wire.is_some() && invitation.is_none() =>
            {
                admission.wait_for_operator("not a member", &error).await
            }
            Err(StartError::Join(error @ JoinError::HasData { .. })) if network.wire.is_some() => {
                admission.wait_for_operator("restored beside its cluster", &error).await
            }
            // The member joins because its data was stale, so the operator has no flag to correct.
            Err(StartError::Join(JoinError::Nobody { reasons }))
                if outdated::is_noted(&*admission.context.disk(), &admission.context.settings.data_dir) =>
            {
                tracing::warn!("no member has told the membership: {reasons}");
                let why = join::reason_to_wait(&admission.context.settings);
                admission.wait(why.clone(), StartVerdict::Wait(why), PAUSE).await
            }
            Err(error) => return Err(error.advised(&admission.context.settings)),
        }
        admission.context.settings.cluster = configured.clone();
        admission.context.settings.invitation = invitation.clone();
    }
}

struct Admission<'a> {
    context: &'a mut StartContext,
    network: &'a PeerNetwork,
    inbox: &'a StartupInbox,
    /// Kept while the member waits, because it takes a scan of all restored data.
    summary: Option<Summarized>,
    backup_search: BackupSearch,
    choice: DescribedStore,
    last_wait: Option<LoggedWait>,
    /// Since when a new card has had a machine that it cannot ask.
    unasked_since: Option<Instant>,
    /// The instance IDs of an empty cluster, whose members must also yield after it has lost its quorum.
    outranked: Vec<u64>,
}

struct LoggedWait {
    reason: StartVerdict,
    at: Instant,
}

/// Why the member may not serve now.
enum Obstacle {
    /// A command has replaced the store while the peers were asked.
    StoreChanged,
    Verdict(StartVerdict),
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
        if !is_restart && let Some(obstacle) = self.decide(&mut evidence).await? {
            self.act(obstacle, &evidence).await?;
            return Ok(None);
        }

        let Some(placement) = self.place(&mut evidence).await? else { return Ok(None) };
        if !self.context.settings.cluster.joining && !placement.is_late_founder {
            let StartContext { settings, threads, .. } = &*self.context;
            self.backup_search.add_to(&mut evidence.situation, settings, threads).await;
            if settings.has_lost_set_up {
                start_facts::add_lost_set_up(&mut evidence.situation);
            }
        }

        start_facts::add_placement(&mut evidence.situation);
        self.present(&evidence, PeerPhase::Starting);
        if let Some(obstacle) = self.decide(&mut evidence).await? {
            self.act(obstacle, &evidence).await?;
            return Ok(None);
        }
        Ok(Some(Admitted { placement, situation: evidence.situation, store: evidence.store }))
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
        let is_invited = self.context.settings.invitation.is_some() && !situation.state.has_store();
        if self.context.has_peers() && !(is_invited && self.network.tls.is_some()) {
            self.network.net.listen(self.inbox.inbox());
        }
    }

    /// Asks the peers, and returns `None` if the member may serve. It changes the records of the decision, and no data.
    async fn decide(&mut self, evidence: &mut Evidence) -> Result<Option<Obstacle>, StartError> {
        self.ask(evidence).await;
        self.check_disk().await?;
        self.examine_writes(evidence).await;
        if self.store_stamp() != evidence.store {
            return Ok(Some(Obstacle::StoreChanged));
        }

        let mut verdict = self.recorded_verdict(&mut evidence.situation)?;
        if verdict == StartVerdict::Serve {
            return Ok(None);
        }

        self.present(evidence, PeerPhase::Waiting);
        if matches!(verdict, StartVerdict::Wait(_) | StartVerdict::Refuse(_))
            && evidence.situation.offers_choice()
        {
            let summary = self.choice.describe(self.context, evidence.store).await;
            start_facts::add_summary(&mut evidence.situation, summary);
            verdict = self.recorded_verdict(&mut evidence.situation)?;
            self.present(evidence, PeerPhase::Waiting);
        }
        Ok(Some(Obstacle::Verdict(verdict)))
    }

    /// Reads the store if it matters whether clients have written to it, and notes the empty cluster that it outranks.
    async fn examine_writes(&mut self, evidence: &mut Evidence) {
        let situation = &mut evidence.situation;
        if !unwritten::depends_on_writes(situation) {
            return;
        }

        let summary = self.choice.describe(self.context, evidence.store).await;
        start_facts::add_summary(situation, summary);

        if unwritten::may_have_writes(situation) && unwritten::has_unwritten_rival(situation) {
            self.outranked = unwritten::outranked_instances(situation);
            start_facts::add_outranked(situation, &self.outranked);
        }
    }

    /// Waits, joins, sets the store aside, restores a backup, or refuses to start.
    async fn act(&mut self, obstacle: Obstacle, evidence: &Evidence) -> Result<(), StartError> {
        let Obstacle::Verdict(verdict) = obstacle else { return Ok(()) };

        match verdict {
            StartVerdict::Wait(_)
                if self.unasked_since.is_some_and(|since| since.elapsed() < START_OF_PEER) =>
            {
                let urls: Vec<_> =
                    without_usable_answer(&evidence.situation).iter().map(|urls| urls.join(",")).collect();
                let why = format!("no usable answer yet from {}", urls.join(", "));
                self.wait(why.clone(), StartVerdict::Wait(why), PAUSE).await
            }
            StartVerdict::Wait(why) => {
                let pause = if evidence.situation.backups.is_some() { STORAGE_PAUSE } else { PAUSE };
                self.wait(why, verdict_without_figures(&evidence.situation), pause).await
            }
            StartVerdict::Join(peer) => self.join(&evidence.sightings[peer]).await?,
            StartVerdict::JoinByToken | StartVerdict::SetAside => self.leave_store(&evidence.situation)?,
            StartVerdict::Restore(source) => self.restore(&source).await?,
            // The kubelet would only restart the member, and `kubectl exec` needs one that runs for the printed command.
            StartVerdict::Excluded(why) | StartVerdict::Refuse(why) if container::is_pod() => {
                self.wait(why, verdict_without_figures(&evidence.situation), STORAGE_PAUSE).await
            }
            StartVerdict::Excluded(why) => return Err(StartError::Excluded(why)),
            StartVerdict::Refuse(why) => {
                // Programs tell the states of a directory apart by the type of the error.
                evidence.situation.state.ids(&evidence.situation.dir)?;
                return Err(StartError::Refused(self.without_command(why, &evidence.situation)));
            }
            other => return Err(StartError::Refused(other.to_string())),
        }
        Ok(())
    }

    /// Adds advice for an operator who cannot run the commands that a refusal prints: that of a container that keeps
    /// exiting.
    fn without_command(&self, mut why: String, situation: &Situation) -> String {
        if !matches!(&situation.backups, Some(Ok(lineages)) if !lineages.is_empty()) {
            return why;
        }

        // If the record cannot be written, the flag would not act.
        if !self.context.settings.overrules_refusal
            && consent::record_refusal(&*self.context.disk(), &situation.dir).is_ok()
            && self.context.is_command_line
        {
            why += ". Where you cannot run that command, start with --if-blank=once";
        }
        why
    }

    /// Decides, and writes the decision's record to disk before it returns the verdict.
    fn recorded_verdict(&mut self, situation: &mut Situation) -> Result<StartVerdict, DataDirError> {
        let disk = self.context.disk();
        let decision = decision(situation);
        let has_unasked = situation.is_new_card() && !without_usable_answer(situation).is_empty();
        self.unasked_since = has_unasked.then(|| self.unasked_since.unwrap_or_else(Instant::now));

        if let Some(change) = decision.record {
            change.apply(&*disk, situation)?;
        }
        Ok(decision.verdict)
    }

    /// Determines the IDs, which may take until other founders have started. Returns `None` if the verdict changes
    /// meanwhile.
    async fn place(&mut self, evidence: &mut Evidence) -> Result<Option<Placement>, StartError> {
        let disk = self.context.disk();
        let net = &*self.network.net;
        let inbox = self.context.has_peers().then_some(self.inbox);
        let mut config = self.context.settings.clone();

        if evidence.situation.token == TokenState::Spent
            && evidence.restored.is_some()
            && !evidence.known.others.is_empty()
        {
            // The token is still in the command line of a member that was restored in place.
            config.invitation = None;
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
        let patience = Patience {
            election: config.timing(Media::Ssd).election,
            waits_for_all: !self.context.settings.skips_silent_members,
        };
        let placed = tokio::select! {
            biased;
            placed = join::resolve_placement(&mut config, evidence.etcd.clone(), &*disk, net, inbox, patience) => placed,
            () = self.until_restored(evidence) => return Err(self.store_was_replaced()),
        };
        if placed.is_err()
            && evidence.restored.is_some()
            && let Some(obstacle) = self.decide(evidence).await?
        {
            self.act(obstacle, evidence).await?;
            return Ok(None);
        }

        let mut place = placed?;
        if evidence.cofounders.is_empty() {
            // Other machines that were restored from the same backup recognize this cluster by its data.
            place.restoration = place
                .restoration
                .or(evidence.restored.map(|data| Restoration { data, without_data: Vec::new() }));
        }
        self.context.settings = config;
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

    /// Returns whether a store that needs TLS has been restored, and the operator has earlier chosen a listener without.
    fn would_drop_tls(&self) -> bool {
        let settings = &self.context.settings;
        let chosen = settings.access.as_ref().and_then(|flags| flags.get("listen-client-urls"));
        let has_plain_listener = chosen.is_some_and(|urls| !urls.contains("https://"));
        has_plain_listener && settings.are_outdated() && layout::is_restored_with_tls(&settings.data_dir)
    }

    fn store_was_replaced(&self) -> StartError {
        DataDirError::Replaced { path: self.context.settings.data_dir.clone() }.into()
    }

    /// Waits if the error is about an unusable file or marker, and returns any other.
    async fn wait_for_file(&mut self, error: DataDirError) -> Result<(), StartError> {
        let Some(why) = reason_to_wait(&error, &self.context.settings.data_dir) else {
            return Err(StartError::from(error).advised(&self.context.settings));
        };

        // The peer transport has been set up without the CAs in that file.
        self.context.settings.is_incomplete |=
            matches!(&error, DataDirError::UnusableMarker { source, .. } if source.marker == Marker::Trust);
        self.wait(why.clone(), StartVerdict::Wait(why), PAUSE).await;
        Ok(())
    }

    async fn wait_for_operator(&mut self, reason: &str, error: &JoinError) {
        // The text names the member that has answered first, which is no new reason.
        let reason = StartVerdict::Wait(reason.to_owned());
        self.wait(error.to_string(), reason, PAUSE).await
    }

    /// Logs `why` at once if the reason has changed, and otherwise from time to time.
    async fn wait(&mut self, why: String, reason: StartVerdict, pause: Duration) {
        if self
            .last_wait
            .as_ref()
            .is_none_or(|last| last.reason != reason || last.at.elapsed() >= WARN_INTERVAL)
        {
            tracing::warn!("waiting: {why}");
            self.last_wait = Some(LoggedWait { reason, at: Instant::now() });
        }
        self.inbox.report_wait(&why);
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
            Err(error) => {
                let why = format!("cannot join the cluster at {urls}: {error}");
                self.wait(why.clone(), StartVerdict::Wait(why), PAUSE).await
            }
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

        let mut former = PeerNote::after_replacement(&*disk, dir, None)?;
        if Situation::of_directory(&*disk, dir)?.may_set_aside {
            // The operator has given up this store, and with it the backups up to its revision.
            former.revision = former.revision.max(former_cluster(dir)?.revision);
        }

        if let Some(aside) = set_aside_for(&*disk, dir, former, belongs)? {
            tracing::warn!(aside = %aside.display(), "this member copies the data of the cluster that it joins; its own was moved aside");
        }
        Ok(())
    }

    async fn restore(&self, source: &str) -> Result<(), StartError> {
        tracing::warn!(source, "the data directory is blank; restoring the newest backup");
        self.inbox.report_wait("this member is restoring a backup");

        let config = &self.context.settings;
        let threads = &*self.context.threads;
        // Only `bramblectl` reads a URL, and records which of the backups there the new store supersedes.
        let restored = if self.context.is_command_line || config.backup_destinations.url.is_some() {
            blank::restore(source, config, &self.context.threads).await.map_err(|error| error.to_string())
        } else {
            let restored = backups::restore_file(source.into(), config.data_dir.clone(), threads).await;
            restored.map(drop).map_err(|error| error.to_string())
        };
        restored.map_err(|error| {
            StartError::Refused(format!("--if-blank=restore: cannot restore {source}: {error}"))
        })?;

        let event =
            format!("The data directory was blank, so this member restored the newest backup at {source}\n");
        note::write(&*self.context.disk(), &config.data_dir, note::BLANK, &event)?;

        let lacks_tls = config.client_tls.is_none() && !config.listen_client.is_empty();
        if lacks_tls && layout::is_restored_with_tls(&config.data_dir) || config.are_outdated() {
            return Err(StartError::IncompleteSettings);
        }
        Ok(())
    }
}
