//! What `snapshot save URL` reports, as text for people and as JSON for the server.
use bramble_health::text::count;
use bramble_setup::backups::backup_call::{NewerBackup, SaveReply};
use bramble_setup::redact::without_secrets;
use serde_json::{Value, json};

use super::member_files::AttachedMember;
use crate::cli::bytes::human;
use crate::cli::report::{Failure, Report};
use crate::commands::restore::etcd_steps;
use crate::repository::{
    Backup, BackupList, ClusterFolder, PruneReport, SaveReport, Saved, SavedCluster, Storage,
};

pub(super) struct RemoteSaveReport {
    pub(super) storage: Storage,
    pub(super) report: SaveReport,
    /// False if no image was read because the existing backup is recent enough.
    pub(super) is_current: bool,
    /// The URL to restore the backup from, quoted for a shell.
    pub(super) restore_url: String,
    /// Whether the backup is unencrypted, and others at that URL are not.
    pub(super) is_among_encrypted: bool,
    /// Whether the backup is from a file, and one with a higher revision is beside it.
    pub(super) is_superseded: bool,
    pub(super) pruned: PruneReport,
    pub(super) prune_error: Option<String>,
    /// For the server: a backup in the cluster's directory that has a higher revision.
    pub(super) newer: Option<Backup>,
    /// For the server: the peer URLs of the members of other stores that have replaced the same one.
    pub(super) continuations: Vec<Vec<String>>,
    pub(super) source: SourceFacts,
}

/// What the report says about the source of a backup.
#[derive(Default)]
pub(super) struct SourceFacts {
    pub(super) may_be_stale: bool,
    /// Set if a member of Bramble was asked for the backup.
    pub(super) cluster: Option<SavedCluster>,
    /// Set if that member's store is on this machine, and the save is by hand.
    pub(super) local_member: Option<AttachedMember>,
    pub(super) is_etcd: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SavedBy {
    Hand,
    Schedule,
}

impl RemoteSaveReport {
    pub(super) fn new(storage: Storage, report: SaveReport) -> RemoteSaveReport {
        let restore_url = storage.quoted();
        let pruned = PruneReport::default();
        RemoteSaveReport {
            storage,
            report,
            is_current: true,
            restore_url,
            is_among_encrypted: false,
            is_superseded: false,
            pruned,
            prune_error: None,
            newer: None,
            continuations: Vec::new(),
            source: SourceFacts::default(),
        }
    }

    pub(super) fn reply(&self) -> SaveReply {
        let SaveReport { saved, warnings, follows_other_key, chain } = &self.report;
        let backup = &saved.backup;
        let newer = self.newer.as_ref().map(|newer| NewerBackup {
            revision: newer.revision,
            made_at_s: newer.made_at_s,
            history: newer.history_name(),
        });
        SaveReply {
            cluster: backup.cluster().to_owned(),
            history: backup.history_name(),
            made_at: backup.made_at(),
            made_at_s: backup.made_at_s,
            revision: backup.revision,
            bytes_sent: saved.sent,
            bytes: backup.bytes(),
            encrypted: backup.is_encrypted(),
            unchanged: saved.unchanged,
            current: self.is_current,
            may_be_stale: self.source.may_be_stale,
            follows_other_key: *follows_other_key,
            prune_error: self.prune_error.clone(),
            warnings: warnings.clone(),
            restore_url: without_secrets(&self.restore_url),
            etcd_restore: self.etcd_commands(),
            newer,
            continuations: self.continuations.clone(),
            chain: chain.clone(),
        }
    }

    fn key_flag(&self) -> &'static str {
        if self.report.saved.backup.needs_identity() {
            " --identity KEY_FILE"
        } else if self.is_among_encrypted {
            " --unencrypted"
        } else {
            ""
        }
    }

    /// Returns the flags with which a restore gets this backup.
    fn restore_flags(&self) -> String {
        if self.is_superseded {
            format!("{} --revision {}", self.key_flag(), self.report.saved.backup.revision)
        } else {
            self.key_flag().to_owned()
        }
    }

    fn etcd_commands(&self) -> Option<String> {
        let source = format!("{}{}", self.restore_url, self.restore_flags());
        self.source.is_etcd.then(|| etcd_steps::first_step(&source))
    }

    /// Finds the URL that restores this backup, and warns if data was lost or the given URL is not enough.
    pub(super) async fn compare_with_others(&mut self, folder: &ClusterFolder, saved_by: SavedBy) {
        // The backup is saved, so a listing that fails costs only this advice.
        let Ok(Some(all)) = self.list_if_needed(folder).await else { return };
        let backup = &self.report.saved.backup;
        self.restore_url = all.shortest_url(&self.storage, backup);
        self.report.warnings.extend(all.trusted().warning_of_loss(self.storage.full_url(), backup));

        // A second store with default settings also looks like a loss of data, so its owner gets both warnings. This
        // one is left out if the report prints the whole restore command anyway, as for a save of Bramble by hand.
        let prints_restore = saved_by == SavedBy::Hand && !self.source.is_etcd;
        if self.restore_url != self.storage.quoted() && !prints_restore {
            self.report.warnings.push(format!(
                "this URL also has the backups of another cluster or history, so a restore needs {}; keep \
                 that URL for the restore, or give each cluster a URL of its own",
                without_secrets(&self.restore_url)
            ));
        }
    }

    /// Lists all backups at the URL. Returns `None` if this one has data, and no other cluster or history shares the URL.
    async fn list_if_needed(&self, folder: &ClusterFolder) -> Result<Option<BackupList>, Failure> {
        let Saved { backup, keys, .. } = &self.report.saved;
        if *keys > 0 && folder.is_alone().await? && !folder.is_shared_with(backup).await? {
            return Ok(None);
        }
        BackupList::find(&self.storage).await.map(Some)
    }
}

impl Report for RemoteSaveReport {
    fn text(&self) -> String {
        let Saved { backup, unchanged, keys, sent, pieces: (new, all) } = &self.report.saved;
        let what = if *unchanged {
            format!("unchanged since the backup of {}", backup.made_at())
        } else {
            format!("saved, {} uploaded ({new} of {})", human(*sent), count(*all as u64, "piece"))
        };
        let stale = if self.source.may_be_stale { ", but it may be stale" } else { "" };
        let mut lines = vec![
            format!("{}/{}: {what}{stale}", self.storage.url(), backup.cluster()),
            format!("  revision {}, {}", backup.revision, count(*keys, "key")),
        ];

        let removed = self.pruned.removed.backups;
        lines.extend((removed > 0).then(|| format!("  {} removed", count(removed as u64, "old backup"))));
        let unpruned =
            self.prune_error.iter().map(|why| format!("the backup was saved, but pruning failed: {why}"));
        lines.extend(
            self.report.warnings.iter().cloned().chain(unpruned).map(|text| format!("Warning: {text}")),
        );

        let url = &self.restore_url;
        let flags = self.restore_flags();
        let restore = format!("bramblectl snapshot restore {url} --data-dir DIR{flags}");
        lines.push(match self.etcd_commands() {
            Some(commands) => format!("{commands}Or restore it into Bramble: {restore}\n"),
            None => format!("Restore it: {restore}\n"),
        });
        lines.join("\n")
    }

    fn json(&self) -> Value {
        let saved = &self.report.saved;
        let mut json = json!(self.reply());
        json["url"] = json!(self.storage.url());
        json["keys"] = json!(saved.keys);
        json["pieces"] = json!(saved.pieces.1);
        json["new_pieces"] = json!(saved.pieces.0);
        json["removed_backups"] = json!(self.pruned.removed.backups);
        json
    }
}
