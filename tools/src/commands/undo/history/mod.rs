//! `history`: lists the versions of a key, and prints the commands that restore them. At a URL or in a folder, it goes back
//! through the backups until it has the version before the key's deletion or last change.
use std::collections::BTreeSet;
use std::io::{BufWriter, Write};
use std::path::Path;

use bramble_core::shell;
use bramble_core::snapshot::image::Item;
use bramble_core::types::KeyValue;
use bramble_health::text::count;
use clap::Args;
use serde_json::{Value, json};

use super::deletion::is_restorable;
use super::kubernetes::{KeyRoot, ValueFacts};
use super::versions::Version;
use crate::cli::interruption::Interruption;
use crate::cli::jsonl::{self, text_or_base64};
use crate::cli::output::Stdout;
use crate::cli::report::{CommandResult, Failure, Output, printable};
use crate::client::Connection;
use crate::client::printed::bramblectl_with;
use crate::context::Context;
use crate::repository::{Backup, BackupSeries, ImageOrigin};

/// The number of similar keys that an error lists.
const SIMILAR_MAX: usize = 20;

/// Arguments of `history`.
#[derive(Debug, Args)]
pub struct History {
    #[command(flatten)]
    origin: ImageOrigin,
    /// The key
    #[arg(value_name = "KEY")]
    name: String,
    /// Prints each version with its value, as JSON
    #[arg(long)]
    values: bool,
}

/// The versions of the key in one backup.
struct BackupVersions {
    /// Oldest first.
    versions: Vec<Version>,
    /// `None` if the command has named a single backup.
    backup: Option<Backup>,
    segment: usize,
}

/// A record that concerns the search.
#[derive(Clone)]
enum KeyMatch {
    Exact(Version),
    /// Another key with the same namespace and name.
    Similar(String),
}

#[derive(Default)]
struct KeySearch {
    /// The backups that know the key, newest first.
    found: Vec<BackupVersions>,
    similar: BTreeSet<String>,
    /// Whether the key exists in the newest readable backup; `None` before that is read.
    is_present: Option<bool>,
    /// The flags that select the newest backup that was not searched.
    older: Option<String>,
}

/// A version that is worth restoring, in one backup that has it.
#[derive(Clone, Copy)]
struct Restorable<'a> {
    kv: &'a KeyValue,
    /// The key's next version in that backup.
    successor: Option<&'a Version>,
    read: &'a BackupVersions,
}

/// Builds the commands that restore a version.
struct RestoreCommands<'a> {
    history: &'a History,
    /// `None` if the command has named a single backup.
    series: Option<&'a BackupSeries<'a, KeyMatch>>,
    connection: &'a Connection,
    context: Context,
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

        let file = &self.history.origin.file;
        let is_lasting = file != Path::new("-") && (file.is_file() || file.is_dir());
        is_lasting.then(|| shell::command("{}", &[file]))
    }

    /// Returns the arguments that restore this version of the key alone.
    fn for_key(&self, version: Restorable<'_>) -> Option<String> {
        let revision = version.kv.mod_revision;
        // A packed file of etcd does not show how far back its history goes. The version is current until its successor.
        let is_packed = version.read.backup.as_ref().is_some_and(|backup| backup.revision == 0);
        let last = version.successor.map(|next| next.kv.mod_revision - 1);
        let source = self.source(version.read, if is_packed { last } else { Some(revision) })?;
        let key = shell::command("--exact-key={}", &[&self.history.name]);
        // A series has selected the revision already.
        let is_replaced = version.successor.is_some() && self.series.is_none();
        let rev = if is_replaced { format!(" --rev {revision}") } else { String::new() };
        Some(format!("{source} --live {key}{rev}"))
    }

    /// Like [`RestoreCommands::for_key`], but a Namespace comes with its objects, as they were before its deletion began.
    fn for_last(&self, version: Restorable<'_>) -> Option<String> {
        let Some((root, name)) = KeyRoot::of_namespace(&self.history.name) else {
            return self.for_key(version);
        };
        let revision = version.successor.map(|next| next.kv.mod_revision);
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
        format!(
            "{found}. To restore it:\n  {} snapshot restore {arguments}",
            bramblectl_with(self.connection, self.context)
        )
    }

    fn all_advice(&self, search: &KeySearch) -> String {
        let Some(last) = search.restorable().next() else {
            return "There is no version to restore: each is deleted or terminating".into();
        };

        // `undo` also knows the edits that are not saved yet. It needs the change itself, and not only its result.
        let is_present = search.is_present == Some(true);
        let origin = &self.history.origin;
        let subject = if self.series.is_some() { "The last saved version" } else { "The last version" };
        let mut lines = Vec::new();
        if let Some(oldest) = search.found.last().and_then(|read| read.backup.as_ref())
            && !origin.has_moment()
            && (is_present || last.successor.is_some())
        {
            let key = shell::command("--exact-key={}", &[&self.history.name]);
            let program = bramblectl_with(self.connection, self.context);
            lines.push(format!(
                "To undo its last edit or deletion:\n  {program} undo {key} --since {}{}",
                oldest.made_at(),
                origin.undo_flags()
            ));
        } else if self.series.is_some() && is_present {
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

impl KeySearch {
    fn add(&mut self, matches: Vec<KeyMatch>, backup: Option<Backup>, segment: usize) {
        let mut versions = Vec::new();
        for found in matches {
            match found {
                KeyMatch::Exact(version) => versions.push(version),
                KeyMatch::Similar(key) => {
                    self.similar.insert(key);
                }
            }
        }

        self.is_present.get_or_insert(versions.last().is_some_and(is_restorable));
        if !versions.is_empty() {
            self.found.push(BackupVersions { versions, backup, segment });
        }
    }

    /// Newest first.
    fn restorable(&self) -> impl Iterator<Item = Restorable<'_>> {
        self.found.iter().flat_map(|read| {
            let versions =
                read.versions.iter().enumerate().rev().filter(|(_, version)| is_restorable(version));
            versions.map(move |(index, version)| Restorable {
                kv: &version.kv,
                successor: read.versions.get(index + 1),
                read,
            })
        })
    }

    /// The owner of a key that still exists wants to undo an edit, and not what a controller has reported since.
    fn before_last_change(&self) -> Option<Restorable<'_>> {
        if self.is_present != Some(true) {
            return None;
        }
        let intent = |version: &Restorable<'_>| ValueFacts::of(&version.kv.value).intent;
        let last = intent(&self.restorable().next()?);
        self.restorable().find(|earlier| intent(earlier) != last)
    }

    fn suggestion(&self) -> String {
        if self.similar.is_empty() {
            return String::new();
        }
        let keys: Vec<_> = self.similar.iter().take(SIMILAR_MAX).map(String::as_str).collect();
        format!(
            "\nThese keys end in the same name. Repeat the command with one of them:\n  {}",
            keys.join("\n  ")
        )
    }
}

impl History {
    pub(crate) async fn run(
        &self,
        connection: &Connection,
        output: Output,
        context: Context,
    ) -> CommandResult {
        let mut series = BackupSeries::of(&self.origin, context).await?;
        let search = match &mut series {
            Some(series) => {
                Interruption::catch("nothing was changed")?.run(self.search(series, context)).await?
            }
            None => Interruption::catch("nothing was changed")?.run(self.read_single(context)).await?,
        };

        self.print(&search.found, output)?;
        if output == Output::Text {
            let commands = RestoreCommands { history: self, series: series.as_ref(), connection, context };
            eprintln!("{}", commands.all_advice(&search));
        }
        Ok(None)
    }

    fn selector(&self) -> impl Fn(Item) -> Option<KeyMatch> {
        let key = self.name.as_bytes();
        let ending = object_ending(&self.name);

        move |item| {
            let version = Version::of(item, |other| other == key || other.ends_with(ending.as_bytes()))?;
            Some(if version.kv.key == key {
                KeyMatch::Exact(version)
            } else {
                KeyMatch::Similar(printable(&version.kv.key))
            })
        }
    }

    async fn read_single(&self, context: Context) -> Result<KeySearch, Failure> {
        let file = &self.origin.file;
        let mut search = KeySearch::default();
        search.add(self.origin.search(self.selector(), context).await?, None, 0);
        if search.found.is_empty() {
            return Err(Failure::new(format!(
                "{}: key {} not found in any revision; to search older backups, name their URL or folder{}",
                file.display(),
                self.name,
                search.suggestion()
            )));
        }
        Ok(search)
    }

    async fn search(
        &self,
        series: &mut BackupSeries<'_, KeyMatch>,
        context: Context,
    ) -> Result<KeySearch, Failure> {
        let count = series.count();
        let mut search = KeySearch::default();
        let mut unreadable = 0;

        for segment in (0..count).rev() {
            if self.has_enough(&search) {
                search.older = Some(series.flags_before(segment + 1));
                break;
            }

            let backup = series.backup(segment).clone();
            eprintln!("Searching backup {} of {count}: {}", count - segment, describe(&backup));
            match series.search(segment, self.selector(), context).await {
                Ok(matches) => search.add(matches, Some(backup), segment),
                Err(failure) if series.can_skip(segment).await => {
                    unreadable += 1;
                    eprintln!("Warning: skipping this backup, which may have the key: {}", failure.text);
                }
                Err(failure) => return Err(failure),
            }
        }

        if search.found.is_empty() {
            let problem = self.not_found(count as u64, unreadable);
            return Err(Failure::new(format!(
                "{}: {problem}{}",
                self.origin.file.display(),
                search.suggestion()
            )));
        }
        Ok(search)
    }

    fn has_enough(&self, search: &KeySearch) -> bool {
        let Some(last) = search.restorable().next() else { return false };
        let was_changed = search.is_present == Some(true) && last.kv.version > 1;
        !was_changed || search.before_last_change().is_some()
    }

    fn not_found(&self, backups: u64, unreadable: u64) -> String {
        let key = &self.name;
        let all = count(backups, "backup");
        if unreadable == 0 {
            format!(
                "key {key} not found in any revision of {all}; `bramblectl keys BACKUP` lists the keys of a backup"
            )
        } else {
            format!(
                "{unreadable} of {all} could not be searched for the key {key}, and no other has it; see the warnings"
            )
        }
    }

    /// Prints each version once, oldest first.
    fn print(&self, found: &[BackupVersions], output: Output) -> Result<(), Failure> {
        let mut out = BufWriter::new(Stdout);
        let mut printed = BTreeSet::new();

        for read in found.iter().rev() {
            for version in &read.versions {
                if printed.contains(&identity(version)) {
                    continue;
                }
                match output {
                    Output::Text if !self.values => writeln!(out, "{}", text(version))?,
                    Output::Text | Output::Json => writeln!(out, "{}", self.json(version, read))?,
                }
            }
            printed.extend(read.versions.iter().map(identity));
        }
        Ok(out.flush()?)
    }

    fn json(&self, version: &Version, read: &BackupVersions) -> Value {
        let KeyValue { key, mod_revision, value, .. } = &version.kv;
        let mut json = if version.tombstone {
            json!({ "key": text_or_base64(key), "mod_revision": mod_revision, "deleted": true })
        } else {
            jsonl::key_value(&version.kv)
        };

        if !self.values
            && !version.tombstone
            && let Some(fields) = json.as_object_mut()
        {
            fields.remove("value");
            fields.insert("value_bytes".into(), value.len().into());
        }
        if let Some(backup) = &read.backup {
            json["backup"] = json!({ "made_at": backup.made_at(), "revision": backup.revision });
        }
        json
    }
}

/// Returns `/NAMESPACE/NAME`, or `/NAME` for the key of a cluster-wide object. Kubernetes stores some resources under
/// another name than kubectl's, so only this part of a typed key is reliable.
fn object_ending(key: &str) -> String {
    match key.trim_matches('/').split('/').collect::<Vec<_>>()[..] {
        ["registry", _, name] => format!("/{name}"),
        [.., namespace, name] => format!("/{namespace}/{name}"),
        _ => format!("/{key}"),
    }
}

/// The backups of a store that was replaced may use a revision for another value.
fn identity(version: &Version) -> (i64, &[u8]) {
    (version.kv.mod_revision, &version.kv.value)
}

fn text(version: &Version) -> String {
    let KeyValue { mod_revision, version: number, value, .. } = &version.kv;
    if version.tombstone {
        format!("{mod_revision}\tdeleted")
    } else {
        format!("{mod_revision}\tversion {number}, {} bytes", value.len())
    }
}

fn describe(backup: &Backup) -> String {
    let detail = backup.file_name().unwrap_or_else(|| format!("revision {}", backup.revision));
    format!("{} ({detail})", backup.made_at())
}
