//! What `undo` prints about the keys that it writes. It shows the fields of objects, and no other values.
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use bramble_core::shell;
use bramble_health::text::count;
use bytes::Bytes;
use serde_json::{Value, json};

use super::action_id::ActionId;
use super::kubernetes::{Difference, HelmRecord};
use super::table::aligned;
use super::write::{KeyStep, WriteReport};
use crate::cli::report::{Report, printable};

/// The number of keys that are named of each remainder.
const LISTED_MAX: usize = 20;

/// Changes that belong with the undone ones, or may do so, and that are still in effect.
pub(super) struct Remainder {
    pub(super) kind: RemainderKind,
    pub(super) keys: Vec<Bytes>,
    pub(super) commands: Vec<String>,
}

#[derive(Clone, Copy)]
pub(super) enum RemainderKind {
    SameAction,
    PossibleDependents,
    PossibleTerminations,
    EarlierEdits,
}

impl RemainderKind {
    fn explain(self) -> &'static str {
        match self {
            RemainderKind::SameAction => "deleted by the same action",
            RemainderKind::PossibleDependents => {
                "deleted soon afterwards, so they may have belonged to the restored objects; their values \
                 are encrypted, and show no owner"
            }
            RemainderKind::PossibleTerminations => {
                "written just before their deletion, so they may come back terminating; their values are \
                 encrypted, so that cannot be checked"
            }
            RemainderKind::EarlierEdits => {
                "edited before their deletion, and those edits remain when they come back"
            }
        }
    }
}

pub(super) struct UndoReport {
    /// When and by whom the changes were made.
    pub(super) origin: Option<String>,
    pub(super) keys: WriteReport,
    pub(super) remainders: Vec<Remainder>,
    pub(super) upgrades: Vec<HelmRecord>,
    /// What the action has created.
    pub(super) created: Vec<Bytes>,
    /// Commands that take an older version in place of one that is compacted.
    pub(super) older_versions: Vec<String>,
    /// How a command for this cluster begins.
    pub(super) program: String,
    pub(super) dry_run: bool,
    /// Whether the owner has seen the writes already.
    pub(super) is_confirmed: bool,
}

impl UndoReport {
    /// Lists the writes, each with what it changes.
    fn steps(&self) -> Vec<String> {
        let mut keys: Vec<&Bytes> = Vec::new();
        let mut rows: Vec<[String; 2]> = Vec::new();
        for (key, step) in &self.keys.steps {
            let verb = match step {
                KeyStep::Create => "bring back",
                KeyStep::CancelDeletion => "cancel the deletion of",
                KeyStep::Overwrite if self.keys.differences.contains_key(key) => "overwrite",
                KeyStep::Overwrite | KeyStep::Patch => "revert",
                KeyStep::Keep | KeyStep::Same | KeyStep::Skip(_) => continue,
            };
            keys.push(key);
            rows.push([verb.to_owned(), self.keys.root.describe(key)]);
        }

        let mut lines: Vec<String> = self.origin.iter().filter(|_| !rows.is_empty()).cloned().collect();
        for (key, row) in keys.into_iter().zip(aligned(&rows)) {
            lines.push(row);
            let differences = self.keys.differences.get(key).into_iter().flatten();
            lines.extend(differences.flat_map(Difference::lines).map(|line| format!("  {line}")));
        }
        lines
    }

    /// Returns what the owner is to confirm.
    pub(super) fn question(&self) -> String {
        let mut lines = self.steps();
        let writes = self.keys.keys_with(KeyStep::writes).len();
        let others = self.left_alone().len() + self.keys.skipped().values().map(Vec::len).sum::<usize>();
        let rest = if others > 0 { format!(", and leaves {others} as they are") } else { String::new() };
        lines.push(format!("This writes {}{rest}.", count(writes as u64, "key")));
        lines.join("\n")
    }

    fn left_alone(&self) -> Vec<&Bytes> {
        self.keys.keys_with(|step| *step == KeyStep::Keep)
    }

    /// Returns `None` if no shell can pass the key.
    fn delete_command(&self, key: &[u8]) -> Option<String> {
        match self.keys.root.name_of(key) {
            _ if key.contains(&0) => None,
            Some(object) => Some(object.delete_command()),
            None => {
                Some(format!("{} del {}", self.program, shell::command("-- {}", &[&OsStr::from_bytes(key)])))
            }
        }
    }

    /// Returns the revisions of this undo.
    fn id(&self) -> Option<String> {
        Some(ActionId::list_of(self.keys.written.values().copied())).filter(|id| !id.is_empty())
    }

    fn remaining_work(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for Remainder { kind, keys, commands } in &self.remainders {
            lines.push(format!("Not undone {}: {}", keys.len(), kind.explain()));
            lines.extend(
                keys.iter().take(LISTED_MAX).map(|key| format!("  {}", self.keys.root.describe(key))),
            );
            if keys.len() > LISTED_MAX {
                lines.push(format!("  and {} more", keys.len() - LISTED_MAX));
            }
            lines.push("To undo that too:".to_owned());
            lines.extend(commands.iter().map(|command| format!("  {command}")));
        }

        for record in &self.upgrades {
            lines.push(format!(
                "Helm has made these changes for revision {} of the release {}, and must take them back itself. This also takes \
                 back its later revisions:",
                record.revision,
                printable(record.release.as_bytes())
            ));
            lines.push(format!("  {}", record.rollback_command()));
        }
        lines
    }

    fn outcome(&self) -> String {
        let written = count(self.keys.written.len() as u64, "key");
        match self.id() {
            Some(id) => format!("{written} written, as action {id}"),
            None if self.dry_run && self.keys.has_writes() => {
                "nothing was written; run it without --dry-run".to_owned()
            }
            None if self.keys.same() > 0 => {
                format!("nothing to write: {} as before already", count(self.keys.same() as u64, "key"))
            }
            None => "nothing was written".to_owned(),
        }
    }
}

impl Report for UndoReport {
    fn text(&self) -> String {
        let mut lines = if self.is_confirmed { Vec::new() } else { self.steps() };
        lines.push(self.outcome());

        let left_alone = self.left_alone();
        if !left_alone.is_empty() {
            lines.push(format!(
                "Left alone {}: edited or deleted since, and an undo keeps later changes; --overwrite \
                 takes those too",
                left_alone.len()
            ));
        }
        for key in left_alone {
            let conflict =
                self.keys.conflicts.get(key).map(|reason| format!(": {reason}")).unwrap_or_default();
            lines.push(format!("  {}{conflict}", self.keys.root.describe(key)));
        }
        lines.extend(self.keys.remarks(&self.program));
        lines.extend(self.remaining_work());
        if !self.older_versions.is_empty() {
            lines.push(
                "An earlier backup has a version, which may be older than the one that is missing. To \
                 restore that version:"
                    .to_owned(),
            );
            lines.extend(self.older_versions.iter().map(|command| format!("  {command}")));
        }

        if !self.created.is_empty() {
            lines.push(format!(
                "Kept {} that the action created, because an undo deletes nothing. These commands would \
                 delete them:",
                self.created.len()
            ));
        }
        for key in &self.created {
            lines.push(format!(
                "  {}",
                self.delete_command(key).unwrap_or_else(|| format!("# {}", printable(key)))
            ));
        }
        lines.join("\n") + "\n"
    }

    fn json(&self) -> Value {
        let created = self
            .created
            .iter()
            .map(|key| json!({ "key": printable(key), "command": self.delete_command(key) }));
        let mut json = self.keys.json(&self.program);
        json["dry_run"] = json!(self.dry_run);
        json["action"] = json!(self.id());
        json["left_alone"] = self.left_alone().into_iter().map(|key| printable(key)).collect();
        json["created"] = created.collect();
        json["older_versions"] = json!(self.older_versions);

        let fields = |(key, differences): (&Bytes, &Vec<Difference>)| {
            (printable(key), differences.iter().map(Difference::json).collect::<Value>())
        };
        json["changes"] = self.keys.differences.iter().map(fields).collect();
        json["not_undone"] =
            self.remainders.iter().flat_map(|remainder| &remainder.keys).map(|key| printable(key)).collect();
        let commands = self.remainders.iter().flat_map(|remainder| remainder.commands.clone());
        json["commands"] = commands.chain(self.upgrades.iter().map(HelmRecord::rollback_command)).collect();
        json
    }

    fn code(&self) -> u8 {
        let has_remaining_work = !self.remainders.is_empty() || !self.upgrades.is_empty();
        u8::from(self.keys.is_incomplete() || !self.left_alone().is_empty() || has_remaining_work)
    }
}
