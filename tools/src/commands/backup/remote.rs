//! `snapshot fetch` and `prune`: backups at a URL.
use std::path::PathBuf;
use std::time::Duration;

use bramble_health::text::count;
use bramble_machine::part_file::directory_of;
use bramble_retention::Retention;
use bramble_setup::backups::backup_url::BackupUrl;
use clap::{Args, ValueEnum};
use serde_json::{Value, json};

use crate::cli::bytes::human;
use crate::cli::interruption::{Interruption, length};
use crate::cli::point_in_time::show;
use crate::cli::report::{CommandResult, Failure, Report, done};
use crate::context::Context;
use crate::files::destination::Destination;
use crate::repository::{
    Backup, BackupList, ClusterFolder, ImageOrigin, PruneOptions, PruneReport, Pruned, Storage, Verification,
    url,
};

const VERIFY: &str = "BRAMBLE_BACKUP_VERIFY";

/// Arguments of `snapshot fetch`.
#[derive(Debug, Args)]
pub struct Fetch {
    #[command(flatten)]
    origin: ImageOrigin,
    /// The file to write; - for standard output
    to: PathBuf,
}

/// Arguments of `snapshot prune`.
#[derive(Debug, Args)]
pub struct Prune {
    /// The URL of backups
    url: String,
    /// Which backups to keep: a number, or rules such as last=24,daily=7,weekly=4. The newest is always kept
    #[arg(long, value_name = "RULES")]
    keep: Retention,
    /// Shows how much would be removed, and removes nothing
    #[arg(long)]
    dry_run: bool,
    /// How long an unreferenced piece is kept after it is marked for deletion; 0s deletes it immediately
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = crate::cli::duration::parse)]
    grace: Duration,
    #[command(flatten)]
    verify: VerifyPieces,
}

/// The flag that sets the verification level, for commands that rely on stored chunks.
#[derive(Clone, Copy, Debug, Default, Args)]
pub(super) struct VerifyPieces {
    /// For a URL: how to verify the stored pieces of the newest backup [default: checksum]
    #[arg(long, value_enum, value_name = "HOW", env = VERIFY)]
    verify: Option<Verification>,
}

impl VerifyPieces {
    pub(super) async fn open(self, url: &str, context: Context) -> Result<Storage, Failure> {
        let how = match (self.verify, context.variable(VERIFY)) {
            (Some(how), _) => how,
            (None, Some(word)) => Verification::from_str(word.trim(), true)
                .map_err(|_| Failure::new(format!("{VERIFY} must be size, checksum or contents")))?,
            (None, None) => Verification::default(),
        };
        Ok(Storage::open_with_login(url, context).await?.with_verification(how))
    }
}

struct FetchReport {
    url: String,
    backup: Backup,
    to: PathBuf,
    bytes: u64,
}

struct PruneSummary {
    url: String,
    report: PruneReport,
    dry_run: bool,
}

impl Fetch {
    pub(crate) async fn run(&self, context: Context) -> CommandResult {
        let from = url(&self.origin.file).ok_or_else(|| {
            Failure::new(format!("{}: expected a URL, such as s3://BUCKET/PATH", self.origin.file.display()))
        })?;
        let destination = Destination::open_binary(&self.to)?;
        let mut interruption = Interruption::catch(destination.left_by_interruption(&self.to))?;
        let staged = destination.stage(&self.to)?;

        let file = staged.file();
        let backup = interruption.run(self.origin.fetch(from, file, directory_of(file), context)).await?;
        let report = FetchReport { url: from.to_owned(), backup, to: self.to.clone(), bytes: length(file) };
        interruption.run(staged.deliver()).await?.report(report)
    }
}

impl Prune {
    pub(crate) async fn run(&self, context: Context) -> CommandResult {
        let storage = self.verify.open(&self.url, context).await?;
        let mut options = PruneOptions::new(self.keep.clone());
        let mut report = PruneReport::default();
        options.dry_run = self.dry_run;
        options.grace = self.grace;
        if BackupUrl(&self.url).history().is_some() {
            // If the requested history does not exist, this fails with a list of the existing histories.
            BackupList::find(&storage).await?.newest(&self.url)?;
        }

        let mut all = Ok(());
        // A damaged backup of one cluster does not prevent other clusters' backups from being pruned.
        for folder in ClusterFolder::all(&storage).await? {
            all = all.and(folder.prune(&options, &mut report).await);
        }
        all?;
        done(PruneSummary { url: storage.url().to_owned(), report, dry_run: self.dry_run })
    }
}

impl Report for FetchReport {
    fn text(&self) -> String {
        let to = self.to.display();
        let backup = &self.backup;
        format!(
            "{to}: the state of {}, revision {}, {}\n",
            show(backup.made_at_s),
            backup.revision,
            human(self.bytes)
        )
    }

    fn json(&self) -> Value {
        json!({
            "url": self.url,
            "file": self.to,
            "made_at": self.backup.made_at(),
            "revision": self.backup.revision,
            "bytes": self.bytes,
        })
    }
}

impl Report for PruneSummary {
    fn text(&self) -> String {
        let PruneReport { removed: Pruned { backups, pieces }, marked, temporary, .. } = self.report;
        let what = if self.dry_run { "would be removed" } else { "removed" };
        let mut text = format!(
            "{}: {what}: {}, and {} that no other backup needs\n",
            self.url,
            count(backups as u64, "backup"),
            count(pieces as u64, "piece")
        );
        if temporary > 0 {
            text += &format!("  also {}\n", count(temporary as u64, "stale temporary file"));
        }

        text.extend(self.report.warnings.iter().map(|warning| format!("Warning: {warning}\n")));
        if marked > 0 {
            text += &format!(
                "  {} left for a later prune; --grace 0s deletes them now\n",
                count(marked as u64, "unused piece")
            );
        }
        text
    }

    fn json(&self) -> Value {
        let PruneReport { removed: Pruned { backups, pieces }, marked, temporary, .. } = self.report;
        json!({
            "url": self.url,
            "dry_run": self.dry_run,
            "backups": backups,
            "pieces": pieces,
            "marked_pieces": marked,
            "temporary_files": temporary,
            "warnings": self.report.warnings,
        })
    }
}
