//! Runs a command on the backups of this machine's member with that member's settings.
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use bramble_setup::internal::backup_url::BackupUrl;
use clap::ArgMatches;

use super::backup_settings::{ADOPTED, ServiceBackups, default_place};
use super::local_member;

/// Replaces the process if the command works on the member's backup destination, and on no other URL.
pub fn adopt(matches: &ArgMatches) {
    let levels: Vec<_> =
        std::iter::successors(matches.subcommand(), |(_, outer)| outer.subcommand()).collect();
    let names: Vec<_> = levels.iter().map(|(name, _)| *name).collect();
    let reads_backups =
        matches!(names[..], ["snapshot" | "keys" | "cat" | "history" | "export", ..] | ["backup", "check"]);
    if !reads_backups || std::env::var_os(ADOPTED).is_some() {
        return;
    }

    let (_, arguments) = levels[levels.len() - 1];
    let values = |id: &str| arguments.try_get_raw(id).ok().flatten().into_iter().flatten().map(PathBuf::from);
    let mut places: Vec<_> =
        arguments.ids().filter(|id| *id != "endpoints").flat_map(|id| values(id.as_str())).collect();
    let names_no_place = matches!(names[..], [_, "list" | "check"]) && values("place").next().is_none();
    if names_no_place {
        places.extend(default_place());
    }

    let urls: Vec<_> = places.iter().filter_map(|place| crate::files::arguments::url(place)).collect();
    let wants_default = names_no_place && default_place().is_none();
    if !wants_default && urls.is_empty() {
        return;
    }

    let service = match ServiceBackups::find(values("data_dir").chain(local_member::data_dirs())) {
        Ok(service) => service,
        // A user who names the URL may have credentials of their own.
        Err(error) if error.needs_sudo() && !wants_default => {
            return eprintln!("Note: the service's backup settings do not apply: {error}");
        }
        Err(error) => {
            eprintln!("Error: {error}");
            std::process::exit(1);
        }
    };

    if let Some(service) = service
        && urls.iter().all(|url| service.covers(url))
    {
        if let Some(secret) = service.exposed_secret().filter(|_| wants_default) {
            eprintln!(
                "Error: {secret} would go to a destination that the member's own account has set: name the URL in the \
                 command, or unset the variable"
            );
            std::process::exit(1);
        }
        run_with(&service, names == ["snapshot", "save"] && values("encrypt_to").next().is_none());
    }
}

fn run_with(service: &ServiceBackups, encrypts: bool) {
    let destination = service.destination().map(|place| BackupUrl(place).shown()).unwrap_or_default();
    let mut used = vec![destination.as_str()];
    used.extend(service.credentials().into_iter().map(|(name, _)| name));
    if encrypts && service.encrypt_to().is_some() {
        used.push("its encryption");
    }
    eprintln!("Using the backup settings of {}: {}", service.source, used.join(", "));
    service.warnings.iter().for_each(|warning| eprintln!("Warning: {warning}"));

    let mut words = std::env::args_os();
    let error = match std::env::current_exe() {
        Ok(program) => Command::new(program)
            .arg0(words.next().unwrap_or_default())
            .args(words)
            .envs(service.environment())
            .exec(),
        Err(error) => error,
    };
    eprintln!("Error: cannot apply them: {error}; set {ADOPTED}=off to do without");
    std::process::exit(1);
}
