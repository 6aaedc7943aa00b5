//! Connects to members: endpoints, TLS and timeouts, with etcdctl's flags.
mod administrator;
pub(crate) mod backup_member;
pub(crate) mod backup_stream;
mod cause;
pub(crate) mod changes;
mod dial;
pub(crate) mod download;
pub(crate) mod failure;
pub(crate) mod key_pages;
pub(crate) mod login_failure;
pub(crate) mod long_session;
pub(crate) mod page;
pub(crate) mod peer_port;
mod preface;
pub(crate) mod printed;
pub(crate) mod session;
pub(crate) mod survey;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bramble_setup::host::ip_urls::{with_decoded_zone, without_zone};
use bramble_tls::{Authorities, Servers, Unfit};
use http::Uri;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::ServerName;
use rustls::sign::CertifiedKey;
use tokio::time::Instant;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};

use crate::cli::boolean::parse_bool;
use crate::cli::duration;
pub(crate) use cause::Cause;
pub(crate) use cause::reason;
use dial::{Dialer, MemberAddress, Tls};

/// The minimum interval between keepalive pings: servers close connections that ping more often.
const KEEPALIVE_MIN: Duration = Duration::from_secs(10);

/// How to connect to members, and as which user. The flags and environment variables are the same as in etcdctl.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub struct Connection {
    /// Comma-separated client URLs
    ///
    /// Without a scheme: https if a certificate is given, else http
    #[arg(
        long,
        global = true,
        env = "ETCDCTL_ENDPOINTS",
        value_delimiter = ',',
        default_value = "127.0.0.1:2379",
        value_parser = trimmed
    )]
    pub endpoints: Vec<String>,
    /// CA that signed the members' certificates (PEM)
    ///
    /// Default: the system's CAs
    #[arg(long, global = true, env = "ETCDCTL_CACERT")]
    pub cacert: Option<PathBuf>,
    /// Client certificate (PEM); needs --key
    #[arg(long, global = true, env = "ETCDCTL_CERT", requires = "key")]
    pub cert: Option<PathBuf>,
    /// Key of the client certificate (PEM); needs --cert
    #[arg(long, global = true, env = "ETCDCTL_KEY", requires = "cert")]
    pub key: Option<PathBuf>,
    /// No TLS for endpoints without a scheme
    ///
    /// With =false, such endpoints use TLS
    #[arg(
        long,
        global = true,
        env = "ETCDCTL_INSECURE_TRANSPORT",
        default_value_t = true,
        value_name = "BOOL",
        hide_possible_values = true,
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true",
        action = clap::ArgAction::Set,
        value_parser = parse_bool
    )]
    pub insecure_transport: bool,
    /// Accepts any server certificate: for tests only
    #[arg(long, global = true, env = "ETCDCTL_INSECURE_SKIP_TLS_VERIFY")]
    pub insecure_skip_tls_verify: bool,
    /// User to log in as: USER or USER:PASSWORD
    ///
    /// Without a password, bramblectl prompts for it
    #[arg(long, global = true, env = "ETCDCTL_USER", hide_env_values = true)]
    pub user: Option<Secret>,
    /// Password of the user; --user is then the name alone
    #[arg(long, global = true, env = "ETCDCTL_PASSWORD", hide_env_values = true)]
    pub password: Option<Secret>,
    /// Timeout for the TCP connection
    #[arg(long, global = true, env = "ETCDCTL_DIAL_TIMEOUT", default_value = "2s", value_name = "TIME", value_parser = duration::parse)]
    pub dial_timeout: Duration,
    /// Timeout for connecting, and for a request
    #[arg(long, global = true, env = "ETCDCTL_COMMAND_TIMEOUT", default_value = "5s", value_name = "TIME", value_parser = duration::parse)]
    pub command_timeout: Duration,
    /// Idle time before a keepalive ping
    ///
    /// Values below 10s count as 10s
    #[arg(long, global = true, env = "ETCDCTL_KEEPALIVE_TIME", default_value = "2s", value_name = "TIME", value_parser = duration::parse)]
    pub keepalive_time: Duration,
    /// Timeout for a keepalive ping
    #[arg(long, global = true, env = "ETCDCTL_KEEPALIVE_TIMEOUT", default_value = "6s", value_name = "TIME", value_parser = duration::parse)]
    pub keepalive_timeout: Duration,
    /// Token to use instead of logging in
    #[arg(long, global = true, hide = true, env = "ETCDCTL_AUTH_JWT_TOKEN", conflicts_with = "user")]
    pub auth_jwt_token: Option<Secret>,
    /// Largest request for keys; 0: no limit
    #[arg(long, global = true, hide = true, env = "ETCDCTL_MAX_REQUEST_BYTES", default_value_t = 0)]
    pub max_request_bytes: usize,
    /// Largest response with keys; 0: no limit
    #[arg(long, global = true, hide = true, env = "ETCDCTL_MAX_RECV_BYTES", default_value_t = 0)]
    pub max_recv_bytes: usize,
}

impl Default for Connection {
    fn default() -> Connection {
        Connection {
            endpoints: vec!["127.0.0.1:2379".into()],
            cacert: None,
            cert: None,
            key: None,
            insecure_transport: true,
            insecure_skip_tls_verify: false,
            user: None,
            password: None,
            dial_timeout: Duration::from_secs(2),
            command_timeout: Duration::from_secs(5),
            keepalive_time: Duration::from_secs(2),
            keepalive_timeout: Duration::from_secs(6),
            auth_jwt_token: None,
            max_request_bytes: 0,
            max_recv_bytes: 0,
        }
    }
}

/// A string that `Debug` redacts.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub String);

impl From<String> for Secret {
    fn from(text: String) -> Secret {
        Secret(text)
    }
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("(not shown)")
    }
}

/// Trims white space from an endpoint, and converts its scheme to lower case.
fn trimmed(endpoint: &str) -> Result<String, !> {
    Ok(match endpoint.trim().split_once("://") {
        Some((scheme, address)) => format!("{}://{address}", scheme.to_lowercase()),
        None => endpoint.trim().into(),
    })
}

/// Why a connection to a member failed.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the names of the fields suffice")]
pub enum ConnectError {
    /// A certificate or key cannot be read.
    #[error("cannot read {path}: {source}")]
    File { path: PathBuf, source: std::io::Error },
    /// The endpoint is not a valid address.
    #[error("{endpoint} is not a valid endpoint; use HOST:PORT, http://HOST:PORT or https://HOST:PORT")]
    Endpoint {
        /// The endpoint as given.
        endpoint: String,
    },
    /// The certificates cannot be used.
    #[error("invalid TLS configuration for {endpoint}: {source}")]
    Tls { endpoint: String, source: tonic::transport::Error },
    /// No member responded at the endpoint, or the client or the server rejected the connection.
    #[error("cannot connect to {endpoint}: {reason}")]
    Connect {
        endpoint: String,
        /// The cause, and what to do.
        reason: String,
    },
}

impl Connection {
    /// Connects to one endpoint, and waits until the member responds. The command timeout applies to each request on
    /// the connection.
    ///
    /// # Errors
    /// `ConnectError`.
    pub async fn connect(&self, endpoint: &str) -> Result<Channel, ConnectError> {
        let dialer = self.dialer(endpoint)?;
        connected(&Dialer { http2: dialer.http2.timeout(self.command_timeout), ..dialer }, endpoint).await
    }

    /// Like [`Connection::connect`], but requests on the connection have no timeout. Used for watches.
    ///
    /// # Errors
    /// `ConnectError`.
    pub async fn dial(&self, endpoint: &str) -> Result<Channel, ConnectError> {
        connected(&self.dialer(endpoint)?, endpoint).await
    }

    /// Returns why a connection to an endpoint fails.
    pub(crate) async fn probe(&self, endpoint: &str) -> Option<Cause> {
        match self.dialer(endpoint) {
            Ok(dialer) => dialer.channel(Instant::now() + dialer.within).await.err(),
            Err(error) => Some(Cause::Unreachable(error.to_string())),
        }
    }

    /// Validates the endpoint, and loads the certificates needed to connect to it.
    pub(crate) fn dialer(&self, endpoint: &str) -> Result<Dialer, ConnectError> {
        let url = self.url(endpoint);
        let invalid = || ConnectError::Endpoint { endpoint: endpoint.into() };
        // The dialer handles TLS itself, so tonic must not see the `https` scheme.
        let mut http2 = Endpoint::from_static("http://localhost")
            .http2_keep_alive_interval(self.keepalive_time.max(KEEPALIVE_MIN))
            .keep_alive_timeout(self.keepalive_timeout);
        let mut tls = None;

        let address = match url.split_once("://") {
            Some(("unix", path)) => MemberAddress::Unix(path.into()),
            Some(("unixs", path)) => {
                let name = ServerName::try_from(host_of_socket(path).to_owned()).map_err(|_| invalid())?;
                tls = Some(Tls::new(name, self.verifier(endpoint)?, self.identity()?));
                MemberAddress::Unix(path.into())
            }
            _ => {
                let uri: Uri = with_decoded_zone(&url).parse().map_err(|_| invalid())?;
                if url.starts_with("https://") {
                    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
                    let name = ServerName::try_from(without_zone(host).to_owned()).map_err(|_| invalid())?;
                    tls = Some(Tls::new(name, self.verifier(endpoint)?, self.identity()?));
                }
                http2 = http2.origin(uri.clone());
                MemberAddress::Tcp(uri)
            }
        };
        let within = self.dial_timeout.max(self.command_timeout);
        Ok(Dialer { address, tls, http2, socket_within: self.dial_timeout, within })
    }

    fn verifier(&self, endpoint: &str) -> Result<Arc<dyn ServerCertVerifier>, ConnectError> {
        if self.insecure_skip_tls_verify {
            return Ok(Arc::new(bramble_tls::Servers::unverified()));
        }
        Ok(Arc::new(self.trusted(endpoint)?))
    }

    fn url(&self, endpoint: &str) -> String {
        let uses_tls = self.cacert.is_some() || self.cert.is_some() || !self.insecure_transport;
        let default_scheme = if uses_tls { "https" } else { "http" };
        let (scheme, address) = endpoint.split_once("://").unwrap_or((default_scheme, endpoint));

        // As in Go, `:2379` means this machine.
        let host = if address.starts_with(':') { "localhost" } else { "" };
        format!("{scheme}://{host}{address}")
    }

    fn identity(&self) -> Result<Option<CertifiedKey>, ConnectError> {
        let (Some(cert), Some(key)) = (&self.cert, &self.key) else { return Ok(None) };
        let chain = bramble_tls::certificates(&read(cert)?).map_err(|why| unfit(cert, why))?;
        let secret = bramble_tls::private_key(&read(key)?).map_err(|why| unfit(key, why))?;
        let identity = bramble_tls::certified(chain, &secret).map_err(|error| match error {
            Unfit::Certificate(why) => unfit(cert, why),
            Unfit::Key(why) => unfit(key, why),
            Unfit::Mismatch => {
                unfit(key, format!("the key does not match the certificate {}", cert.display()))
            }
        })?;
        Ok(Some(identity))
    }

    /// Trusts the CA given by `--cacert`, or the system's CAs by default.
    fn trusted(&self, endpoint: &str) -> Result<Servers, ConnectError> {
        let refused = |reason| ConnectError::Connect { endpoint: endpoint.into(), reason };
        let authorities = match &self.cacert {
            Some(path) => Authorities::of_pem(&read(path)?).map_err(|why| unfit(path, why))?,
            None => Authorities::of_system().map_err(refused)?,
        };
        Servers::new(authorities, Arc::new(bramble_tls::provider())).map_err(refused)
    }
}

/// Returns the name for which the server behind a socket needs a certificate: `HOST` if the socket is called `HOST:PORT`.
fn host_of_socket(path: &str) -> &str {
    let file_name = path.rsplit('/').next().unwrap_or(path);
    file_name.rsplit_once(':').map_or("localhost", |(host, _)| host)
}

fn unfit(path: &Path, why: String) -> ConnectError {
    ConnectError::File { path: path.to_owned(), source: std::io::Error::other(why) }
}

async fn connected(dialer: &Dialer, endpoint: &str) -> Result<Channel, ConnectError> {
    let failed =
        |cause: Cause| ConnectError::Connect { endpoint: endpoint.into(), reason: cause.to_string() };
    dialer.channel(Instant::now() + dialer.within).await.map_err(failed)
}

/// Waits for a response or for the next message of a stream, with a timeout of `silence`.
///
/// # Errors
/// Returns the member's error, or a description of the connection failure.
pub(crate) async fn answered<T>(
    silence: Duration,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    match tokio::time::timeout(silence, call).await {
        Ok(answer) => answer.map_err(|status| Status::new(status.code(), reason(&status))),
        Err(_) => Err(Status::deadline_exceeded(format!(
            "the member has sent nothing for {}; check its log",
            humantime::format_duration(silence)
        ))),
    }
}

fn read(path: &Path) -> Result<Vec<u8>, ConnectError> {
    std::fs::read(path).map_err(|source| ConnectError::File { path: path.to_owned(), source })
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Args, FromArgMatches};

    /// Parses flags, whatever variables the developer has set.
    fn parse(flags: &[&str]) -> Result<Connection, clap::Error> {
        let command = Connection::augment_args(clap::Command::new("x")).mut_args(|flag| flag.env(None));
        Connection::from_arg_matches(&command.no_binary_name(true).try_get_matches_from(flags)?)
    }

    #[test]
    fn the_scheme_follows_the_ca() {
        let plain = parse(&["--endpoints", "a:1,https://b:2"]).expect("valid");
        assert_eq!(
            plain.endpoints.iter().map(|e| plain.url(e)).collect::<Vec<_>>(),
            ["http://a:1", "https://b:2"]
        );
        let tls = parse(&["--endpoints", "a:1", "--cacert", "ca.pem"]).expect("valid");
        assert_eq!(tls.url("a:1"), "https://a:1");
    }

    #[test]
    fn endpoints_as_people_write_them() {
        let line = parse(&["--endpoints", " HTTPS://a:1 , b:2"]).expect("valid");
        assert_eq!(line.endpoints, ["https://a:1", "b:2"]);
    }

    #[test]
    fn a_password_is_never_shown() {
        let line = parse(&["--user", "root:secret", "--password=hidden"]).expect("valid");
        assert_eq!(line.user, Some(Secret("root:secret".into())));
        let shown = format!("{line:?}");
        assert!(!shown.contains("secret") && !shown.contains("hidden"), "{shown}");
    }

    #[test]
    fn what_flags_say_by_default_is_the_default() {
        assert_eq!(parse(&[]).expect("valid"), Connection::default());
    }

    #[test]
    fn a_certificate_needs_its_key() {
        let without_key = parse(&["--cert", "c.pem"]).err().map(|error| error.kind());
        assert_eq!(without_key, Some(clap::error::ErrorKind::MissingRequiredArgument));
    }
}
