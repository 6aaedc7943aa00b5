//! `bramblectl snapshot`, and the commands that read images. An image is a snapshot in Bramble's own format.
use clap::Subcommand;

use super::backup::{list, remote, save};
use super::inspect::{diff, export, keys, status, verify};
use super::restore::command::Restore;
use super::undo::history;
use crate::cli::report::{CommandResult, Output};
use crate::client::Connection;
use crate::context::Context;
use crate::repository::ImageOrigin;

/// Backups: save, restore, check and compare snapshots of the whole state.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Saves and verifies the state of a running member in a file, or uploads it incrementally to a URL
    Save(save::Save),
    /// Creates a data directory from an image, keeping any existing one, or restores keys into a running cluster
    /// (--live)
    Restore(Box<Restore>),
    /// Shows a summary of an image or an etcd snapshot
    Status(ImageOrigin),
    /// Verifies an image; exit code 1 if it is damaged
    Verify(verify::Verify),
    /// Compares two images key by key; exit code 0: equal, 1: different, 2: error
    Diff(diff::Diff),
    /// Lists the backups at a URL or in a folder
    List(list::ListBackups),
    /// Downloads a backup from a URL as an image file, which all other commands can read
    Fetch(remote::Fetch),
    /// Removes old backups at a URL
    Prune(remote::Prune),
}

/// Commands that read an image and need no server.
#[derive(Debug, Subcommand)]
pub enum ImageCommand {
    /// Writes an image in another format
    Export(export::Export),
    /// Lists the current keys of an image
    Keys(keys::Keys),
    /// Prints a value in an image, or with -o yaml a Kubernetes object
    Cat(keys::Cat),
    /// Shows who has changed what in an object or a key, in the store and its backups
    History(history::History),
}

impl Verb {
    /// Runs the command.
    ///
    /// # Errors
    /// The error message states the cause and the remedy.
    pub async fn run(&self, connection: &Connection, context: Context) -> CommandResult {
        match self {
            Verb::Save(save) => save.run(connection, context).await,
            Verb::Restore(restore) => restore.run(connection, context).await,
            Verb::Status(origin) => status::run(origin, context).await,
            Verb::Verify(verify) => verify.run(context).await,
            Verb::Diff(diff) => diff.run(context).await,
            Verb::List(list) => list.run(context).await,
            Verb::Fetch(fetch) => fetch.run(context).await,
            Verb::Prune(prune) => prune.run(context).await,
        }
    }
}

impl ImageCommand {
    /// Runs the command. Returns `None` if it has already printed its output. The commands that it prints use `connection`.
    ///
    /// # Errors
    /// The error message states the cause and the remedy.
    pub async fn run(&self, connection: &Connection, output: Output, context: Context) -> CommandResult {
        match self {
            ImageCommand::Export(export) => export.run(context).await,
            ImageCommand::Keys(keys) => keys.run(output, context).await,
            ImageCommand::Cat(cat) => cat.run(output, context).await,
            ImageCommand::History(history) => history.run(connection, output, context).await,
        }
    }
}
