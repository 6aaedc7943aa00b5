//! Opens a backup, however it is stored.
//!
//! ```text
//!   URL ─► download ────────────────────────────────────────────┐
//!   folder ─► newest file ─┬─► unpack ─► an image ──────────────┼─► an image file
//!   file, pipe, `-` ───────┘          └► etcd's file ─► convert ┤
//!   data directory ─► replay its log ───────────────────────────┘
//! ```
use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use bramble_core::data_dir::DirectoryState;
use bramble_core::disk::real::RealDisk;
use bramble_core::snapshot::image::open_image;
use clap::Args;

use super::download::FetchedState;
use super::no_state::StateError;
use super::single_files::{as_url, has_scheduled_backups, replaced_by_restore_of, timeline_of_folder};
use super::timeline::StateRoute;
use super::{
    Attachment, Backup, BackupList, Choice, ClusterFolder, IDENTITY_VARIABLE, Identities, LocalImage,
    SavedSettings, StateKind, Storage, Succession, Timeline, TimelineReader, Tolerance, TrustFlags,
    TrustedChoice, credentials, newest_secrets, passphrase, successors,
};
use crate::cli::interruption::cancellable;
use crate::cli::point_in_time::{self, seconds, show};
use crate::cli::report::Failure;
use crate::context::Context;

/// Where a backup comes from.
#[derive(Clone, Debug, Args)]
pub struct ImageOrigin {
    /// The backup: an image or a snapshot of etcd, also compressed or archived; - for standard input; a folder of
    /// backups; or their URL (s3://BUCKET/PATH and others; see `snapshot list`). Or the data directory of a stopped server
    #[arg(value_name = "FILE|URL")]
    pub file: PathBuf,
    /// With a URL or folder: use the newest saved state up to this time: 14:04, 'yesterday 18:00', '2h ago',
    /// 2026-12-20T14:00Z or 2026-12-20T15:00+01:00
    #[arg(long, value_name = "TIME", value_parser = point_in_time::parse)]
    at: Option<SystemTime>,
    /// Use the state with exactly this revision
    #[arg(long, value_name = "REVISION")]
    revision: Option<i64>,
    /// The private key for encrypted backups: a file made by age-keygen
    #[arg(long, value_name = "FILE", env = IDENTITY_VARIABLE)]
    pub(super) identity: Option<PathBuf>,
    /// With a URL: uses its unencrypted backups, which are otherwise ignored if it has an encrypted one
    #[arg(long)]
    pub(super) unencrypted: bool,
    /// With a URL or folder: uses what is left beside damaged files, and reports what is lost. With the directory of an etcd: accepts that other voters may have later writes
    #[arg(long)]
    pub(crate) accept_loss: bool,
    /// If the users and roles of the chosen state are not saved, takes later ones, or those that a damaged backup has left
    #[arg(long)]
    later_users: bool,
    /// Whether the command does not have all of these flags, which errors may advise.
    #[arg(skip)]
    lacks_flags: bool,
    /// Whether the command uses the cluster's CAs and settings, so that they must be the newest.
    #[arg(skip)]
    needs_newest_secrets: bool,
}

struct FetchedBackup {
    /// The backups that count.
    backups: BackupList,
    backup: Backup,
    state: FetchedState,
    /// Whether a member ships changes for the history.
    has_changes: bool,
    /// What a restore supersedes, whether it counts or not.
    replaced: Vec<(String, i64)>,
    /// Opens the CAs and the settings.
    identities: Option<Identities>,
    storage: Storage,
    context: Context,
}

impl FetchedBackup {
    /// Adds what a new card needs besides the data. The data can be restored without it, so failures are warnings.
    async fn complete(mut self, local: &mut LocalImage, origin: &ImageOrigin) -> Result<(), Failure> {
        local.replaced = std::mem::take(&mut self.replaced);
        local.etcd_members = std::mem::take(&mut self.state.etcd_members);
        local.protection = Some(self.state.protection);
        local.has_changes = self.has_changes;
        local.oldest_backup_s = oldest_beside(&self.backup, &self.backups);
        if self.state.route.revision() < self.backup.revision {
            local.kind = StateKind::Rebuilt;
        } else if self.state.route.files().next().is_some() {
            local.kind = StateKind::Replayed;
        }

        let folders = credentials::folders_since(&self.storage, &self.backups, &self.backup);
        let has_newest_secrets = self.unlock_later_keys(&folders, origin).await?;

        let identities = self.identities.as_ref().filter(|_| self.backup.is_encrypted());
        for later in folders.iter().filter(|folder| folder.path != self.backup.folder) {
            local.later_rosters.extend(later.roster(identities).await);
        }

        let newest = self.backups.newest_since(&self.backup).path();
        let folder = ClusterFolder::at(&self.storage, &self.backup.folder);
        let incarnation = open_image(local.path()).ok().and_then(|image| image.incarnation());
        local.succession = incarnation.map(|incarnation| Succession::new(folder, incarnation, newest));

        self.add_secrets_to(local, &folders).await;
        if !has_newest_secrets {
            local.settings.iter_mut().for_each(SavedSettings::forget_backups);
        }
        Ok(())
    }

    /// The CAs and the settings belong to the cluster, so the newest ones apply to an older backup too. Returns whether
    /// they can be read.
    async fn unlock_later_keys(
        &mut self,
        folders: &[ClusterFolder],
        origin: &ImageOrigin,
    ) -> Result<bool, Failure> {
        let Some(identities) = &mut self.identities else { return Ok(true) };
        let Some(locked) = newest_secrets::unlock(identities, folders, &self.backups, &self.backup).await
        else {
            return Ok(true);
        };

        if origin.needs_newest_secrets && origin.accept_loss {
            eprintln!(
                "Warning: the newest backup has another passphrase or key. Certificates that were revoked since this \
                 backup work again, and the backup settings are not restored."
            );
        } else if origin.needs_newest_secrets {
            locked.open(identities, self.context)?;
            newest_secrets::unlock(identities, folders, &self.backups, &self.backup).await;
            return Ok(true);
        }
        Ok(false)
    }

    async fn add_secrets_to(self, local: &mut LocalImage, folders: &[ClusterFolder]) {
        let Some(identities) = self.identities.filter(|_| self.backup.is_encrypted()) else { return };

        let is_listed = |kind| self.state.attachments.contains(&kind);
        match credentials::newest(folders, &identities).await {
            Ok(None) if is_listed(Attachment::Credentials) => warn_of_cas(MISSING),
            Ok(found) => local.credentials = found,
            Err(failure) => warn_of_cas(&failure.text),
        }

        match SavedSettings::newest(folders, &identities).await {
            Ok(found) => {
                if is_listed(Attachment::Settings) && !found.as_ref().is_some_and(|found| found.has_file) {
                    warn_of_settings(MISSING);
                }
                let has_token = found.as_ref().is_some_and(|found| found.k3s_tokens.current().is_some());
                if is_listed(Attachment::K3sToken) && !has_token {
                    eprintln!(
                        "Warning: k3s's token cannot be restored: {MISSING}. k3s does not start on this data without \
                         your own copy of the token."
                    );
                }
                local.settings = found;
            }
            Err(failure) => warn_of_settings(&failure.text),
        }

        if let Some(settings) = &mut local.settings {
            settings.prefer_owners(self.storage.full_url(), &identities, self.context);
            if let Some(passphrase) = identities.passphrase().filter(|_| settings.record.is_some()) {
                settings.former_passphrases = passphrase::former_at(&self.storage, passphrase).await;
            }
            settings.former_passphrases.extend_from_slice(identities.former_passphrases());
        }
    }
}

/// Returns the time of the oldest backup in the folder of `backup`.
fn oldest_beside(backup: &Backup, all: &BackupList) -> Option<u64> {
    all.0.iter().filter(|other| other.folder == backup.folder).map(|other| other.made_at_s).min()
}

const MISSING: &str = "the file that was saved with this backup is missing";

fn warn_of_cas(problem: &str) {
    eprintln!(
        "Warning: the cluster's CAs cannot be restored: {problem}. A new card gets new CAs, so it accepts none of the present \
         certificates, and cannot ask members that still run."
    );
}

fn warn_of_settings(problem: &str) {
    eprintln!(
        "Warning: the settings cannot be restored: {problem}. A new card makes no backups until you set their schedule, \
         destination and encryption again."
    );
}

impl ImageOrigin {
    /// Selects the newest backup at `file`.
    pub(crate) fn of(file: &Path, identity: Option<PathBuf>) -> ImageOrigin {
        ImageOrigin {
            file: file.to_owned(),
            at: None,
            revision: None,
            identity,
            unencrypted: false,
            accept_loss: false,
            later_users: false,
            lacks_flags: true,
            needs_newest_secrets: false,
        }
    }

    pub(crate) fn choice(&self) -> Choice {
        Choice { at: self.at, revision: self.revision }
    }

    pub(crate) fn has_moment(&self) -> bool {
        self.at.is_some() || self.revision.is_some()
    }

    pub(crate) fn with_choice(self, Choice { at, revision }: Choice) -> ImageOrigin {
        ImageOrigin { at, revision, ..self }
    }

    /// Returns the origin for a restore that brings back the cluster's CAs and settings.
    pub(crate) fn with_newest_secrets(&self) -> ImageOrigin {
        ImageOrigin { needs_newest_secrets: true, ..self.clone() }
    }

    /// Reads the private keys that the command line or the variables name.
    pub(super) fn identities(&self, context: Context) -> Result<Option<Identities>, Failure> {
        let file = self.identity.clone().or(context.identity_file());
        file.map(|file| Identities::read(&file, context)).transpose()
    }

    /// Returns the origin for a command that uses no users or roles.
    pub(crate) fn for_keys(&self) -> ImageOrigin {
        ImageOrigin { later_users: true, ..self.clone() }
    }

    /// Says how the time was understood, and how close the state is to it.
    fn report_moment(&self, route: &StateRoute, timeline: &Timeline) {
        let (Some(at_s), None) = (self.at.map(seconds), self.revision) else { return };
        if at_s > seconds(SystemTime::now()) {
            eprintln!("Warning: {} is in the future", show(at_s));
        }

        match route.at_s {
            Some(state_s) if !route.is_exact && state_s < at_s => eprintln!(
                "Note: the newest saved state before {} is that of {}, {} earlier",
                show(at_s),
                show(state_s),
                bramble_health::text::duration(at_s - state_s)
            ),
            None if !route.is_exact => eprintln!(
                "Note: the newest saved state before {} is revision {}, whose time is not saved",
                show(at_s),
                route.revision()
            ),
            _ => return eprintln!("Using the state of {}", show(at_s)),
        }

        if let Some(first) = timeline.replacement_of(route.end) {
            eprintln!(
                "Note: the store was restored or replaced between that state and the backup of {}",
                show(first.made_at_s)
            );
        }
    }

    pub(super) fn trust_flags(&self, context: Context) -> TrustFlags {
        let has_key =
            self.identity.is_some() || context.identity_file().is_some() || context.passphrase().is_some();
        TrustFlags { has_key, wants_unencrypted: self.unencrypted }
    }

    /// A data directory that is also its own `--backup-dir` stands for those backups.
    pub(crate) fn is_data_dir(&self) -> bool {
        let is_store = DirectoryState::inspect(&RealDisk, &self.file).is_ok_and(|state| state.has_store());
        is_store && !has_scheduled_backups(&self.file)
    }

    /// Returns the backup as an image file. Temporary files go into `scratch`, or into the system's temporary
    /// directory if `scratch` is not writable. They need up to three times the size of the backup.
    ///
    /// # Errors
    /// The URL is invalid, or the backup cannot be read.
    pub async fn local(&self, scratch: &Path, context: Context) -> Result<LocalImage, Failure> {
        self.unpacked(scratch, context).await?.converted(0).await
    }

    /// Like [`ImageOrigin::local`], but leaves a file of etcd in its format.
    pub(crate) async fn unpacked(&self, scratch: &Path, context: Context) -> Result<LocalImage, Failure> {
        if self.is_data_dir() {
            self.refuse_time("a data directory")?;
            let local = LocalImage::of(&self.file, scratch);
            return self
                .at_revision(cancellable(|reading| local.read_data_dir(reading)).await?, self.revision, false)
                .await;
        }

        if let Some(url) = as_url(&self.file) {
            let mut local = LocalImage::of(&self.file, scratch);
            let folder = local.folder()?;
            local.path = folder.join("image");
            let fetched = self.list_and_fetch(&url, &local.path, &folder, context).await;
            fetched.map_err(|failure| local.name_full_disk(failure))?.complete(&mut local, self).await?;
            return Ok(local);
        }

        if self.file.is_dir() {
            return self.newest_in_folder(scratch).await;
        }

        self.refuse_time("a single backup")?;
        if self.file == Path::new("-") && std::io::stdin().is_terminal() {
            return Err(Failure::new(
                "standard input is a terminal: pipe the backup into this command, or name its file",
            ));
        }
        let mut local = LocalImage::of(&self.file, scratch);
        local.replaced = replaced_by_restore_of(&self.file);
        self.at_revision(cancellable(|reading| local.unpacked(reading)).await?, self.revision, false).await
    }

    fn refuse_time(&self, kind: &str) -> Result<(), Failure> {
        match self.at {
            Some(_) => Err(Failure::new(format!(
                "{} is {kind}, which has no times; --at applies only to a URL or folder",
                self.file.display()
            ))),
            None => Ok(()),
        }
    }

    async fn newest_in_folder(&self, scratch: &Path) -> Result<LocalImage, Failure> {
        let place = self.file.to_string_lossy();
        let backups = BackupList::in_folder_for(&self.file, self.choice())?;
        let timeline = timeline_of_folder(&self.file, &backups, self.choice())?;
        let selection = timeline.select(self.choice());
        let damaged = selection.goal.and_then(|goal| timeline.last_unreadable_up_to(goal));
        let cause = damaged.and_then(|backup| backup.damage(&place)).map(Failure::new);
        let explain =
            |problem| self.explain(StateError::of(problem, &timeline, self.choice(), &place, cause.clone()));
        let route = selection.route.map_err(explain)?;

        if let Some(cause) = cause.filter(|_| route.is_short) {
            let nearest = timeline.backup(route.base).file.clone().unwrap_or_default();
            let problem =
                format!("{}. The newest readable backup before it is {}", cause.text, nearest.display());
            if !self.accept_loss {
                let or_flag = if self.lacks_flags { "" } else { ", or add --accept-loss" };
                return Err(Failure::new(format!("{problem}; name that file{or_flag}")));
            }
            eprintln!("Warning: {problem}.");
        }

        let backup = timeline.backup(route.base);
        if let Some(warning) = backups.warning_of_loss(&place, backup) {
            eprintln!("Warning: {warning}");
        }
        self.report_moment(&route, &timeline);

        let mut local = LocalImage::of(&backup.file.clone().unwrap_or_default(), scratch);
        local.oldest_backup_s = oldest_beside(backup, &backups);
        if backup.history().is_some() {
            local.replaced = backups.replaced_by_restore("", backup);
        }
        let local = cancellable(|reading| local.unpacked(reading)).await?;
        let earlier = Some(route.revision()).filter(|revision| *revision < backup.revision);
        self.at_revision(local, earlier, route.has_own_users).await
    }

    /// Goes back in a backup's history. `has_own_users` is set if other backups show that its users have not changed since.
    async fn at_revision(
        &self,
        local: LocalImage,
        revision: Option<i64>,
        has_own_users: bool,
    ) -> Result<LocalImage, Failure> {
        let Some(revision) = revision else { return Ok(local) };
        let local = local.converted(0).await?;
        let rebuilt = local.at_revision(revision, has_own_users || self.later_users).await;
        rebuilt.map_err(|error| self.explain(error))
    }

    /// Adds the commands that work instead.
    pub(super) fn explain(&self, error: StateError) -> Failure {
        if self.lacks_flags { error.with_advice_to_fetch() } else { error.with_commands() }
    }

    /// Fetches the backup at a URL into the file `to`.
    ///
    /// # Errors
    /// As for [`ImageOrigin::local`].
    pub async fn fetch(
        &self,
        url: &str,
        to: &Path,
        scratch: &Path,
        context: Context,
    ) -> Result<Backup, Failure> {
        let FetchedBackup { backup, state, .. } = self.list_and_fetch(url, to, scratch, context).await?;
        Ok(backup.named_for(state.route.revision(), state.route.at_s.unwrap_or(backup.made_at_s)))
    }

    async fn list_and_fetch(
        &self,
        url: &str,
        to: &Path,
        scratch: &Path,
        context: Context,
    ) -> Result<FetchedBackup, Failure> {
        let identities = self.identities(context)?;
        let storage = Storage::open_with_login(url, context).await?;
        let all = BackupList::find(&storage).await?;
        if all.0.is_empty()
            && let Some(remains) = all.remains(&storage).await?.first()
        {
            return Err(Failure::new(remains.describe()));
        }
        let TrustedChoice { timeline, backup, trusted: backups, warning, .. } =
            all.choose_trusted(url, self.choice(), self.trust_flags(context))?;
        for warning in all.warnings(&storage).into_iter().chain(warning) {
            eprintln!("Warning: {warning}");
        }
        if let Some(warning) = successors::warning_of_newer(url, backups.newest_since(&backup), context).await
        {
            eprintln!("Warning: {warning}");
        }
        if let Some(warning) = backups.warning_of_loss_at(url, &backup, context).await {
            eprintln!("Warning: {warning}");
        }
        if let Some(note) = successors::note_on_former_etcd(url, &backups, &backup) {
            eprintln!("Note: {note}");
        }

        let mut reader = TimelineReader::new(&storage, timeline, identities, context);
        let tolerance = Tolerance { accepts_loss: self.accept_loss, accepts_later_users: self.later_users };
        let state = reader.write_file(self.choice(), tolerance, to, scratch).await.map_err(|mut error| {
            if self.has_moment() {
                error.failure = all.with_remark_on_plain(error.failure, self.trust_flags(context));
            }
            self.explain(error)
        })?;
        self.report_moment(&state.route, &reader.timeline);

        let backup = reader.timeline.backup(state.route.base).clone();
        Ok(FetchedBackup {
            replaced: all.replaced_by_restore(url, &backup),
            has_changes: reader.timeline.newest_base().is_some(),
            identities: reader.identities,
            backups,
            backup,
            state,
            storage,
            context,
        })
    }
}
