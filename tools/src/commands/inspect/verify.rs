//! `snapshot verify`: checks that an image is intact.
use std::path::{Path, PathBuf};

use bramble_core::snapshot::image::{Proven, open_image_as, prove_image};
use clap::{Args, ValueEnum};
use serde_json::{Value, json};

use super::image_file::{of_file, scratch};
use crate::cli::interruption::{Interruption, ReadMonitor, length};
use crate::cli::report::{CommandResult, Failure, Report, done};
use crate::commands::import::format_totals;
use crate::context::Context;
use crate::repository::ImageOrigin;

/// Arguments of `snapshot verify`.
#[derive(Debug, Args)]
pub struct Verify {
    #[command(flatten)]
    origin: ImageOrigin,
    /// How thoroughly to check
    #[arg(long, value_enum, default_value_t = Level::Full)]
    level: Level,
    /// Directory for temporary files: the download of a backup at a URL, and the store of --level restore, which needs
    /// as much free space as a data directory
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    scratch_dir: PathBuf,
}

/// How thoroughly an image is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Level {
    /// Only header and trailer: the file is complete
    Quick,
    /// Every byte: checksums, order, counts
    Full,
    /// Restores it into a temporary store, saves that as an image again, and compares the two
    Restore,
}

impl Level {
    fn name(self) -> &'static str {
        match self {
            Level::Quick => "quick",
            Level::Full => "full",
            Level::Restore => "restore",
        }
    }
}

struct Verified {
    path: PathBuf,
    level: Level,
    totals: String,
    revision: i64,
    proven: Option<Proven>,
}

impl Verify {
    pub(crate) async fn run(&self, context: Context) -> CommandResult {
        if self.origin.accept_loss {
            return Err(Failure::new(
                "a backup with losses cannot be verified, because a verification needs all of its data: \
                 leave out --accept-loss",
            ));
        }

        let mut interruption =
            Interruption::catch(format!("{} was not verified", self.origin.file.display()))?;
        let local = interruption.run(self.origin.for_keys().local(&self.scratch_dir, context)).await?;
        let path = local.path().to_owned();
        let level = self.level;
        let scratch_dir = self.scratch_dir.clone();
        let work = (format!("verifying {}", path.display()), length(&path));
        let verify = move |reading: &ReadMonitor| verify(path, level, &scratch_dir, reading);
        let verified =
            interruption.run_reading(work, verify).await.map_err(|failure| local.blame(failure))?;
        done(Verified { path: local.source, ..verified })
    }
}

fn verify(
    path: PathBuf,
    level: Level,
    scratch_dir: &Path,
    reading: &ReadMonitor,
) -> Result<Verified, Failure> {
    let image = open_image_as(&path, |file| reading.of(file))?;
    let proven = match level {
        Level::Quick => None,
        Level::Full => {
            image.verify().map_err(of_file(&path))?;
            None
        }
        Level::Restore => Some(prove_image(&image, &path, scratch("verify", scratch_dir)?.path())?),
    };

    let totals = format_totals(&image.ended().totals);
    let revision = image.head().revision;
    Ok(Verified { path, level, totals, revision, proven })
}

impl Report for Verified {
    fn text(&self) -> String {
        let Verified { path, level, totals, revision, proven } = self;
        let how = match level {
            Level::Quick => "header and trailer are intact",
            Level::Full => "all checksums verified",
            Level::Restore => "restored into a temporary store, which matches the image",
        };
        let hash = proven.map_or(String::new(), |proven| {
            format!("\n  hashkv {} at revision {}", proven.hash_kv, proven.revision)
        });
        format!("{}: {how}\n  revision {revision}, {totals}{hash}\n", path.display())
    }

    fn json(&self) -> Value {
        json!({
            "file": self.path,
            "level": self.level.name(),
            "revision": self.revision,
            "hash_kv": self.proven.map(|proven| proven.hash_kv),
        })
    }
}
