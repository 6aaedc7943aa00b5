//! A client's socket, TCP or unix, on its way from the accept loop to a worker.
use std::io;

use rustix::net::RecvFlags;
use tokio::io::{AsyncRead, AsyncWrite, Interest};
use tokio::net::{TcpStream, UnixStream};

/// A connection of any kind, with or without TLS. With one type for all of them, hyper and h2 are compiled only once.
pub(super) type BoxedStream = Box<dyn ByteStream>;

pub(super) trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for S {}

/// A socket that belongs to no runtime yet.
pub(super) enum AcceptedSocket {
    Tcp(std::net::TcpStream),
    Unix(std::os::unix::net::UnixStream),
}

impl AcceptedSocket {
    /// Returns whether the client is on this machine. One that dials an address of the machine comes from that address.
    pub(super) fn is_local(&self) -> bool {
        let AcceptedSocket::Tcp(stream) = self else { return true };
        let (Ok(remote), Ok(own)) = (stream.peer_addr(), stream.local_addr()) else { return false };
        remote.ip() == own.ip() || remote.ip().to_canonical().is_loopback()
    }

    /// Registers the socket with the current runtime.
    pub(super) fn register(self) -> io::Result<ClientSocket> {
        match self {
            AcceptedSocket::Tcp(socket) => TcpStream::from_std(socket).map(ClientSocket::Tcp),
            AcceptedSocket::Unix(socket) => UnixStream::from_std(socket).map(ClientSocket::Unix),
        }
    }
}

/// A socket in the runtime of its worker.
pub(super) enum ClientSocket {
    Tcp(TcpStream),
    Unix(UnixStream),
}

impl ClientSocket {
    /// Waits for data, and copies it without consuming it from the socket.
    pub(super) async fn peek(&self, bytes: &mut [u8]) -> io::Result<usize> {
        match self {
            ClientSocket::Tcp(socket) => socket.peek(bytes).await,
            ClientSocket::Unix(socket) => {
                let peek = || Ok(rustix::net::recv(socket, &mut *bytes, RecvFlags::PEEK)?.0);
                socket.async_io(Interest::READABLE, peek).await
            }
        }
    }

    pub(super) fn boxed(self) -> BoxedStream {
        match self {
            ClientSocket::Tcp(socket) => Box::new(socket),
            ClientSocket::Unix(socket) => Box::new(socket),
        }
    }
}
