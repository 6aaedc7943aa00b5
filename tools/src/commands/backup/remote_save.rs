//! `snapshot save URL`: uploads the state of a running member, or an image, incrementally.
use std::fs::File;
use std::io::{self, Read};
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use bramble_proto::etcdserverpb::StatusRequest;
use bramble_retention::{History, Retention};
use bramble_setup::backups::backup_call::PING;
use bramble_setup::backups::backup_defaults;
use bramble_setup::backups::backup_url::BackupUrl;
use bytes::Bytes;
use clap::Args;

use super::remote::VerifyPieces;
use super::remote_save_report::{Busy, RemoteSaveReport, SavedBy, SourceFacts};
use super::scheduled_save::{ScheduledSave, incomplete};
use crate::cli::interruption::Interruption;
use crate::cli::report::{CommandResult, Failure, done};
use crate::client::Connection;
use crate::client::backup_member::BackupMember;
use crate::client::backup_stream::{BackupStream, StreamHead, refused};
use crate::client::session::Session;
use crate::commands::restore::etcd_steps;
use crate::context::Context;
use crate::files::new_store;
use crate::machine::backup_settings::{ADOPTED_KEYS, LocalBackups};
use crate::repository::backend::ping;
use crate::repository::etcd_restart::folder_of_etcd;
use crate::repository::{
    ClusterFolder, ImageOrigin, LocalImage, Precedence, PruneOptions, Recipients, SaveOptions, SaveReport,
    SavedCluster, Storage, StreamedImage, Verification, etcd_members, has_passphrase,
};

/// The chunk size for reading an image from standard input, in bytes.
const STDIN_CHUNK_BYTES: usize = 256 << 10;

/// Arguments for backups at a URL.
#[derive(Debug, Args)]
pub(super) struct RemoteSave {
    /// For a URL: encrypts to these age public keys (age1…) or the keys in a file; `passphrase` encrypts with
    /// BRAMBLE_BACKUP_PASSPHRASE, and `none` saves in plaintext [default: that passphrase, if it is set]
    #[arg(long, value_name = "KEY|FILE")]
    encrypt_to: Vec<String>,
    /// For a URL: prunes old backups afterwards, keeping these: a number, or rules such as last=24,daily=7,weekly=4
    #[arg(long, value_name = "RULES")]
    keep: Option<Retention>,
    /// For a URL: upload rate limit per second, such as 500kB
    #[arg(long, value_name = "BYTES", value_parser = crate::cli::bytes::rate)]
    rate: Option<NonZeroU64>,
    /// For a URL: uploads this backup instead of a member's state; - for standard input
    #[arg(long, value_name = "IMAGE")]
    pub(super) from: Option<PathBuf>,
    #[command(flatten)]
    verify: VerifyPieces,
    /// Saves as a member of this cluster does: its id and its incarnation, in hexadecimal, which a member that is asked
    /// for the image corrects
    #[arg(long, hide = true, value_name = "ID-INCARNATION")]
    of: Option<ClusterArgument>,
    /// The history of the member that the image is from
    #[arg(long, hide = true, value_name = "TIMELINES", requires = "of")]
    history: Option<History>,
    /// Does nothing while another save to the cluster's directory is in progress
    #[arg(long, hide = true, requires = "of")]
    unless_busy: bool,
    /// Does nothing if the cluster has a backup from this Unix time or later
    #[arg(long, hide = true, value_name = "SECONDS", requires = "of")]
    unless_since: Option<u64>,
    /// Never prunes the backups that existed at the first save with this flag
    #[arg(long, hide = true, requires = "of")]
    keep_earlier: bool,
    /// Prepares the backup for the changes that follow it, and reports their ticket
    #[arg(long, hide = true, requires = "of")]
    begin_chain: bool,
    #[command(flatten)]
    scheduled: ScheduledSave,
}

/// A cluster id and incarnation, as the server passes them on the command line.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClusterArgument(pub(super) SavedCluster);

impl FromStr for ClusterArgument {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<ClusterArgument, &'static str> {
        let numbers = text.split_once('-').and_then(|(id, incarnation)| {
            Some((u64::from_str_radix(id, 16).ok()?, u64::from_str_radix(incarnation, 16).ok()?))
        });
        let (id, incarnation) =
            numbers.ok_or("expected two hexadecimal numbers, such as cdf818194e3a8c32-1f")?;
        Ok(ClusterArgument(SavedCluster { id, incarnation }))
    }
}

/// The directory and the keys of a saved backup, which its attachments must use too. Looking up the passphrase's key
/// again could give another one, because an overlapping save may have replaced it.
struct SaveTarget {
    folder: ClusterFolder,
    recipients: Option<Recipients>,
}

impl RemoteSave {
    /// Rejects arguments that apply only to backups at a URL.
    pub(super) fn reject_for_file(&self) -> Result<(), Failure> {
        if self.encrypt_to.is_empty() && self.keep.is_none() && self.from.is_none() && self.rate.is_none() {
            Ok(())
        } else {
            Err(Failure::new(
                "--encrypt-to, --keep, --rate and --from are for backups at a URL, such as s3://BUCKET/PATH",
            ))
        }
    }

    pub(crate) async fn run(&self, url: &str, connection: &Connection, context: Context) -> CommandResult {
        let mut interruption =
            Interruption::catch("no new backup was saved; the next one reuses the pieces already uploaded")?;
        let keys = self.keys();
        let recipients =
            if backup_defaults::asks_for_plaintext(&keys) { None } else { Recipients::read(&keys)? };

        if let Some(folder) = BackupUrl(url).folder() {
            new_store::check_mounted(&folder)?;
        }

        // Backups contain every secret, so local backup files must not be readable by other users.
        rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
        let storage = interruption.run(self.verify.open(url, context)).await?.with_rate(self.rate);
        let mut options = SaveOptions { recipients, history: self.history.clone(), ..Default::default() };
        if let Some(ClusterArgument(cluster)) = self.of {
            options.attachments = self.scheduled.attachments(cluster, context);
            options.begins_chain = self.begin_chain;
        }

        let mut source = SourceFacts::default();
        let mut kept_until_s = 0;
        let (target, report) = match self.from.as_deref() {
            None => {
                interruption
                    .run(self.save_member(&storage, connection, options, &mut source, context))
                    .await?
            }
            Some(path)
                if path == Path::new("-")
                    && let Some(ClusterArgument(cluster)) = self.of =>
            {
                // Every follower checks each backup. A size check is enough, because the leader has already verified
                // the backup.
                let how = if self.unless_busy { Verification::Size } else { self.verify.how() };
                let folder = ClusterFolder::of(&storage.clone().with_verification(how), cluster);

                self.refuse_unwanted_plaintext(&folder).await?;
                if self.keep_earlier {
                    kept_until_s = folder.keep_earlier().await?;
                }
                folder.unlock_passphrase(&mut options.recipients).await?;
                if let Some(since_s) = self.unless_since
                    && let Some(report) = folder.saved_since(since_s, &options).await?
                {
                    let mut saved = RemoteSaveReport::new(storage, report);
                    saved.is_current = false;
                    let target = SaveTarget { folder, recipients: options.recipients };
                    interruption.run(self.finish_scheduled(&target, cluster, &mut saved, context)).await?;
                    return done(saved);
                }

                if self.unless_busy && folder.is_being_saved().await? {
                    return done(Busy);
                }
                interruption
                    .run(self.save(ClusterFolder::of(&storage, cluster), cluster, standard_input(), options))
                    .await?
            }
            Some(path) => {
                let local = interruption
                    .run(ImageOrigin::of(path, None).unpacked(&std::env::temp_dir(), context))
                    .await?;
                source.is_etcd = local.is_of_etcd();
                let local = interruption.run(local.converted(0)).await?;
                interruption.run(self.save_file(&storage, &local, options, &source)).await?
            }
        };

        let mut saved = RemoteSaveReport::new(storage, report);
        saved.source = source;
        let mut interruption = Interruption::catch("the backup was saved, but old ones may remain")?;
        if let Some(keep) = self.keep.clone() {
            let mut options = PruneOptions::new(keep);
            options.kept_until_s = kept_until_s;
            options.before = Some(saved.report.saved.backup.clone());
            let pruned = async { Ok(target.folder.prune(&options, &mut saved.pruned).await) };
            saved.prune_error = interruption.run(pruned).await?.err().map(|failure| failure.text);
        }

        if let Some(ClusterArgument(given)) = self.of {
            let cluster = saved.source.cluster.unwrap_or(given);
            interruption.run(self.finish_scheduled(&target, cluster, &mut saved, context)).await?;
        } else {
            let given_url = saved.restore_url.clone();
            interruption.run(self.finish_manual(&target, &mut saved, context)).await?;

            let would_be_restored =
                saved.restore_url == given_url && !saved.is_among_encrypted && !saved.is_superseded;
            if is_run_of_own_scheduler(context)
                && would_be_restored
                && !saved.source.may_be_stale
                && let Err(failure) = ping::after_backup().await
            {
                eprintln!("Warning: {}", failure.text);
            }
        }
        done(saved)
    }

    /// A backup with a new key is of little use to a new card without the CAs and the settings for that key.
    async fn finish_manual(
        &self,
        target: &SaveTarget,
        saved: &mut RemoteSaveReport,
        context: Context,
    ) -> Result<(), Failure> {
        let folder = &target.folder;
        saved.compare_with_others(folder, SavedBy::Hand).await;

        let backup = &saved.report.saved.backup;
        saved.is_among_encrypted = !backup.is_encrypted() && folder.has_encrypted().await.unwrap_or_default();
        saved.is_superseded =
            self.from.is_some() && matches!(folder.newer_than(backup.revision, None).await, Ok(Some(_)));

        if let Some(cluster) = saved.source.cluster
            && let Some(recipients) = &target.recipients
            && let Some(save) = &saved.source.local_member
        {
            save.attach_k3s_to(folder, cluster, recipients, context).await?;
            save.attach_to(folder, cluster, Some(recipients), Precedence::IfMissing, context).await?;
        }

        let missing = folder.missing_attachments(backup).await.unwrap_or_default();
        saved.report.warnings.extend((!missing.is_empty()).then(|| incomplete(&missing)));
        Ok(())
    }

    /// Returns the words of `--encrypt-to`, or else the service's, or else the one for a passphrase that is set.
    fn keys(&self) -> Vec<String> {
        let given = if self.encrypt_to.is_empty() {
            Vec::from_iter(std::env::var(ADOPTED_KEYS).ok())
        } else {
            self.encrypt_to.clone()
        };
        backup_defaults::encrypt_to(given, has_passphrase())
    }

    async fn refuse_unwanted_plaintext(&self, folder: &ClusterFolder) -> Result<(), Failure> {
        if !self.keys().is_empty() {
            return Ok(());
        }
        folder.check_plaintext(if self.of.is_some() { "--backup-encrypt-to" } else { "--encrypt-to" }).await
    }

    async fn save(
        &self,
        folder: ClusterFolder,
        cluster: SavedCluster,
        image: impl Read + Send + 'static,
        mut options: SaveOptions,
    ) -> Result<(SaveTarget, SaveReport), Failure> {
        let unlocked = folder.unlock_passphrase(&mut options.recipients).await;
        let recipients = options.recipients.clone();
        let report = match unlocked {
            Ok(()) => folder.save(cluster, image, options).await,
            Err(failure) => Err(failure),
        };

        if let (Err(_), Some(keep)) = (&report, self.keep.clone()) {
            // Free some space, so that the storage does not stay full. Ignore errors, so that the original save error
            // is reported.
            let _ = folder.free(&PruneOptions::new(keep)).await;
        }
        Ok((SaveTarget { folder, recipients }, report?))
    }

    /// Saves what a new card needs besides the data, and looks for what would mislead a restore.
    async fn finish_scheduled(
        &self,
        target: &SaveTarget,
        cluster: SavedCluster,
        saved: &mut RemoteSaveReport,
        context: Context,
    ) -> Result<(), Failure> {
        let folder = &target.folder;
        let is_leader = !self.unless_busy;
        let has_uploaded = !saved.report.saved.unchanged;
        let precedence = if is_leader || has_uploaded { Precedence::Replaces } else { Precedence::IfMissing };
        self.scheduled.attach_to(folder, cluster, target.recipients.as_ref(), precedence, context).await?;
        // A follower that has found the leader's backup leaves this listing to the leader.
        if is_leader || saved.is_current {
            saved.newer =
                folder.newer_than(saved.report.saved.backup.revision, self.history.as_ref()).await?;
        }

        // If this fails, a new card waits for a claimant until the operator runs `keep`.
        let _ = folder.end_claims().await;

        // The login may be limited to the cluster's own directory.
        saved.successors = self.scheduled.meet_successors(folder).await.unwrap_or_default();
        if let Some(store) = self.scheduled.abandoned {
            // If this fails, a restore asks which of the two stores is meant.
            let _ = folder.mark_abandoned(store).await;
        }
        let copies = folder.mark_copies().await.unwrap_or_default();
        if copies.is_empty() && is_leader {
            saved.compare_with_others(folder, SavedBy::Schedule).await;
        }
        saved.report.warnings.extend(copies);
        Ok(())
    }

    async fn save_file(
        &self,
        storage: &Storage,
        local: &LocalImage,
        mut options: SaveOptions,
        source: &SourceFacts,
    ) -> Result<(SaveTarget, SaveReport), Failure> {
        let image = local.open()?;
        if image.incarnation().is_none() && options.recipients.is_some() {
            options.secret = local_secret();
        }

        let cluster = SavedCluster { id: image.ended().label.cluster, incarnation: 0 };
        self.refuse_unwanted_plaintext(&ClusterFolder::of(storage, cluster)).await?;
        let folder = if self.from.is_some() {
            // A file may have any age.
            ClusterFolder::of(storage, cluster)
        } else {
            folder_of_etcd(storage, cluster.id, (!source.may_be_stale).then_some(image.head().revision))
                .await?
        };

        options.is_of_file = self.from.is_some();
        options.etcd_members.clone_from(&local.etcd_members);
        let (target, report) =
            self.save(folder, cluster, io::BufReader::new(File::open(local.path())?), options).await?;

        if !local.etcd_members.is_empty() {
            // If this fails, the report names the URL that a restore of this backup needs.
            let _ = target.folder.continue_etcd(&etcd_steps::identities(&image, &local.etcd_members)).await;
        }
        Ok((target, report))
    }

    /// Saves the state of a running member.
    async fn save_member(
        &self,
        storage: &Storage,
        connection: &Connection,
        mut options: SaveOptions,
        source: &mut SourceFacts,
        context: Context,
    ) -> Result<(SaveTarget, SaveReport), Failure> {
        let member = BackupMember::choose(connection).await?;
        let session = &member.session;
        let endpoint = session.endpoint();
        source.may_be_stale = member.may_be_stale();
        options.roster = Precedence::Replaces;

        let opened = BackupStream::image_or_snapshot(session).await;
        let mut stream = opened.map_err(|status| refused(endpoint, &status))?;
        let StreamHead::Image { cluster, incarnation, history } = stream.head().clone() else {
            let local = LocalImage::download(session, stream).await?;
            source.is_etcd = true;
            let mut local = local.converted(cluster_id(session).await?).await?;
            if let Some(members) = etcd_members::of_server(session).await {
                local.etcd_members = members;
            }
            return self.save_file(storage, &local, options, source).await;
        };

        let cluster = SavedCluster { id: cluster, incarnation };
        self.refuse_unwanted_plaintext(&ClusterFolder::of(storage, cluster)).await?;
        source.cluster = Some(cluster);
        if self.of.is_none()
            && let Some(member) = ScheduledSave::of_adopted_member(cluster, history.as_ref(), context)
        {
            options.attachments = member.attachments(cluster, context);
            source.local_member = Some(member);
        }
        options.history = history;

        let (sender, image) = StreamedImage::new();
        let forward = async move {
            while let Some(part) = stream.next_part().await.transpose() {
                let part = part.map_err(|status| io::Error::other(refused(endpoint, &status).text));
                let has_failed = part.is_err();
                // If the receiver is gone, the upload has already failed with its own error.
                if sender.send(part).await.is_err() || has_failed {
                    return;
                }
            }
        };
        tokio::join!(self.save(ClusterFolder::of(storage, cluster), cluster, image, options), forward).0
    }
}

/// In a container, a save by hand inherits the member's ping. It must not hide that the member's own backups fail.
fn is_run_of_own_scheduler(context: Context) -> bool {
    std::env::var(PING)
        .is_ok_and(|url| !LocalBackups::all(context).any(|local| local.is_scheduled_with_ping(&url)))
}

async fn cluster_id(session: &Session) -> Result<u64, Failure> {
    let status = session.step(session.maintenance().status(session.request(StatusRequest {}))).await;
    let header = status.map_err(|status| refused(session.endpoint(), &status))?.into_inner().header;
    Ok(header.unwrap_or_default().cluster_id)
}

/// Returns a random number that this user keeps, in place of the incarnation that etcd lacks. No restore needs it.
fn local_secret() -> Option<u64> {
    let state = std::env::var_os("XDG_STATE_HOME")
        .map(PathBuf::from)
        .or_else(|| Some(std::env::home_dir()?.join(".local/state")))?;
    let path = state.join("bramblectl-piece-key");
    if let Some(kept) = std::fs::read(&path).ok().and_then(|bytes| bytes.try_into().ok()) {
        return Some(u64::from_be_bytes(kept));
    }

    let mut secret = [0; 8];
    bramble_tls::provider().secure_random.fill(&mut secret).ok()?;
    if let Err(error) = std::fs::create_dir_all(state).and_then(|()| std::fs::write(&path, secret)) {
        eprintln!(
            "Warning: cannot write {}: {error}; the next backup uploads everything again",
            path.display()
        );
    }
    Some(u64::from_be_bytes(secret))
}

/// Returns the image from standard input. A dedicated thread reads it, since the read may block indefinitely.
fn standard_input() -> StreamedImage {
    let (sender, image) = StreamedImage::new();
    std::thread::spawn(move || {
        let mut input = io::stdin().lock();
        loop {
            let mut part = vec![0; STDIN_CHUNK_BYTES];
            let read = input.read(&mut part).map(|count| {
                part.truncate(count);
                Bytes::from(part)
            });
            let ends = read.as_ref().map_or(true, Bytes::is_empty);
            if sender.blocking_send(read).is_err() || ends {
                return;
            }
        }
    });
    image
}
