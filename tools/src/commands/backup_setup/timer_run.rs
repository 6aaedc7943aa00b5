//! `backup run`: one run of the timer beside etcd. It succeeds only if what the owner has kept restores its backup.
//!
//! ```text
//!   mount ─► save, prune ─► check, if due ─► record for the status ─► ping
//! ```
//! systemd starts it at the scheduled times, and [repeats](timer::finish_run) it until it has reached its end.
use std::path::Path;
use std::process::Command;
use std::time::UNIX_EPOCH;

use bramble_retention::Retention;
use bramble_setup::backups::backup_call::{CHECK_AGAIN, CheckResult, SaveReply};
use bramble_setup::backups::backup_defaults;
use bramble_setup::backups::backup_url::BackupUrl;

use super::first_backup::url_of;
use super::report::ShortReport;
use crate::cli::duration;
use crate::cli::report::{CommandResult, Failure, done};
use crate::client::Connection;
use crate::commands::backup::check::check_as_scheduled;
use crate::commands::backup::remote_save::save_with_settings;
use crate::context::Context;
use crate::files::unit::TIMER_STATE_DIR;
use crate::machine::backup_directory::refuse_memory;

use crate::machine::member_settings::{CHECK_EVERY, ENCRYPT_TO, KEEP, URL};

use crate::machine::timer::{self, LastRun, MOUNT, SETTINGS_FILE};
use crate::machine::{LocalSetup, check_results, systemd};
use crate::repository::backend::ping;

pub(super) async fn run(connection: &Connection, context: Context) -> CommandResult {
    std::fs::create_dir_all(TIMER_STATE_DIR)?;
    let mut record = LastRun::read().unwrap_or_default();
    let result = save_and_check(&mut record, connection, context).await;

    record.error = result.as_ref().err().map(|failure| failure.text.clone());
    record.write()?;
    let saved = result?;

    match ping::after_backup(context).await {
        Ok(()) => timer::finish_run(),
        Err(failure) => {
            record.warnings.push(failure.text);
            record.write()?;
        }
    }
    record.warnings.iter().for_each(|warning| eprintln!("Warning: {warning}"));
    done(ShortReport { result: "saved", text: format!("The newest backup has revision {}.", saved.revision) })
}

async fn save_and_check(
    record: &mut LastRun,
    connection: &Connection,
    context: Context,
) -> Result<SaveReply, Failure> {
    let required = |name| context.variable(name).ok_or_else(|| bad_setting(name, "it is not set"));
    let keep = context.variable(KEEP).unwrap_or(backup_defaults::KEEP_AT_URL);
    let keep: Retention = keep.parse().map_err(|error| bad_setting(KEEP, error))?;
    let url = required(URL)?;
    required(ENCRYPT_TO)?;

    // If the backup disk is not mounted, the backups would land in its mount point on this machine's own disk.
    if let Some(point) = context.variable(MOUNT).filter(|point| *point != "/") {
        systemd::run(Command::new("mountpoint").arg(point))
            .map_err(|_| Failure::new(format!("{point} is not mounted; mount its disk")))?;
    }

    if let Ok(url) = url::Url::parse(url)
        && let ("file", Ok(dir)) = (url.scheme(), url.to_file_path())
    {
        refuse_memory(&dir, LocalSetup::Etcd.data_dir(context))?;
    }

    let saved = save_with_settings(url, Some(keep), connection, context).await?;
    record.saved_at_s = Some(now_s());
    record.warnings.clone_from(&saved.warnings);
    record
        .warnings
        .extend(saved.prune_error.iter().map(|why| format!("old backups were not removed: {why}")));

    let kept_url = record.kept_url.get_or_insert_with(|| saved.restore_url.clone());
    if let Some(problem) = problem_of_restore(&saved, kept_url) {
        // If the store has lost its data, a warning leads to the last good backup.
        let warnings: String = saved.warnings.iter().map(|warning| format!(". Warning: {warning}")).collect();
        return Err(Failure::new(format!("the backup was saved, but {problem}{warnings}")));
    }
    check_if_due(url, &saved, context).await?;
    Ok(saved)
}

/// Returns why the commands that `backup setup` has printed may not bring back the current data.
fn problem_of_restore(saved: &SaveReply, kept_url: &str) -> Option<String> {
    // A URL with this cluster's directory still works when it is no longer needed.
    let has_become_shorter = kept_url.contains(&saved.cluster) && !saved.restore_url.contains(&saved.cluster);

    if saved.may_be_stale {
        Some("it may be stale, because the cluster has no quorum".to_owned())
    } else if saved.follows_other_key {
        Some(
            "the one before it has another passphrase or key. All machines that save to this URL need the \
             same passphrase or key: run `sudo bramblectl backup setup` on the machines that do not have \
             the current one"
                .to_owned(),
        )
    } else if saved.restore_url != kept_url && !has_become_shorter {
        Some(format!(
            "its restore needs {} instead of {kept_url}, so the restore command that you have kept no \
             longer selects it. If etcd has the right data now, run `sudo bramblectl backup setup`, and \
             keep the new command that it prints",
            saved.restore_url
        ))
    } else {
        None
    }
}

async fn check_if_due(url: &str, saved: &SaveReply, context: Context) -> Result<(), Failure> {
    let every = context.variable(CHECK_EVERY).unwrap_or(backup_defaults::CHECK_EVERY);
    let every = duration::parse(every).map_err(|error| bad_setting(CHECK_EVERY, error))?;

    let dir = Path::new(TIMER_STATE_DIR);
    let destination = BackupUrl(url).shown_with_options();
    let has_passed = check_results::read(dir, check_results::AT_URL).is_some_and(|last| {
        last.destination == destination
            && last.outcome.is_ok()
            && now_s().abs_diff(last.at_s) < every.as_secs()
    });
    if every.is_zero() || has_passed && !dir.join(CHECK_AGAIN).exists() {
        return Ok(());
    }

    let outcome = check_as_scheduled(&url_of(url, saved), std::env::temp_dir(), context)
        .await
        .map_err(|failure| failure.text);
    check_results::write(dir, CheckResult { destination, at_s: now_s(), outcome: outcome.clone() })?;
    outcome.map(drop).map_err(|error| Failure::new(format!("the backup did not pass its check: {error}")))
}

fn bad_setting(name: &str, problem: impl std::fmt::Display) -> Failure {
    Failure::new(format!("{name} in {SETTINGS_FILE}: {problem}"))
}

fn now_s() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}
