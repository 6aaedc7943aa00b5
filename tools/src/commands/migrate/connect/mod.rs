//! `bramblectl connect`: points k3s or MicroK8s to this machine's member, without an import. Each step may be repeated.
mod microk8s;

use std::path::{Path, PathBuf};
use std::time::Duration;

use bramble_core::disk::real::RealDisk;
use bramble_setup::host::socket;
use bramble_setup::printed;
use bramble_setup::service::{SETTINGS_FILE, ServiceSettings};
use bramble_setup::startup::new_card::card_plan::CardPlan;
use clap::{Args, ValueEnum};
use serde_json::{Value, json};

use super::k3s_board;
use super::program::{Invocation, Supervisor};
use crate::cli::report::{CommandResult, Failure, Output, Report, done};
use crate::client::Connection;
use crate::commands::cert::issue_for_kubernetes;
use crate::context::Context;
use crate::files::durable::{self, Edit};
use crate::files::{account, unit};
use crate::k3s::config::{CERTIFICATE_DIR, K3sConfig};
use crate::k3s::datastore::{K3sFacts, OwnDatastore};
use crate::k3s::exchange::{self, K3sToken, TokenExchange};
use crate::k3s::installation::K3sInstallation;
use crate::k3s::link::{self, K3sLink};
use crate::k3s::next_steps::{NextSteps, ServerState};
use crate::k3s::node_password::NodeSecret;
use crate::k3s::{self, cgroups, credentials};
use crate::machine::service_member::LocalCluster;
use crate::machine::settings_file::Variables;
use crate::machine::systemd::{self, systemctl};
use crate::machine::{kubernetes_settings, restart};

/// How long a restart of the API server may take.
const TIMEOUT: Duration = Duration::from_secs(180);

/// Arguments of `connect`.
#[derive(Debug, Args)]
pub struct Connect {
    /// The distribution on this machine
    #[arg(value_enum)]
    distribution: Connectable,
    /// Prints the steps, and changes nothing
    #[arg(long)]
    dry_run: bool,
    /// For k3s's unit: only gives the tokens, the version and the settings to the backups
    #[arg(long, hide = true, conflicts_with = "dry_run")]
    token_only: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Connectable {
    /// k3s, before its installation or after a change of the members
    K3s,
    /// MicroK8s, after a restore, an import or a change of the members
    Microk8s,
}

enum ConnectStep {
    IssueCertificate { client: &'static str, dir: &'static str },
    AddSettings(Variables),
    EnableService,
    ExchangeToken(TokenExchange),
    MoveCredentials { server_dir: PathBuf, aside: PathBuf },
    RestoreAgentToken { drop_in: PathBuf, settings: String },
    ResetNodePassword(NodeSecret),
    Write(Edit),
    Run(Invocation),
}

struct ConnectReport {
    distribution: &'static str,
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
    pub async fn run(&self, connection: &Connection, output: Output, context: Context) -> CommandResult {
        if !rustix::process::geteuid().is_root() {
            return Err(Failure::new(
                "this command writes the distribution's settings: run it as root, with sudo",
            ));
        }

        let mut supervisor = Supervisor::new(TIMEOUT, output)?;
        if self.token_only {
            return record_running_k3s(&supervisor, context).await.map(|()| None);
        }
        if !self.dry_run {
            supervisor.lock().await?;
        }

        done(match self.distribution {
            Connectable::K3s => self.connect_k3s(connection, &supervisor, context).await?,
            Connectable::Microk8s => self.connect_microk8s(connection, &supervisor, context).await?,
        })
    }

    async fn connect_k3s(
        &self,
        connection: &Connection,
        supervisor: &Supervisor,
        context: Context,
    ) -> Result<ConnectReport, Failure> {
        let config = K3sConfig::read()?;
        refuse_copy(context)?;
        k3s_board::refuse_agent(&config, context).await?;
        k3s_board::refuse_two_datastores(&config, context).await?;
        refuse_other_datastore(&config)?;

        let service = connectable_service(connection, context)?;
        let cluster = LocalCluster::open(connection).await?;
        let keys = cluster.bootstrap_keys().await?;
        let link = match connection.cert {
            Some(_) => K3sLink::Tls { endpoints: endpoints(&cluster).await? },
            None => K3sLink::Socket,
        };

        let token = K3sToken::read(&config, context)?;
        let exchange = token.exchange(&keys)?;
        let replaces_token = exchange.as_ref().is_some_and(TokenExchange::replaces_token);
        let is_new = !config.has_started() || replaces_token;
        let recorded = K3sInstallation::read(&token.data_dir);

        // The replacement of a token moves the credentials too.
        let fitting = exchange.as_ref().map(TokenExchange::token).or(token.in_use());
        let moving = match fitting {
            Some(fitting) if !replaces_token => moving_credentials(&config, &cluster, fitting).await?,
            _ => None,
        };

        let mut steps = Vec::from_iter(exchange.map(ConnectStep::ExchangeToken));
        steps.extend(moving);
        if is_new && let Some(recorded) = &recorded {
            steps.extend(restoring_agent_token(&config, recorded)?);
        }

        // A board with a record of k3s has run this node before, or was restored in its place. Any other board may only share
        // its host name with a node that still runs.
        let secret = NodeSecret::of(&config);
        let mut advice_on_node = None;
        if is_new && cluster.has_key(&secret.key()).await? {
            if recorded.is_some() {
                steps.push(ConnectStep::ResetNodePassword(secret));
            } else {
                advice_on_node = Some(secret.advice());
            }
        }
        steps.extend(enabling());
        steps.extend(plan(&config, &link, service)?);

        let mut report = self.perform("k3s", &steps, connection, supervisor, context).await?;
        report.notes.push(exchange::note(&config.token_file(), context));
        report.notes.extend(advice_on_node);
        report.notes.extend(cgroups::note().map(str::to_owned));
        if self.dry_run {
            return Ok(report);
        }
        if matches!(link, K3sLink::Tls { .. }) {
            verify_certificate(connection, CERTIFICATE_DIR).await?;
        }

        let next = NextSteps {
            config: &config,
            server: server_state(&config),
            is_new,
            is_changed: steps.iter().any(ConnectStep::concerns_k3s),
            has_token: K3sToken::read(&config, context)?.in_use().is_some(),
            has_data: !keys.is_empty(),
            has_peers: matches!(&link, K3sLink::Tls { endpoints } if endpoints.len() > 2),
            recorded,
            installed: installed_k3s(&config, supervisor).await?,
        };
        if next.server == ServerState::Running && !is_new {
            record(&next.installed, &token.data_dir)?;
        }
        report.notes.extend(next.notes());
        Ok(report)
    }

    async fn perform(
        &self,
        distribution: &'static str,
        steps: &[ConnectStep],
        connection: &Connection,
        supervisor: &Supervisor,
        context: Context,
    ) -> Result<ConnectReport, Failure> {
        let mut notes = Vec::new();
        for step in steps.iter().filter(|_| !self.dry_run) {
            notes.extend(step.perform(connection, supervisor, context).await?);
        }

        let steps = steps.iter().map(ConnectStep::describe).collect();
        Ok(ConnectReport { distribution, is_planned: self.dry_run, steps, notes })
    }
}

/// k3s has just started on the member's data, so its token opens that.
async fn record_running_k3s(supervisor: &Supervisor, context: Context) -> Result<(), Failure> {
    // An interrupted or reversed migration may have left the line in k3s's unit.
    let config = K3sConfig::read()?;
    if !config.uses_bramble() || OwnDatastore::of(&config).is_some() {
        return Ok(());
    }

    // The member uploads both when the token changes.
    let token = K3sToken::read(&config, context)?;
    let recorded = installed_k3s(&config, supervisor).await.and_then(|found| record(&found, &token.data_dir));
    token.give_to_member()?;
    recorded
}

async fn installed_k3s(config: &K3sConfig, supervisor: &Supervisor) -> Result<K3sInstallation, Failure> {
    let output = supervisor.run(&Invocation::of(&["k3s", "--version"])).await.unwrap_or_default();
    let version = String::from_utf8_lossy(&output).split_whitespace().nth(2).map(str::to_owned);
    Ok(K3sInstallation::of(version, config.owners_settings(), config.agent_token()?))
}

fn record(installed: &K3sInstallation, data_dir: &Path) -> Result<(), Failure> {
    let _owner = account::act_for_data_dir(data_dir, None)?;
    installed.write(data_dir)
}

fn server_state(config: &K3sConfig) -> ServerState {
    if !config.has_server {
        ServerState::Missing
    } else if systemd::is_started(k3s::UNIT) {
        ServerState::Running
    } else {
        ServerState::Stopped
    }
}

/// Fails if the member serves a separate copy of a backup. The other members would never see what Kubernetes writes to it.
fn refuse_copy(context: Context) -> Result<(), Failure> {
    let Some(dir) = context.service()?.map(ServiceSettings::data_dir) else { return Ok(()) };
    let _owner = account::act_for_data_dir(dir, None)?;

    match CardPlan::read(&RealDisk, dir)?.as_ref().and_then(CardPlan::copy_of) {
        Some(backup) => Err(Failure::new(format!(
            "this machine serves a separate copy of {backup}. To make it a member of that cluster, stop the service and \
             repeat the restore on a terminal, with --data-dir. If the copy is to replace the cluster, run `{}`",
            printed::command("keep", dir)
        ))),
        None => Ok(()),
    }
}

fn refuse_other_datastore(config: &K3sConfig) -> Result<(), Failure> {
    match OwnDatastore::of(config) {
        Some(own) => Err(Failure::new(format!(
            "k3s already has data in {}, and would start without it. To move it, run `sudo bramblectl migrate k3s`",
            own.backend.name()
        ))),
        None => Ok(K3sFacts::of(config, None).refuse_other_endpoint()?),
    }
}

/// Returns the service's settings if it has TLS or the private socket.
fn connectable_service(
    connection: &Connection,
    context: Context,
) -> Result<&'static ServiceSettings, Failure> {
    let service = context.service()?;
    let listeners = service.and_then(|service| service.value("listen-client-urls")).unwrap_or_default();
    let is_reached = connection.cert.is_some() || connection.endpoints == [socket::ENDPOINT];

    match service {
        Some(service) if is_reached => Ok(service),
        _ if socket::is_among(&listeners) => Err(Failure::new(
            "the member's socket does not answer: run `sudo systemctl start --no-block bramble`, and repeat this command \
             once `sudo bramblectl status` shows that it serves",
        )),
        _ => Err(Failure::new(
            "this machine's service has neither TLS nor the private socket, so Kubernetes cannot use it safely. Stop the \
             service. Then run `sudo bramble init --service` for a new cluster, or, to join one, the command that `sudo \
             bramblectl member invite` prints on a member",
        )),
    }
}

/// A k3s that runs uses its files, and may be in the middle of a rotation. So they are moved only while it is stopped.
async fn moving_credentials(
    config: &K3sConfig,
    cluster: &LocalCluster,
    token: &str,
) -> Result<Option<ConnectStep>, Failure> {
    let Some(newer) = cluster.newer_files_of_k3s(config, token).await? else { return Ok(None) };
    if server_state(config) == ServerState::Running {
        return Err(Failure::new(format!(
            "{}. Nothing was changed. Run `sudo systemctl stop k3s`, and repeat this command, which then moves those files \
             aside",
            newer.problem()
        )));
    }

    let server_dir = config.server_dir();
    let aside = durable::unused(&server_dir, "aside");
    Ok(Some(ConnectStep::MoveCredentials { server_dir, aside }))
}

/// An agent token in k3s's unit does not count as present, because the installer replaces the unit.
fn restoring_agent_token(
    config: &K3sConfig,
    recorded: &K3sInstallation,
) -> Result<Option<ConnectStep>, Failure> {
    let is_in_files =
        ["agent-token", "agent-token-file"].iter().any(|name| config.in_owners_files.contains_key(*name));
    Ok(match &recorded.agent_token {
        Some(token) if !is_in_files => Some(ConnectStep::RestoreAgentToken {
            drop_in: config.agent_token_drop_in(),
            settings: link::agent_token_settings(token)?,
        }),
        _ => None,
    })
}

/// Returns the step that enables the service, because nothing else starts the member after a boot.
fn enabling() -> Option<ConnectStep> {
    (!systemd::is_enabled(unit::BRAMBLE)).then_some(ConnectStep::EnableService)
}

/// Returns the steps that are not done yet. k3s's configuration comes last, because it needs all others.
fn plan(config: &K3sConfig, link: &K3sLink, service: &ServiceSettings) -> Result<Vec<ConnectStep>, Failure> {
    let mut steps = Vec::new();
    if matches!(link, K3sLink::Tls { .. }) {
        steps.extend(preparing_tls(service, "k3s", CERTIFICATE_DIR));
    }

    let settings = link.settings(link::origin(config)?)?;
    let edits = [
        Edit::of(&unit::drop_in(k3s::UNIT, unit::BRAMBLE), |_| Some(link.unit_drop_in()))?,
        Edit::of(&config.drop_in, |_| Some(settings))?,
    ];
    steps.extend(edits.into_iter().filter(Edit::changes).map(ConnectStep::Write));
    Ok(steps)
}

/// Returns the steps that an API server needs before it uses a cluster from `bramble init`, with a certificate in `dir`.
fn preparing_tls(service: &ServiceSettings, client: &'static str, dir: &'static str) -> Vec<ConnectStep> {
    let mut steps = Vec::new();
    if !Path::new(dir).join("client.crt").exists() {
        steps.push(ConnectStep::IssueCertificate { client, dir });
    }

    let settings = kubernetes_settings::missing(service);
    if !settings.is_empty() {
        steps.push(ConnectStep::AddSettings(settings));
    }
    steps
}

/// Returns the local member's endpoint, which outlives every change of addresses, and then those of all members.
async fn endpoints(cluster: &LocalCluster) -> Result<Vec<String>, Failure> {
    let members = cluster.members().await?;
    let mut advertised: Vec<_> = members.into_iter().flat_map(|member| member.client_ur_ls).collect();
    advertised.retain(|url| url.starts_with("https://") && url != cluster.endpoint());
    advertised.sort();
    Ok([vec![cluster.endpoint().to_owned()], advertised].concat())
}

/// A certificate from an earlier run may have expired, or be from another cluster.
async fn verify_certificate(connection: &Connection, dir: &str) -> Result<(), Failure> {
    let file = |name| Some(Path::new(dir).join(name));
    let as_api_server = Connection {
        cacert: file("ca.crt"),
        cert: file("client.crt"),
        key: file("client.key"),
        ..connection.clone()
    };
    let listed = async { LocalCluster::open(&as_api_server).await?.members().await };
    listed.await.map(drop).map_err(|failure| {
        failure.reworded(|text| {
            format!(
                "the API server's certificate does not work: {text}. Run `sudo bramblectl cert renew --dir {dir}`, or \
                 move that directory away and repeat this command"
            )
        })
    })
}

impl ConnectStep {
    fn concerns_k3s(&self) -> bool {
        match self {
            ConnectStep::Write(_) | ConnectStep::RestoreAgentToken { .. } => true,
            ConnectStep::ExchangeToken(exchange) => exchange.changes_k3s(),
            _ => false,
        }
    }

    fn describe(&self) -> String {
        match self {
            ConnectStep::IssueCertificate { dir, .. } => {
                format!("Issue a certificate with the role data into {dir}")
            }
            ConnectStep::AddSettings(variables) => {
                let lines: Vec<_> = variables.iter().map(|(name, value)| format!("{name}={value}")).collect();
                format!(
                    "Add {} to {SETTINGS_FILE}, and restart the member if the cluster can spare it",
                    lines.join(" and ")
                )
            }
            ConnectStep::EnableService => "Enable the service bramble".to_owned(),
            ConnectStep::ExchangeToken(exchange) => exchange.describe(),
            ConnectStep::MoveCredentials { aside, .. } => format!(
                "Move k3s's present CAs, passwords and encryption keys to {}, so that k3s takes those of the data",
                aside.display()
            ),
            ConnectStep::RestoreAgentToken { drop_in, .. } => {
                format!("Put the agent token back into {}", drop_in.display())
            }
            ConnectStep::ResetNodePassword(secret) => secret.describe_reset(),
            ConnectStep::Write(edit) => format!("Write {}", edit.path.display()),
            ConnectStep::Run(invocation) => invocation.shown(),
        }
    }

    /// Returns what the owner must still do, if anything.
    async fn perform(
        &self,
        connection: &Connection,
        supervisor: &Supervisor,
        context: Context,
    ) -> Result<Option<String>, Failure> {
        match self {
            ConnectStep::IssueCertificate { client, dir } => {
                issue_for_kubernetes(connection, client, Path::new(dir), context).await?
            }
            ConnectStep::AddSettings(variables) => {
                let service = connectable_service(connection, context)?;
                let comment = "For Kubernetes, from `bramblectl connect`.";
                return tokio::select! {
                    pending = restart::with_added_settings(service, connection, comment, variables) => pending,
                    interrupted = supervisor.interruption() => Err(interrupted),
                };
            }
            ConnectStep::EnableService => drop(systemctl(&["enable", unit::BRAMBLE])?),
            ConnectStep::ExchangeToken(exchange) => exchange.perform()?,
            ConnectStep::MoveCredentials { server_dir, aside } => credentials::move_aside(server_dir, aside)?,
            ConnectStep::RestoreAgentToken { drop_in, settings } => durable::write(drop_in, settings, 0o600)?,
            ConnectStep::ResetNodePassword(secret) => {
                LocalCluster::open(connection).await?.delete(&secret.key()).await?
            }
            ConnectStep::Run(invocation) => drop(supervisor.run(invocation).await?),
            ConnectStep::Write(edit) => {
                edit.apply()?;
                systemctl(&["daemon-reload"])?;
            }
        }
        Ok(None)
    }
}

impl Report for ConnectReport {
    fn text(&self) -> String {
        let mut lines = self.steps.clone();
        lines.push(match (self.steps.is_empty(), self.is_planned) {
            (true, _) => {
                format!("{} is already configured to use Bramble: nothing to do.", self.distribution)
            }
            (false, true) => "Dry run: nothing was changed.".to_owned(),
            (false, false) => format!("{} is configured to use Bramble.", self.distribution),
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
