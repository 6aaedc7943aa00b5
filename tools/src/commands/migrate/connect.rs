//! `bramblectl connect`: points a k3s that has no data yet to this machine's cluster. Each step may be repeated.
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use bramble_machine::memory;
use bramble_proto::etcdserverpb::MemberListRequest;
use bramble_setup::internal::card_plan::CardPlan;
use bramble_setup::layout;
use bramble_setup::service::{SETTINGS_FILE, ServiceSettings, variable_of};
use bramble_store::disk::real::RealDisk;
use clap::{Args, ValueEnum};
use serde::Serialize;
use serde_json::{Value, json};

use super::files::Edit;
use super::k3s::{self, CERTIFICATE_DIR, K3sConfig};
use super::program::{Invocation, Supervisor};
use super::token::{self, K3sToken};
use super::{service, unit};
use crate::cli::report::{CommandResult, Failure, Output, Report, done};
use crate::client::Connection;
use crate::client::session::Session;
use crate::commands::cert::issue_for_kubernetes;
use crate::commands::etcd::CallFailure;
use crate::commands::settings_file;
use crate::files::{account, installation};

/// For a restart of the member.
const TIMEOUT: Duration = Duration::from_secs(180);
/// A machine with at most this much memory gets the profile `pi`.
const SMALL_MEMORY_BYTES: u64 = 8 << 30;
const HEADER: &str = "# Written by `bramblectl connect k3s`. Run it again after the members have changed.\n";

/// Arguments of `connect`.
#[derive(Debug, Args)]
pub struct Connect {
    /// The distribution on this machine
    #[arg(value_enum)]
    distribution: Connectable,
    /// Prints the steps, and changes nothing
    #[arg(long)]
    dry_run: bool,
    /// For k3s's unit: only gives the token to the backups
    #[arg(long, hide = true, conflicts_with = "dry_run")]
    token_only: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Connectable {
    /// k3s, before its installation or after a change of the members
    K3s,
}

enum ConnectStep {
    IssueCertificate,
    AddSettings(BTreeMap<String, String>),
    ExchangeToken(K3sToken, String),
    Write(Edit),
}

struct ConnectReport {
    is_planned: bool,
    steps: Vec<String>,
    notes: Vec<String>,
}

impl Connect {
    /// Returns whether the command talks to the local member.
    pub fn needs_member(&self) -> bool {
        !self.token_only
    }

    /// Runs the command.
    ///
    /// # Errors
    /// The message states the cause and the remedy.
    pub async fn run(&self, connection: &Connection, output: Output) -> CommandResult {
        let Connectable::K3s = self.distribution;
        if !rustix::process::geteuid().is_root() {
            return Err(Failure::new("this command writes k3s's settings: run it as root, with sudo"));
        }

        let config = K3sConfig::read()?;
        let token = K3sToken::read(&config)?;
        if self.token_only {
            // An interrupted or reversed migration may have left the line in k3s's unit.
            return if config.uses_bramble() { token.exchange().map(|()| None) } else { Ok(None) };
        }

        let mut supervisor = Supervisor::new(TIMEOUT, output)?;
        if !self.dry_run {
            supervisor.lock().await?;
        }
        refuse_copy()?;
        refuse_other_data(&config, &token, &supervisor).await?;

        let mut steps = Vec::from_iter(token.pending().map(|what| ConnectStep::ExchangeToken(token, what)));
        if !config.is_migrated() {
            steps.extend(plan(&config, connection).await?);
        }

        let mut notes = vec![token::note(&config.token_file())];
        if !self.dry_run {
            for step in &steps {
                step.perform(connection, &supervisor).await?;
            }
            if !config.is_migrated() {
                verify_certificate(connection).await?;
            }
            notes.extend(next_step(&config, &steps, &supervisor).await?);
        }
        done(ConnectReport {
            is_planned: self.dry_run,
            steps: steps.iter().map(ConnectStep::describe).collect(),
            notes,
        })
    }
}

/// Kubernetes would write to a store that its cluster does not have.
fn refuse_copy() -> Result<(), Failure> {
    let Some(dir) = installation::settings()?.map(ServiceSettings::data_dir) else { return Ok(()) };
    let _owner = account::act_for_data_dir(dir, None)?;

    match CardPlan::read(&RealDisk, dir).as_ref().and_then(CardPlan::copy_of) {
        Some(backup) => Err(Failure::new(format!(
            "this machine serves a separate copy of {backup}. To make it a member of that cluster, stop the service and \
             repeat the restore on a terminal, with --data-dir. If the copy is to replace the cluster, run `{}`",
            layout::command("keep", dir)
        ))),
        None => Ok(()),
    }
}

async fn refuse_other_data(
    config: &K3sConfig,
    token: &K3sToken,
    supervisor: &Supervisor,
) -> Result<(), Failure> {
    let Some(place) = config.other_datastore(supervisor).await? else { return Ok(()) };
    Err(Failure::new(if token.differs_from_kept() {
        format!(
            "k3s has begun a cluster of its own in {place}, but Bramble holds a restored one. To use that, run \
             k3s-uninstall.sh, then this command, and only then install k3s again"
        )
    } else {
        format!(
            "k3s already has data in {place}, and would start without it. To move it, run `sudo bramblectl migrate k3s`"
        )
    }))
}

/// Returns the steps that are not done yet. k3s's configuration comes last, because it needs all others.
async fn plan(config: &K3sConfig, connection: &Connection) -> Result<Vec<ConnectStep>, Failure> {
    let service = installation::settings()?.filter(|_| connection.cert.is_some()).ok_or_else(|| {
        Failure::new(
            "this machine's service is no member of a cluster with TLS: stop it, and run `sudo bramble init --service`, \
             or the `join` command that `member invite` prints",
        )
    })?;
    let endpoints = endpoints(connection).await?;

    let mut steps = Vec::new();
    if !Path::new(CERTIFICATE_DIR).join("client.crt").exists() {
        steps.push(ConnectStep::IssueCertificate);
    }
    let settings = missing_settings(service);
    if !settings.is_empty() {
        steps.push(ConnectStep::AddSettings(settings));
    }

    let order = format!("{HEADER}{}[Service]\n{}", service::START_ORDER, token::unit_line());
    let datastore = datastore_settings(&endpoints)?;
    for (path, text) in [(&unit::drop_in(k3s::UNIT, service::UNIT), order), (&config.drop_in, datastore)] {
        if super::files::read(path)?.as_ref() != Some(&text) {
            steps.push(ConnectStep::Write(Edit::of(path, |_| Some(text))?));
        }
    }
    Ok(steps)
}

/// k3s runs as root, and the member's account has chosen the endpoints. So no text of theirs may become a setting.
fn datastore_settings(endpoints: &[String]) -> Result<String, Failure> {
    #[derive(Serialize)]
    #[serde(rename_all = "kebab-case")]
    struct K3sDatastore {
        datastore_endpoint: String,
        datastore_cafile: String,
        datastore_certfile: String,
        datastore_keyfile: String,
    }

    if let Some(odd) =
        endpoints.iter().find(|url| url.contains(|letter: char| letter.is_control() || letter == ','))
    {
        return Err(Failure::new(format!(
            "the member gives {odd:?} as an endpoint, which is no URL; restart the member"
        )));
    }
    let settings = K3sDatastore {
        datastore_endpoint: endpoints.join(","),
        datastore_cafile: format!("{CERTIFICATE_DIR}/ca.crt"),
        datastore_certfile: format!("{CERTIFICATE_DIR}/client.crt"),
        datastore_keyfile: format!("{CERTIFICATE_DIR}/client.key"),
    };
    Ok(HEADER.to_owned() + &serde_saphyr::to_string(&settings)?)
}

/// Returns the local member's endpoint, which outlives every change of addresses, and then those of all members.
async fn endpoints(connection: &Connection) -> Result<Vec<String>, Failure> {
    let session = Session::open(connection, &connection.endpoints).await?;
    let request = session.request(MemberListRequest { linearizable: true });
    let listed = session.with_deadline(session.cluster().member_list(request)).await;
    let members = listed.map_err(CallFailure::from)?.members;

    let mut advertised: Vec<_> = members.into_iter().flat_map(|member| member.client_ur_ls).collect();
    advertised.retain(|url| url.starts_with("https://") && url != session.endpoint());
    advertised.sort();
    Ok([vec![session.endpoint().to_owned()], advertised].concat())
}

fn missing_settings(service: &ServiceSettings) -> BTreeMap<String, String> {
    let is_small = memory::of_machine(Path::new("/")).is_some_and(|it| it.total <= SMALL_MEMORY_BYTES);
    let wanted =
        [("watch-progress-notify-interval", "5s")].into_iter().chain(is_small.then_some(("profile", "pi")));
    let missing = wanted.filter(|(flag, _)| service.value(flag).is_none());
    missing.map(|(flag, value)| (variable_of(flag), value.to_owned())).collect()
}

/// A certificate from an earlier run may have expired, or be from another cluster.
async fn verify_certificate(connection: &Connection) -> Result<(), Failure> {
    let file = |name| Some(Path::new(CERTIFICATE_DIR).join(name));
    let as_k3s = Connection {
        cacert: file("ca.crt"),
        cert: file("client.crt"),
        key: file("client.key"),
        ..connection.clone()
    };
    endpoints(&as_k3s).await.map(drop).map_err(|failure| {
        Failure::new(format!(
            "k3s's certificate does not work: {}. Run `sudo bramblectl cert renew --dir {CERTIFICATE_DIR}`, or remove \
             that directory and repeat this command",
            failure.text
        ))
    })
}

async fn next_step(
    config: &K3sConfig,
    steps: &[ConnectStep],
    supervisor: &Supervisor,
) -> Result<Option<String>, Failure> {
    if supervisor.unit_is("is-active", k3s::UNIT).await? {
        let is_changed = steps.iter().any(|step| matches!(step, ConnectStep::Write(_)));
        return Ok(is_changed
            .then(|| "k3s reads its settings when it starts: sudo systemctl restart k3s".to_owned()));
    }

    Ok(Some(if config.token_file().exists() {
        "k3s has its token. Install or start it now, without K3S_TOKEN.".to_owned()
    } else {
        "Install k3s now, with the same K3S_TOKEN on every server.".to_owned()
    }))
}

impl ConnectStep {
    fn describe(&self) -> String {
        match self {
            ConnectStep::IssueCertificate => {
                format!("Issue a certificate with the role data into {CERTIFICATE_DIR}")
            }
            ConnectStep::AddSettings(variables) => {
                let lines: Vec<_> = variables.iter().map(|(name, value)| format!("{name}={value}")).collect();
                format!("Add {} to {SETTINGS_FILE}, and restart the member", lines.join(" and "))
            }
            ConnectStep::ExchangeToken(_, what) => what.clone(),
            ConnectStep::Write(edit) => format!("Write {}", edit.path.display()),
        }
    }

    async fn perform(&self, connection: &Connection, supervisor: &Supervisor) -> Result<(), Failure> {
        let systemctl = async |words: &[&str]| {
            supervisor.run(&Invocation::of(&["systemctl"]).with(words)).await.map(drop)
        };
        match self {
            ConnectStep::IssueCertificate => {
                issue_for_kubernetes(connection, Path::new(CERTIFICATE_DIR)).await
            }
            ConnectStep::AddSettings(variables) => {
                settings_file::append("For Kubernetes, from `bramblectl connect`.", variables)?;
                systemctl(&["try-restart", service::UNIT]).await
            }
            ConnectStep::ExchangeToken(token, _) => token.exchange(),
            ConnectStep::Write(edit) => {
                edit.apply()?;
                systemctl(&["daemon-reload"]).await
            }
        }
    }
}

impl Report for ConnectReport {
    fn text(&self) -> String {
        let mut lines = self.steps.clone();
        lines.push(match (self.steps.is_empty(), self.is_planned) {
            (true, _) => "k3s is already configured to use Bramble: nothing to do.".to_owned(),
            (false, true) => "Dry run: nothing was changed.".to_owned(),
            (false, false) => "k3s is configured to use Bramble.".to_owned(),
        });
        lines.extend(self.notes.iter().map(|note| format!("- {note}")));
        lines.join("\n") + "\n"
    }

    fn json(&self) -> Value {
        let result = match (self.steps.is_empty(), self.is_planned) {
            (true, _) => "unchanged",
            (false, true) => "planned",
            (false, false) => "connected",
        };
        json!({ "result": result, "steps": self.steps, "notes": self.notes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_stays_one_setting_of_k3s() {
        let members = (1..=5).map(|number| format!("https://10.0.0.{number}:2379"));
        for endpoints in [members.collect(), vec!["unix:///a #b: c".to_owned()]] {
            let text = datastore_settings(&endpoints).expect("written");
            let read: BTreeMap<String, String> = serde_saphyr::from_str(&text).expect("YAML");
            assert_eq!((read.len(), &read["datastore-endpoint"]), (4, &endpoints.join(",")));
            assert_eq!(text.lines().count(), 5, "{text}");
        }
        assert!(datastore_settings(&["unix:///a\nwrite-kubeconfig-mode: 644".to_owned()]).is_err());
    }
}
