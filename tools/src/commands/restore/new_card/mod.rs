//! The additional steps of a restore into a directory that has never had peers.
//!
//! ```text
//!   roll_call ─► place ─► choice, and the owner's answer ─► (the store is built) ─► reserve ─► record
//! ```
//! The member repeats the survey when it starts, within the limits of the recorded [`CardPlan`].
mod announcement;
mod host_names;
mod place;
mod roll_call;

use std::path::{Path, PathBuf};

use bramble_core::data_dir::peers::PeerNote;
use bramble_core::disk::real::RealDisk;
use bramble_core::members::{Incarnation, Roster, RosterMember, absent};
use bramble_core::repair::former_cluster;
use bramble_core::snapshot::etcd::BackupIdentity;
use bramble_setup::backups::backup_url::BackupUrl;
use bramble_setup::host::container;
use bramble_setup::layout;
use bramble_setup::service::{PASSPHRASE, SETTINGS_FILE};
use bramble_setup::startup::new_card::card_plan::{CardPlan, Course};
use bramble_setup::startup::new_card::choice::{self, CourseProposal, Standing};
use bramble_setup::startup::new_card::survey::{MachineState, Survey, SurveyFinding, are_local, describe};
use bramble_setup::startup::{YieldRecord, shares_url};

use super::settings;
use crate::cli::confirm::{Consent, ask_interruptibly, has_terminal};
use crate::cli::report::Failure;
use crate::client::Connection;
use crate::client::peer_port::PeerCaller;
use crate::commands::inspect::image_file::made_at;
use crate::context::Context;
use crate::machine::listeners::restore_socket_directory;
use crate::machine::next_start::credentials_in;
use crate::repository::{LocalImage, ReservationOutcome, Reservations, SavedSettings};
use place::{Place, ThisMachine, has_cofounders, is_on_this_machine};
use roll_call::BackupOrigin;

pub(super) struct NewCard {
    data_dir: PathBuf,
    roster: Roster,
    /// The store that the backup was made from.
    origin: Incarnation,
    made_at: String,
    /// Whether the cluster is from `bramble init`, whose members derive their URLs.
    has_tls: bool,
    /// Whether neither the backup nor the directory has the CAs of such a cluster.
    lacks_authorities: bool,
    settings: SavedSettings,
    /// The other machines.
    survey: Survey,
    place: Place,
    course: Course,
    reservations: Option<Reservations>,
    /// The peer URLs under which this machine may have written a reservation.
    reserved_urls: Vec<String>,
    holder: Option<RosterMember>,
    /// The other cards that were restored to wait at new addresses. The owner may have run `keep` on one of them.
    waiting_cards: Vec<RosterMember>,
    /// Whether the backup lists this machine's address, so that other restores ask it anyway.
    is_listed: bool,
    /// Whether this board was the backup's only member. It then waits for no other card, because such a card would be a
    /// drill, or a member that the backup does not list.
    is_only_member: bool,
    /// Why a card that founds the continuation of several machines could not write its reservation.
    why_unreserved: Option<String>,
    context: Context,
}

/// Returns what is known about the stores in a directory. Peers that only an earlier restore has named do not count.
pub(super) fn former_peers(data_dir: &Path) -> Result<PeerNote, Failure> {
    let mut former = former_cluster(data_dir)?;
    if !std::mem::take(&mut former.roster).is_empty() {
        former.others.clear();
        former.was_serving = false;
    }
    Ok(former)
}

/// Returns the course of a store that is a copy of this backup.
pub(super) fn copy_of(local: &LocalImage, backup: &BackupIdentity) -> Course {
    let source = BackupUrl(&local.source.to_string_lossy()).shown();
    Course::Copy { of: format!("the backup of {} from {source}", date_of(backup)) }
}

/// Withdraws the reservation of an earlier restore into this directory, because a copy now replaces that restore.
pub(super) async fn give_up_earlier_reservation(local: &LocalImage, data_dir: &Path) -> Result<(), Failure> {
    let earlier = CardPlan::read(&RealDisk, data_dir)?.and_then(|plan| plan.own);
    match local.reservations.as_ref().zip(earlier) {
        Some((reservations, own)) => reservations.give_up(&own.peer_urls).await,
        None => Ok(()),
    }
}

fn date_of(backup: &BackupIdentity) -> String {
    made_at(&backup.label).unwrap_or_else(|| "an unknown date".to_owned())
}

impl NewCard {
    /// Asks the backup's members. Returns `None` if it lists none. `present` is the store that has run in the directory.
    pub(super) async fn survey(
        local: &mut LocalImage,
        backup: &BackupIdentity,
        data_dir: &Path,
        present: Option<Incarnation>,
        connection: &Connection,
        context: Context,
    ) -> Result<Option<NewCard>, Failure> {
        let mut roster = backup.roster.clone();
        let Some(id) = backup.incarnation.filter(|_| !roster.is_empty()) else { return Ok(None) };
        let origin = Incarnation { id, replaces: 0 };
        for later in local.later_rosters.drain(..).rev().filter(|later| !later.is_empty()) {
            roll_call::update(&mut roster, later);
        }

        // Other new cards are asked like members. This card does not know yet whether a reservation is its own.
        let reservations = local.reservations.take();
        let listed = roster.clone();
        let mut holders = Vec::new();
        let mut waiting_cards = Vec::new();
        if let Some(reservations) = &reservations {
            holders = reservations.holders().await.unwrap_or_default();
            waiting_cards = reservations.waiting_cards().await.unwrap_or_default();
            waiting_cards.retain(|card| !is_on_this_machine(card, context));
            roster.add(holders.iter().chain(&waiting_cards).map(absent));
        }

        let has_tls = layout::has_tls(&backup.label.version);
        let credentials = local.credentials.clone().or_else(|| credentials_in(data_dir));
        let caller = PeerCaller::new(credentials.as_ref().map(|it| &it.authorities), connection);
        let saved = BackupOrigin { store: origin, revision: backup.revision };
        let mut survey = roll_call::survey(&mut roster, saved, &caller, context).await;

        let machine = ThisMachine::read(settings::service_of(data_dir, context)?, data_dir, context);
        let mut place = machine.take_place(
            if survey.lines(MachineState::Serves).next().is_some() { &roster } else { &listed },
            &mut survey,
            context,
        );
        let earlier = CardPlan::read(&RealDisk, data_dir)?.and_then(|plan| plan.own);
        let reserved_urls: Vec<_> =
            place.own.iter().chain(&earlier).flat_map(|own| own.peer_urls.clone()).collect();

        let is_only_member = place.standing == Standing::Member && listed.members.len() == 1;
        // A member without an address matches every machine, so only the store in the directory tells the original
        // board from a spare.
        if is_only_member && survey.0.is_empty() && present.is_some_and(|store| store.id == origin.id) {
            place.standing = Standing::OnlyMemberInPlace;
        }
        let holder =
            holders.into_iter().find(|it| !is_only_member && !shares_url(&it.peer_urls, &reserved_urls));
        let holder = holder.map(|holder| choice::acting_holder(&survey, holder, &waiting_cards));
        let is_listed = place.own.as_ref().is_some_and(|own| listed.member_at(&own.peer_urls).is_some());

        Ok(Some(NewCard {
            data_dir: data_dir.to_owned(),
            roster,
            origin,
            made_at: date_of(backup),
            has_tls,
            lacks_authorities: has_tls && credentials.is_none(),
            settings: local.settings.clone().unwrap_or_default(),
            survey,
            place,
            course: copy_of(local, backup),
            reservations,
            reserved_urls,
            holder,
            waiting_cards,
            is_listed,
            is_only_member,
            why_unreserved: None,
            context,
        }))
    }

    /// Chooses the course, and asks the operator where that may lose data or change the cluster.
    pub(crate) async fn choose(
        &mut self,
        source: &Path,
        consent: Consent,
        context: Context,
    ) -> Result<(), Failure> {
        if self.needs_invitation() && has_terminal() {
            // This board may have been the only one that made backups, so the refusal also reminds the owner of them.
            let reminder = settings::remind_of_backups(&self.data_dir, source, context)?;
            let text = format!("{}\n{}", self.refusal_beside_cluster(), reminder.unwrap_or_default());
            return Err(Failure::new(text.trim_end()));
        }

        let chosen = match choice::propose(&self.survey, &self.place.standing, self.holder.as_ref()) {
            CourseProposal::Take(course) => course,
            CourseProposal::Ask { confirmed, unattended }
                if consent.is_possible()
                    || unattended == Some(Course::Founds) && self.may_overrule_silent() =>
            {
                consent.confirm_interruptibly(self.warning(true)).await?;
                Some(confirmed)
            }
            CourseProposal::Ask { unattended, .. } => {
                eprintln!("{}", self.warning(false));
                unattended
            }
        };

        if let Some(course) = chosen {
            self.course = course;
        }
        self.ask_about_recipients().await
    }

    /// Returns the machines that may have newer data, and do not answer.
    fn silent_machines(&self) -> Vec<String> {
        // The survey leaves out a new card that is silent. But a waiting card may have served since its restore, so it
        // counts here.
        let mut silent = self.survey.names(MachineState::Silent);
        let unanswered = self.waiting_cards.iter().filter(|card| self.survey.state_of(card).is_none());
        silent.extend(unanswered.map(describe));
        silent
    }

    /// Returns whether the backup would serve without the silent machines. A card with cofounders would not, because it
    /// waits for all of them.
    fn may_overrule_silent(&self) -> bool {
        !self.silent_machines().is_empty() && !has_cofounders()
    }

    /// Returns whether a member runs that admits this board only by invitation. The backup is then of no use to it.
    fn needs_invitation(&self) -> bool {
        let is_member_running = matches!(self.survey.finding(), SurveyFinding::Uncertain);
        self.lacks_authorities && is_member_running && self.place.standing != Standing::Bystander
    }

    /// Returns whether starting this card would block the first restored card, which cannot query it.
    pub(super) fn must_not_start(&self) -> bool {
        self.lacks_authorities && self.course == Course::FollowsReservation
    }

    async fn ask_about_recipients(&mut self) -> Result<(), Failure> {
        let service = settings::service_of(&self.data_dir, self.context)?;
        let sets_recipients = service.is_some_and(|service| service.value("backup-encrypt-to").is_none());
        if self.is_copy() || !sets_recipients {
            return Ok(());
        }

        if self.settings.further.has_passphrase {
            eprintln!(
                "Note: the backups also had a passphrase. To keep it, set {PASSPHRASE}, and add `passphrase` to \
                 ETCD_BACKUP_ENCRYPT_TO in {SETTINGS_FILE}."
            );
        }
        let further = self.settings.further.words.join(", ");
        if further.is_empty() {
            return Ok(());
        }

        eprintln!(
            "Warning: the backup's settings also encrypt to {further}. Whoever has such a key can read every future backup, \
             and whoever can write to the storage may have added it."
        );
        if has_terminal() && ask_interruptibly("Is each of them yours?").await? {
            self.settings.accept_further_recipients();
        } else {
            eprintln!(
                "These keys were not added to the settings. If they are yours, add them to \
                 ETCD_BACKUP_ENCRYPT_TO in {SETTINGS_FILE}."
            );
        }
        Ok(())
    }

    /// Tells later restores what this card may become.
    pub(super) async fn announce_at_url(&mut self) {
        if matches!(self.course, Course::Founds | Course::Overrules) && !has_cofounders() {
            self.reserve().await;
        } else {
            self.give_up_reservation().await;
        }

        let waits_at_new_address = self.course.yields() && !self.is_listed;
        if let (Some(reservations), Some(own)) = (&self.reservations, &self.place.own)
            && waits_at_new_address
            && !are_local(&own.peer_urls)
            && let Err(failure) = reservations.note_waiting(own).await
            && self.course != Course::Joins
        {
            eprintln!(
                "Warning: other new cards cannot learn this board's new address: {}. If you let this board serve the \
                 backup, add them by invitation instead of restoring them.",
                failure.text
            );
        }
    }

    /// Makes this card the only one that founds the continuation, or lets it follow the one that was first.
    async fn reserve(&mut self) {
        let own = self.place.own.as_ref().filter(|own| !are_local(&own.peer_urls));
        let outcome = match (&self.reservations, own) {
            _ if self.place.own.is_none() && container::volume().is_some() => {
                Err(Failure::new("the container's peer URL is not known before its start"))
            }
            (_, None) => return,
            (None, _) => Err(Failure::new(
                "that needs the URL of the backups, and this backup was not restored from one",
            )),
            (Some(reservations), Some(own)) if self.is_only_member => reservations
                .reserve_regardless(own, &self.reserved_urls)
                .await
                .map(|()| ReservationOutcome::Won),
            (Some(reservations), Some(own)) => reservations.reserve(own, &self.reserved_urls).await,
        };

        match outcome {
            Ok(ReservationOutcome::Won) => {}
            Ok(ReservationOutcome::Lost(holder)) => {
                self.roster.add([absent(&holder)]);
                self.holder = Some(holder);
                self.course = Course::FollowsReservation;
            }
            Err(failure) => self.why_unreserved = (self.roster.members.len() > 1).then_some(failure.text),
        }
    }

    /// The holder of the reservation serves the backup that it has restored, so the writes in a later backup would be
    /// lost.
    pub(super) async fn warn_of_newer_backup(&self) {
        if let (Course::FollowsReservation, Some(reservations), Some(holder)) =
            (&self.course, &self.reservations, &self.holder)
            && reservations.has_backup_after(holder).await.unwrap_or_default()
        {
            eprintln!(
                "Warning: a newer backup has arrived since the new card {} was restored. To serve the newer one, repeat the \
                 restore on that board before you start it.",
                describe(holder)
            );
        }
    }

    /// Withdraws this card's reservation, so that no other card waits for a card that will not found the continuation.
    pub(super) async fn give_up_reservation(&self) {
        if let Some(reservations) = &self.reservations {
            // If this fails, the other cards wait until the owner runs `keep`.
            let _ = reservations.give_up(&self.reserved_urls).await;
        }
    }

    /// Leaves the members and the plan for the first start.
    pub(super) fn record(&self, former: &mut PeerNote, store_dir: &Path) -> Result<(), Failure> {
        former.roster = self.roster.clone();
        former.incarnation = self.origin;
        former.own_urls.clear();

        if self.course.yields() {
            let restored = Incarnation { id: 0, ..Incarnation::restored(0, Some(self.origin.id)) };
            let awaited = choice::awaited(&self.course, &self.survey, self.holder.as_ref());
            YieldRecord::new(self.origin, awaited).write(&RealDisk, store_dir, restored)?;
        }
        let own = self.own().cloned();
        let example = self.roster.members.first().filter(|_| own.is_none()).cloned();
        Ok(CardPlan { course: self.course.clone(), own, example }.write(&RealDisk, store_dir)?)
    }

    fn own(&self) -> Option<&RosterMember> {
        self.place.own.as_ref().filter(|_| !self.is_copy())
    }

    pub(super) fn settings(&self) -> &SavedSettings {
        &self.settings
    }

    pub(super) fn is_copy(&self) -> bool {
        matches!(self.course, Course::Copy { .. })
    }

    /// Returns whether the restored store will not be the one that this board serves.
    pub(super) fn yields(&self) -> bool {
        self.course.yields()
    }

    /// Returns whether this card replaces the board whose ping the backup has.
    fn is_own_ping(&self) -> bool {
        let was_alone = self.roster.members.len() == 1 && !self.yields();
        let saver = self.settings.ping_of.as_ref();
        was_alone || self.own().zip(saver).is_some_and(|(own, url)| own.peer_urls.contains(url))
    }

    /// Puts back the service's settings. Returns the lines that report it, and what is left for the operator to do.
    pub(super) fn restore_settings(&self, context: Context) -> Result<Vec<String>, Failure> {
        // A copy must not save to the destination of the cluster.
        if self.is_copy() {
            return Ok(Vec::new());
        }

        let mut lines = match settings::service_of(&self.data_dir, context)? {
            Some(service) => {
                let socket = self.own().map(restore_socket_directory).transpose()?.flatten();
                let own = if self.has_tls { None } else { self.own() };
                let mut lines = settings::put_back(service, &self.settings, own, self.is_own_ping())?;
                lines.extend(socket);
                lines
            }
            None if self.settings.variables.is_empty() || self.settings.record.is_some() => Vec::new(),
            None => vec![
                "The backup's settings are restored only for the service, so this member makes scheduled \
                 backups only if you start it with your own backup settings."
                    .to_owned(),
            ],
        };

        if let Some(witness) = self.roster.witness.as_ref().filter(|_| !self.yields()) {
            lines.push(format!(
                "The cluster had a witness at {witness}. Add it again once there are two members."
            ));
        }
        Ok(lines)
    }
}
