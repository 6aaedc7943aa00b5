//! Builds the commands that restore a version.
use std::path::Path;

use bramble_core::shell;

use super::search::{BackupVersions, KeyMatch, KeySearch, Restorable, describe};
use crate::commands::undo::kubernetes::KeyRoot;
use crate::repository::{BackupSeries, ImageOrigin};

pub(super) struct RestoreCommands<'a> {
    pub(super) origin: &'a ImageOrigin,
    pub(super) key: &'a str,
    /// `None` if the command has named a single backup.
    pub(super) series: Option<&'a BackupSeries<'a, KeyMatch>>,
    /// How a command for this cluster begins.
    pub(super) program: &'a str,
}

impl RestoreCommands<'_> {
    /// Returns the arguments that select the state at a revision, or the backup that has it in its history. Returns `None`
    /// if the backup cannot be read again, as with a pipe.
    fn source(&self, read: &BackupVersions, revision: Option<i64>) -> Option<String> {
        if let Some(series) = self.series {
            return Some(
                series.arguments_at(read.segment, revision.unwrap_or_else(|| series.reached(read.segment))),
            );
        }

        let file = &self.origin.file;
        let is_lasting = file != Path::new("-") && (file.is_file() || file.is_dir());
        is_lasting.then(|| shell::command("{}", &[file]))
    }

    /// Returns the arguments that restore this version of the key alone.
    fn for_key(&self, version: Restorable<'_>) -> Option<String> {
        let revision = version.kv.mod_revision;
        // A packed file of etcd does not show how far back its history goes. The version is current until the next one.
        let is_packed = version.read.backup.as_ref().is_some_and(|backup| backup.revision == 0);
        let last = version.next.map(|next| next.kv.mod_revision - 1);
        let source = self.source(version.read, if is_packed { last } else { Some(revision) })?;
        let key = shell::command("--exact-key={}", &[&self.key]);
        // For a series of backups, the source selects the revision already.
        let is_replaced = version.next.is_some() && self.series.is_none();
        let rev = if is_replaced { format!(" --rev {revision}") } else { String::new() };
        Some(format!("{source} --live {key}{rev}"))
    }

    /// Like [`RestoreCommands::for_key`], but a Namespace comes with its objects, as they were before its deletion began.
    fn for_last(&self, version: Restorable<'_>) -> Option<String> {
        let Some((root, name)) = KeyRoot::of_namespace(self.key) else {
            return self.for_key(version);
        };
        let revision = version.next.map(|next| next.kv.mod_revision);
        let namespace = shell::command("--namespace={}", &[&name]);
        Some(format!("{} --live {namespace}{}", self.source(version.read, revision)?, root.flag()))
    }

    /// Says where a version is, and how to restore it.
    fn advice(&self, subject: &str, version: Restorable<'_>, arguments: Option<String>) -> String {
        let Restorable { kv, read, .. } = version;
        let place = match &read.backup {
            Some(backup) if backup.revision > 0 && kv.mod_revision > backup.revision => {
                format!("the changes after the backup of {}", describe(backup))
            }
            Some(backup) => format!("the backup of {}", describe(backup)),
            None => "this backup".to_owned(),
        };

        let found = format!("{subject}, of revision {}, is in {place}", kv.mod_revision);
        let Some(arguments) = arguments else {
            return format!("{found}. To restore it, save the backup in a file, and repeat this command");
        };
        format!("{found}. To restore it:\n  {} snapshot restore {arguments}", self.program)
    }

    pub(super) fn all_advice(&self, search: &KeySearch) -> String {
        let Some(last) = search.restorable().next() else {
            return "There is no version to restore: in each version that was found, the key is deleted or \
                terminating"
                .into();
        };

        // Prefer `undo`, because it also knows the edits that are not saved yet. But `undo` needs the change itself,
        // and not only its result.
        let is_present = search.is_present == Some(true);
        let origin = self.origin;
        let subject = match self.series {
            Some(_) if origin.has_moment() => "The last version up to that moment",
            Some(_) => "The last saved version",
            None => "The last version",
        };

        // `--since` is the time of the oldest backup, so it misses a change that this backup has in its own history.
        let oldest = search.found.last().and_then(|read| read.backup.as_ref());
        let has_changed = last.next.is_some() || search.before_last_change().is_some();
        let is_change_earlier =
            has_changed && oldest.is_some_and(|oldest| search.last_revision() <= oldest.revision);

        let mut lines = Vec::new();
        if let Some(oldest) = oldest
            && !origin.has_moment()
            && !is_change_earlier
            && (is_present || last.next.is_some())
        {
            let key = shell::command("--exact-key={}", &[&self.key]);
            lines.push(format!(
                "To undo an edit or its deletion:\n  {} undo {key} --since {}{}",
                self.program,
                oldest.made_at(),
                origin.undo_flags()
            ));
        } else if self.series.is_some() && is_present && (origin.has_moment() || !is_change_earlier) {
            let arguments = self.for_key(last).map(|arguments| format!("{arguments} --overwrite"));
            lines.push(self.advice(subject, last, arguments));
        } else {
            lines.push(self.advice(subject, last, self.for_last(last)));
            if let Some(earlier) = search.before_last_change() {
                let arguments = self.for_key(earlier).map(|arguments| format!("{arguments} --overwrite"));
                lines.push(self.advice("The version before it", earlier, arguments));
            }
        }
        if let Some(choice) = &search.older {
            lines.push(format!("To search older backups, repeat this command with {choice}"));
        }
        lines.join("\n")
    }
}
