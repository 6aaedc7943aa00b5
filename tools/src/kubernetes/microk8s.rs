//! The files of MicroK8s, and the flags with which its API server chooses a datastore.
use std::path::{Path, PathBuf};

use bramble_setup::host::socket::ENDPOINT;

use crate::cli::report::Failure;
use crate::files::durable::{self, Edit};
use crate::k3s::config::CERTIFICATE_DIR;

pub(crate) const SNAP_DATA: &str = "/var/snap/microk8s/current";
pub(crate) const KUBELITE: &str = "microk8s.daemon-kubelite";
pub(crate) const KUBELITE_UNIT: &str = "snap.microk8s.daemon-kubelite";
pub(crate) const DQLITE: &str = "microk8s.daemon-k8s-dqlite";
pub(crate) const ARGUMENTS: &str = "args/kube-apiserver";
/// The file that stores the API server's previous datastore flags, for use by `--back`.
pub(crate) const EARLIER: &str = "args/etcd-servers.before-bramble";
/// If this file exists, dqlite's service exits immediately.
pub(crate) const NO_DQLITE: &str = "var/lock/no-k8s-dqlite";
pub(crate) const DQLITE_DIR: &str = "var/kubernetes/backend";
pub(crate) const MANUAL: &str = "microk8s.md in Bramble's manual";
pub(crate) const CONNECT: &str = "sudo bramblectl connect microk8s";
/// A join without `--worker` copies the API server's flags to a board that has no member, so its API server fails.
pub(crate) const ON_NODES: &str = "Join further nodes with `microk8s join … --worker`, and remove them with `microk8s kubectl \
     delete node NAME`. `microk8s remove-node` and `microk8s dbctl` no longer work, because they need dqlite.";

const SNAP_MANIFEST: &str = "/snap/microk8s/current/meta/snap.yaml";
const STRICT_CERTIFICATE_DIR: &str = "/var/snap/microk8s/common/bramble";
const DATASTORE_FLAGS: [&str; 4] = ["--etcd-servers", "--etcd-cafile", "--etcd-certfile", "--etcd-keyfile"];
/// The argument files of the components that use leader election.
const ELECTING: [&str; 2] = ["args/kube-controller-manager", "args/kube-scheduler"];
const NO_ELECTIONS: &str =
    "# A single node needs no leader elections, and they double the writes.\n--leader-elect=false\n";

pub(crate) fn path(name: &str) -> PathBuf {
    Path::new(SNAP_DATA).join(name)
}

/// Returns the text of a file, which is empty if that is missing.
pub(crate) fn text(name: &str) -> Result<String, Failure> {
    Ok(durable::read(&path(name))?.unwrap_or_default())
}

pub(crate) fn is_worker() -> bool {
    path("var/lock/clustered.lock").exists()
}

pub(crate) fn is_strictly_confined() -> bool {
    let manifest = std::fs::read_to_string(SNAP_MANIFEST).unwrap_or_default();
    manifest.lines().any(|line| line.trim_end() == "confinement: strict")
}

/// A strict snap can read only its own directories.
pub(crate) fn certificate_dir() -> &'static str {
    if is_strictly_confined() { STRICT_CERTIFICATE_DIR } else { CERTIFICATE_DIR }
}

/// Replaces the snap's variables in its arguments.
pub(super) fn expand(text: &str) -> String {
    let mut text = text.to_owned();
    for (name, value) in [("SNAP_DATA", SNAP_DATA), ("SNAP_COMMON", "/var/snap/microk8s/common")] {
        text = text.replace(&format!("${{{name}}}"), value).replace(&format!("${name}"), value);
    }
    text
}

pub(crate) fn endpoint(arguments: &str) -> Option<String> {
    datastore_flag(arguments, "etcd-servers")
}

pub(crate) fn is_dqlite(endpoint: &str) -> bool {
    endpoint.contains("/kine.sock")
}

pub(crate) fn uses_bramble(arguments: &str) -> bool {
    let authority = datastore_flag(arguments, "etcd-cafile").unwrap_or_default();
    endpoint(arguments).as_deref() == Some(ENDPOINT) || Path::new(&authority).starts_with(certificate_dir())
}

fn datastore_flag(arguments: &str, name: &str) -> Option<String> {
    let lines = datastore_lines(arguments);
    let words = shlex::split(&lines).unwrap_or_else(|| lines.split_whitespace().map(str::to_owned).collect());
    bramble_setup::systemd::flag(&words, name).map(expand)
}

fn is_datastore_line(line: &str) -> bool {
    line.trim_start().split(['=', ' ']).next().is_some_and(|flag| DATASTORE_FLAGS.contains(&flag))
}

pub(crate) fn datastore_lines(arguments: &str) -> String {
    arguments.lines().filter(|line| is_datastore_line(line)).flat_map(|line| [line, "\n"]).collect()
}

/// Puts `new` in the place of the lines that choose the datastore.
pub(crate) fn with_datastore_lines(arguments: &str, new: &str) -> String {
    let mut new = Some(new);
    let lines = arguments.split_inclusive('\n');
    lines.filter_map(|line| if is_datastore_line(line) { new.take() } else { Some(line) }).collect()
}

pub(crate) fn socket_line() -> String {
    format!("--etcd-servers={ENDPOINT}\n")
}

/// Each flag has a line of its own, because MicroK8s's tools read one from each line.
pub(crate) fn tls_lines(endpoints: &[String]) -> Result<String, Failure> {
    // Root's shell evaluates the file, and the member's account has chosen the endpoints.
    let is_url =
        |url: &str| url.chars().all(|letter| letter.is_ascii_alphanumeric() || ":/.-_[]%".contains(letter));
    if let Some(odd) = endpoints.iter().find(|url| !is_url(url)) {
        return Err(Failure::new(format!(
            "the member reports the endpoint {odd:?}, which is not a valid URL, so the API server's endpoints were not changed. \
             Restart the member, and repeat this command"
        )));
    }

    let dir = certificate_dir();
    Ok(format!(
        "--etcd-servers={}\n--etcd-cafile={dir}/ca.crt\n--etcd-certfile={dir}/client.crt\n--etcd-keyfile={dir}/client.key\n",
        endpoints.join(",")
    ))
}

/// Returns the edits that turn the leader elections off, or leave them to the owner's settings again.
pub(crate) fn election_edits(are_off: bool) -> Result<Vec<Edit>, Failure> {
    let change = |text: &str| {
        Some(if are_off { durable::with_block(text, NO_ELECTIONS) } else { durable::without_block(text) })
    };
    ELECTING.into_iter().map(path).filter(|file| file.exists()).map(|file| Edit::of(&file, change)).collect()
}
