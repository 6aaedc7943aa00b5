//! Determines the ancestry of backups. The result depends only on stored data, never on the local clock, because two
//! prunes must agree on which backup is the newest.
use super::backup::Backup;

impl Backup {
    /// Returns the key that orders this backup among backups with the same timeline history.
    pub(super) fn rank(&self) -> (i64, u64, u64) {
        (self.revision, self.descent().map_or(self.lost_sequence, |descent| descent.sequence), self.made_at_s)
    }

    /// Returns the key that orders backups without a timeline history by when they were saved.
    fn save_order(&self) -> (u64, u64) {
        (self.not_before_s(), self.made_at_s)
    }

    /// Returns the backup's date, or the later time that its sequence number records: see [`Descent::sequence`].
    ///
    /// [`Descent::sequence`]: super::backup::Descent::sequence
    pub(super) fn not_before_s(&self) -> u64 {
        // Only a manifest can record a time as its sequence number.
        let descent = self.descent().filter(|_| self.file.is_none());
        descent.map_or(0, |descent| descent.sequence).max(self.made_at_s)
    }

    /// Returns whether `earlier` is this backup or one of its ancestors.
    pub(super) fn continues(&self, earlier: &Backup) -> bool {
        self.folder == earlier.folder
            && earlier.rank() <= self.rank()
            && match (self.history(), earlier.history()) {
                (Some(own), Some(other)) => {
                    // A member that starts below the changes that it has shipped runs on an old copy of its data.
                    let is_restart = own.is_of_single_member() && own.timeline() != other.timeline();
                    let has_gone_back = is_restart && earlier.reach() > self.reach();
                    own.includes(other.timeline(), earlier.revision) && !has_gone_back
                }
                (Some(_), None) => true,
                // If neither backup records a timeline history, the only sign that they are unrelated is that the later
                // one has a lower revision.
                (None, None) => earlier.save_order() <= self.save_order() || !earlier.is_readable(),
                (None, Some(_)) => false,
            }
    }

    /// Like [`Backup::continues`], but more lenient, which is safe because a restore removes no backups. A backup also
    /// counts as a descendant if it records no timeline history (an older version wrote it) or has a different member
    /// id. A different id means that a member joined the cluster, whereas a copied data directory keeps the original
    /// id.
    fn succeeds(&self, earlier: &Backup) -> bool {
        let is_assumed =
            earlier.history().is_some() && (self.history().is_none() || self.member() != earlier.member());
        self.continues(earlier)
            || is_assumed && self.folder == earlier.folder && earlier.rank() <= self.rank()
    }

    pub(super) fn is_abandoned_for(&self, other: &Backup) -> bool {
        self.abandoned_for.iter().any(|chosen| chosen == other.cluster())
    }

    /// Returns whether this backup's cluster was restored or recovered after `earlier` was created, or the operator has
    /// preferred it. `earlier` must be in another directory for this to be true. `tips` are the newest backups of all
    /// histories.
    fn replaces(&self, earlier: &Backup, tips: &[&Backup]) -> bool {
        if self.is_abandoned_for(earlier) {
            return false;
        }
        if earlier.is_abandoned_for(self) {
            return self.folder != earlier.folder;
        }

        if self.folder == earlier.folder || earlier.outlived.iter().any(|copy| copy == self.cluster()) {
            return false;
        }

        // If the earlier store has a clone, its name does not identify one history. A restore of the store's backups
        // says nothing about the backups that the clone has saved beside them.
        let has_clone = tips
            .iter()
            .any(|tip| tip.folder == earlier.folder && tip.state().has_parted_from(earlier.state()));
        let store = (!has_clone).then(|| earlier.cluster());
        let fork = self.history().and_then(|own| earlier.state().fork_in(own, store));
        fork.is_some_and(|fork| earlier.reach() <= fork)
    }
}

/// Returns the backups that `newest` descends from, newest first.
pub(super) fn ancestors<'a>(backups: &'a [Backup], newest: &Backup) -> Vec<&'a Backup> {
    newest_first(backups).into_iter().filter(|backup| newest.continues(backup)).collect()
}

fn newest_first(backups: &[Backup]) -> Vec<&Backup> {
    let mut sorted: Vec<_> = backups.iter().collect();
    sorted.sort_by_key(|backup| std::cmp::Reverse(backup.rank()));
    sorted
}

/// Returns the newest readable backup of each timeline history.
pub(super) fn tips(backups: &[Backup]) -> Vec<&Backup> {
    tips_by(backups, Backup::continues)
}

fn tips_by(backups: &[Backup], continues: fn(&Backup, &Backup) -> bool) -> Vec<&Backup> {
    let mut tips: Vec<&Backup> = Vec::new();
    for backup in newest_first(backups).into_iter().filter(|backup| backup.is_readable()) {
        if !tips.iter().any(|tip| continues(tip, backup)) {
            tips.push(backup);
        }
    }
    tips
}

/// Returns the newest backup of the history selected by `?history=`.
pub(super) fn tip_named<'a>(backups: &'a [Backup], name: &str) -> Option<&'a Backup> {
    let named = newest_first(backups).into_iter().find(|backup| backup.history_name() == name);
    let mut tips = tips_by(backups, Backup::succeeds);
    tips.retain(|tip| match named {
        Some(named) => tip.succeeds(named),
        None => tip.history().is_some_and(|history| history.includes(name, 0)),
    });
    if let [tip] = tips[..] { Some(tip) } else { named }
}

/// Returns the restore candidates, one list per timeline history. Each list holds that history's backups, newest first,
/// followed by the backups of the clusters that it replaces. If `name` is set, returns only the list for that history.
pub(super) fn lineages<'a>(backups: &'a [Backup], name: Option<&str>) -> Vec<Vec<&'a Backup>> {
    let all = newest_first(backups);
    let tips = tips_by(backups, Backup::succeeds);
    // A restore must not silently skip the newest backup if it is damaged. However, a damaged backup can be attributed
    // to a timeline history only if its directory holds just one.
    let is_alone = |tip: &Backup| tips.iter().filter(|other| other.folder == tip.folder).count() <= 1;
    let is_in = |tip: &Backup, backup: &Backup| {
        tip.succeeds(backup) || !backup.is_readable() && backup.folder == tip.folder && is_alone(tip)
    };
    let history = |tip: &Backup| all.iter().copied().filter(|backup| is_in(tip, backup)).collect::<Vec<_>>();
    if let Some(name) = name {
        return tip_named(backups, name).map(history).into_iter().collect();
    }

    let mut lineages: Vec<_> = tips.iter().copied().map(history).collect();
    for backup in &all {
        if !lineages.iter().flatten().any(|other| other.folder == backup.folder) {
            lineages.push(history(backup));
        }
    }

    while let Some((later, earlier)) = replacement(&lineages, &tips) {
        let replaced = std::mem::take(&mut lineages[earlier]);
        lineages[later].extend(replaced);
        lineages.remove(earlier);
    }
    lineages
}

/// Finds a backup lineage that supersedes another, and returns the indexes of both. If the original cluster made
/// further backups after the restore, it was not superseded: the restored cluster is a copy that runs alongside it.
fn replacement(lineages: &[Vec<&Backup>], tips: &[&Backup]) -> Option<(usize, usize)> {
    let replaces =
        |later: &[&Backup], earlier: &[&Backup]| later.iter().any(|own| own.replaces(earlier[0], tips));
    let pairs =
        (0..lineages.len()).flat_map(|later| (0..lineages.len()).map(move |earlier| (later, earlier)));
    let pairs: Vec<_> = pairs
        .filter(|&(later, earlier)| later != earlier && replaces(&lineages[later], &lineages[earlier]))
        .collect();
    // Merge the oldest lineage first, to preserve the order. The oldest is the one that supersedes no other, and it is
    // merged into the closest lineage that supersedes it.
    let replaced = |index| pairs.iter().filter(|(later, _)| *later == index).count();
    pairs.iter().copied().min_by_key(|&(later, earlier)| (replaced(earlier), replaced(later)))
}
