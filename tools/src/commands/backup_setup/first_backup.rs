//! Saves and checks a backup with settings that are not in effect yet.

use std::path::{Path, PathBuf};

use bramble_setup::backups::backup_call::{CheckReply, SaveReply};
use bramble_setup::backups::backup_url::BackupUrl;
use bramble_setup::shared::names;

use crate::cli::report::Failure;
use crate::commands::backup::check::check_as_scheduled;
use crate::commands::backup::remote_save::save_with_settings;
use crate::context::Context;
use crate::machine::member_settings::URL;
use crate::machine::saver::Saver;
use crate::machine::settings_file::Variables;

/// Returns the context in which a storage sees exactly these settings. Root writes to a directory as its owner, and uses the
/// service's SSH key.
pub(super) fn context_with(saver: &Saver, variables: &Variables) -> Context {
    let context = saver.context.with_variables(variables.clone());
    saver.member.as_ref().map_or(context, |member| context.adopting(&member.dir))
}

/// Saves a backup with all that a scheduled one has. Removes none.
pub(super) async fn save(saver: &Saver, variables: &Variables) -> Result<SaveReply, Failure> {
    save_with_settings(&variables[URL], None, &saver.connection, context_with(saver, variables)).await
}

/// Saves a backup, and restores it into a scratch directory.
pub(super) async fn save_and_check(
    saver: &Saver,
    variables: &Variables,
    identity: Option<&Path>,
) -> Result<(SaveReply, CheckReply), Failure> {
    let failed = |what: &str, failure: Failure| {
        failure.reworded(|text| format!("{what}: {text}\nNo setting was changed."))
    };
    let saved = save(saver, variables).await.map_err(|failure| failed("the first backup failed", failure))?;

    let mut with_key = variables.clone();
    with_key.extend(identity.map(|file| (names::IDENTITY.to_owned(), file.display().to_string())));
    let place = url_of(&variables[URL], &saved);
    let checked = check_as_scheduled(&place, scratch_dir(saver), context_with(saver, &with_key)).await;
    Ok((saved, checked.map_err(|failure| failed("the first backup failed its check", failure))?))
}

/// Returns the URL that selects the history of a saved backup.
pub(super) fn url_of(url: &str, saved: &SaveReply) -> PathBuf {
    BackupUrl(url).at(&saved.cluster, Some(&saved.history)).into()
}

/// `/tmp` may be in memory.
fn scratch_dir(saver: &Saver) -> PathBuf {
    let chosen = saver.context.variable("TMPDIR").or_else(|| saver.setup.unit()?.variable("TMPDIR"));
    chosen
        .into_iter()
        .chain(["/var/tmp"])
        .map(PathBuf::from)
        .find(|dir| dir.is_dir())
        .unwrap_or_else(std::env::temp_dir)
}
