//! Finds the backups that are ahead of a member. Such a backup can stop the member, so somebody who can only write to
//! the storage must not be able to forge one.
use std::cmp::Reverse;

use bramble_retention::{History, StoreState, TIMELINES_MAX};
use bramble_setup::backups::backup_call::{NewerBackup, NewerReply};

use super::cut::id_key_derivation;
use super::manifest::Manifest;
use super::piece::IdKey;
use super::publish::PARENTS_MAX;
use super::{Backup, ClusterFolder, Recipients, SavedCluster, passphrase, shipping};
use crate::cli::report::Failure;
use crate::context::Context;

impl ClusterFolder {
    /// Returns the readable backup that reaches furthest, if that is above `revision` and not of a clone of the running
    /// member with this history. It is named for its last change.
    pub(crate) async fn newer_than(
        &self,
        revision: i64,
        own: Option<&History>,
    ) -> Result<Option<Backup>, Failure> {
        let (above, own) = self.listed_above(StoreState { history: own, revision }).await?;
        for backup in above {
            let Some(Ok(manifest)) = self.manifest_if_readable(&backup).await? else { return Ok(None) };
            let backup = backup.described_by(Ok(&manifest));
            if !StoreState::running(own.as_ref()).has_parted_from(backup.state()) {
                return Ok(Some(backup.at_its_reach()));
            }
        }
        Ok(None)
    }

    /// Returns the backups that go beyond a member's state, the furthest first. If there are any, also returns the
    /// member's history, extended by the old timelines that only its backups still list, because a clone may have
    /// parted from one of those.
    async fn listed_above(&self, own: StoreState<'_>) -> Result<(Vec<Backup>, Option<History>), Failure> {
        let mut listed = self.backups_with_changes().await?;
        listed.sort_by_key(|backup| Reverse((backup.reach(), backup.rank())));
        let (above, below): (Vec<_>, Vec<_>) =
            listed.into_iter().partition(|backup| backup.reach() > own.revision);
        let Some(history) = own.history.filter(|_| !above.is_empty()) else { return Ok((above, None)) };

        for backup in below.into_iter().take(PARENTS_MAX) {
            let Some(Ok(manifest)) = self.manifest_if_readable(&backup).await? else { continue };
            let backup = backup.described_by(Ok(&manifest));
            if let Some(earlier) = backup.history().filter(|_| backup.is_in(history)) {
                return Ok((
                    above,
                    Some(history.clone().continuing(earlier, backup.revision, TIMELINES_MAX)),
                ));
            }
        }
        Ok((above, Some(history.clone())))
    }

    /// Returns the timelines that suggest that a member is an old copy. If none goes beyond its revision, it reads no file.
    pub(crate) async fn timelines_above(
        &self,
        own: StoreState<'_>,
        cluster: SavedCluster,
        recipients: Option<&Recipients>,
        context: Context,
    ) -> Result<NewerReply, Failure> {
        let revision = own.revision;
        let (above, history) = self.listed_above(own).await?;
        let own = StoreState { history: history.as_ref(), revision };

        let mut reply = NewerReply { cluster: self.name().to_owned(), ..NewerReply::default() };
        for backup in above {
            let Some(Ok(manifest)) = self.manifest_if_readable(&backup).await? else { continue };
            let backup = backup.described_by(Ok(&manifest));
            if !own.is_behind(backup.state()) {
                continue;
            }

            if reply.backups.is_empty() {
                reply.is_trusted = match recipients {
                    // Nothing vouches for plaintext backups, and their owner has accepted that.
                    None => true,
                    Some(recipients) => match signing_key(&manifest, &backup, cluster, recipients, context) {
                        Some(key) => {
                            backup.revision > revision || self.is_last_change_signed(&backup, &key).await?
                        }
                        None => false,
                    },
                };
            }

            let history = backup.history_name();
            if reply.backups.iter().all(|known| known.history != history) {
                let end = backup.at_its_reach();
                reply.backups.push(NewerBackup { revision: end.revision, made_at_s: end.made_at_s, history });
            }
        }
        Ok(reply)
    }

    async fn is_last_change_signed(&self, backup: &Backup, key: &IdKey) -> Result<bool, Failure> {
        for file in backup.changes.files.iter().filter(|file| file.label.revision == backup.reach()) {
            let stored = self.storage.read(&self.change_path(&file.name)).await?;
            if stored.is_some_and(|stored| shipping::open(&stored, &file.label, key, None).is_some()) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Returns the key with which a manifest is signed, if only a member of `cluster` can have known it.
fn signing_key(
    manifest: &Manifest,
    backup: &Backup,
    cluster: SavedCluster,
    recipients: &Recipients,
    context: Context,
) -> Option<IdKey> {
    let key = match &manifest.locked_key {
        Some(locked) if context.passphrase().is_some() => {
            let identities = passphrase::identities(locked, &backup.path(), context).ok()?;
            let secrets = manifest.open(Some(&identities), backup, &backup.path()).ok()?;
            (secrets.origin == Some(cluster.incarnation)).then_some(secrets.key)?
        }
        _ => id_key_derivation(cluster, Some(recipients), 0)(None),
    };
    manifest.is_signed_with(&key, backup).then_some(key)
}
