//! Connects to a full member on this machine: see [`bramble_setup::administrator`].
use std::io;
use std::net::SocketAddr;

use bramble_setup::administrator::SOURCE_PORTS;
use tokio::net::{TcpSocket, TcpStream};

/// Returns the address of the member if `socket` leads to this machine.
pub(super) fn local_member(socket: &TcpStream) -> Option<SocketAddr> {
    let member = socket.peer_addr().ok()?;
    let is_local = member.ip().is_loopback() || member.ip() == socket.local_addr().ok()?.ip();
    is_local.then_some(member)
}

/// Connects from the first of the administrator's ports that is free.
pub(super) async fn connect(member: SocketAddr) -> Option<TcpStream> {
    for port in SOURCE_PORTS {
        if let Ok(socket) = connect_from(port, member).await {
            return Some(socket);
        }
    }
    None
}

async fn connect_from(port: u16, member: SocketAddr) -> io::Result<TcpStream> {
    let socket = if member.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    // The port of an earlier command stays in TIME_WAIT for a minute.
    socket.set_reuseaddr(true)?;
    socket.set_nodelay(true)?;

    let mut source = member;
    source.set_port(port);
    socket.bind(source)?;
    socket.connect(member).await
}
