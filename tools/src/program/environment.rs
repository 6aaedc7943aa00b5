//! What a command takes from the environment, beyond the variables that clap reads.
use bramble_setup::service::PASSPHRASE;
use bramble_setup::settings::near_miss::refuse_near_misses_of;
use bramble_setup::settings::{secret_files, secrets};
use clap::ArgMatches;
use clap::parser::ValueSource;

use super::needs::needs;
use crate::cli::report::Failure;
use crate::client::{Connection, Secret};
use crate::commands::backup_setup::BackupCommand;
use crate::commands::program::{Command, CommandLine};
use crate::context::Context;
use crate::machine::service_settings::BackupUse;

const PASSWORD: &str = "ETCDCTL_PASSWORD";
/// What the commands for backups read, besides the secrets.
const OF_BACKUPS: [&str; 3] = ["BRAMBLE_BACKUP_CACERT", "BRAMBLE_BACKUP_IDENTITY", "BRAMBLE_BACKUP_VERIFY"];
/// What the commands on a data directory read.
const OF_DATA_DIR: [&str; 2] = ["ETCD_DATA_DIR", "ETCD_LOG_PARTITION"];

/// Refuses a variable that this command would have read under its right name, and reads the password's file.
pub(super) fn apply(line: &mut CommandLine, matches: &ArgMatches, context: Context) -> Result<(), Failure> {
    let set = std::env::vars_os().filter(|(_, value)| !value.is_empty());
    let names: Vec<String> = set.filter_map(|(name, _)| name.into_string().ok()).collect();
    refuse_near_misses_of(&read_by(&line.command, context), names.iter().map(String::as_str))?;

    if matches.value_source("password") != Some(ValueSource::CommandLine) {
        read_password(&mut line.connection)?;
    }
    Ok(())
}

/// Returns the context in which the backups' secrets have been read from their files.
pub(super) fn with_secret_files(command: &Command, context: Context) -> Result<Context, Failure> {
    match secret_files::with_files(context.variables().clone()) {
        Ok(variables) => Ok(context.with_variables(variables)),
        Err(error) if read_by(command, context).contains(&PASSPHRASE) => Err(error.into()),
        Err(_) => Ok(context),
    }
}

/// A probe or a client's script must not fail because of a variable that is meant for something else.
fn read_by(command: &Command, context: Context) -> Vec<&'static str> {
    // A worker gets its settings from the member.
    if matches!(command, Command::Backup(BackupCommand::Worker)) {
        return Vec::new();
    }
    let needed = needs(command, context);

    let mut read = Vec::new();
    if needed.backups != BackupUse::None || matches!(command, Command::Backup(_)) {
        read.extend(secrets::OF_BACKUPS);
        read.extend(OF_BACKUPS);
    }
    if needed.data_dir.is_some() {
        read.extend(OF_DATA_DIR);
    }
    read
}

fn read_password(connection: &mut Connection) -> Result<(), Failure> {
    if connection.user.is_some()
        && let Some(password) = secret_files::read(PASSWORD, |name| std::env::var(name).ok())?
    {
        connection.password = Some(Secret(password));
    }
    Ok(())
}
