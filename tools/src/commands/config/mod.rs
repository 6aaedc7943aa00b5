//! `bramblectl config`: the settings of the whole cluster.

mod listing;

use bramble_health::text::list;
use bramble_health::{Facts, SettingSource};
use bramble_setup::service::variable_of;
use bramble_setup::settings::table;
use bramble_setup::shared::socket::ChangeOutcome;
use bramble_setup::shared::{RecordChange, names};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use crate::cli::report::{CommandResult, Failure, Report, done};
use crate::client::Connection;
use crate::client::session::with_password;
use crate::client::survey::survey;
use crate::context::{Context, EtcdInstallation};
use crate::machine::running_member::RunningMember;
use crate::machine::{LocalSetup, local_member, service_copy};
use listing::SettingsListing;

/// Arguments of `config`.
#[derive(Debug, Args)]
pub struct ConfigCommand {
    #[command(subcommand)]
    verb: Option<ConfigVerb>,
}

#[derive(Debug, Subcommand)]
enum ConfigVerb {
    /// Sets a value for all members, without a restart. Run it with sudo on any of them
    Set {
        /// quota-backend-bytes, auto-compaction-mode, auto-compaction-retention, backup-schedule, backup-keep, backup-rate,
        /// backup-changes-every or backup-check-every
        name: String,
        /// As for the server's flag. The quota may be a size, such as 4GiB
        #[arg(allow_hyphen_values = true)]
        value: String,
    },
    /// Removes a value, so that its default applies again
    Unset {
        /// As for `config set`
        name: String,
    },
    /// Copies the cluster's settings into /etc/default/bramble, before this board goes back to version 0.2.0
    CopyToService,
}

struct ChangeReport {
    text: String,
    notes: Vec<String>,
}

impl ConfigCommand {
    pub(crate) async fn run(&self, connection: &Connection, context: Context) -> CommandResult {
        let connection = &with_password(connection)?;
        match &self.verb {
            None => done(SettingsListing::of(&facts(connection).await?)?),
            Some(ConfigVerb::Set { name, value }) => {
                change(flag_of(name)?, Some(value), connection, context).await
            }
            Some(ConfigVerb::Unset { name }) => change(flag_of(name)?, None, connection, context).await,
            Some(ConfigVerb::CopyToService) => copy_to_service(context),
        }
    }
}

async fn facts(connection: &Connection) -> Result<Facts, Failure> {
    let found = survey(connection).await;
    found.facts.ok_or_else(|| Failure::new(format!("no member answers: {}", found.failures.join("; "))))
}

/// Returns the flag of a cluster-wide setting. `name` is that of the flag or of its variable.
fn flag_of(name: &str) -> Result<&'static str, Failure> {
    let spelled = name.trim().trim_start_matches('-').to_lowercase().replace('_', "-");
    let spelled = spelled.trim_start_matches("etcd-").trim_start_matches("bramble-");
    let is_of_setup = |name: &str| ["backup-to", "backup-encrypt-to"].contains(&name);

    let advice = match names::FLAGS.into_iter().find(|flag| *flag == spelled) {
        Some(flag) if !is_of_setup(flag) => return Ok(flag),
        _ if spelled == "backup-passphrase" => "is set with `bramblectl backup passwd`".to_owned(),
        _ if is_of_setup(spelled) || names::is_shared(name) || spelled == "backup-ping" => {
            "is set with `bramblectl backup setup`, which tests it first".to_owned()
        }
        _ if table::find(spelled).is_some() => {
            format!("is a setting of each board: set {} there, and restart the member", variable_of(spelled))
        }
        _ => match table::nearest(spelled, names::FLAGS.into_iter()) {
            Some(nearest) => format!("is not a setting; did you mean {nearest}?"),
            None => "is not a setting; `bramblectl config set --help` lists the settings".to_owned(),
        },
    };
    // A secret may have been typed as NAME=VALUE.
    Err(Failure::new(format!("{} {advice}", name.split('=').next().unwrap_or_default())))
}

async fn change(
    flag: &str,
    value: Option<&String>,
    connection: &Connection,
    context: Context,
) -> CommandResult {
    let dirs = EtcdInstallation::all(context).iter().map(|server| server.data_dir.clone());
    let dirs = local_member::data_dirs(context).chain(dirs);
    let mut member = RunningMember::reporting(&facts(connection).await?, dirs)?.ok_or_else(|| {
        Failure::new(
            "only root on a member's machine can change the cluster's settings: run this command there with sudo. For a \
             member with a data directory of your choice, set ETCD_DATA_DIR",
        )
    })?;

    let name = variable_of(flag);
    let mut change = RecordChange::default();
    match value.map(|value| value.trim()) {
        Some("") => {
            return Err(Failure::new(format!(
                "the value is empty; to remove it, run `bramblectl config unset {flag}`"
            )));
        }
        Some(value) => change.set = [(name.clone(), value.to_owned())].into(),
        None => change.unset.push(name.clone()),
    }

    let typed = change.set.clone();

    // The service's settings get a copy of the value, unless the board has a value of its own, which must keep overriding it.
    let service =
        LocalSetup::of_dir(member.dir.clone(), context).service().filter(|_| names::is_of_backups(&name));
    let own = member.settings.own.get(&name).cloned().or_else(|| service?.variables().remove(&name));
    if service.is_some() && own.is_none_or(|own| member.settings.record.supersedes(&name, &own)) {
        service_copy::announce(&mut change, &typed);
    }

    let outcome = member.change(change)?;
    let mut notes = Vec::from_iter(note_on_absent(&outcome));
    notes.extend(
        service
            .and_then(|service| note_on_copy(service_copy::write(service, &member.settings.record, &typed))),
    );
    notes.extend(survey(connection).await.facts.and_then(|cluster| note_on_own_values(&cluster, flag)));

    if let Some(retention) =
        member.settings.record.values.get(names::COMPACTION[1]).filter(|_| name == names::COMPACTION[0])
    {
        let unit = if value.is_some_and(|mode| mode.trim() == "revision") {
            "a number of revisions"
        } else {
            "a time"
        };
        notes.push(format!("auto-compaction-retention stays {retention}, and is now read as {unit}."));
    }

    let text = match value {
        Some(value) => format!("{flag} is {value} for the whole cluster."),
        None => format!("The cluster has no value for {flag}, so its default applies."),
    };
    done(ChangeReport { text, notes })
}

fn copy_to_service(context: Context) -> CommandResult {
    let service = context.service()?.ok_or_else(|| Failure::new("this machine has no service bramble"))?;
    let mut member = RunningMember::in_dir(service.data_dir()).ok_or_else(|| {
        Failure::new("the member does not answer: start it, and run this command with sudo")
    })?;

    if !member.settings.record.is_empty() {
        let mut change = RecordChange::default();
        service_copy::announce(&mut change, &member.settings.record.variables());

        // Other members may have gone back already, so that the cluster takes no change. The copies then count as this
        // board's own after the next upgrade, and the status names them once they differ.
        let unshared = member.settings.record.changed(&change);
        let record = match member.change(change) {
            Ok(_) => member.settings.record,
            Err(_) => unshared.unwrap_or(member.settings.record),
        };
        service_copy::write_all(service, &record)?;
    }
    done(ChangeReport {
        text: "The service's settings now have a copy of the cluster's values.".to_owned(),
        notes: Vec::new(),
    })
}

/// Names the members that have not stored a change.
pub(crate) fn note_on_absent(outcome: &ChangeOutcome) -> Option<String> {
    let names = list(&outcome.unconfirmed);
    (!names.is_empty())
        .then(|| format!("No answer came from {names}. A member gets the change when it returns."))
}

/// Reports that the service's settings got no copy of a change. That matters only if the board goes back to version 0.2.0.
pub(crate) fn note_on_copy(written: Result<(), Failure>) -> Option<String> {
    written.err().map(|failure| {
        format!(
            "The change is in effect, but the service's settings have no copy of it ({}). Before you go back to version \
             0.2.0, run `sudo bramblectl config copy-to-service`.",
            failure.text.lines().next().unwrap_or_default()
        )
    })
}

fn note_on_own_values(cluster: &Facts, flag: &str) -> Option<String> {
    let has_own = |id: u64| {
        let fact = cluster.observations.get(&id).and_then(|seen| seen.settings.as_ref()?.values.get(flag));
        fact.is_some_and(|fact| fact.source == SettingSource::Board)
    };
    let names = list(cluster.members.iter().filter(|member| has_own(member.id)).map(|member| &member.name));
    (!names.is_empty()).then(|| {
        format!(
            "A board's own value still applies on {names}. To use the cluster's, remove --{flag} or {} there, and restart the \
             member.",
            variable_of(flag)
        )
    })
}

impl Report for ChangeReport {
    fn text(&self) -> String {
        let notes: String = self.notes.iter().map(|note| format!("Note: {note}\n")).collect();
        format!("{}\n{notes}", self.text)
    }

    fn json(&self) -> Value {
        json!({ "result": "changed", "notes": self.notes })
    }
}
