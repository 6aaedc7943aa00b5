//! Runs a command on the backups of this machine's member or timer with their settings.

use std::path::PathBuf;

use bramble_setup::backups::backup_url::BackupUrl;
use bramble_setup::host::container;
use clap::ArgMatches;

use super::backup_settings::{LocalBackups, NO_ADOPTION, RUNNING, default_place};
use super::{LocalSetup, timer};
use crate::cli::report::Failure;
use crate::context::Context;
use crate::files::unit::TIMER;

/// Which backups a command works on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BackupUse {
    None,
    /// Those that its arguments name.
    Named,
    /// Without an argument, those of this machine.
    NamedOrOwn,
    /// The command adds a backup to those that its arguments name.
    Saved,
}

/// Returns the context with the member's settings if the command works on the member's backup destination, and on no other URL.
pub(crate) fn adopt(matches: &ArgMatches, backups: BackupUse, context: Context) -> Result<Context, Failure> {
    if backups == BackupUse::None || context.variables().contains_key(NO_ADOPTION) {
        return Ok(context);
    }

    let levels = std::iter::successors(Some(matches), |outer| Some(outer.subcommand()?.1));
    let arguments = levels.last().unwrap_or(matches);
    let values = |id: &str| arguments.try_get_raw(id).ok().flatten().into_iter().flatten().map(PathBuf::from);
    let mut places: Vec<_> =
        arguments.ids().filter(|id| *id != "endpoints").flat_map(|id| values(id.as_str())).collect();
    let names_no_place = backups == BackupUse::NamedOrOwn && values("place").next().is_none();
    // In a container, the variables are the member's own, which the cluster may have replaced.
    let given_default = default_place(context).filter(|_| container::volume().is_none());
    if names_no_place {
        places.extend(given_default.clone());
    }

    let urls: Vec<_> = places.iter().filter_map(|place| crate::files::arguments::url(place)).collect();
    let wants_default = names_no_place && given_default.is_none();
    if !wants_default && urls.is_empty() {
        return Ok(context);
    }

    let named =
        values("data_dir").filter_map(|dir| LocalBackups::of(&LocalSetup::of_dir(dir, context), context));
    let mut all: Vec<_> = named.chain(LocalBackups::all(context)).collect();
    let service_error = context.installation().settings().err();
    if service_error.is_some() {
        // If the service's settings are unreadable, do not use its saved flags, which are only a part of those
        // settings.
        all.retain(|local| [RUNNING, TIMER].contains(&local.source.as_str()));
    }

    let lacks_keys = backups == BackupUse::Saved && values("encrypt_to").next().is_none();
    if let Some(local) = all.iter().find(|local| urls.iter().all(|url| local.covers(url))) {
        if wants_default {
            refuse_exposure(local, context)?;
        }
        announce(local, lacks_keys, context);
        return Ok(local.applied_to(context));
    }

    let mut encrypting = all.iter().filter(|local| local.is_encrypted());
    if lacks_keys && let Some(local) = encrypting.find(|local| urls.iter().any(|url| local.resembles(url))) {
        let own = local.destination().map(|url| BackupUrl(url).shown_with_options()).unwrap_or_default();
        return Err(Failure::new(format!(
            "this backup would not be encrypted, unlike those of {} at {own}. To use the same encryption, \
             write the URL exactly in that way; otherwise add --encrypt-to",
            local.source
        )));
    }

    match service_error.or(timer::configured(context).as_ref().err()) {
        // A user who names the URL may have credentials of their own.
        Some(error) if error.needs_sudo() && !wants_default => {
            eprintln!("Note: the service's backup settings do not apply: {error}");
        }
        Some(error) => return Err(Failure::new(error.to_string())),
        None => {}
    }
    Ok(context)
}

/// Returns where this machine's backups are, for a command line that names no backup.
pub(crate) fn own_place(context: Context) -> Result<Option<PathBuf>, Failure> {
    let given = default_place(context).filter(|_| container::volume().is_none());
    if given.is_some() || context.variables().contains_key(NO_ADOPTION) {
        return Ok(given);
    }

    let Some(local) = LocalBackups::all(context).next() else { return Ok(None) };
    refuse_exposure(&local, context)?;
    Ok(local.destination().map(PathBuf::from))
}

fn refuse_exposure(local: &LocalBackups, context: Context) -> Result<(), Failure> {
    match local.exposed_secret(context) {
        Some(secret) => Err(Failure::new(format!(
            "{secret} would go to a destination that the member's own account has set, and that account \
             could thereby learn it: name the URL in the command, or unset the variable"
        ))),
        None => Ok(()),
    }
}

fn announce(service: &LocalBackups, encrypts: bool, context: Context) {
    let destination = service.destination().map(|place| BackupUrl(place).shown()).unwrap_or_default();
    let mut used = vec![destination.as_str()];
    used.extend(service.credentials(context).into_iter().map(|(name, _)| name));
    if encrypts && service.is_encrypted() {
        used.push("its encryption");
    }
    eprintln!("Using the backup settings of {}: {}", service.source, used.join(", "));
    service.warnings.iter().for_each(|warning| eprintln!("Warning: {warning}"));
}
