//! Lets a command line on a member's machine leave out the URL of the backups.

use std::ffi::OsString;
use std::path::Path;

use clap::ArgMatches;
use clap::error::ErrorKind;

use crate::cli::program_name::stands_in_for_etcd;
use crate::cli::report::Failure;
use crate::context::Context;
use crate::machine::service_settings::own_place;

/// The commands whose first argument is a backup.
const COMMANDS: [&[&str]; 10] = [
    &["snapshot", "save"],
    &["snapshot", "restore"],
    &["snapshot", "status"],
    &["snapshot", "verify"],
    &["snapshot", "diff"],
    &["snapshot", "fetch"],
    &["snapshot", "prune"],
    &["export"],
    &["keys"],
    &["cat"],
];

/// `snapshot diff` takes two.
const PLACES_MAX: usize = 2;

/// Parses a command line that has failed with `error` again, with this machine's backups as its first argument. Returns
/// `None` if that is not what it lacks.
pub(super) fn complete(
    program: &clap::Command,
    words: &[OsString],
    error: &clap::Error,
    context: Context,
) -> Result<Option<ArgMatches>, Failure> {
    if error.kind() != ErrorKind::MissingRequiredArgument || stands_in_for_etcd() {
        return Ok(None);
    }
    let Some(at) = end_of_command(program, words) else { return Ok(None) };
    // A command that names a backup lacks something else.
    let is_backup = |word: &OsString| word.to_string_lossy().contains("://") || Path::new(word).is_file();
    if words.get(at).is_some_and(is_backup) {
        return Ok(None);
    }
    let Some(place) = own_place(context)? else { return Ok(None) };

    let mut words = words.to_vec();
    for _ in 0..PLACES_MAX {
        words.insert(at, place.clone().into());
        if let Ok(matches) = program.clone().try_get_matches_from(&words) {
            return Ok(Some(matches));
        }
    }
    Ok(None)
}

/// Returns the index behind the command's name, if it is one of [`COMMANDS`].
fn end_of_command(program: &clap::Command, words: &[OsString]) -> Option<usize> {
    let matches = program.clone().ignore_errors(true).try_get_matches_from(words).ok()?;
    let levels = std::iter::successors(matches.subcommand(), |(_, inner)| inner.subcommand());
    let names: Vec<_> = levels.map(|(name, _)| name).collect();

    let last = COMMANDS.into_iter().find(|command| *command == names)?.last()?;
    Some(words.iter().position(|word| word == last)? + 1)
}
