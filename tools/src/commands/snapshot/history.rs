//! `history`: lists the versions of a key, and prints the commands that restore them. At a URL or in a folder, it goes back
//! through the backups until it has the version before the key's deletion or last change.
use std::collections::BTreeSet;
use std::io::{BufWriter, Write};
use std::path::Path;

use bramble_health::text::count;
use bramble_store::shell;
use bramble_store::snapshot::image::Item;
use bramble_store::types::{KeyValue, LeaseId};
use clap::Args;
use serde_json::{Value, json};

use super::kubernetes::is_being_deleted;
use super::versions::Version;
use crate::cli::interruption::Interruption;
use crate::cli::jsonl::{self, text_or_base64};
use crate::cli::output::Stdout;
use crate::cli::report::{CommandResult, Failure, Output, printable};
use crate::client::Connection;
use crate::client::printed::bramblectl_with;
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
    /// The arguments that select the backup; `None` if it cannot be read again, as with a pipe.
    arguments: Option<String>,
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
    /// The newest backup that was not searched.
    next: Option<Backup>,
}

/// A version that is worth restoring, in one backup that has it.
#[derive(Clone, Copy)]
struct Restorable<'a> {
    kv: &'a KeyValue,
    read: &'a BackupVersions,
}

impl Restorable<'_> {
    /// Returns whether the key had this version when the backup was made.
    fn is_current(&self) -> bool {
        self.read.versions.last().is_some_and(|last| last.kv == *self.kv)
    }

    /// Says where the version is, and how to restore it. `key` has the flags that select it.
    fn advice(self, subject: &str, key: &str, connection: &Connection) -> String {
        let Restorable { kv, read } = self;
        let place = read.backup.as_ref().map(|backup| format!(", is in the backup of {}", describe(backup)));
        let place = place.unwrap_or_else(|| ", is in this backup".into());
        let found = format!("{subject}, of revision {}{place}", kv.mod_revision);
        if kv.lease != LeaseId::NONE {
            return format!("{found}. It has a lease, so only the client that wrote it can bring it back");
        }
        let Some(backup) = &read.arguments else {
            return format!("{found}. To restore it, save the backup in a file, and repeat this command");
        };

        let ctl = bramblectl_with(connection);
        format!("{found}. To restore it:\n  {ctl} snapshot restore {backup} --live {key}")
    }
}

impl KeySearch {
    fn add(&mut self, matches: Vec<KeyMatch>, backup: Option<Backup>, arguments: Option<String>) {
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
            self.found.push(BackupVersions { versions, backup, arguments });
        }
    }

    /// Newest first.
    fn restorable(&self) -> impl Iterator<Item = Restorable<'_>> {
        self.found.iter().flat_map(|read| {
            let versions = read.versions.iter().rev().filter(|version| is_restorable(version));
            versions.map(move |version| Restorable { kv: &version.kv, read })
        })
    }

    /// The owner of a key that still exists wants to undo a change.
    fn before_last_change(&self) -> Option<Restorable<'_>> {
        if self.is_present != Some(true) {
            return None;
        }
        let last = self.restorable().next()?;
        self.restorable().find(|earlier| earlier.kv.value != last.kv.value)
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
    pub(super) async fn run(&self, connection: &Connection, output: Output) -> CommandResult {
        let search = match BackupSeries::of(&self.origin).await? {
            Some(series) => Interruption::catch("nothing was changed")?.run(self.search(series)).await?,
            None => Interruption::catch("nothing was changed")?.run(self.read_single()).await?,
        };

        self.print(&search.found, output)?;
        if output == Output::Text {
            eprintln!("{}", self.advice(&search, connection));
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

    async fn read_single(&self) -> Result<KeySearch, Failure> {
        let file = &self.origin.file;
        let is_lasting = file != Path::new("-") && (file.is_file() || file.is_dir());
        let arguments = is_lasting.then(|| shell::command("{}", &[file]));

        let mut search = KeySearch::default();
        search.add(self.origin.search(self.selector()).await?, None, arguments);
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

    async fn search(&self, mut series: BackupSeries<'_, KeyMatch>) -> Result<KeySearch, Failure> {
        let backups = series.backups.clone();
        let mut search = KeySearch::default();
        let mut unreadable = 0;

        for (index, backup) in backups.iter().enumerate() {
            if self.has_enough(&search) {
                search.next = Some(backup.clone());
                break;
            }

            eprintln!("Searching backup {} of {}: {}", index + 1, backups.len(), describe(backup));
            match series.search(backup, self.selector()).await {
                Ok(matches) => search.add(matches, Some(backup.clone()), Some(series.arguments_for(backup))),
                Err(failure) if series.can_skip(backup).await => {
                    unreadable += 1;
                    eprintln!("Warning: skipping this backup, which may have the key: {}", failure.text);
                }
                Err(failure) => return Err(failure),
            }
        }

        if search.found.is_empty() {
            let problem = self.not_found(backups.len() as u64, unreadable);
            return Err(Failure::new(format!(
                "{}: {problem}{}",
                self.origin.file.display(),
                search.suggestion()
            )));
        }
        Ok(search)
    }

    fn has_enough(&self, search: &KeySearch) -> bool {
        let Some(last) = self.last_version(search) else { return false };
        let was_changed = search.is_present == Some(true) && last.kv.version > 1;
        !was_changed || search.before_last_change().is_some()
    }

    /// A namespace comes back with its objects only from a backup in which it exists.
    fn last_version<'a>(&self, search: &'a KeySearch) -> Option<Restorable<'a>> {
        search.restorable().find(|version| self.namespace_flags().is_none() || version.is_current())
    }

    /// Returns the flags that restore a whole namespace, if the key is that of a Namespace.
    fn namespace_flags(&self) -> Option<String> {
        let name = self.name.strip_prefix("/registry/namespaces/")?;
        Some(shell::command("--namespace {}", &[&name]))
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
        let mut previous = None;

        for read in found.iter().rev() {
            for version in &read.versions {
                if previous.is_some_and(|older: &BackupVersions| has_version(older, version)) {
                    continue;
                }
                match output {
                    Output::Text if !self.values => writeln!(out, "{}", text(version))?,
                    Output::Text | Output::Json => writeln!(out, "{}", self.json(version, read))?,
                }
            }
            previous = Some(read);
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

    fn advice(&self, search: &KeySearch, connection: &Connection) -> String {
        let Some(last) = self.last_version(search).or_else(|| search.restorable().next()) else {
            return "There is no version to restore: each is deleted or terminating".into();
        };

        let flags = match self.namespace_flags() {
            Some(flags) if last.is_current() => flags,
            _ => self.key_flags(last),
        };
        let mut lines = vec![last.advice("The last version", &flags, connection)];

        if let Some(earlier) = search.before_last_change() {
            let flags = format!("{} --overwrite", self.key_flags(earlier));
            lines.push(earlier.advice("The version before it", &flags, connection));
        }
        if let Some(next) = &search.next {
            let mut choice = format!("--at {}", next.made_at());
            // Files of etcd show no revision.
            if next.revision > 0 {
                choice += &format!(" --revision {}", next.revision);
            }
            lines.push(format!("To search older backups, repeat this command with {choice}"));
        }
        lines.join("\n")
    }

    fn key_flags(&self, version: Restorable<'_>) -> String {
        let key = shell::command("--exact-key={}", &[&self.name]);
        if version.is_current() { key } else { format!("{key} --rev {}", version.kv.mod_revision) }
    }
}

/// Kubernetes would finish deleting an object that was terminating.
fn is_restorable(version: &Version) -> bool {
    !version.tombstone && !is_being_deleted(&version.kv.value)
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

fn has_version(read: &BackupVersions, version: &Version) -> bool {
    read.versions.iter().any(|own| own.kv == version.kv)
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
