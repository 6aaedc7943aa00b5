//! `snapshot list`: the backups at a URL or in a folder.
use std::path::PathBuf;
use std::time::UNIX_EPOCH;

use bramble_health::text::{duration, protection};
use clap::Args;
use serde_json::{Value, json};

use crate::cli::bytes::human;
use crate::cli::report::{CommandResult, Failure, Report, done};
use crate::context::Context;
use crate::machine::backup_settings::{LastCheck, LocalBackups, place_or_default};
use crate::repository::{Backup, BackupList, Storage, as_url};

/// Arguments of `snapshot list`.
#[derive(Debug, Args)]
pub struct ListBackups {
    /// The URL of backups: s3://BUCKET/PATH, gs://…, azblob://…, webdavs://HOST/PATH, sftp://HOST/PATH, file:///PATH;
    /// or a folder [default: the destination of this machine's member]
    #[arg(value_name = "URL|DIR")]
    place: Option<PathBuf>,
}

#[derive(Default)]
struct ListReport {
    place: String,
    backups: BackupList,
    /// The directories that hold CAs.
    with_credentials: Vec<String>,
    warnings: Vec<String>,
    last_check: Option<LastCheck>,
}

impl ListBackups {
    pub(crate) async fn run(&self, context: Context) -> CommandResult {
        let place = place_or_default(self.place.as_deref(), "snapshot list", context)?;
        let may_have_scheme = place.to_string_lossy().contains(':');
        let mut report = match as_url(&place) {
            None if place.is_dir() || !may_have_scheme => ListReport::of_folder(place.clone())?,
            url => {
                let url = url.unwrap_or_else(|| place.display().to_string());
                let storage = Storage::open_with_login(&url, context).await?;
                let backups = BackupList::find(&storage).await?;
                ListReport::of_url(&url, &storage, backups).await?
            }
        };

        let source = as_url(&place).unwrap_or_else(|| place.display().to_string());
        for warning in report.backups.warnings_of_loss(&source) {
            eprintln!("Warning: {warning}");
            report.warnings.push(warning);
        }

        report.last_check = LocalBackups::all(context).find_map(|local| local.last_check(&place));
        if let Some(check) = &report.last_check {
            // Scripts read one backup from each line of standard output.
            eprintln!("{}", describe(check));
        }
        done(report)
    }
}

fn describe(check: &LastCheck) -> String {
    let ago = duration(UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().saturating_sub(check.at_s));
    match check.revision {
        Some(revision) => format!("The last scheduled check passed {ago} ago, for revision {revision}"),
        None => format!(
            "The last scheduled check failed {ago} ago: {}",
            check.error.as_deref().unwrap_or_default()
        ),
    }
}

impl ListReport {
    async fn of_url(url: &str, storage: &Storage, backups: BackupList) -> Result<ListReport, Failure> {
        let place = storage.url().to_owned();
        let remains: Vec<_> = backups.remains(storage).await?.iter().map(|found| found.describe()).collect();
        remains.iter().for_each(|text| eprintln!("Warning: {text}"));

        let folder = url.strip_prefix("file://").map(PathBuf::from).filter(|folder| folder.is_dir());
        if let Some(folder) = folder
            && backups.0.is_empty()
            && remains.is_empty()
        {
            return Ok(ListReport { place, ..ListReport::of_folder(folder)? });
        }

        Ok(ListReport {
            place,
            with_credentials: backups.with_credentials(storage).await?,
            warnings: [backups.warnings(storage), remains].concat(),
            backups,
            last_check: None,
        })
    }

    fn of_folder(place: PathBuf) -> Result<ListReport, Failure> {
        Ok(ListReport {
            backups: BackupList::in_folder(&place)?,
            place: place.display().to_string(),
            ..ListReport::default()
        })
    }

    fn has_credentials(&self, backup: &Backup) -> bool {
        backup.is_encrypted() && self.with_credentials.iter().any(|cluster| cluster == backup.cluster())
    }

    /// Mentions CAs only if some backup has them. Those of etcd, and of a cluster without TLS, never do.
    fn protection(&self, backup: &Backup) -> &'static str {
        if !self.with_credentials.is_empty() {
            protection(backup.is_encrypted(), self.has_credentials(backup))
        } else if backup.is_encrypted() {
            "encrypted"
        } else {
            "not encrypted"
        }
    }

    fn line(&self, backup: &Backup) -> String {
        let now_s = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let age = if backup.is_from_future(now_s) {
            "dated in the future".to_owned()
        } else {
            format!("{} old", duration(now_s.saturating_sub(backup.made_at_s)))
        };
        let contents = match backup.defect() {
            None => format!("{}, {}", human(backup.bytes()), self.protection(backup)),
            Some(defect) if backup.file_name().is_some() => format!("unreadable: it {defect}"),
            Some(defect) => format!("unreadable: {} {defect}", backup.name()),
        };

        let revision = if backup.revision > 0 { backup.revision.to_string() } else { "unknown".to_owned() };
        let name = backup.file_name().unwrap_or_else(|| backup.cluster().to_owned());
        let changes = match backup.end_of_changes() {
            Some(end) => format!(", with changes up to {} (revision {})", end.made_at(), end.revision),
            None => String::new(),
        };
        format!("{}  revision {revision:<12}  {name}  {contents}  {age}{changes}\n", backup.made_at())
    }
}

impl Report for ListReport {
    fn text(&self) -> String {
        if self.backups.0.is_empty() {
            format!("{} has no backup\n", self.place)
        } else {
            self.backups.0.iter().map(|backup| self.line(backup)).collect()
        }
    }

    fn json(&self) -> Value {
        let backup = |backup: &Backup| {
            json!({
                "made_at": backup.made_at(),
                "revision": backup.revision,
                "cluster": backup.cluster(),
                "file": backup.file_name().unwrap_or_else(|| backup.name()),
                "history": backup.history_name(),
                "readable": backup.defect().is_none(),
                "bytes": backup.bytes(),
                "encrypted": backup.is_encrypted(),
                "has_cas": self.has_credentials(backup),
                "changes": backup.end_of_changes().map(|end| json!({ "until": end.made_at(), "revision": end.revision })),
            })
        };
        let backups: Vec<_> = self.backups.0.iter().map(backup).collect();
        json!({ "url": self.place, "backups": backups, "warnings": self.warnings, "last_check": self.last_check })
    }
}
