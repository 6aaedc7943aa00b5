//! Recognizes a backup that is empty or follows a loss of data, and finds the last good one. A store that has lost its data
//! goes on saving, so the newest backup is then the wrong one to restore.
use bramble_core::shell::quoted;
use bramble_health::text::count;
use bramble_setup::backups::backup_url::BackupUrl;
use bramble_setup::redact::without_secrets;

use super::{Backup, BackupList, later_stores, lineage};
use crate::context::Context;

impl Backup {
    /// Returns whether both are in directories of one cluster ID, which a store gets again if it starts blank.
    fn has_cluster_id_of(&self, other: &Backup) -> bool {
        let id =
            |backup: &Backup| Some(backup.cluster().strip_prefix("bramble-")?.split_once('-')?.0.to_owned());
        id(self).is_some() && id(self) == id(other)
    }

    /// Returns whether this backup's store began blank where another one ended. `first` is the oldest backup of this store,
    /// and `former` has those of the other, newest first.
    fn began_anew(&self, first: &Backup, former: &[&Backup]) -> bool {
        let last = former[0];
        if last.folder == self.folder || !former.iter().any(|backup| backup.has_cluster_id_of(self)) {
            return false;
        }

        if self.history().is_none() && last.history().is_none() {
            // etcd gets a second directory only by a loss, so this holds however high its revision has become.
            last.made_at_s < self.made_at_s
                || last.made_at_s == self.made_at_s && self.revision < last.revision
        } else {
            // Unrelated stores with default settings share a cluster ID too, but their backups overlap in time.
            last.made_at_s <= first.made_at_s && first.revision < last.revision
        }
    }
}

impl BackupList {
    /// Returns the last backup with data, if `backup` is empty or its store has lost that data.
    pub(super) fn last_good(&self, backup: &Backup) -> Option<&Backup> {
        let lineages = lineage::lineages(&self.0, None);
        let own =
            lineages.iter().find(|lineage| lineage.iter().any(|other| other.path() == backup.path()))?;
        let has_data = |other: &&Backup| other.is_readable() && !other.is_empty();

        let first = own[own.len() - 1];
        let former = lineages.iter().filter(|other| *other != own && backup.began_anew(first, other));
        let before_losses = former.filter_map(|other| other.iter().copied().find(has_data));
        // After several losses, the stores between them have had little data.
        let before_loss = before_losses.max_by_key(|other| (other.keys(), other.made_at_s));

        if before_loss.is_some() || !backup.is_empty() {
            return before_loss;
        }
        own.iter().copied().skip_while(|other| other.path() != backup.path()).find(has_data)
    }

    /// Says how to get the last good backup, if `backup` is not good. `place` is the URL or folder of this list.
    pub(crate) fn warning_of_loss(&self, place: &str, backup: &Backup) -> Option<String> {
        let good = self.last_good(backup)?;
        let mut source = without_secrets(&quoted(&self.url_of(BackupUrl(place), good)));
        if good.file.is_none() && self.newest_since(good) != good {
            source += &format!(" --revision {}", good.revision);
        }

        let keys = good.keys().map(|keys| format!(" and {}", count(keys, "key"))).unwrap_or_default();
        let since = format!("since the backup of {} with revision {}{keys}", good.made_at(), good.revision);
        let restore = format!("To get that data back, restore {source} instead");
        Some(if self.newest_since(good).path() == self.newest_since(backup).path() {
            format!("the store has become empty {since}. {restore}")
        } else {
            format!(
                "the store has lost its data {since}. {restore}. If the loss was intended, move those \
                 backups away"
            )
        })
    }

    /// Like [`BackupList::warning_of_loss`], also if `url` names only the directory of the store after the loss.
    pub(crate) async fn warning_of_loss_at(
        &self,
        url: &str,
        backup: &Backup,
        context: Context,
    ) -> Option<String> {
        match later_stores::Repository::around(url, backup, context).await {
            Some(around) => around.all.warning_of_loss(around.storage.full_url(), &around.same),
            None => self.warning_of_loss(url, backup),
        }
    }

    /// Returns the warnings for the newest backup of each store.
    pub(crate) fn warnings_of_loss(&self, place: &str) -> Vec<String> {
        let trusted = self.trusted();
        let lineages = lineage::lineages(&trusted.0, None);
        let mut warnings: Vec<_> =
            lineages.iter().filter_map(|it| trusted.warning_of_loss(place, it[0])).collect();
        warnings.dedup();
        warnings
    }
}

#[cfg(test)]
mod tests {
    use super::super::backup::{Descent, Summary};
    use super::*;

    /// Each word is `CLUSTER-STORE:TIME:REVISION:KEYS`. The stores of etcd begin with `e`, and have no history.
    fn list(words: &str) -> BackupList {
        let backup = |word: &str| {
            let [store, time, revision, keys] = word.split(':').collect::<Vec<_>>()[..] else {
                panic!("{word}")
            };
            let name = format!("bramble-{store}");
            let history = if store.contains("-e") { None } else { Some(name.parse().expect("a timeline")) };
            let summary = Summary {
                descent: Descent { sequence: 0, history },
                keys: keys.parse().ok(),
                ..Summary::default()
            };
            let backup = Backup::new(
                &format!("{name}/"),
                time.parse().expect("a time"),
                revision.parse().expect("a revision"),
            );
            Backup { summary: Some(summary), ..backup }
        };
        BackupList(words.split(' ').map(backup).collect())
    }

    #[test]
    fn only_a_backup_that_is_empty_or_follows_a_loss_leads_to_another() {
        // The backups, and the position of the one to which the last leads.
        for (words, expected) in [
            ("a-1:1:50:9 a-1:2:60:1", None),
            ("a-1:1:1:0 a-1:2:3:0", None),
            ("a-1:1:40:7 a-1:2:50:9 a-1:3:51:0 a-1:4:53:0", Some(1)),
            ("a-1:1:50:9 a-2:2:3:2", Some(0)),
            ("a-1:1:50:9 a-2:2:3:2 a-2:3:90:20", Some(0)),
            ("a-1:1:50:9 a-1:2:51:0 a-2:3:3:2", Some(0)),
            ("a-1:1:50:9 a-2:2:9:3 a-3:3:3:2", Some(0)),
            ("a-2:2:3:2 a-1:1:50:9", None),
            ("a-1:1:50:9 b-2:2:3:2", None),
            ("a-1:1:50:9 a-2:2:3:2 a-1:3:60:9 a-2:4:4:2", None),
            ("a-e0:1:50:9 a-e1:2:90:2", Some(0)),
            ("a-e0:1:50:9 a-e1:1:3:2", Some(0)),
            ("a-e1:2:3:2 a-e0:1:50:9", None),
            ("a-e0:1:50:9 a-1:2:1000000050:9", None),
        ] {
            let all = list(words);
            let good = all.last_good(&all.0[all.0.len() - 1]);
            assert_eq!(good, expected.map(|at: usize| &all.0[at]), "{words}");
        }
    }
}
