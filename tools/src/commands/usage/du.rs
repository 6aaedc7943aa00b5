//! `du`: shows what fills a running store or a backup.
use std::path::Path;

use bramble_core::shell;
use clap::{ArgMatches, Args, Command, FromArgMatches};

use super::breakdown::parse_limit;
use super::{du_backup, du_cluster};
use crate::cli::report::{CommandResult, Failure, done};
use crate::client::Connection;
use crate::context::Context;
use crate::files::arguments::url;
use crate::repository::ImageOrigin;

/// The ID of the argument of [`ImageOrigin`] that names the backup.
const BACKUP: &str = "file";

/// Arguments of `du`.
#[derive(Debug, Args)]
pub struct Du {
    /// Only keys with this prefix, such as /registry/secrets/
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
    /// Rows in each table
    #[arg(long, default_value = "10", value_name = "ROWS", value_parser = parse_limit)]
    limit: usize,
    #[command(flatten)]
    backup: OptionalBackup,
}

impl Du {
    /// Returns whether the command connects to a member.
    pub fn needs_member(&self) -> bool {
        self.backup.0.is_none()
    }

    /// Runs the command.
    ///
    /// # Errors
    /// The error message states the cause and the remedy.
    pub async fn run(self, connection: &Connection, context: Context) -> CommandResult {
        if let Some(origin) = &self.backup.0 {
            return done(du_backup::measure(origin, self.prefix, self.limit, context).await?);
        }

        // A user of `keys` and `cat` may name a backup without --from. A prefix can look like a path too, so the
        // advice is given only if the argument fails as a prefix.
        let path = Path::new(&self.prefix);
        let may_be_backup = url(path).is_some() || (path.exists() && path != Path::new("/"));
        let advice = shell::command("To read a backup, run `bramblectl du --from {}`", &[&path]);
        match du_cluster::measure(connection, &self.prefix, self.limit).await {
            Ok(report) if may_be_backup && report.breakdown.total.weight() == 0 => {
                Err(Failure::new(format!("no key begins with {}. {advice}", self.prefix)))
            }
            Err(failure) if may_be_backup => Err(failure.reworded(|text| format!("{text}. {advice}"))),
            measured => done(measured?),
        }
    }
}

/// The arguments with which other commands select a backup, behind `--from`.
#[derive(Debug)]
struct OptionalBackup(Option<ImageOrigin>);

impl Args for OptionalBackup {
    fn augment_args(command: Command) -> Command {
        let own: Vec<_> = command.get_arguments().map(|argument| argument.get_id().clone()).collect();
        ImageOrigin::augment_args(command).mut_args(|argument| {
            if argument.get_id() == BACKUP {
                argument.long("from").required(false)
            } else if own.contains(argument.get_id()) || argument.get_env().is_some() {
                argument
            } else {
                // Otherwise `--at` would be ignored, and the present shown as the past.
                argument.requires(BACKUP)
            }
        })
    }

    fn augment_args_for_update(command: Command) -> Command {
        OptionalBackup::augment_args(command)
    }
}

impl FromArgMatches for OptionalBackup {
    fn from_arg_matches(matches: &ArgMatches) -> Result<OptionalBackup, clap::Error> {
        let origin = matches.contains_id(BACKUP).then(|| ImageOrigin::from_arg_matches(matches));
        Ok(OptionalBackup(origin.transpose()?))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = OptionalBackup::from_arg_matches(matches)?;
        Ok(())
    }
}
