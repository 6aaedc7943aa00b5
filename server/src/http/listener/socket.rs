//! Opens listening sockets from listen URLs.
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};

use crate::config::{ListenAddr, ListenUrl};

/// Length of the accept queue.
const BACKLOG: i32 = 1024;

/// A listening socket. Dropping a unix socket removes its file.
pub(super) enum Socket {
    /// TCP.
    Tcp(TcpListener),
    /// A unix socket and its socket file.
    Unix(UnixListener, SocketFile),
}

impl Socket {
    /// Duplicates the socket handle. Dropping the duplicate neither closes the socket nor removes its file.
    pub(super) fn share(&self) -> io::Result<Socket> {
        Ok(match self {
            Socket::Tcp(listener) => Socket::Tcp(listener.try_clone()?),
            Socket::Unix(listener, _) => Socket::Unix(listener.try_clone()?, SocketFile(None)),
        })
    }
}

/// The file of a unix socket. Dropping it removes the file.
pub(crate) struct SocketFile(Option<PathBuf>);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // Another process may have removed the file already.
        let _ = self.0.as_ref().map(std::fs::remove_file);
    }
}

/// Opens the sockets for a URL: `localhost` and the wildcard address need one socket per address family. An address in
/// `absent` is bound even though it is not assigned to this machine; the socket starts working once the address is
/// assigned.
///
/// # Errors
/// Fails if an address is in use or not permitted.
pub(super) fn open(url: &ListenUrl, reuse_port: bool, absent: &[IpAddr]) -> io::Result<Vec<Socket>> {
    match &url.addr {
        // As in Go, where `0.0.0.0` and `[::]` both stand for all addresses of both families.
        ListenAddr::Tcp(addr) if addr.ip().is_unspecified() => {
            open_both(Ipv4Addr::UNSPECIFIED, Ipv6Addr::UNSPECIFIED, addr.port(), reuse_port)
        }
        ListenAddr::Tcp(addr) => Ok(vec![Socket::Tcp(open_tcp(*addr, reuse_port, absent)?)]),
        // Clients may resolve `localhost` to either family.
        ListenAddr::Localhost(port) => open_both(Ipv4Addr::LOCALHOST, Ipv6Addr::LOCALHOST, *port, reuse_port),
        ListenAddr::Unix(path) => Ok(vec![open_unix(path)?]),
    }
}

/// Binds an IPv4 and an IPv6 address to the same port. On a machine without IPv6, binds only the IPv4 address.
fn open_both(v4: Ipv4Addr, v6: Ipv6Addr, port: u16, reuse_port: bool) -> io::Result<Vec<Socket>> {
    let v4 = open_tcp((v4, port).into(), reuse_port, &[])?;
    let chosen = v4.local_addr()?.port();
    match open_tcp((v6, chosen).into(), reuse_port, &[]) {
        Ok(v6) => Ok(vec![Socket::Tcp(v4), Socket::Tcp(v6)]),
        Err(error) if error.kind() == io::ErrorKind::AddrInUse && port != 0 => Err(error),
        Err(_) => Ok(vec![Socket::Tcp(v4)]),
    }
}

/// Accepted connections inherit the listener's options.
pub(super) fn open_tcp(addr: SocketAddr, reuse_port: bool, absent: &[IpAddr]) -> io::Result<TcpListener> {
    let family = if addr.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(family, SocketType::STREAM, flags, None)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    if reuse_port {
        sockopt::set_socket_reuseport(&socket, true)?;
    }
    if absent.contains(&addr.ip()) {
        // Linux applies this option to IPv6 sockets, too.
        sockopt::set_ip_freebind(&socket, true)?;
    }

    if addr.is_ipv6() {
        // IPv4 clients use a separate listener, so their addresses are not reported as IPv4-mapped.
        sockopt::set_ipv6_v6only(&socket, true)?;
    }

    // TCP keepalive detects a dead client after a minute instead of the default two hours.
    sockopt::set_socket_keepalive(&socket, true)?;
    sockopt::set_tcp_keepidle(&socket, std::time::Duration::from_secs(30))?;
    sockopt::set_tcp_keepintvl(&socket, std::time::Duration::from_secs(10))?;
    sockopt::set_tcp_keepcnt(&socket, 3)?;
    rustix::net::bind(&socket, &addr)?;
    rustix::net::listen(&socket, BACKLOG)?;
    Ok(TcpListener::from(socket))
}

/// Opens a unix socket. A stale socket file left by a crashed process is removed first. A socket file on which another
/// process is listening is left in place.
fn open_unix(path: &Path) -> io::Result<Socket> {
    if let Ok(metadata) = std::fs::symlink_metadata(path) {
        if !metadata.file_type().is_socket() {
            return Err(io::Error::other("the file exists and is not a socket"));
        }
        if UnixStream::connect(path).is_ok() {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        std::fs::remove_file(path)?;
    }

    let listener = UnixListener::bind(path)?;
    listener.set_nonblocking(true)?;
    Ok(Socket::Unix(listener, SocketFile(Some(path.to_owned()))))
}
