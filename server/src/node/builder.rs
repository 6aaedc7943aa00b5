//! Collects the settings of a node and starts it.
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use bramble_setup::host::member_url::MemberUrl;
use bramble_setup::host::waiting::WaitReports;
use bramble_setup::operator::Operator;
use tokio::sync::watch;

use super::Node;
use super::context::StartContext;
use super::start_error::StartError;
use crate::backups;
use crate::config::{Config, ConfigError, ListenAddr, ListenUrl, Notice, Overrides, Settings};

/// The flags that open a port for clients.
const CLIENT_LISTENERS: [&str; 3] = ["listen-client-urls", "listen-client-http-urls", "listen-metrics-urls"];

type WaitCallback = Box<dyn Fn(&str) + Send + Sync>;

/// Collects the settings of a node, then starts it. The defaults are etcd's, except that no client port is opened.
#[derive(Default)]
pub struct Builder {
    pub(super) context: StartContext,
    /// Addresses as text, checked when the node is built.
    client_addrs: Vec<String>,
    pub(super) overrides: Overrides,
    is_in_process_only: bool,
    start_timeout: Option<Duration>,
    on_wait: Option<WaitCallback>,
    /// Only a test sets it.
    pub(super) assumes_bramblectl: bool,
}

impl Builder {
    /// Sets typed values. Call it first: [`build`](Builder::build) fails if it has undone an earlier call.
    ///
    /// The client address of [`Config::default`] opens no port. To serve it, call [`client_addr`](Builder::client_addr).
    pub fn config(mut self, mut config: Config) -> Self {
        remove_default_listener(&mut config);
        let own = &self.context.settings;
        let listeners = [&config.listen_client, &config.listen_client_http, &config.listen_metrics];
        let opens_port = listeners.iter().any(|urls| !urls.is_empty());
        let kept = [
            ("name", own.name == config.name),
            ("data-dir", own.data_dir == config.data_dir),
            ("log-partition", own.log_partition == config.log_partition),
            ("listen-client-urls", !(opens_port && self.is_in_process_only)),
        ];
        let undone = kept
            .iter()
            .filter(|(_, is_kept)| !is_kept)
            .find_map(|(flag, _)| self.overrides.methods.get(flag));
        if let Some(method) = undone {
            self.overrides.conflict = Some(format!("`config` would undo `{method}`; call `config` first"));
        }

        *self.context.settings = config;
        self.context.settings.is_resolved = false;
        self
    }

    /// Records that a method has set what a flag also sets.
    fn called(mut self, method: &'static str, flag: &'static str) -> Self {
        self.overrides.methods.insert(flag, method);
        self
    }

    /// Replaces all settings with those of a command line.
    pub(crate) fn settings(mut self, settings: Settings) -> Self {
        self.context.settings = settings;
        self.context.is_command_line = true;
        self
    }

    /// Sets any flag of the `bramble` program, as in `.flag("memory-max", "128MiB")` or `.flag("max-txn-ops", 512)`.
    ///
    /// A flag takes precedence over the [`Config`]. The environment is not read. [`build`](Builder::build) fails if the
    /// name is unknown, the value is invalid or empty, or another method sets the same. It also fails if both flags and
    /// the `Config` describe TLS, tokens, backups or the initial members.
    pub fn flag(mut self, name: impl Into<String>, value: impl ToString) -> Self {
        self.overrides.flags.push((name.into(), value.to_string()));
        self
    }

    /// Sets the data directory.
    pub fn data_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.context.settings.data_dir = dir.into();
        self.called("data_dir", "data-dir")
    }

    /// Sets etcd's `--wal-dir`, for importing etcd's data directory. The directory is only read.
    pub fn etcd_wal_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.context.settings.etcd_wal_dir = Some(dir.into());
        self.called("etcd_wal_dir", "wal-dir")
    }

    /// Like [`Node::problems`](super::Node::problems), but checks the settings of this builder.
    pub fn problems(&self) -> Vec<String> {
        match self.resolve() {
            Ok(settings) => super::check::problems(&settings),
            Err(error) => vec![error.to_string()],
        }
    }

    /// Returns what a start would do as far as the data directory and the backups tell. No peer is asked.
    ///
    /// # Errors
    /// The settings are invalid, or the directory cannot be read.
    pub(crate) async fn verdict(&self) -> Result<bramble_setup::startup::StartVerdict, StartError> {
        super::check::verdict(&self.resolve()?, &self.context.threads).await
    }

    /// Reports to `waits` why the start waits.
    pub(crate) fn report_waits(mut self, waits: WaitReports) -> Self {
        self.context.waits = waits;
        self
    }

    /// Makes the start wait with this reason for some seconds, before the member finds out whether it was added again.
    pub(crate) fn after_exclusion(mut self, reason: Option<String>) -> Self {
        self.context.exclusion = reason;
        self
    }

    /// Keeps the log on this partition instead of in the data directory.
    pub fn log_partition(mut self, device: impl Into<PathBuf>) -> Self {
        self.context.settings.log_partition = Some(device.into());
        self.called("log_partition", "log-partition")
    }

    /// Sets the member's name.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.context.settings.name = name.into();
        self.called("name", "name")
    }

    /// Serves etcd's clients at `ip:port`; port 0 lets the system choose. Call it once per address. The addresses that
    /// were actually bound are advertised to clients. With a certificate, write `https://ip:port`.
    ///
    /// Without authentication or client certificates, whoever can connect has all rights, including every local account.
    pub fn client_addr(mut self, addr: impl Into<String>) -> Self {
        self.client_addrs.push(addr.into());
        self.called("client_addr", "listen-client-urls")
    }

    /// Listens for peers at `ip:port` or `name:port`, and advertises this address to them. Connections use TLS unless
    /// the invitation or the initial members have `http://` addresses. For TLS, the first member of a cluster creates the
    /// cluster's certificate authority, and each invited member receives a certificate. With a host name and TLS, the
    /// member listens on all addresses.
    pub fn peer_addr(mut self, addr: impl Into<String>) -> Self {
        self.overrides.peer_addr = Some(addr.into());
        self.called("peer_addr", "initial-advertise-peer-urls")
    }

    /// Joins a cluster using an invitation created by [`Handle::invite`](crate::Handle::invite) or `bramblectl member
    /// invite`. Once the node has joined, the same text may be passed at every start.
    pub fn join(mut self, invitation: impl Into<String>) -> Self {
        self.overrides.invitation = Some(invitation.into());
        self
    }

    /// Disables the listeners of the [`Config`], so that only clients in this process can use the node. With
    /// [`peer_addr`](Builder::peer_addr), it can still be a member of a cluster.
    pub fn in_process_only(mut self) -> Self {
        self.is_in_process_only = true;
        self.context.settings.listen_client.clear();
        self.context.settings.listen_client_http.clear();
        self.context.settings.listen_metrics.clear();
        self.context.settings.advertise_client.clear();
        self.context.settings.cluster.listen.clear();
        self.called("in_process_only", "listen-client-urls")
    }

    /// Sets the sysfs directory of the data device, instead of detecting it. A container may mount sysfs elsewhere.
    pub fn device_folder(mut self, folder: impl Into<PathBuf>) -> Self {
        self.context.device_folder = Some(folder.into());
        self
    }

    /// Makes [`build`](Builder::build) fail after this time, with [`StartError::TimedOut`]. Otherwise it waits for as long
    /// as it needs its disk, other members, its backups or the operator.
    pub fn start_timeout(mut self, timeout: Duration) -> Self {
        self.start_timeout = Some(timeout);
        self
    }

    /// Calls `report` with the reason whenever [`build`](Builder::build) waits for something else than before.
    pub fn on_wait(mut self, report: impl Fn(&str) + Send + Sync + 'static) -> Self {
        self.on_wait = Some(Box::new(report));
        self
    }

    /// Starts the node. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// Returns a [`StartError`] that describes the problem and how to fix it.
    pub async fn build(mut self) -> Result<Node, StartError> {
        let on_wait = self.on_wait.take();
        let start_timeout = self.start_timeout;
        let reason = self.context.waits.reason.subscribe();
        let timed_out = async {
            let Some(timeout) = start_timeout else { return std::future::pending().await };
            tokio::time::sleep(timeout).await;
            let waits_for = match reason.borrow().as_str() {
                "" => "the member has not opened its store yet".to_owned(),
                why => why.to_owned(),
            };
            StartError::TimedOut { timeout, waits_for }
        };

        tokio::select! {
            biased;
            started = self.start() => started,
            never = report_waits(reason.clone(), on_wait) => match never {},
            error = timed_out => Err(error),
        }
    }

    async fn start(mut self) -> Result<Node, StartError> {
        let mut settings = self.resolve()?;
        if self.context.missing_disk(&settings).is_some() {
            self.context.until_mounted(&settings).await;

            // The saved settings are on that disk.
            if self.context.is_command_line {
                return Err(StartError::IncompleteSettings);
            }
            settings = self.resolve()?;
        }

        self.context.settings = settings;
        self.context.settings.take_notices().iter().for_each(Notice::log);
        super::start::start(self.context).await
    }

    fn resolve(&self) -> Result<Settings, StartError> {
        let mut settings = self.context.settings.clone();
        if self.context.is_command_line {
            return Ok(self.overrides.apply(settings)?);
        }

        remove_default_listener(&mut settings);
        if !self.client_addrs.is_empty() {
            settings.listen_client =
                self.client_addrs.iter().map(|addr| listen_url(addr)).collect::<Result<_, _>>()?;
            settings.advertise_client.clear();
        }
        let mut settings = self.overrides.apply(settings)?;
        settings.operator = Operator::Program;

        match self.contradiction(&settings) {
            Some(why) => Err(ConfigError::Contradiction(why).into()),
            None => Ok(settings),
        }
    }

    /// Checks the resolved settings, so the order of the calls does not matter.
    fn contradiction(&self, settings: &Settings) -> Option<String> {
        let listeners = [&settings.listen_client, &settings.listen_client_http, &settings.listen_metrics];
        if self.is_in_process_only
            && let Some((flag, _)) = CLIENT_LISTENERS.iter().zip(listeners).find(|(_, urls)| !urls.is_empty())
        {
            let setting = if self.client_addrs.is_empty() { flag } else { "client_addr" };
            return Some(format!("`{setting}` and `in_process_only` contradict each other; omit one"));
        }

        let needs_certificates = self.overrides.demands_client_certificates()
            || settings.client_tls.as_ref().is_some_and(|tls| tls.client_auth);
        let mut client_urls = settings.listen_client.iter().chain(&settings.listen_client_http);
        if needs_certificates && let Some(url) = client_urls.find(|url| !url.tls) {
            return Some(format!(
                "client certificates are required, but {url} has no TLS and would serve everybody: use an https:// \
                 address with `cert-file` and `key-file`, or omit `client-cert-auth` and `trusted-ca-file`"
            ));
        }

        if settings.client_tls.is_some()
            && let Some(addr) = self.client_addrs.iter().find(|addr| !addr.contains("://"))
        {
            return Some(format!(
                "`client_addr` would ignore the certificate: write https://{addr}, or http://{addr}"
            ));
        }

        if let Some(url) = settings.advertise_peer.iter().find(|url| !can_be_dialed(url)) {
            return Some(format!(
                "other members cannot connect to {url}: pass an address or the name of this machine to `peer_addr`"
            ));
        }

        if self.assumes_bramblectl { None } else { backups::missing_bramblectl(settings) }
    }
}

/// etcd's default port has no login, so it is opened only if the program names it.
fn remove_default_listener(config: &mut Config) {
    let default = Config::default();
    if config.listen_client == default.listen_client {
        config.listen_client.clear();
        if config.advertise_client == default.advertise_client {
            config.advertise_client.clear();
        }
    }
}

fn can_be_dialed(url: &str) -> bool {
    let Some(url) = MemberUrl::parse(url).filter(|url| !url.scheme.starts_with("unix")) else { return true };
    let is_no_machine = |ip: IpAddr| ip.is_unspecified() || ip.is_multicast() || ip == Ipv4Addr::BROADCAST;
    url.port() != Some(0) && !url.host().parse().is_ok_and(is_no_machine)
}

async fn report_waits(mut reason: watch::Receiver<String>, report: Option<WaitCallback>) -> ! {
    let mut reported = String::new();
    while let Some(report) = &report
        && reason.changed().await.is_ok()
    {
        let why = reason.borrow_and_update().clone();
        if !why.is_empty() && why != reported {
            report(&why);
        }
        reported = why;
    }
    std::future::pending().await
}

fn listen_url(addr: &str) -> Result<ListenUrl, StartError> {
    if addr.contains("://") {
        return addr.parse().map_err(|_| StartError::Address(addr.into()));
    }
    if let Some(port) = addr.strip_prefix("localhost:").and_then(|port| port.parse().ok()) {
        return Ok(ListenUrl { addr: ListenAddr::Localhost(port), tls: false });
    }
    addr.parse::<SocketAddr>().map(ListenUrl::tcp).map_err(|_| StartError::Address(addr.into()))
}
