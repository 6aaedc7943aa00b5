//! `history`: lists the versions of a key, and prints the command that restores the last one. At a URL or in a folder,
//! it goes back through the backups until one has a version to restore.
use std::io::{BufWriter, Write};
use std::path::Path;

use bramble_health::text::count;
use bramble_store::shell;
use bramble_store::snapshot::image::open_image;
use bramble_store::types::{KeyValue, LeaseId};
use clap::Args;
use serde_json::{Value, json};

use super::kubernetes::is_being_deleted;
use super::open;
use super::versions::{Version, versions};
use crate::cli::interruption::Interruption;
use crate::cli::jsonl::{self, text_or_base64};
use crate::cli::output::Stdout;
use crate::cli::report::{CommandResult, Failure, Output};
use crate::client::Connection;
use crate::client::printed::bramblectl_with;
use crate::repository::{Backup, BackupSeries, ImageOrigin};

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

impl BackupVersions {
    /// Returns the position of the last version that is worth restoring. Kubernetes would finish deleting an object that
    /// was terminating.
    fn last_restorable(&self) -> Option<usize> {
        self.versions.iter().rposition(|version| !version.tombstone && !is_being_deleted(&version.kv.value))
    }
}

impl History {
    pub(super) async fn run(&self, connection: &Connection, output: Output) -> CommandResult {
        let found = match BackupSeries::of(&self.origin).await? {
            Some(series) => Interruption::catch("nothing was changed")?.run(self.search(series)).await?,
            None => vec![self.read_single().await?],
        };

        self.print(&found, output)?;
        if let (Output::Text, Some(oldest)) = (output, found.last()) {
            eprintln!("{}", self.advice(oldest, connection));
        }
        Ok(None)
    }

    async fn read_single(&self) -> Result<BackupVersions, Failure> {
        let file = &self.origin.file;
        let versions = versions(&open(&self.origin).await?, file, self.name.as_bytes())?;
        if versions.is_empty() {
            return Err(Failure::new(format!(
                "{}: key {} not found in any revision; to search older backups, name their URL or folder",
                file.display(),
                self.name
            )));
        }

        let is_lasting = file != Path::new("-") && (file.is_file() || file.is_dir());
        let arguments = is_lasting.then(|| shell::command("{}", &[file]));
        Ok(BackupVersions { versions, backup: None, arguments })
    }

    /// Returns the backups that know the key, newest first.
    async fn search(&self, mut series: BackupSeries<'_>) -> Result<Vec<BackupVersions>, Failure> {
        let backups = series.backups.clone();
        let mut found = Vec::new();
        let mut unreadable = 0;

        for (index, backup) in backups.iter().enumerate() {
            eprintln!("Searching backup {} of {}: {}", index + 1, backups.len(), describe(backup));
            match self.read_from(&mut series, backup).await {
                Ok(read) if read.versions.is_empty() => {}
                Ok(read) if read.last_restorable().is_none() => found.push(read),
                Ok(read) => {
                    found.push(read);
                    break;
                }
                Err(failure) if series.can_skip(backup).await => {
                    unreadable += 1;
                    eprintln!("Warning: skipping this backup, which may have the key: {}", failure.text);
                }
                Err(failure) => return Err(failure),
            }
        }

        if found.is_empty() { Err(self.not_found(backups.len() as u64, unreadable)) } else { Ok(found) }
    }

    async fn read_from(
        &self,
        series: &mut BackupSeries<'_>,
        backup: &Backup,
    ) -> Result<BackupVersions, Failure> {
        let local = series.read(backup, &std::env::temp_dir()).await?;
        let image = open_image(local.path()).map_err(|error| local.blame(error.into()))?;

        Ok(BackupVersions {
            versions: versions(&image, &local.source, self.name.as_bytes())?,
            backup: Some(backup.clone()),
            arguments: Some(series.arguments_for(backup)),
        })
    }

    fn not_found(&self, backups: u64, unreadable: u64) -> Failure {
        let key = &self.name;
        let all = count(backups, "backup");
        let problem = if unreadable == 0 {
            format!(
                "key {key} not found in any revision of {all}; `bramblectl keys BACKUP` lists the keys of a backup"
            )
        } else {
            format!(
                "{unreadable} of {all} could not be searched for the key {key}, and no other has it; see the warnings"
            )
        };
        Failure::new(format!("{}: {problem}", self.origin.file.display()))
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

    /// Says where the last version is, and how to restore it.
    fn advice(&self, read: &BackupVersions, connection: &Connection) -> String {
        let Some(position) = read.last_restorable() else {
            return "There is no version to restore: each is deleted or terminating".into();
        };
        let kv = &read.versions[position].kv;

        let place = read.backup.as_ref().map(|backup| format!(", is in the backup of {}", describe(backup)));
        let place = place.unwrap_or_else(|| ", is in this backup".into());
        let found = format!("The last version, of revision {}{place}", kv.mod_revision);
        if kv.lease != LeaseId::NONE {
            return format!("{found}. It has a lease, so only the client that wrote it can bring it back");
        }
        let Some(backup) = &read.arguments else {
            return format!("{found}. To restore it, save the backup in a file, and repeat this command");
        };

        let ctl = bramblectl_with(connection);
        let key = shell::command("--exact-key={}", &[&self.name]);
        let is_current = position + 1 == read.versions.len();
        let rev = if is_current { String::new() } else { format!(" --rev {}", kv.mod_revision) };
        format!("{found}. To restore it:\n  {ctl} snapshot restore {backup} --live {key}{rev}")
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
