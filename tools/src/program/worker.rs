//! `backup worker`: does one [job](bramble_setup::backups::backup_call) for a member.

use std::ffi::OsStr;
use std::io::{self, BufRead, Read};
use std::path::Path;

use bramble_retention::{History, StoreState};
use bramble_setup::backups::backup_call::{Job, PING, SavedStore, WorkerReply, WorkerRequest};
use clap::FromArgMatches;
use serde_json::{Value, json};

use super::dispatch;
use crate::cli::report::{CommandResult, Failure};
use crate::commands::backup::check::check_as_scheduled;
use crate::commands::backup::scheduled_save;
use crate::commands::program::CommandLine;
use crate::context::Context;
use crate::files::ssh_files;
use crate::machine::backup_settings::NO_ADOPTION;
use crate::repository::backend::ping;
use crate::repository::probe::probe;
use crate::repository::shipping::ship;
use crate::repository::{BackupList, ClusterFolder, Recipients, SavedCluster, Storage};

/// The failure of a job is part of its reply, and no failure of this command.
pub(super) async fn run(context: Context) -> CommandResult {
    let mut line = String::new();
    io::stdin().lock().read_line(&mut line)?;
    // The parser's message might quote a secret.
    let request = serde_json::from_str(&line).map_err(|_| {
        Failure::new("the request is not understood; install the same version of both programs")
    });

    let result = async { work(request?, context).await }.await;
    let reply: WorkerReply<Value> = result.map_err(|failure| failure.for_member());
    println!("{}", json!(reply));
    Ok(None)
}

async fn work(request: WorkerRequest, context: Context) -> Result<Value, Failure> {
    let WorkerRequest { mut variables, ssh_files, job } = request;
    variables.insert(NO_ADOPTION.to_owned(), "off".to_owned());
    let context = context.with_variables(variables);

    // Any other account has an SSH login of its own.
    if context
        .installation()
        .account()
        .is_some_and(|account| account.user == rustix::process::geteuid().as_raw())
    {
        ssh_files::add(&ssh_files)?;
    }

    Ok(match job {
        Job::Save(save) => json!(scheduled_save::run(*save, context).await?),
        Job::Ship { url, file } => {
            let mut changes = Vec::new();
            io::stdin().lock().read_to_end(&mut changes)?;
            json!(ship(&Storage::open(&url, context)?, &file, &changes).await?)
        }
        Job::FindNewer { url, store, revision, history, encrypt_to } => {
            let history: Option<History> = history.as_deref().map(str::parse).transpose()?;
            let own = StoreState { history: history.as_ref(), revision };
            let recipients = Recipients::read(&encrypt_to, context.passphrase())?;

            let folder = ClusterFolder::of(&Storage::open(&url, context)?, cluster_of(store));
            json!(folder.timelines_above(own, cluster_of(store), recipients.as_ref(), context).await?)
        }
        Job::Survey { url, except } => {
            let storage = Storage::open(&url, context)?;
            let backups = BackupList::find(&storage).await?;
            let own = cluster_of(except);

            let mut found = backups.lineages_json(&url, Some(own), context.identity_file().is_some());
            found.extend(backups.remains_json(&storage, own).await?);
            json!(found)
        }
        Job::Check { place, scratch_dir } => json!(check_as_scheduled(&place, scratch_dir, context).await?),
        Job::Restore { source, data_dir } => json!(restore(&source, &data_dir, context).await?),
        Job::Probe { url } => json!(probe(&url, context).await?),
        Job::Ping => json!(ping::send(context.variable(PING).unwrap_or_default(), context).await?),
    })
}

fn cluster_of(store: SavedStore) -> SavedCluster {
    SavedCluster { id: store.cluster, incarnation: store.incarnation }
}

/// Restores as the owner's own command would, with all its defaults and checks.
async fn restore(source: &str, data_dir: &Path, context: Context) -> Result<(), Failure> {
    let words = ["bramblectl", "snapshot", "restore", source, "--if-empty", "--data-dir"].map(OsStr::new);
    let matches =
        CommandLine::program().try_get_matches_from(words.into_iter().chain([data_dir.as_os_str()]))?;
    Box::pin(dispatch::run(CommandLine::from_arg_matches(&matches)?, context)).await.map(drop)
}
