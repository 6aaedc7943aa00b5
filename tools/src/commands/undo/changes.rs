//! `changes`: lists what has happened to the keys, from the backups, their changes, and the running member.
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use bramble_core::shell;
use bramble_health::text::count;
use clap::Args;

use super::actions::actions;
use super::changes_report::{ChangesReport, ListedChange, ListedDeletion};
use super::journal::{ChangeFilter, Journal, RoutineChanges};
use super::kubernetes::KeyRoot;
use super::past::{Past, PastStart};
use super::unshipped::ClusterPosition;
use crate::cli::interruption::Interruption;
use crate::cli::point_in_time::{self, seconds, show};
use crate::cli::report::{CommandResult, Failure, done, printable};
use crate::client::Connection;
use crate::client::printed::bramblectl_with;
use crate::client::session::{Session, with_password};
use crate::context::Context;
use crate::machine::backup_settings::place_or_default;
use crate::machine::local_member;
use crate::machine::pod::connect_as_pod;
use crate::repository::ImageOrigin;

/// How long to wait at the default address if nothing says that this machine has a member.
const UNNAMED_MEMBER_PATIENCE: Duration = Duration::from_secs(1);

/// Arguments of `changes`.
#[derive(Debug, Args)]
pub struct ListChanges {
    /// The URL or folder of the backups [default: this machine's member's]
    #[arg(value_name = "URL|DIR")]
    place: Option<PathBuf>,
    /// Lists the changes from this time on: 14:04, 'yesterday 18:00', '10m ago' or 2026-12-20T15:00+01:00
    #[arg(long, value_name = "TIME", default_value = "1h ago", value_parser = point_in_time::parse)]
    since: SystemTime,
    /// Lists the changes up to this time [default: now]
    #[arg(long, value_name = "TIME", value_parser = point_in_time::parse)]
    until: Option<SystemTime>,
    /// Only this Kubernetes namespace and the objects in it
    #[arg(short, long, value_name = "NAME")]
    namespace: Option<String>,
    /// Only keys with this prefix
    #[arg(long, default_value = "")]
    prefix: String,
    /// Also lists leases, events and writes that change only a status
    #[arg(long)]
    all: bool,
    /// The private key for encrypted backups: a file made by age-keygen
    #[arg(long, value_name = "FILE")]
    identity: Option<PathBuf>,
}

impl ListChanges {
    /// Runs the command.
    ///
    /// # Errors
    /// The message states the cause and the remedy.
    pub async fn run(&self, connection: &Connection, context: Context) -> CommandResult {
        if self.until.is_some_and(|until| until < self.since) {
            return Err(Failure::new(format!(
                "--until is before --since, which is {}; add an earlier --since",
                show(seconds(self.since))
            )));
        }

        let place = place_or_default(self.place.as_deref(), "changes", context)?;
        let origin = ImageOrigin::of(&place, self.identity.clone());
        done(Interruption::catch("nothing was changed")?.run(self.list(&origin, connection, context)).await?)
    }

    async fn list(
        &self,
        origin: &ImageOrigin,
        connection: &Connection,
        context: Context,
    ) -> Result<ChangesReport, Failure> {
        let until_s = self.until.map_or(u64::MAX, seconds);
        let mut series = Past::open_series(origin, context).await?;
        let routine = if self.all { RoutineChanges::Kept } else { RoutineChanges::Counted(self.filter()) };
        let mut past =
            Past::new(Journal::new(KeyRoot::default(), routine), PastStart::Time(seconds(self.since)), None);
        if series.timeline().backup_before(seconds(self.since)).is_none() {
            past.notes.push(format!("The backups begin at {}.", show(series.backup(0).made_at_s)));
        }
        past.add_backups(&mut series, until_s, context).await?;

        if past.seen_at_s <= until_s
            && let Err(Failure { text, .. }) =
                add_member(&mut past, &series.newest_directory(), connection, context).await
        {
            let stop = if text.ends_with('?') { "" } else { "." };
            past.notes.push(format!("Changes after {} may be missing: {text}{stop}", show(past.seen_at_s)));
        }

        let program = bramblectl_with(connection, context);
        let mut report = ChangesReport::new(seconds(self.since), self.until.map(seconds));
        report.notes.clone_from(&past.notes);
        self.add_changes(&past, &program, &mut report);
        self.add_deletions(&past, &program, &origin.undo_flags(), &mut report);
        Ok(report)
    }

    fn filter(&self) -> ChangeFilter {
        ChangeFilter {
            since_s: seconds(self.since),
            until_s: self.until.map(seconds),
            prefix: self.prefix.clone(),
            namespace: self.namespace.clone(),
        }
    }

    fn add_changes(&self, past: &Past, program: &str, report: &mut ChangesReport) {
        let filter = self.filter();
        report.folded = past.journal.counted;

        let mut vague = 0;
        let mut first_gap: Option<usize> = None;
        for change in past.journal.changes.iter().filter(|change| filter.selects(&past.journal.root, change))
        {
            match change.routine {
                Some(routine) if !self.all => report.folded.add(routine),
                _ => {
                    report.changes.push(ListedChange::of(change, &past.journal.root));
                    vague += u64::from(
                        change.is_from_state && change.time.from_s > 0 && change.time.exact().is_none(),
                    );
                    first_gap = first_gap.or(change.gap);
                }
            }
        }

        if vague > 0 {
            let changes = count(vague, "change");
            report.notes.push(format!(
                "Only a backup shows {changes}, because the single revisions were not saved. Their times \
                 are therefore ranges, and versions in between may be missing."
            ));
        }
        if let Some(source) = first_gap.and_then(|gap| past.states_before.get(&gap)) {
            let prefix = shell::command("--prefix={}", &[&self.prefix]);
            report.notes.push(format!(
                "Those changes cannot be undone exactly. To compare the store with the last state before \
                 them:\n  \
                 {program} snapshot restore {source} --live {prefix} --dry-run"
            ));
        }
    }

    fn add_deletions(&self, past: &Past, program: &str, undo_flags: &str, report: &mut ChangesReport) {
        let journal = &past.journal;
        let filter = self.filter();
        let name_of =
            |key: &[u8]| Some(journal.root.name_of(key).filter(|name| name.is_namespace())?.name.to_owned());

        for change in journal
            .changes
            .iter()
            .filter(|change| change.has_vanished() && filter.selects(&past.journal.root, change))
        {
            let Some(name) = name_of(&change.key).filter(|_| !journal.exists(&change.key)) else { continue };
            let Some(source) = change.gap.and_then(|gap| past.states_before.get(&gap)) else { continue };
            let selection = shell::command("--namespace={}", &[&name]) + &journal.root.flag();
            report.deletions.push(ListedDeletion {
                time: change.time,
                what: format!(
                    "deleted namespace {}, which only an earlier backup has",
                    printable(name.as_bytes())
                ),
                namespace: Some(name),
                keys: 1,
                command: format!("{program} snapshot restore {source} --live {selection} --only-missing"),
            });
        }

        for action in actions(journal, seconds(SystemTime::now())) {
            if action.is_mass_deletion(journal)
                && action.all().any(|index| filter.selects(&past.journal.root, &journal.changes[index]))
            {
                let effects = action.effects(journal);
                report.deletions.push(ListedDeletion {
                    time: action.first(journal).time,
                    what: effects.describe(&journal.root),
                    namespace: effects.deleted.iter().find_map(|key| name_of(key)),
                    keys: effects.deleted.len(),
                    command: format!("{program} undo {}{undo_flags}", action.id(journal)),
                });
            }
        }
    }
}

/// Completes the connection of a command that also works without a member.
pub(super) fn connection_to_member(given: &Connection, context: Context) -> Result<Connection, Failure> {
    let mut connection = given.clone();
    let is_local = connection.endpoints == Connection::default().endpoints;
    connect_as_pod(&mut connection, is_local);
    if is_local {
        local_member::complete(&mut connection, context)?;
    }
    if connection.endpoints == Connection::default().endpoints {
        connection.dial_timeout = connection.dial_timeout.min(UNNAMED_MEMBER_PATIENCE);
    }
    with_password(&connection)
}

/// `directory` is that of the newest backup.
async fn add_member(
    past: &mut Past<'_>,
    directory: &str,
    given: &Connection,
    context: Context,
) -> Result<(), Failure> {
    let connection = connection_to_member(given, context)?;
    let session = Session::open(&connection, &connection.endpoints).await?;

    let position = ClusterPosition::of(&session).await?;
    if !position.owns(directory) || position.revision < past.revision {
        return Err(Failure::new(format!(
            "{} is not known to be the cluster of these backups",
            session.endpoint()
        )));
    }
    past.add_member(&session, &connection, position.revision).await
}
