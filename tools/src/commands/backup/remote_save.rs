//! `snapshot save URL`: uploads the state of a running member, or an image, incrementally.
use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::path::PathBuf;

use bramble_proto::etcdserverpb::StatusRequest;
use bramble_retention::Retention;
use bramble_setup::backups::backup_call::{PING, SaveReply};
use bramble_setup::shared::names::ENCRYPT_TO;
use clap::Args;

use super::member_files::{AttachedMember, incomplete};
use super::remote::VerifyPieces;
use super::remote_save_report::{RemoteSaveReport, SavedBy, SourceFacts};
use super::upload::{BackupUpload, SaveTarget};
use crate::cli::interruption::Interruption;
use crate::cli::report::{CommandResult, Failure, done};
use crate::client::Connection;
use crate::client::backup_member::BackupMember;
use crate::client::backup_stream::{BackupStream, StreamHead, refused};
use crate::client::session::Session;
use crate::commands::restore::etcd_steps;
use crate::context::Context;
use crate::machine::backup_settings::{LocalBackups, may_have_retired_passphrase};
use crate::repository::backend::ping;
use crate::repository::etcd_restart::folder_of_etcd;
use crate::repository::probe::probe;
use crate::repository::{
    ClusterFolder, ImageOrigin, LocalImage, Precedence, SaveOptions, SaveReport, SavedCluster, Storage,
    StreamedImage, etcd_members,
};

/// Arguments for backups at a URL.
#[derive(Debug, Default, Args)]
pub(crate) struct RemoteSave {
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
}

/// Saves the state of a running server for `backup setup` or the timer, whose settings are the variables of `context`.
pub(crate) async fn save_with_settings(
    url: &str,
    keep: Option<Retention>,
    connection: &Connection,
    context: Context,
) -> Result<SaveReply, Failure> {
    let encrypt_to = Vec::from_iter(context.variable(ENCRYPT_TO).map(str::to_owned));
    let save = RemoteSave { encrypt_to, keep, ..RemoteSave::default() };
    Ok(save.save(url, connection, Precedence::Replaces, context).await?.reply())
}

/// A board without a quorum may have missed `backup passwd`. Its passphrase then does not open the newest backup, and
/// the save is refused.
async fn refuse_retired_passphrase(url: &str, context: Context) -> Result<(), Failure> {
    if may_have_retired_passphrase(context)
        && let Some(passphrase) = context.passphrase()
        && probe(url, context).await.is_ok_and(|found| found.is_opened_by(passphrase) == Some(false))
    {
        return Err(Failure::new(
            "the newest backup has another passphrase than this board: if the passphrase was replaced, \
             this board may have missed its change. Nothing was saved. Set BRAMBLE_BACKUP_PASSPHRASE to \
             the current passphrase, or save to a file",
        ));
    }
    Ok(())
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
        refuse_retired_passphrase(url, context).await?;
        let saved = self.save(url, connection, Precedence::IfMissing, context).await?;

        let would_be_restored =
            saved.restore_url == saved.storage.quoted() && !saved.is_among_encrypted && !saved.is_superseded;
        if is_run_of_own_scheduler(context)
            && would_be_restored
            && !saved.source.may_be_stale
            && let Err(failure) = ping::after_backup(context).await
        {
            eprintln!("Warning: {}", failure.text);
        }
        done(saved)
    }

    /// `precedence` is that of the local member's settings over those at the URL.
    async fn save(
        &self,
        url: &str,
        connection: &Connection,
        precedence: Precedence,
        context: Context,
    ) -> Result<RemoteSaveReport, Failure> {
        let mut interruption =
            Interruption::catch("no new backup was saved; the next one reuses the pieces already uploaded")?;
        let upload = self.upload(context);
        let options = SaveOptions { recipients: upload.recipients()?, ..SaveOptions::default() };
        let storage = interruption.run(upload.open(url)).await?;

        let mut source = SourceFacts::default();
        let (target, report) = match self.from.as_deref() {
            None => {
                interruption
                    .run(self.save_member(&storage, connection, options, &mut source, context))
                    .await?
            }
            Some(path) => {
                let local = interruption
                    .run(ImageOrigin::of(path, None).unpacked(&std::env::temp_dir(), context))
                    .await?;
                source.is_etcd = local.is_of_etcd();
                let local = interruption.run(local.converted(0)).await?;
                interruption.run(self.save_file(&storage, &local, options, &source, context)).await?
            }
        };

        let mut saved = RemoteSaveReport { source, ..RemoteSaveReport::new(storage, report) };
        let mut interruption = Interruption::catch("the backup was saved, but old ones may remain")?;
        let finished = async {
            upload.prune(&target.folder, &mut saved, 0).await;
            self.finish(&target, &mut saved, precedence, context).await
        };
        interruption.run(finished).await?;
        Ok(saved)
    }

    fn upload(&self, context: Context) -> BackupUpload {
        let mut encrypt_to = self.encrypt_to.clone();
        if encrypt_to.is_empty() && context.adopted_dir().is_some() {
            encrypt_to.extend(context.variable(ENCRYPT_TO).map(str::to_owned));
        }
        BackupUpload {
            encrypt_to,
            flag: "--encrypt-to",
            keep: self.keep.clone(),
            rate: self.rate,
            verify: self.verify,
            context,
        }
    }

    /// Adds the attachments, because a new card cannot use a backup with a new key without the CAs and the settings for
    /// that key.
    async fn finish(
        &self,
        target: &SaveTarget,
        saved: &mut RemoteSaveReport,
        precedence: Precedence,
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
            && let Some(member) = &saved.source.local_member
        {
            member.attach_k3s_to(folder, cluster, recipients, context).await?;
            member.attach_to(folder, cluster, Some(recipients), precedence, context).await?;
        }

        let missing = folder.missing_attachments(backup).await.unwrap_or_default();
        saved.report.warnings.extend((!missing.is_empty()).then(|| incomplete(&missing)));
        Ok(())
    }

    async fn save_file(
        &self,
        storage: &Storage,
        local: &LocalImage,
        mut options: SaveOptions,
        source: &SourceFacts,
        context: Context,
    ) -> Result<(SaveTarget, SaveReport), Failure> {
        let upload = self.upload(context);
        let image = local.open()?;
        if image.incarnation().is_none() && options.recipients.is_some() {
            options.secret = local_secret(context);
        }

        let cluster = SavedCluster { id: image.ended().label.cluster, incarnation: 0 };
        upload.refuse_unwanted_plaintext(&ClusterFolder::of(storage, cluster)).await?;
        let folder = if self.from.is_some() {
            // An uploaded file may have any age, so its low revision does not show that etcd has lost its data.
            ClusterFolder::of(storage, cluster)
        } else {
            folder_of_etcd(storage, cluster.id, (!source.may_be_stale).then_some(image.head().revision))
                .await?
        };

        options.is_of_file = self.from.is_some();
        options.etcd_members.clone_from(&local.etcd_members);
        let (target, report) =
            upload.save(folder, cluster, io::BufReader::new(File::open(local.path())?), options).await?;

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
        let upload = self.upload(context);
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
            return self.save_file(storage, &local, options, source, context).await;
        };

        let cluster = SavedCluster { id: cluster, incarnation };
        upload.refuse_unwanted_plaintext(&ClusterFolder::of(storage, cluster)).await?;
        source.cluster = Some(cluster);
        if let Some(member) = AttachedMember::of_adopted_member(cluster, history.as_ref(), context) {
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
        tokio::join!(upload.save(ClusterFolder::of(storage, cluster), cluster, image, options), forward).0
    }
}

/// Returns whether the ping belongs to the owner's own scheduler. In a container, a save by hand inherits the member's
/// ping, and must not hide that the member's own backups fail.
fn is_run_of_own_scheduler(context: Context) -> bool {
    context
        .variable(PING)
        .is_some_and(|url| !LocalBackups::all(context).any(|local| local.is_scheduled_with_ping(url)))
}

async fn cluster_id(session: &Session) -> Result<u64, Failure> {
    let status = session.step(session.maintenance().status(session.request(StatusRequest {}))).await;
    let header = status.map_err(|status| refused(session.endpoint(), &status))?.into_inner().header;
    Ok(header.unwrap_or_default().cluster_id)
}

/// Returns a random number that this user keeps, in place of the incarnation that etcd lacks. No restore needs it.
fn local_secret(context: Context) -> Option<u64> {
    let state = context
        .variable("XDG_STATE_HOME")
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
