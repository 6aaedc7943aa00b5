//! Opens a connection to one member: socket, TLS handshake and HTTP/2 preface, all within a deadline.
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::maybe_done;
use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::ServerName;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint};
use tower::ServiceExt;

use super::administrator;
use super::cause::{Cause, Validity};
use super::preface::{self, FirstBytes, Greeted, Socket};

/// Where a member listens.
#[derive(Clone)]
pub(super) enum MemberAddress {
    Tcp(Uri),
    Unix(PathBuf),
}

/// The TLS settings for one endpoint.
#[derive(Clone)]
pub(super) struct Tls {
    connector: TlsConnector,
    name: ServerName<'static>,
    /// The validity period of the client certificate, if there is one.
    own: Option<Validity>,
}

impl Tls {
    pub(super) fn new(
        name: ServerName<'static>,
        verifier: Arc<dyn ServerCertVerifier>,
        identity: Option<CertifiedKey>,
    ) -> Tls {
        let own = identity.as_ref().and_then(|identity| Validity::of(&identity.cert));
        let builder = ClientConfig::builder_with_provider(Arc::new(bramble_tls::provider()))
            .with_safe_default_protocol_versions()
            .expect("the provider has cipher suites for TLS 1.2 and 1.3")
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let mut config = match identity {
            Some(identity) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))),
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        Tls { connector: Arc::new(config).into(), name, own }
    }

    async fn greet(&self, socket: Box<dyn Socket>) -> Result<Greeted, Cause> {
        let shaken = self.connector.connect(self.name.clone(), socket).await;
        let socket = shaken.map_err(|error| Cause::of_tls(&error, self.own).unwrap_or(Cause::Closed))?;
        match preface::exchange(Box::new(socket)).await {
            Ok(FirstBytes::Http2(greeted)) => Ok(greeted),
            Ok(FirstBytes::OutOfService(why)) => Err(Cause::OutOfService(why)),
            Ok(FirstBytes::TlsAlert | FirstBytes::Other) => Err(Cause::NotGrpc),
            Err(error) => Err(Cause::of_tls(&error, self.own).unwrap_or(Cause::ClosedAfterHandshake)),
        }
    }
}

async fn greet_in_plaintext(socket: Box<dyn Socket>) -> Result<Greeted, Cause> {
    match preface::exchange(socket).await {
        Ok(FirstBytes::Http2(greeted)) => Ok(greeted),
        Ok(FirstBytes::OutOfService(why)) => Err(Cause::OutOfService(why)),
        Ok(FirstBytes::TlsAlert) => Err(Cause::ExpectsTls),
        Ok(FirstBytes::Other) => Err(Cause::NotGrpc),
        Err(_) => Err(Cause::Closed),
    }
}

/// A connected socket.
struct Connected {
    socket: Box<dyn Socket>,
    /// The member's TCP address, if that is on this machine.
    local_member: Option<SocketAddr>,
}

/// Connects to one endpoint.
#[derive(Clone)]
pub(crate) struct Dialer {
    pub(super) address: MemberAddress,
    pub(super) tls: Option<Tls>,
    /// The HTTP/2 settings.
    pub(super) http2: Endpoint,
    /// The timeout for connecting the socket.
    pub(super) socket_within: Duration,
    /// The timeout for the whole connection setup, if the caller sets no deadline.
    pub(super) within: Duration,
}

impl Dialer {
    /// Connects to a member, waits for it to respond, and returns the channel. If the connection is lost, the next
    /// request reconnects.
    pub(crate) async fn channel(&self, deadline: Instant) -> Result<Channel, Cause> {
        let mut first = Some(self.open(deadline).await?);
        let dialer = Arc::new(self.clone());
        let connector = tower::service_fn(move |_: Uri| {
            let first = first.take();
            let dialer = dialer.clone();
            async move {
                match first {
                    Some(first) => Ok(TokioIo::new(first)),
                    None => dialer.open(Instant::now() + dialer.within).await.map(TokioIo::new),
                }
            }
        });
        self.http2.connect_with_connector(connector).await.map_err(|_| Cause::Closed)
    }

    async fn open(&self, deadline: Instant) -> Result<Greeted, Cause> {
        let left = deadline.saturating_duration_since(Instant::now());
        let within = self.socket_within.min(left);
        let connected = timeout(within, self.socket()).await.map_err(|_| Cause::NoAnswer(within))??;
        let mut greeting = pin!(self.greet_even_if_full(connected));

        // If only one side uses TLS, the server may close the connection silently or wait for more bytes, so a second
        // connection probes for this mismatch. The probe's result is used only if the first connection fails, since a
        // port may serve both protocols.
        let mut mismatch = pin!(maybe_done(async {
            sleep(left / 2).await;
            self.mismatch().await
        }));

        let greeted = timeout_at(deadline, async {
            tokio::select! {
                greeted = &mut greeting => greeted,
                () = &mut mismatch => greeting.await,
            }
        });

        match greeted.await {
            Ok(Err(Cause::Closed)) => {
                Err(timeout_at(deadline, self.mismatch()).await.ok().flatten().unwrap_or(Cause::Closed))
            }
            Ok(greeted) => greeted,
            Err(_) => Err(mismatch.take_output().flatten().unwrap_or(Cause::Silent(left))),
        }
    }

    async fn greet(&self, socket: Box<dyn Socket>) -> Result<Greeted, Cause> {
        match &self.tls {
            Some(tls) => tls.greet(socket).await,
            None => greet_in_plaintext(socket).await,
        }
    }

    /// If a member on this machine reacts as one with too many clients does, tries again as its administrator.
    async fn greet_even_if_full(&self, connected: Connected) -> Result<Greeted, Cause> {
        let greeted = self.greet(connected.socket).await;
        if let Err(Cause::Closed | Cause::NoHttp2 | Cause::NotGrpc) = greeted
            && let Some(member) = connected.local_member
            && let Some(socket) = administrator::connect(member).await
        {
            return self.greet(Box::new(socket)).await;
        }
        greeted
    }

    async fn socket(&self) -> Result<Connected, Cause> {
        match &self.address {
            MemberAddress::Unix(path) => {
                // An import may be acting as the owner of its new directory.
                let _root = crate::files::account::as_root().map_err(|error| Cause::of_socket(&error))?;
                let socket = UnixStream::connect(path).await.map_err(|error| Cause::of_socket(&error))?;
                Ok(Connected { socket: Box::new(socket), local_member: None })
            }
            MemberAddress::Tcp(uri) => {
                let mut tcp = HttpConnector::new();
                tcp.enforce_http(false);
                tcp.set_nodelay(true);
                let socket = tcp.oneshot(uri.clone()).await.map_err(|error| Cause::of_socket(&error))?;
                let local_member = administrator::local_member(socket.inner());
                Ok(Connected { socket: Box::new(socket.into_inner()), local_member })
            }
        }
    }

    /// Probes for a TLS/plaintext mismatch. Sends no request and no credentials.
    async fn mismatch(&self) -> Option<Cause> {
        let socket = self.socket().await.ok()?.socket;
        if self.tls.is_some() {
            return greet_in_plaintext(socket).await.ok().map(|_| Cause::Plaintext);
        }

        let tls = Tls::new(
            ServerName::try_from("localhost").ok()?,
            Arc::new(bramble_tls::Servers::unverified()),
            None,
        );
        let speaks_tls = match tls.connector.connect(tls.name, socket).await {
            Ok(_) => true,
            Err(error) => !matches!(Cause::of_tls(&error, None), None | Some(Cause::Plaintext)),
        };
        speaks_tls.then_some(Cause::ExpectsTls)
    }
}
