//! Chooses the backup to read. Anyone who can write to the storage can add an unencrypted backup, or a marker that prefers
//! one. So where any backup is encrypted, the others count only if the owner asks for them.
use std::time::SystemTime;

use bramble_health::text::count;
use bramble_setup::backups::backup_url::BackupUrl;

use super::{Backup, BackupList, Choice, Timeline, lineage};
use crate::cli::point_in_time::seconds;
use crate::cli::report::Failure;

const FORGEABLE: &str = "Anyone who can write to the storage can add an unencrypted backup";
const TO_READ_PLAIN: &str =
    "to use one that is yours, give `snapshot restore` or `snapshot fetch` the flag --unencrypted";

/// What the owner's command says about encryption.
#[derive(Clone, Copy, Default)]
pub(crate) struct TrustFlags {
    /// Whether it has a private key or a passphrase.
    pub(crate) has_key: bool,
    pub(crate) wants_unencrypted: bool,
}

pub(crate) struct TrustedChoice {
    pub(crate) timeline: Timeline,
    /// The backup that the choice needs, unless that turns out to be lost.
    pub(crate) backup: Backup,
    /// All backups that count.
    pub(crate) trusted: BackupList,
    /// Whether an unencrypted backup was passed over that may be newer.
    pub(crate) skips_newer: bool,
    pub(crate) warning: Option<String>,
}

impl BackupList {
    /// Returns the backups that count unless the owner asks for others. A damaged one stays, so that it is reported.
    pub(crate) fn trusted(&self) -> BackupList {
        if self.has_encrypted() { self.without(Backup::is_plain) } else { self.clone() }
    }

    /// Like [`BackupList::timeline`], among the backups that count.
    pub(crate) fn choose_trusted(
        &self,
        url: &str,
        choice: Choice,
        flags: TrustFlags,
    ) -> Result<TrustedChoice, Failure> {
        let trusted =
            if flags.wants_unencrypted { self.without(Backup::is_encrypted) } else { self.trusted() };
        if trusted.0.is_empty() && self.has_encrypted() {
            let place = BackupUrl(url).place();
            return Err(Failure::new(format!(
                "{place} has only encrypted backups; run the command without --unencrypted"
            )));
        }

        let timeline = trusted.timeline(url, seconds(SystemTime::now()));
        let timeline = timeline.map_err(|failure| self.with_remark_on_plain(failure, flags))?;
        let backup = match timeline.select(choice).route {
            Ok(route) if !route.is_short => timeline.backup(route.base).clone(),
            _ => timeline.newest_backup().clone(),
        };

        let mut skipped = Vec::new();
        let warning = match (self.has_encrypted(), flags.wants_unencrypted) {
            (false, false) if flags.has_key => {
                Some(format!("a key was given, but no backup here is encrypted. {FORGEABLE}."))
            }
            (false, _) => None,
            (true, true) => Some(format!(
                "this backup is not encrypted, but others are. It may be forged, and it has no CAs or \
                 settings. {FORGEABLE}."
            )),
            (true, false) => {
                skipped = self.plain_besides_predecessors(url, choice, &backup);
                skipped.iter().max().map(|newest| ignoring(skipped.len(), newest))
            }
        };
        Ok(TrustedChoice { timeline, backup, trusted, skips_newer: !skipped.is_empty(), warning })
    }

    /// Adds that unencrypted backups were passed over, which may have the state that was not found.
    pub(super) fn with_remark_on_plain(&self, mut failure: Failure, flags: TrustFlags) -> Failure {
        if !flags.wants_unencrypted && self.has_encrypted() && self.0.iter().any(Backup::is_plain) {
            failure.text += &format!("\nOnly the encrypted backups count. {FORGEABLE}; {TO_READ_PLAIN}");
        }
        failure
    }

    /// Returns the unencrypted backups that the owner may have meant instead of `chosen`.
    fn plain_besides_predecessors(&self, url: &str, choice: Choice, chosen: &Backup) -> Vec<&Backup> {
        let mut candidates = Vec::new();
        for lineage in lineage::lineages(&self.0, BackupUrl(url).history()) {
            candidates.extend(lineage.into_iter().take_while(|backup| *backup != chosen));
        }

        let is_old_enough = |backup: &Backup| {
            choice.at.is_none_or(|at| backup.made_at_s <= seconds(at))
                && choice.revision.is_none_or(|revision| backup.revision <= revision)
        };
        candidates.retain(|backup| backup.is_plain() && is_old_enough(backup));
        candidates.sort();
        candidates.dedup();
        candidates
    }

    pub(super) fn has_encrypted(&self) -> bool {
        self.0.iter().any(Backup::is_encrypted)
    }

    fn without(&self, is_excluded: fn(&Backup) -> bool) -> BackupList {
        BackupList(self.0.iter().filter(|backup| !is_excluded(backup)).cloned().collect())
    }
}

fn ignoring(skipped: usize, newest: &Backup) -> String {
    let directory = match newest.cluster() {
        "" => String::new(),
        name => format!(", in {name}"),
    };
    format!(
        "ignoring the backups that are not encrypted, of which {} may be newer. The last is of {}, with revision {}{directory}. \
         {FORGEABLE}; {TO_READ_PLAIN}",
        count(skipped as u64, "backup"),
        newest.made_at(),
        newest.revision
    )
}
