//! The steps that turn a local backup into the store of a data directory: plan, build, and commit.
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use bramble_core::ancestry::Relation;
use bramble_core::data_dir::note;
use bramble_core::data_dir::peers::PeerNote;
use bramble_core::data_dir::replacement::Replacement;
use bramble_core::disk::real::RealDisk;
use bramble_core::members::Incarnation;
use bramble_core::snapshot::etcd::{BackupIdentity, Given, ImportOptions, Imported, build_from_file};
use bramble_core::snapshot::image::{build_from_image, open_image_as};
use bramble_health::text::count;
use bramble_machine::clock::SET_FROM_S;
use bramble_setup::credentials::ClusterCredentials;
use bramble_setup::layout;
use bramble_setup::startup::new_card::card_plan::CardPlan;
use bramble_setup::startup::{Situation, look_beside_member};

use super::k3s::RestoredK3s;
use super::new_card::{self, NewCard};
use super::report::RestoreReport;
use super::settings;
use super::trust::RestoredTrust;
use crate::cli::confirm::Consent;
use crate::cli::interruption::{Interruption, ReadMonitor, length};
use crate::cli::point_in_time::show;
use crate::cli::program_name::stands_in_for_etcd;
use crate::cli::report::{CommandResult, Failure, done};
use crate::client::Connection;
use crate::commands::import;
use crate::commands::inspect::image_file::OnDisk;
use crate::context::Context;
use crate::files::account::Acting;
use crate::files::new_store;
use crate::repository::etcd_members::identity_in;
use crate::repository::{InheritedHistory, LocalImage, Protection, SavedSettings, StateKind};

pub(super) struct RestoreJob {
    pub(crate) data_dir: PathBuf,
    /// The backup, as the operator has named it.
    pub(super) source: PathBuf,
    /// Whether the directory has a store already.
    pub(super) replaces_store: bool,
    pub(super) wants_new_ca: bool,
    pub(super) keeps_revisions: bool,
    pub(super) consent: Consent,
    pub(super) options: import::Options,
    /// The stores that the directory has held.
    pub(super) former: PeerNote,
    pub(super) replacement: Replacement,
    pub(super) interruption: Interruption,
    pub(crate) context: Context,
}

/// What the new store gets besides its data.
struct RestorePlan {
    history: InheritedHistory,
    needs_tls: bool,
    credentials: Option<ClusterCredentials>,
    k3s: RestoredK3s,
    settings: SavedSettings,
    /// Set for a copy that the operator has asked for.
    copy: Option<CardPlan>,
    /// Set if the directory has never had peers, and the backup lists its members.
    card: Option<NewCard>,
    /// Whether an earlier restore has prepared this machine to take a member's place, and it has not been started.
    replaces_new_card: bool,
    notes: Vec<String>,
}

impl RestoreJob {
    /// Restores a backup in either format. `input` gives the right to read it, and the other cards' reservations.
    pub(super) async fn run(
        self,
        local: LocalImage,
        input: Acting,
        connection: &Connection,
    ) -> CommandResult {
        if !local.is_of_etcd() {
            let image = open_and_announce(&local)?;
            let k3s = RestoredK3s::of(Some(&image), local.settings.as_ref());
            return self.restore(local, BackupIdentity::of_image(&image), k3s, input, connection).await;
        }

        let Some(backup) = identity_in(local.path()) else {
            return self.import(local, input, connection).await;
        };
        let k3s = RestoredK3s::of(None, local.settings.as_ref());
        self.restore(local, backup, k3s, input, connection).await
    }

    /// Restores a file that does not say which store it is from. `input` gives the right to read it.
    async fn import(mut self, local: LocalImage, input: Acting, connection: &Connection) -> CommandResult {
        let raise = self.given().increased_by(self.former.revision).raise;
        let options = import::Options { raise, ..self.options };
        let built = import::build(
            local.path(),
            &self.replacement,
            options,
            connection,
            &mut self.interruption,
            self.context,
        )
        .await;
        let imported = built.map_err(|failure| local.blame(failure))?;

        announce(&local, local.modified_s(), imported.file_revision, imported.keys);
        self.confirm_loss_of_login(&imported).await?;
        if !self.replaces_store && self.former.others.is_empty() && !stands_in_for_etcd() {
            eprintln!("{ONE_MACHINE_ONLY}");
        }
        drop((local, input));

        match self.prepare_trust(None)? {
            RestoredTrust::None => {}
            trust => eprint!("{}", trust.text()),
        }
        done(import::ImportReport::new(
            &self.data_dir,
            imported,
            new_store::commit(self.replacement, Some(&self.former))?,
            self.context,
        ))
    }

    async fn restore(
        mut self,
        mut local: LocalImage,
        backup: BackupIdentity,
        k3s: RestoredK3s,
        input: Acting,
        connection: &Connection,
    ) -> CommandResult {
        let context = self.context;
        let mut plan = self.plan(&mut local, &backup, k3s, connection).await?;
        let made = if local.is_of_etcd() {
            self.build_from_snapshot(&local, &backup).await?
        } else {
            self.build(local).await?
        };

        self.confirm_loss_of_login(&made).await?;

        if let Some(card) = &mut plan.card {
            let reserved = async {
                card.announce_at_url().await;
                card.warn_of_newer_backup().await;
                Ok(())
            };
            self.interruption.run(reserved).await?;
        }
        drop(input);

        let data_dir = self.data_dir.clone();
        match self.commit(&mut plan) {
            Ok(Committed { trust, old, reminder }) => done(RestoreReport {
                data_dir,
                made,
                old,
                trust,
                card: plan.card,
                notes: plan.notes,
                reminder,
                context,
            }),
            Err(failure) => {
                if let Some(card) = &plan.card {
                    card.give_up_reservation().await;
                }
                Err(failure)
            }
        }
    }

    async fn plan(
        &mut self,
        local: &mut LocalImage,
        backup: &BackupIdentity,
        k3s: RestoredK3s,
        connection: &Connection,
    ) -> Result<RestorePlan, Failure> {
        let superseded = local.replaced.iter().map(|(_, revision)| *revision);
        self.former.revision = superseded.fold(self.former.revision, i64::max);

        let earlier = Situation::of_directory(&RealDisk, &self.data_dir)?;
        let mut plan = RestorePlan {
            history: InheritedHistory::of(&self.data_dir, backup, &local.replaced)
                .with_changes_up_to(&self.data_dir, self.former.revision),
            needs_tls: self.wants_new_ca || layout::has_tls(&backup.label.version),
            credentials: local.credentials.clone(),
            k3s,
            settings: local.settings.clone().unwrap_or_default(),
            copy: None,
            card: None,
            replaces_new_card: earlier.awaits_first_start(),
            notes: Vec::new(),
        };
        if local.protection == Some(Protection::Encrypted) && !plan.needs_tls && plan.credentials.is_none() {
            eprintln!("{UNSIGNED}");
        }
        if stands_in_for_etcd() || !self.former.others.is_empty() {
            return Ok(plan);
        }

        let present = earlier.state.has_run().then_some(self.former.incarnation);
        if self.wants_new_ca || self.keeps_revisions {
            if present.is_none_or(|store| is_unrelated(store, backup)) || earlier.copy_of().is_some() {
                plan.copy = Some(CardPlan {
                    course: new_card::copy_of(local, backup),
                    own: None,
                    example: backup.roster.members.first().cloned(),
                });
                self.interruption.run(new_card::give_up_earlier_reservation(local, &self.data_dir)).await?;
            }
            return Ok(plan);
        }

        plan.card = self
            .interruption
            .run(NewCard::survey(local, backup, &self.data_dir, present, connection, self.context))
            .await?;
        match &mut plan.card {
            Some(card) => {
                self.interruption.run(card.choose(&self.source, self.consent, self.context)).await?
            }
            None if !self.replaces_store => eprintln!("{ONE_MACHINE_ONLY}"),
            None => {}
        }
        Ok(plan)
    }

    async fn build(&mut self, local: LocalImage) -> Result<Imported, Failure> {
        let work = (format!("restoring {}", local.source.display()), length(local.path()));
        let store_dir = self.replacement.store_dir();
        let given = self.given();
        let replaced = self.former.clone();

        let build = move |reading: &ReadMonitor| {
            let image = open_image_as(local.path(), |file| reading.of(file))?;
            Ok(build_from_image(&image, &local.source, &store_dir, given, &replaced)?)
        };
        self.interruption.run_reading(work, build).await
    }

    async fn build_from_snapshot(
        &mut self,
        local: &LocalImage,
        backup: &BackupIdentity,
    ) -> Result<Imported, Failure> {
        let work = (format!("restoring {}", local.source.display()), 2 * length(local.path()));
        let file = local.path().to_owned();
        let store_dir = self.replacement.store_dir();
        let options = ImportOptions {
            given: self.given().increased_by(self.former.revision.saturating_sub(backup.revision)),
            skip_hash_check: self.options.skip_hash_check,
        };

        let build = move |reading: &ReadMonitor| {
            Ok(build_from_file(&file, &store_dir, options, |file| reading.of(file))?)
        };
        let made =
            self.interruption.run_reading(work, build).await.map_err(|failure| local.blame(failure))?;
        announce(local, backup.label.made_at_s, made.file_revision, made.keys);

        if let Some(origin) = backup.incarnation {
            note::set_replaced_incarnation(&RealDisk, &self.replacement.store_dir(), origin)?;
        }
        Ok(made)
    }

    /// Asks before a store that needs a login is replaced by one that does not.
    async fn confirm_loss_of_login(&mut self, made: &Imported) -> Result<(), Failure> {
        // If the present store cannot be read, do not ask. That is the usual reason for a restore.
        let had_login =
            || look_beside_member(&self.data_dir, |store| store.view.auth().enabled).unwrap_or(false);
        if made.auth_enabled || !self.replaces_store || !had_login() {
            return Ok(());
        }
        self.interruption.run(self.consent.confirm_interruptibly(WITHOUT_LOGIN.to_owned())).await
    }

    fn given(&self) -> Given {
        Given { raise: self.options.raise }
    }

    fn commit(mut self, plan: &mut RestorePlan) -> Result<Committed, Failure> {
        let store_dir = self.replacement.store_dir();
        // With --keep-revisions, the result does not supersede any backups.
        if !self.keeps_revisions {
            plan.history.write(&store_dir);
        }

        let mut trust = self.prepare_trust(plan.credentials.take())?;
        if plan.needs_tls {
            trust = trust.requiring_tls(&store_dir)?;
        }

        if let Some(copy) = &plan.copy {
            copy.write(&RealDisk, &store_dir)?;
        }
        if let Some(card) = &plan.card {
            card.record(&mut self.former, &store_dir)?;
            // Restore the settings before the store is committed, because a service that keeps being restarted must
            // find both together.
            plan.notes = card.restore_settings(self.context)?;
        }

        // A copy must not save to the destination of the cluster.
        let is_copy = plan.copy.is_some() || plan.card.as_ref().is_some_and(NewCard::is_copy);
        if is_copy && plan.replaces_new_card {
            plan.notes.extend(settings::take_back(&self.data_dir, self.context)?);
        } else if !is_copy && !stands_in_for_etcd() {
            let saved = plan.card.as_ref().map_or(&plan.settings, NewCard::settings);
            plan.notes.extend(settings::put_back_record(&self.data_dir, saved)?);
        }
        let is_replacement = match &plan.card {
            Some(card) => !card.is_copy(),
            None => plan.copy.is_none() && !self.replaces_store && !stands_in_for_etcd(),
        };
        let reminder = if is_replacement {
            settings::remind_of_backups(&self.data_dir, &self.source, self.context)?
        } else {
            None
        };
        let old = new_store::commit(self.replacement, Some(&self.former))?;

        plan.notes.extend(plan.k3s.put_back(&self.data_dir)?.map(str::to_owned));
        Ok(Committed { trust, old, reminder })
    }

    fn prepare_trust(&self, saved: Option<ClusterCredentials>) -> Result<RestoredTrust, Failure> {
        RestoredTrust::prepare(&self.data_dir, &self.replacement.store_dir(), saved, self.wants_new_ca)
    }
}

/// Returns whether a store began empty and has not made this backup. An example is the store of a spare board whose
/// service was started once.
fn is_unrelated(store: Incarnation, backup: &BackupIdentity) -> bool {
    let origin = Incarnation { id: backup.incarnation.unwrap_or_default(), replaces: 0 };
    store.relation_to(origin) == Relation::Unrelated
}

struct Committed {
    trust: RestoredTrust,
    /// The directories with the replaced stores.
    old: Vec<PathBuf>,
    reminder: Option<String>,
}

const UNSIGNED: &str = "Warning: this backup says that its cluster had no CAs. An earlier version has \
    saved the backup without a signature, so its key does not vouch for that statement, which may be \
    forged. A new card serves such a backup without TLS. If the cluster was from `bramble init`, restore \
    with --new-ca.";

const WITHOUT_LOGIN: &str = "Warning: the present store needs a login, but this backup is from before authentication was \
     enabled. Unless the member has ETCD_ROOT_PASSWORD, the restored store serves everybody who can connect.";

const ONE_MACHINE_ONLY: &str = "Note: this backup does not list its members, so every restore of it makes a separate store. \
     Restore it on one machine only, and add the others with `bramblectl member invite`.";

pub(super) fn open_and_announce(local: &LocalImage) -> Result<OnDisk, Failure> {
    let image = local.open()?;
    announce(local, image.ended().label.made_at_s, image.head().revision, image.ended().totals.keys);
    Ok(image)
}

/// Says which backup was chosen.
fn announce(local: &LocalImage, made_at_s: u64, revision: i64, keys: u64) {
    let made_at = UNIX_EPOCH.checked_add(Duration::from_secs(made_at_s)).filter(|_| made_at_s >= SET_FROM_S);
    let date = match made_at.map(|at| (at, at.elapsed())) {
        Some((at, Ok(age))) => {
            // A backup has the time that `snapshot list` shows, and any other state the time that `changes` shows.
            let time = match local.kind {
                StateKind::Backup => humantime::format_rfc3339_seconds(at).to_string(),
                StateKind::Replayed | StateKind::Rebuilt => show(made_at_s),
            };
            format!("{time} ({} ago)", bramble_health::text::duration(age.as_secs()))
        }
        Some((_, Err(_))) => "a date that is ahead of this machine's clock".to_owned(),
        None => "an unknown date".to_owned(),
    };
    let state = match local.kind {
        StateKind::Backup => format!("the backup of {date}, revision {revision}"),
        StateKind::Replayed => format!("the state of {date}, revision {revision}"),
        StateKind::Rebuilt => format!("the state at revision {revision}"),
    };

    let protection = match local.protection {
        Some(Protection::Unencrypted) => ", not encrypted",
        Some(_) => ", encrypted",
        None => "",
    };
    eprintln!("Using {}: {state}, {}{protection}", local.source.display(), count(keys, "key"));
}
