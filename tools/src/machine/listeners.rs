//! The listeners of a service that serves Kubernetes on its socket.
use std::path::Path;

use bramble_core::members::RosterMember;
use bramble_setup::host::socket::{self, ENDPOINT};
use bramble_setup::layout;
use bramble_setup::service::{SETTINGS_FILE, ServiceSettings};

use super::systemd::systemctl;
use crate::cli::report::{CommandResult, Failure};
use crate::context::Context;
use crate::files::durable::Edit;
use crate::files::{account, saved_settings, unit};
use crate::kubernetes::microk8s;

const LISTENERS: &str = "ETCD_LISTEN_CLIENT_URLS=";
const ADVERTISED: &str = "ETCD_ADVERTISE_CLIENT_URLS=";
/// Where a member of a cluster from `bramble init` listens by default.
const TLS_LISTENER: &str = "https://0.0.0.0:2379";

const DROP_IN: &str = "\
# Written by `bramblectl migrate`.
[Unit]
StartLimitIntervalSec=0

[Service]
# The socket's directory. Anyone with access to it can read all Secrets.
RuntimeDirectory=bramble
RuntimeDirectoryMode=0700
# Kubernetes controllers exit if they cannot renew their leases for 10 s.
RestartSec=1s
";

/// Returns the change to the service's unit that gives the socket its directory, or takes it away.
pub(crate) fn socket_directory(is_wanted: bool) -> Result<Edit, Failure> {
    Edit::of(&unit::drop_in(unit::BRAMBLE, "kubernetes"), |_| is_wanted.then(|| DROP_IN.to_owned()))
}

/// Returns the lines of the settings that add the socket. A member with TLS keeps its listeners; any other gets no more.
pub(super) fn with_socket(service: &ServiceSettings) -> String {
    if !layout::has_settings(service.data_dir()) {
        return format!("{LISTENERS}{ENDPOINT}\n{ADVERTISED}{ENDPOINT}\n");
    }

    let own = service.value("listen-client-urls").or_else(|| saved_listeners(service.data_dir()));
    let is_url = |letter: char| letter.is_ascii_alphanumeric() || ":/.,-_[]".contains(letter);
    let own = own.filter(|urls| urls.chars().all(is_url)).unwrap_or_else(|| TLS_LISTENER.to_owned());
    let others: String = own.split(',').filter(|url| *url != ENDPOINT).flat_map(|url| [",", url]).collect();
    format!("{LISTENERS}{ENDPOINT}{others}\n")
}

fn saved_listeners(data_dir: &Path) -> Option<String> {
    saved_settings::flags(data_dir).ok()?["listen-client-urls"].as_str().map(str::to_owned)
}

/// Gives the service on a new card the directory for a socket that `own` has had. Returns the line that reports it.
pub(crate) fn restore_socket_directory(own: &RosterMember) -> Result<Option<String>, Failure> {
    let recorded = own.access.as_ref().and_then(|flags| flags.get("listen-client-urls"));
    if !recorded.into_iter().chain(&own.client_urls).any(|urls| socket::is_among(urls)) {
        return Ok(None);
    }

    let _root = account::as_root()?;
    let edit = socket_directory(true)?;
    if !edit.changes() {
        return Ok(None);
    }
    edit.apply()?;

    // Without a running systemd there is nothing to reload.
    let _ = systemctl(&["daemon-reload"]);
    Ok(Some(format!("Added {}, for the private socket.", edit.path.display())))
}

/// Lets a service that has only the socket listen with TLS too.
///
/// # Errors
/// The member has no certificates, or its listeners are set somewhere else.
pub(crate) fn add_tls_listener(context: Context) -> CommandResult {
    if !context.service()?.is_some_and(|service| layout::has_settings(service.data_dir())) {
        return Err(Failure::new("the service has no certificates: run `sudo bramble init --service`"));
    }
    Edit::of(Path::new(SETTINGS_FILE), |text| Some(with_tls_listener(text)))?.apply()?;

    // The settings that the program began with do not have this change.
    let changed = ServiceSettings::read()?;
    let is_socket =
        |flag| changed.as_ref().and_then(|service| service.value(flag)).as_deref() == Some(ENDPOINT);
    if is_socket("listen-client-urls") || is_socket("advertise-client-urls") {
        return Err(Failure::new(format!(
            "the service's client URLs are not set in {SETTINGS_FILE}, so this command cannot change them. \
             In the file that sets them, add {TLS_LISTENER} to the listeners, remove the advertised URL, \
             and repeat this command"
        )));
    }

    let distribution = if microk8s::path(microk8s::ARGUMENTS).exists() { "microk8s" } else { "k3s" };
    println!(
        "The member keeps its socket, and also listens on {TLS_LISTENER}. When the other boards have \
         joined, run `sudo bramblectl connect {distribution}`, first on this board."
    );
    Ok(None)
}

fn with_tls_listener(settings: &str) -> String {
    let sets_socket = |line: &str, variable| {
        let value = line.trim().strip_prefix(variable);
        value.is_some_and(|value| value.trim_matches(['"', '\'']) == ENDPOINT)
    };

    let mut text = String::new();
    for line in settings.split_inclusive('\n').filter(|line| !sets_socket(line, ADVERTISED)) {
        if sets_socket(line, LISTENERS) {
            text += &format!("{LISTENERS}{ENDPOINT},{TLS_LISTENER}\n");
        } else {
            text += line;
        }
    }
    text
}
