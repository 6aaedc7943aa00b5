//! The save that a member asks of its worker. The image comes on standard input.

use std::io::{self, Read};
use std::num::NonZeroU64;

use bramble_core::members::Roster;
use bramble_retention::History;
use bramble_setup::backups::backup_call::{SaveReason, SaveReply, SaveRequest, SaverRole};
use bytes::Bytes;

use super::member_files::AttachedMember;
use super::remote::VerifyPieces;
use super::remote_save_report::{RemoteSaveReport, SavedBy};
use super::upload::{BackupUpload, SaveTarget};
use crate::cli::report::Failure;
use crate::context::Context;
use crate::repository::{ClusterFolder, Precedence, SaveOptions, SavedCluster, StreamedImage, Verification};

/// The chunk size for reading an image from standard input, in bytes.
const STDIN_CHUNK_BYTES: usize = 256 << 10;

struct ScheduledSave {
    request: SaveRequest,
    cluster: SavedCluster,
    history: Option<History>,
    member: AttachedMember,
    upload: BackupUpload,
}

/// Returns `None` if the save has yielded to that of another member.
pub(crate) async fn run(request: SaveRequest, context: Context) -> Result<Option<SaveReply>, Failure> {
    let save = ScheduledSave {
        cluster: SavedCluster { id: request.store.cluster, incarnation: request.store.incarnation },
        history: request.history.as_deref().map(str::parse).transpose()?,
        member: AttachedMember {
            data_dir: request.data_dir.clone(),
            has_authorities: request.has_authorities,
            roster: request.roster.clone(),
            ping_of: request.ping_of.clone(),
        },
        upload: BackupUpload {
            encrypt_to: request.encrypt_to.clone(),
            flag: "--backup-encrypt-to",
            keep: request.keep.as_deref().map(str::parse).transpose()?,
            rate: request.bytes_per_s.and_then(NonZeroU64::new),
            verify: VerifyPieces::default(),
            context,
        },
        request,
    };

    let Some((target, mut saved)) = save.save().await? else { return Ok(None) };
    save.attach(&target, &saved).await?;
    save.look_around(&target.folder, &mut saved).await?;
    Ok(Some(saved.reply()))
}

impl ScheduledSave {
    fn is_in_charge(&self) -> bool {
        self.request.role == SaverRole::InCharge
    }

    /// Saves and prunes, unless the URL has a backup that is recent enough.
    async fn save(&self) -> Result<Option<(SaveTarget, RemoteSaveReport)>, Failure> {
        let ScheduledSave { request, cluster, upload, .. } = self;
        let mut options = SaveOptions {
            recipients: upload.recipients()?,
            history: self.history.clone(),
            attachments: self.member.attachments(*cluster, upload.context),
            begins_chain: request.begins_chain,
            ..SaveOptions::default()
        };
        let storage = upload.open(&request.url).await?;

        // Every follower checks each backup. A size check is enough, because the leader has already verified the backup.
        let checking = if self.is_in_charge() {
            storage.clone()
        } else {
            storage.clone().with_verification(Verification::Size)
        };
        let folder = ClusterFolder::of(&checking, *cluster);
        upload.refuse_unwanted_plaintext(&folder).await?;
        let kept_until_s = if request.keeps_earlier { folder.keep_earlier().await? } else { 0 };
        folder.unlock_passphrase(&mut options.recipients).await?;

        if let Some(since_s) = request.reason.enough_since_s()
            && let Some(report) = folder.saved_since(since_s, &options).await?
        {
            let saved = RemoteSaveReport { is_current: false, ..RemoteSaveReport::new(storage, report) };
            return Ok(Some((SaveTarget { folder, recipients: options.recipients }, saved)));
        }
        if request.role == (SaverRole::Follower { may_yield: true }) && folder.is_being_saved().await? {
            return Ok(None);
        }

        let (target, report) =
            upload.save(ClusterFolder::of(&storage, *cluster), *cluster, standard_input(), options).await?;
        let mut saved = RemoteSaveReport::new(storage, report);
        upload.prune(&target.folder, &mut saved, kept_until_s).await;
        Ok(Some((target, saved)))
    }

    /// Saves what a new card needs besides the data.
    async fn attach(&self, target: &SaveTarget, saved: &RemoteSaveReport) -> Result<(), Failure> {
        let ScheduledSave { member, cluster, upload, .. } = self;
        let is_newest = self.is_in_charge() || !saved.report.saved.unchanged;
        let precedence = if is_newest { Precedence::Replaces } else { Precedence::IfMissing };
        member
            .attach_to(&target.folder, *cluster, target.recipients.as_ref(), precedence, upload.context)
            .await?;

        // A follower may be the only member that runs k3s.
        match &target.recipients {
            Some(recipients) if !is_newest && self.request.reason == SaveReason::AttachmentsChanged => {
                member.attach_k3s_to(&target.folder, *cluster, recipients, upload.context).await
            }
            _ => Ok(()),
        }
    }

    /// Looks for what would mislead a restore.
    async fn look_around(&self, folder: &ClusterFolder, saved: &mut RemoteSaveReport) -> Result<(), Failure> {
        // A follower that has found the leader's backup leaves this listing to the leader.
        if self.is_in_charge() || saved.is_current {
            saved.newer =
                folder.newer_than(saved.report.saved.backup.revision, self.history.as_ref()).await?;
        }

        // If this fails, a new card waits for the holder of an outdated reservation until the operator runs `keep`.
        let _ = folder.end_reservations().await;
        if let Some(replaced) = self.request.continuation_of {
            // The login may be limited to the cluster's own directory.
            let met = folder.meet_continuations(replaced, &Roster::decode(&self.request.roster)).await;
            saved.continuations = met.unwrap_or_default();
        }
        if let Some(store) = self.request.abandoned {
            // If this fails, a restore asks which of the two stores is meant.
            let _ = folder.mark_abandoned(store).await;
        }

        let copies = folder.mark_copies().await.unwrap_or_default();
        if copies.is_empty() && self.is_in_charge() {
            saved.compare_with_others(folder, SavedBy::Schedule).await;
        }
        saved.report.warnings.extend(copies);
        Ok(())
    }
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
