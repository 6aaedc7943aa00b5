//! Prints the versions of a key, oldest first: for an object, who has changed which fields.
use std::collections::BTreeSet;
use std::io::{BufWriter, Write};
use std::time::SystemTime;

use bramble_core::types::KeyValue;
use bramble_health::text::count;
use serde_json::{Value, json};

use super::search::{KeyMatch, KeySearch};
use crate::cli::jsonl::{self, text_or_base64};
use crate::cli::output::Stdout;
use crate::cli::point_in_time::{seconds, show};
use crate::cli::report::Failure;
use crate::commands::undo::journal::{ChangeVerb, Journal, JournalEntry, KeyWrite, RoutineChanges};
use crate::commands::undo::kubernetes::{Difference, SecretValues};
use crate::commands::undo::spool::Spool;
use crate::commands::undo::versions::Version;
use crate::repository::Backup;

struct ListedVersion<'a> {
    found: &'a KeyMatch,
    /// The oldest backup that has it.
    backup: Option<&'a Backup>,
}

pub(super) struct VersionList<'a> {
    versions: Vec<ListedVersion<'a>>,
    /// One for each version of an object; none for another key.
    changes: Vec<JournalEntry>,
    values: SecretValues,
}

impl<'a> VersionList<'a> {
    pub(super) fn of(search: &'a KeySearch, values: SecretValues) -> Result<VersionList<'a>, Failure> {
        let saved = search.found.iter().rev().map(|read| (&read.versions, read.backup.as_ref()));
        let mut versions = Vec::new();
        let mut known = BTreeSet::new();
        for (matches, backup) in saved.chain([(&search.live, None)]) {
            let new = matches.iter().filter(|found| !known.contains(&identity(found)));
            versions.extend(new.map(|found| ListedVersion { found, backup }));
            known.extend(matches.iter().map(identity));
        }

        let mut journal = Journal::new(search.root.clone(), RoutineChanges::Kept);
        if search.key.as_ref().is_some_and(|key| search.root.name_of(key).is_some()) {
            let spool = Spool::new()?;
            for ListedVersion { found, .. } in &versions {
                journal.add(KeyWrite::of(found.version.clone(), Some(&spool))?, found.time);
            }
        }
        Ok(VersionList { versions, changes: journal.changes, values })
    }

    pub(super) fn print_text(&self) -> Result<(), Failure> {
        let mut out = BufWriter::new(Stdout);
        if self.changes.is_empty() {
            for ListedVersion { found, .. } in &self.versions {
                writeln!(out, "{}", summary(&found.version))?;
            }
        }

        let now_s = seconds(SystemTime::now());
        let (statuses, edits): (Vec<_>, Vec<_>) =
            self.changes.iter().partition(|change| change.verb == ChangeVerb::Status);
        for change in edits {
            writeln!(out, "{}", change.log_lines(self.values, now_s)?.join("\n"))?;
        }
        out.flush()?;

        if !statuses.is_empty() {
            eprintln!(
                "Not listed without -o json: {} of the status alone.",
                count(statuses.len() as u64, "write")
            );
        }
        Ok(())
    }

    pub(super) fn print_json(&self) -> Result<(), Failure> {
        let mut out = BufWriter::new(Stdout);
        for (index, listed) in self.versions.iter().enumerate() {
            let mut json = self.json(&listed.found.version);
            if let Some(backup) = listed.backup {
                json["backup"] = json!({ "made_at": backup.made_at(), "revision": backup.revision });
            }
            if let Some(change) = self.changes.get(index) {
                json["time"] = json!(change.time.exact().map(show));
                json["by"] = json!(change.writer.as_ref().map(|writer| &writer.manager));
                json["changes"] = change.differences(self.values)?.iter().map(Difference::json).collect();
            }
            writeln!(out, "{json}")?;
        }
        Ok(out.flush()?)
    }

    fn json(&self, version: &Version) -> Value {
        let KeyValue { key, mod_revision, value, .. } = &version.kv;
        if version.tombstone {
            return json!({ "key": text_or_base64(key), "mod_revision": mod_revision, "deleted": true });
        }

        let mut json = jsonl::key_value(&version.kv);
        if let Some(fields) = json.as_object_mut().filter(|_| self.values == SecretValues::Hidden) {
            fields.remove("value");
            fields.insert("value_bytes".into(), value.len().into());
        }
        json
    }
}

/// The backups of a store that was replaced may use a revision for another value.
fn identity(found: &KeyMatch) -> (i64, &[u8]) {
    (found.version.kv.mod_revision, &found.version.kv.value)
}

fn summary(version: &Version) -> String {
    let KeyValue { mod_revision, version: number, value, .. } = &version.kv;
    if version.tombstone {
        format!("{mod_revision}\tdeleted")
    } else {
        format!("{mod_revision}\tversion {number}, {} bytes", value.len())
    }
}
