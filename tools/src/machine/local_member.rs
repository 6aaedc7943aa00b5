//! Finds the endpoint and credentials of the local member when the command line specifies none.
use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bramble_core::shell;
use bramble_machine::addresses;
use bramble_setup::host::socket;
use bramble_setup::host::waiting::WaitingMember;
use bramble_setup::layout::{self, ProgramName};

use super::image;
use super::running_member::RunningMember;
use crate::client::Connection;
use crate::context::Context;
use crate::files::account::{self, read_found};

const DEFAULT_PORT: u16 = 2379;
/// Where kubeadm keeps etcd's CA, and the client certificate that it issues for use on the node.
const KUBEADM_DIR: &str = "/etc/kubernetes/pki/etcd";
const KUBEADM_CA: &str = "ca.crt";
const KUBEADM_CERT: &str = "healthcheck-client.crt";
const KUBEADM_KEY: &str = "healthcheck-client.key";
const KUBEADM_ENDPOINT: &str = "https://127.0.0.1:2379";
/// The timeout for probing which protocol the default endpoint speaks.
const PROBE_WITHIN: Duration = Duration::from_secs(1);

/// The local member requires credentials that the current user has no permission to read.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "permission denied for {}, which is needed to connect to the local member: run the command with sudo, or pass \
     --endpoints, --cacert, --cert and --key",
    .0.display()
)]
pub(crate) struct NeedsSudo(PathBuf);

/// A local member, as detected from a data directory, the socket path or kubeadm's certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
enum LocalMember {
    /// A member of a cluster that was created with `bramble init`.
    Secure {
        dir: PathBuf,
        endpoint: String,
        is_running: bool,
    },
    Socket,
    /// A data directory that the current user has no permission to read. It may hold any kind of member, or none.
    ClosedDirectory(PathBuf),
    ClosedSocket,
    /// The etcd of a control plane node, or Bramble in its place.
    Kubeadm,
    ClosedKubeadm,
}

/// The kind of server listening on the default endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DefaultEndpoint {
    Plaintext,
    Tls,
    Nothing,
}

/// Sets the endpoint and credentials of the local member. Leaves `connection` unchanged if TLS flags are set or the
/// default endpoint is correct. The caller must check that no endpoints were given.
///
/// # Errors
/// [`NeedsSudo`].
pub(crate) fn complete(connection: &mut Connection, context: Context) -> Result<(), NeedsSudo> {
    if has_tls_flags(connection) {
        return Ok(());
    }

    match choose(&find_all(context), probe)? {
        Some(LocalMember::Secure { dir, endpoint, .. }) => {
            connection.endpoints = vec![endpoint.clone()];
            connection.cacert = Some(dir.join(layout::CA));
            connection.cert = Some(dir.join(layout::ADMIN));
            connection.key = Some(dir.join(layout::ADMIN));
        }
        Some(LocalMember::Socket) => connection.endpoints = vec![socket::ENDPOINT.to_owned()],
        Some(LocalMember::Kubeadm) => {
            eprintln!("Using kubeadm's certificates in {KUBEADM_DIR} to connect to {KUBEADM_ENDPOINT}");
            let dir = Path::new(KUBEADM_DIR);
            connection.endpoints = vec![KUBEADM_ENDPOINT.to_owned()];
            connection.cacert = Some(dir.join(KUBEADM_CA));
            connection.cert = Some(dir.join(KUBEADM_CERT));
            connection.key = Some(dir.join(KUBEADM_KEY));
        }
        _ => {
            if let Some(url) = listener_of_service(context)
                && probe() == DefaultEndpoint::Nothing
            {
                connection.endpoints = vec![url];
            }
        }
    }
    Ok(())
}

/// Points a command on the backups or the settings to the member in `ETCD_DATA_DIR`, if that has a port of its own. The command
/// takes that member's settings, so it must not get the data of another server.
pub(crate) fn follow_named_dir(connection: &mut Connection) {
    let member =
        named_dir().filter(|_| !has_tls_flags(connection)).and_then(|dir| RunningMember::in_dir(&dir));
    if let Some(endpoint) = member.and_then(|member| member.settings.other_endpoint) {
        connection.endpoints = vec![endpoint];
    }
}

/// Returns whether a command has credentials, or a member that needs none.
pub(super) fn is_within_reach(connection: &Connection, context: Context) -> bool {
    has_tls_flags(connection) || !find_all(context).is_empty() || probe() == DefaultEndpoint::Plaintext
}

/// Returns whether any server has etcd's port. A member that is started beside it would take that port at its next restart.
pub(super) fn is_default_port_taken() -> bool {
    const LISTENS: &str = "0A";
    let port = format!(":{DEFAULT_PORT:04X}");

    let tables =
        ["/proc/net/tcp", "/proc/net/tcp6"].map(|table| fs::read_to_string(table).unwrap_or_default());
    tables.concat().lines().any(|line| {
        matches!(Vec::from_iter(line.split_whitespace())[..], [_, own, _, LISTENS, ..] if own.ends_with(&port))
    })
}

pub(super) fn has_tls_flags(connection: &Connection) -> bool {
    let Connection { cacert, cert, insecure_transport, insecure_skip_tls_verify, .. } = connection;
    cacert.is_some() || cert.is_some() || !insecure_transport || *insecure_skip_tls_verify
}

fn find_all(context: Context) -> Vec<LocalMember> {
    // If a member runs in the directory that the owner has named, no other directory is meant.
    let dirs: Vec<PathBuf> = match named_dir() {
        Some(dir) if is_seen_running(&dir) => vec![dir],
        _ => data_dirs(context).collect(),
    };
    dirs.into_iter().filter_map(in_directory).chain(at_socket(context)).chain(of_kubeadm(context)).collect()
}

/// Returns a client URL without TLS at which the service listens, other than the loopback's.
fn listener_of_service(context: Context) -> Option<String> {
    let urls = context.installation().settings().ok()??.value("listen-client-urls")?;
    let is_on_network = |url: &str| addresses::of_url(url).into_iter().flatten().any(addresses::is_usable);
    let mut plain = urls.split(',').map(str::trim).filter(|url| url.starts_with("http://"));
    plain.find(|url| is_on_network(url)).map(str::to_owned)
}

/// Returns the local member if it waits instead of serving, and its data directory.
pub(crate) async fn waiting(context: Context) -> Option<(PathBuf, WaitingMember)> {
    for dir in data_dirs(context) {
        if let Some(member) = WaitingMember::of(&dir).await {
            return Some((dir, member));
        }
        if is_running(&dir) {
            break;
        }
    }
    None
}

/// Returns the data directory that the environment or the service names, unless a member runs there or in another one.
pub(crate) fn configured_dir(context: Context) -> Option<PathBuf> {
    if data_dirs(context).any(|dir| is_running(&dir)) {
        return None;
    }
    named_dir().or_else(|| context.installation().data_dir().map(Path::to_owned))
}

pub(crate) fn named_dir() -> Option<PathBuf> {
    std::env::var_os("ETCD_DATA_DIR").filter(|dir| !dir.is_empty()).map(PathBuf::from)
}

/// Returns where a member on this machine may have its data.
pub(crate) fn data_dirs(context: Context) -> impl Iterator<Item = PathBuf> {
    let named = named_dir();
    let mut here = layout::in_working_directory();
    let default_dir = ProgramName::Bramble.default_dir("default");
    if !here.contains(&default_dir) {
        here.push(default_dir);
    }

    let (own, foreign): (Vec<_>, Vec<_>) = here.into_iter().partition(|dir| layout::may_be_found(dir));
    if let Some(dir) = foreign.iter().find(|dir| named.is_none() && layout::has_settings(dir)) {
        let variable = shell::command("ETCD_DATA_DIR={}", &[dir]);
        context.foreign_dir_note().call_once(|| {
            eprintln!(
                "Note: {dir:?} belongs to another account, so root does not use it unasked. To use it, set \
                 {variable}"
            )
        });
    }
    named
        .into_iter()
        .chain(image::data_dirs())
        .chain(own)
        .chain(context.installation().data_dir().map(Path::to_owned))
}

/// Returns the member to connect to, or `None` to use the default endpoint. `probe` is called only if necessary,
/// because a TLS server logs each probe as a rejected connection.
fn choose(
    found: &[LocalMember],
    probe: impl FnOnce() -> DefaultEndpoint,
) -> Result<Option<&LocalMember>, NeedsSudo> {
    let running = found.iter().find(|member| matches!(member, LocalMember::Secure { is_running: true, .. }));
    if running.is_some() || found.is_empty() {
        return Ok(running);
    }

    let default = probe();
    if default == DefaultEndpoint::Plaintext {
        return Ok(None);
    }
    if let Some(socket) = found.iter().find(|member| **member == LocalMember::Socket) {
        return Ok(Some(socket));
    }

    // A member in a container may be running even though its PID is not visible to this process.
    let readable = found.iter().find(|member| matches!(member, LocalMember::Secure { .. }));
    let readable = readable.or_else(|| found.iter().find(|member| **member == LocalMember::Kubeadm));
    let closed = found.iter().find_map(|member| match member {
        LocalMember::ClosedDirectory(dir) if default == DefaultEndpoint::Tls => Some(dir.clone()),
        LocalMember::ClosedSocket => Some(socket::PATH.into()),
        LocalMember::ClosedKubeadm => Some(Path::new(KUBEADM_DIR).join(KUBEADM_KEY)),
        _ => None,
    });
    closed.filter(|_| readable.is_none()).map_or(Ok(readable), |path| Err(NeedsSudo(path)))
}

fn in_directory(dir: PathBuf) -> Option<LocalMember> {
    // The connection reads these files later, with the rights of root.
    let is_denied =
        |name| read_found(&dir.join(name)).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied);
    match read_found(&dir.join(layout::ENDPOINT)) {
        Ok(_) if [layout::CA, layout::ADMIN].into_iter().any(is_denied) => {
            Some(LocalMember::ClosedDirectory(dir))
        }
        Ok(endpoint) => Some(LocalMember::Secure { is_running: is_running(&dir), dir, endpoint }),
        // `exists` returns false if the working directory itself is inaccessible.
        Err(error) => (error.kind() == ErrorKind::PermissionDenied && dir.exists())
            .then_some(LocalMember::ClosedDirectory(dir)),
    }
}

/// Returns whether the member is running. Does not try to acquire the data directory lock, because that could prevent
/// the member from starting.
pub(crate) fn is_running(dir: &Path) -> bool {
    recorded_process(dir).is_some_and(|process| process.exists())
}

/// Like [`is_running`], but does not count another process that has the recorded ID, as happens after a reboot. The ID of a
/// member in a container means nothing outside of it, so that member is not seen from the host.
pub(crate) fn is_seen_running(dir: &Path) -> bool {
    let Some(process) = recorded_process(dir) else { return false };

    // Only root may look at the files of another account's process. A file that cannot be seen may be the lock.
    let _root = account::as_root();
    let may_be_lock = |file: fs::DirEntry| match fs::read_link(file.path()) {
        Ok(path) => path.ends_with("LOCK"),
        Err(error) => error.kind() == ErrorKind::PermissionDenied,
    };
    match fs::read_dir(process.join("fd")) {
        Ok(files) => files.flatten().any(may_be_lock),
        Err(error) => error.kind() == ErrorKind::PermissionDenied,
    }
}

/// Returns the directory in `/proc` of the process that has locked the data directory last.
fn recorded_process(dir: &Path) -> Option<PathBuf> {
    let holder = read_found(&dir.join("LOCK")).ok()?;
    let pid: u32 = holder.trim().strip_prefix("pid ")?.parse().ok()?;
    Some(PathBuf::from(format!("/proc/{pid}")))
}

fn at_socket(context: Context) -> Option<LocalMember> {
    if context.installation().is_ignored() {
        return None;
    }

    match fs::metadata(socket::PATH) {
        Ok(_) => Some(LocalMember::Socket),
        Err(error) => (error.kind() == ErrorKind::PermissionDenied).then_some(LocalMember::ClosedSocket),
    }
}

fn of_kubeadm(context: Context) -> Option<LocalMember> {
    let dir = Path::new(KUBEADM_DIR);
    if context.installation().is_ignored() || !dir.join(KUBEADM_KEY).exists() {
        return None;
    }

    match [KUBEADM_CA, KUBEADM_CERT, KUBEADM_KEY]
        .into_iter()
        .try_for_each(|name| read_found(&dir.join(name)).map(drop))
    {
        Ok(()) => Some(LocalMember::Kubeadm),
        Err(error) => (error.kind() == ErrorKind::PermissionDenied).then_some(LocalMember::ClosedKubeadm),
    }
}

fn probe() -> DefaultEndpoint {
    let first_byte = || {
        let mut stream =
            TcpStream::connect_timeout(&(Ipv4Addr::LOCALHOST, DEFAULT_PORT).into(), PROBE_WITHIN)?;
        stream.set_read_timeout(Some(PROBE_WITHIN))?;
        stream.write_all(b"GET /version HTTP/1.0\r\n\r\n")?;
        let mut first = [0];
        stream.read_exact(&mut first).map(|()| first)
    };

    match first_byte() {
        Ok([b'H']) => DefaultEndpoint::Plaintext,
        Ok(_) => DefaultEndpoint::Tls,
        Err(_) => DefaultEndpoint::Nothing,
    }
}

#[cfg(test)]
mod tests {
    use super::DefaultEndpoint::{Nothing, Plaintext, Tls};
    use super::LocalMember::{ClosedDirectory, ClosedSocket, Kubeadm, Socket};
    use super::*;

    #[test]
    fn a_running_member_comes_first_and_a_plain_one_needs_no_sudo() {
        let secure = |is_running| LocalMember::Secure { dir: "a".into(), endpoint: "e".into(), is_running };
        let closed = || ClosedDirectory("b".into());
        let cases = [
            (vec![], Tls, Ok(None)),
            (vec![secure(false), secure(true)], Plaintext, Ok(Some(secure(true)))),
            (vec![secure(false)], Plaintext, Ok(None)),
            (vec![secure(false), closed()], Tls, Ok(Some(secure(false)))),
            (vec![secure(false), Socket], Nothing, Ok(Some(Socket))),
            (vec![Kubeadm], Nothing, Ok(Some(Kubeadm))),
            (vec![Kubeadm], Plaintext, Ok(None)),
            (vec![secure(false), Kubeadm], Tls, Ok(Some(secure(false)))),
            (vec![Socket, Kubeadm], Tls, Ok(Some(Socket))),
            (vec![closed()], Plaintext, Ok(None)),
            (vec![closed()], Nothing, Ok(None)),
            (vec![closed()], Tls, Err(NeedsSudo("b".into()))),
            (vec![closed(), ClosedSocket], Nothing, Err(NeedsSudo(socket::PATH.into()))),
        ];

        for (found, default, expected) in cases {
            assert_eq!(
                choose(&found, || default).map(|member| member.cloned()),
                expected,
                "{found:?} {default:?}"
            );
        }
    }
}
