//! `backup off` and `backup decline`: for an owner who wants no scheduled backups.
use bramble_health::text::list;
use bramble_setup::shared::RecordChange;

use super::report::ShortReport;
use super::{activation, find_saver, settings};
use crate::cli::report::{CommandResult, Failure, done};
use crate::client::Connection;
use crate::client::survey::survey;
use crate::context::Context;
use crate::files::backup_reminder;
use crate::machine::backup_settings::LocalBackups;
use crate::machine::{LocalSetup, local_member, restart, timer};

const COMMENT: &str = "From `bramblectl backup off`. The next `bramblectl backup setup` resumes the backups.";

/// The destination and the passphrase stay, so that the commands still open the backups that were made.
pub(super) async fn turn_off(connection: &Connection, context: Context) -> CommandResult {
    let has_timer = timer::configured(context)?.is_some();
    if has_timer {
        settings::require_root()?;
        timer::disable()?;
    }

    let setup = LocalSetup::find(context);
    let is_running = setup.member_dir().is_some_and(local_member::is_running);
    let mut lines = match setup.service() {
        Some(_) if !is_running => {
            pause_stopped_service(context)?;
            vec!["This machine makes no scheduled backups. Other machines keep their schedules.".to_owned()]
        }
        None if !is_running && has_timer => vec!["This machine makes no scheduled backups.".to_owned()],
        _ => pause_cluster(connection, context).await?,
    };

    let has_url =
        LocalBackups::all(context).any(|local| local.destination().is_some_and(|it| it.contains("://")));
    let resume = if has_url { "run `sudo bramblectl backup setup`" } else { setup.how_to_schedule() };
    lines.push(format!("The existing backups are kept. To schedule backups again, {resume}."));
    done(ShortReport { result: "off", text: lines.join("\n") })
}

async fn pause_cluster(connection: &Connection, context: Context) -> Result<Vec<String>, Failure> {
    let mut saver = find_saver(connection, context).await?;
    let Some(member) = &mut saver.member else {
        return Err(Failure::new(
            "this server is not a member on this machine, so its backups were not turned off. Run this \
             command with sudo on the machine of a member",
        ));
    };

    let paused = settings::pause(&saver.present).set;
    let change = RecordChange { set: paused.clone(), ..RecordChange::default() };
    let notes = activation::share(member, &saver.setup, change, &paused)?;
    backup_reminder::remove(&member.dir)?;

    let cluster = survey(&saver.connection).await.facts.unwrap_or(saver.cluster);
    let has_own_schedule = |id: &u64| {
        let schedule = cluster
            .observations
            .get(id)
            .and_then(|seen| seen.settings.as_ref()?.values.get("backup-schedule"));
        schedule.is_some_and(|fact| fact.overridden.is_some())
    };
    let names =
        list(cluster.members.iter().filter(|member| has_own_schedule(&member.id)).map(|member| &member.name));
    if !names.is_empty() {
        return Err(Failure::new(format!(
            "backups are still made on {names}, by a schedule in the board's own settings: run this command there too"
        )));
    }

    let notes = notes.into_iter().map(|note| format!("Note: {note}"));
    Ok(["The cluster makes no scheduled backups.".to_owned()].into_iter().chain(notes).collect())
}

/// Turns the backups off in the settings of a stopped service. Those override the cluster's settings when the service
/// starts.
fn pause_stopped_service(context: Context) -> Result<(), Failure> {
    let Some(service) = context.service()? else { return Ok(()) };
    settings::require_root()?;
    backup_reminder::remove(service.data_dir())?;
    if !LocalBackups::of_service(service).has_schedule() {
        return Ok(());
    }

    let former = restart::change_settings(COMMENT, &settings::pause(&service.variables()))?;
    let changed = bramble_setup::service::ServiceSettings::read()?;
    if changed.is_some_and(|changed| LocalBackups::of_service(&changed).has_schedule()) {
        former.put_back(&[])?;
        return Err(Failure::new(
            "the backups were not turned off, because a flag or the cluster's settings keep them on. Start \
             the member, and repeat this command",
        ));
    }
    Ok(())
}

pub(super) fn decline(context: Context) -> CommandResult {
    settings::require_root()?;
    let service = context.service()?.ok_or_else(|| {
        Failure::new("this machine has no service bramble: run the command on the machine of the member")
    })?;

    if LocalBackups::of_service(service).has_schedule() || timer::finding(context).is_some() {
        return Err(Failure::new(
            "this machine has scheduled backups, so there is nothing to decline. `sudo bramblectl status` shows whether they \
             work, and `sudo bramblectl backup off` ends them",
        ));
    }

    backup_reminder::remove(service.data_dir())?;
    let text = "The status no longer warns that this member lacks scheduled backups.".to_owned();
    done(ShortReport { result: "declined", text })
}
