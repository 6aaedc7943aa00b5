//! Remembers the newest backup at a destination, so that the status can still name it while the destination fails.
//!
//! Every member keeps a copy in its data directory, because the member that has made the backup may restart or die. The
//! copy is only shown. Whether a backup is due, and what is restored or pruned, is always decided by the destination.
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use bramble_health::{BackupDetails, Facts, MemberFacts};
use bramble_machine::part_file;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::checks;
use crate::cluster::Cluster;
use crate::threads::run_blocking;

/// Peers report an age, which is a little outdated when it arrives. Without this margin, each report of the same backup
/// could seem to be of a newer one.
const SAME_BACKUP_WITHIN_S: u64 = 60;

/// What the status says about a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KnownBackup {
    /// When it was last known to hold the current state, in Unix time by this machine's clock.
    pub(super) current_at_s: u64,
    pub(super) bytes: u64,
    pub(super) is_encrypted: bool,
}

/// The content of the file. It does not apply to another destination, or to a store that has replaced this one.
#[derive(Serialize, Deserialize)]
struct SavedBackup {
    place: String,
    incarnation: u64,
    backup: KnownBackup,
}

/// The newest backup that this member has made at one destination, or has heard of.
pub(crate) struct NewestKnown {
    /// The destination's kind, which names the file.
    kind: &'static str,
    place: String,
    backup: Mutex<Option<KnownBackup>>,
    changed: Notify,
}

impl NewestKnown {
    pub(super) fn new(kind: &'static str, place: String) -> NewestKnown {
        NewestKnown { kind, place, backup: Mutex::default(), changed: Notify::new() }
    }

    /// Records what this member has just seen at the destination.
    pub(super) fn set(&self, backup: KnownBackup) {
        if self.backup.lock().replace(backup) != Some(backup) {
            self.changed.notify_one();
        }
    }

    /// Takes over a newer backup that another member has seen at the same URL. What others only remember is not taken
    /// over, so that an age cannot shrink by passing back and forth.
    pub(super) fn learn_from(&self, facts: &Facts, now_s: u64) {
        let seen_by = |member: &MemberFacts| {
            let target = member.report.as_ref()?.resources.backups.as_ref()?.url.as_ref()?;
            let details = facts.observations.get(&member.id)?.backups.get(&self.place)?;
            let current_at_s = now_s.checked_sub(target.age_s?)?;
            Some(KnownBackup { current_at_s, bytes: details.bytes, is_encrypted: details.is_encrypted })
        };
        let peers = facts.members.iter().filter(|member| Some(member.id) != facts.observer);
        let Some(reported) = peers.filter_map(seen_by).max_by_key(|backup| backup.current_at_s) else {
            return;
        };

        let known = self.get(now_s);
        if known.is_none_or(|known| reported.current_at_s > known.current_at_s + SAME_BACKUP_WITHIN_S) {
            self.set(reported);
        }
    }

    /// A backup from the future has an unknown age, because this machine's clock is wrong or was wrong.
    fn get(&self, now_s: u64) -> Option<KnownBackup> {
        self.backup.lock().filter(|backup| backup.current_at_s <= now_s)
    }

    /// Adds the backup to this member's report.
    pub(super) fn describe(&self, details: &mut BackupDetails, now_s: u64) {
        let Some(backup) = self.get(now_s) else { return };
        details.known_age_s = Some(now_s - backup.current_at_s);
        details.bytes = backup.bytes;
        details.is_encrypted = backup.is_encrypted;
    }

    /// Loads what the last process has saved, and then saves each change, until the member stops.
    pub(crate) async fn keep_on_disk(&self, cluster: &Cluster) {
        let threads = &*cluster.environment.threads;
        let name = format!("newest-{}.json", self.kind);
        let file = cluster.environment.dir.resolve(&cluster.config.data_dir.join(checks::DIR).join(name));
        let incarnation = || cluster.replica.raft.incarnation().id;

        let path = file.clone();
        if let Some(saved) = run_blocking(threads, move || read(&path)).await.flatten()
            && saved.place == self.place
            && saved.incarnation == incarnation()
        {
            self.backup.lock().get_or_insert(saved.backup);
        }

        loop {
            self.changed.notified().await;
            let Some(backup) = *self.backup.lock() else { continue };
            let saved = SavedBackup { place: self.place.clone(), incarnation: incarnation(), backup };
            let path = file.clone();
            if let Some(Err(error)) = run_blocking(threads, move || write(&path, &saved)).await {
                tracing::warn!(%error, "cannot record the newest backup, so the status may show an older one after a restart");
            }
        }
    }
}

/// A missing or damaged file only means that no backup is known.
fn read(path: &Path) -> Option<SavedBackup> {
    serde_json::from_slice(&std::fs::read(path).ok()?).ok()
}

fn write(path: &Path, saved: &SavedBackup) -> io::Result<()> {
    let dir = part_file::directory_of(path);
    // If this fails for another reason than that the directory exists, so does the next step.
    let _ = std::fs::DirBuilder::new().mode(0o700).create(dir);
    part_file::replace(path, &serde_json::to_vec(saved)?)
}

#[cfg(test)]
mod tests {
    use bramble_health::{BackupFacts, BackupTarget, MemberReport};

    use super::*;

    const NOW_S: u64 = 1_800_000_000;

    /// Returns the facts of a cluster whose member 2 reports these ages for a URL.
    fn reported(place: &str, age_s: Option<u64>, known_age_s: Option<u64>) -> Facts {
        let url = BackupTarget { place: place.into(), age_s, ..BackupTarget::default() };
        let mut report = MemberReport::default();
        report.resources.backups = Some(BackupFacts { url: Some(url), ..BackupFacts::default() });

        let peer = MemberFacts { id: 2, report: Some(report), ..MemberFacts::default() };
        let mut facts = Facts { observer: Some(1), members: vec![peer], ..Facts::default() };
        let details = BackupDetails { known_age_s, ..BackupDetails::default() };
        facts.observations.entry(2).or_default().backups.insert(place.into(), details);
        facts
    }

    #[test]
    fn only_a_newer_backup_that_a_peer_has_seen_at_the_same_url_is_taken_over() {
        for (own_at_s, facts, expected_age_s) in [
            (None, reported("s3://b", Some(500), None), Some(500)),
            (Some(NOW_S - 9000), reported("s3://b", Some(500), None), Some(500)),
            (Some(NOW_S + 9000), reported("s3://b", Some(500), None), Some(500)),
            (Some(NOW_S - 503), reported("s3://b", Some(500), None), Some(503)),
            (Some(NOW_S - 100), reported("s3://b", Some(500), None), Some(100)),
            (None, reported("s3://other", Some(500), None), None),
            (None, reported("s3://b", None, Some(500)), None),
            (Some(NOW_S + 9000), reported("s3://b", None, None), None),
        ] {
            let newest = NewestKnown::new("url", "s3://b".to_owned());
            if let Some(current_at_s) = own_at_s {
                newest.set(KnownBackup { current_at_s, bytes: 1, is_encrypted: true });
            }

            newest.learn_from(&facts, NOW_S);
            let mut details = BackupDetails::default();
            newest.describe(&mut details, NOW_S);
            assert_eq!(details.known_age_s, expected_age_s, "{own_at_s:?}, {facts:?}");
        }
    }
}
