//! A member's connection to its witness.
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use tokio::net::{TcpStream, lookup_host};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::identity::{NAME, client_config};
use crate::protocol::{self, Denial, Reply, Request};
use crate::protocol::{FullReply, Readiness};
use crate::token::Pin;

/// The delay between the connection attempts to two addresses.
const STAGGER: Duration = Duration::from_millis(250);

/// Why a request to the witness failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WitnessError {
    /// There was no response. The request may have been executed.
    #[error("{0}")]
    Unreachable(String),
    /// Another witness answers at the address, or the witness has lost its data directory.
    #[error(
        "it presents another certificate: its data directory was lost, or another machine has its address"
    )]
    OtherCertificate,
    /// The witness does not serve the request.
    #[error(transparent)]
    Denied(#[from] Denial),
}

impl WitnessError {
    /// Returns whether the witness probably has to be added to the cluster again.
    pub fn is_lost(&self) -> bool {
        matches!(self, WitnessError::OtherCertificate)
            || matches!(self, WitnessError::Denied(denial) if denial.is_permanent())
    }
}

impl From<io::Error> for WitnessError {
    fn from(error: io::Error) -> WitnessError {
        match error.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(rustls::Error::InvalidCertificate(_)) => WitnessError::OtherCertificate,
            _ => WitnessError::Unreachable(error.to_string()),
        }
    }
}

/// Sends requests to a witness. It keeps one connection open, so that a vote takes one round trip.
#[derive(Default)]
pub struct WitnessDialer(Mutex<Option<LastContact>>);

struct LastContact {
    address: String,
    pin: Pin,
    /// Tried before the name is resolved, because the name server may run on the member that has failed.
    remote: SocketAddr,
    idle: Option<TlsStream<TcpStream>>,
    readiness: Readiness,
}

impl WitnessDialer {
    /// Sends a request to the witness with this address (`HOST:PORT`) and certificate. May send it twice.
    ///
    /// # Errors
    /// [`WitnessError`].
    pub async fn ask(
        &self,
        address: &str,
        pin: Pin,
        request: Request,
        within: Duration,
    ) -> Result<Reply, WitnessError> {
        let (remote, idle) = match &mut *self.0.lock() {
            Some(last) if last.address == address && last.pin == pin => (Some(last.remote), last.idle.take()),
            _ => (None, None),
        };
        let asked = async {
            // The witness may have restarted since the connection was last used.
            if let Some(stream) = idle
                && let Ok(answered) = exchange(stream, request).await
            {
                return Ok(answered);
            }
            exchange(connect(address, pin, remote).await?, request).await
        };

        let silent = |_| WitnessError::Unreachable(format!("no answer within {within:?}"));
        let (stream, response) = timeout(within, asked).await.map_err(silent)??;
        if let Ok(remote) = stream.get_ref().0.peer_addr() {
            let readiness = response.map(|full| full.readiness).unwrap_or_default();
            let idle = response.is_ok().then_some(stream);
            *self.0.lock() = Some(LastContact { address: address.to_owned(), pin, remote, idle, readiness });
        }
        Ok(response?.reply)
    }

    /// Returns what the witness said about its disk in its last reply.
    pub fn readiness(&self) -> Readiness {
        self.0.lock().as_ref().map(|last| last.readiness).unwrap_or_default()
    }
}

async fn exchange(
    mut stream: TlsStream<TcpStream>,
    request: Request,
) -> Result<(TlsStream<TcpStream>, Result<FullReply, Denial>), WitnessError> {
    protocol::send(&mut stream, &request).await?;
    let response = protocol::receive(&mut stream).await?.unwrap_or(Err(Denial::Unsupported));
    Ok((stream, response))
}

/// Connects to the last known IP address and to those that the name resolves to, and returns the first connection.
async fn connect(
    address: &str,
    pin: Pin,
    known: Option<SocketAddr>,
) -> Result<TlsStream<TcpStream>, WitnessError> {
    let config = client_config(pin).map_err(|error| WitnessError::Unreachable(error.to_string()))?;
    let tls = TlsConnector::from(Arc::new(config));
    let mut attempts = JoinSet::new();
    let open = |remote: SocketAddr, delay| {
        let tls = tls.clone();
        async move {
            sleep(delay).await;
            let socket = TcpStream::connect(remote).await?;
            socket.set_nodelay(true)?;
            tls.connect(ServerName::try_from(NAME).map_err(io::Error::other)?, socket).await
        }
    };

    if let Some(remote) = known {
        attempts.spawn(open(remote, Duration::ZERO));
    }

    let mut lookup = std::pin::pin!(lookup_host(address));
    let mut is_resolving = true;
    let mut error = WitnessError::Unreachable(format!("{address} has no IP address"));
    loop {
        tokio::select! {
            found = &mut lookup, if is_resolving => {
                is_resolving = false;
                match found {
                    Ok(found) => for remote in found.filter(|remote| Some(*remote) != known) {
                        attempts.spawn(open(remote, STAGGER * attempts.len() as u32));
                    },
                    Err(failed) => error = failed.into(),
                }
            }
            Some(Ok(opened)) = attempts.join_next() => match opened {
                Ok(stream) => return Ok(stream),
                Err(failed) if error != WitnessError::OtherCertificate => error = failed.into(),
                Err(_) => {}
            },
            else => return Err(error),
        }
    }
}
