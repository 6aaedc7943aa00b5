//! Listen URLs, such as `http://127.0.0.1:2379`, `https://[::1]:2379` or `unix:///run/bramble.sock`.
//!
//! As in etcd, a listener's host must be an IP address or `localhost`, since any other name could resolve to anything.
//! etcd's clients append a port to a unix socket path (`unix:///run/kine.sock:12379`); both client and server treat the
//! port as part of the file name.
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::str::FromStr;

use bramble_setup::host::ip_urls::without_zone;
use bramble_setup::host::member_url::MemberUrl;
use bramble_setup::settings::spelling;

/// Why a URL is malformed. The public functions return this error as a string.
#[derive(Debug, thiserror::Error)]
enum UrlSyntaxError {
    #[error("{0} has no scheme; {advice}", advice = advice_on_scheme(.0))]
    NoScheme(String),
    #[error("URL scheme must be http, https, unix, or unixs: {0}")]
    UnknownScheme(String),
    #[error("{0} has no host")]
    NoHost(String),
    #[error("URL must not contain a path: {0}")]
    HasPath(String),
    #[error("URL address does not have the form \"host:port\": {0}")]
    NoPort(String),
    #[error("{0} has an invalid port; use 0 to 65535")]
    InvalidPort(String),
    #[error("the IPv6 address in {0} must be enclosed in brackets")]
    NoBrackets(String),
}

/// Completes an address to the URLs that are valid with and without TLS.
fn advice_on_scheme(address: &str) -> String {
    if address.starts_with('/') {
        return format!("use unix://{address}");
    }

    let either = |address: &str| {
        format!(
            "use http://{address} without TLS, or https://{address} with a certificate or with `bramble init`"
        )
    };
    match address.strip_prefix(':').unwrap_or(address).parse::<u16>() {
        Ok(port) => {
            either(&format!("localhost:{port}"))
                + ". Other machines need this one's address instead of localhost"
        }
        Err(_) if address.contains(':') => either(address),
        Err(_) => either(&format!("{address}:PORT")),
    }
}

impl From<UrlSyntaxError> for String {
    fn from(error: UrlSyntaxError) -> String {
        error.to_string()
    }
}

/// An address to listen on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListenUrl {
    /// Where.
    pub addr: ListenAddr,
    /// Whether the listener uses TLS (`https`, `unixs`).
    pub tls: bool,
}

/// The socket address of a listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListenAddr {
    /// One IP address and port; port 0 lets the system choose.
    Tcp(SocketAddr),
    /// `localhost`: the IPv4 loopback address, plus the IPv6 loopback address if available.
    Localhost(u16),
    /// A unix socket.
    Unix(PathBuf),
}

impl ListenUrl {
    /// `http://localhost:<port>`.
    pub fn localhost(port: u16) -> ListenUrl {
        ListenUrl { addr: ListenAddr::Localhost(port), tls: false }
    }

    /// Whether both URLs refer to the same sockets: `0.0.0.0` and `[::]` both mean all addresses.
    pub fn is_as(&self, other: &ListenUrl) -> bool {
        let all = |url: &ListenUrl| match url.addr {
            ListenAddr::Tcp(addr) => addr.ip().is_unspecified().then_some(addr.port()),
            ListenAddr::Localhost(_) | ListenAddr::Unix(_) => None,
        };
        self == other || (self.tls == other.tls && all(self).is_some() && all(self) == all(other))
    }

    /// `http://<addr>`.
    pub fn tcp(addr: SocketAddr) -> ListenUrl {
        ListenUrl { addr: ListenAddr::Tcp(addr), tls: false }
    }
}

impl FromStr for ListenUrl {
    type Err = String;

    fn from_str(url: &str) -> Result<ListenUrl, String> {
        let (scheme, rest) = split(url)?;
        let tls = matches!(scheme, "https" | "unixs");
        if scheme.starts_with("unix") {
            return Ok(ListenUrl { addr: ListenAddr::Unix(PathBuf::from(rest)), tls });
        }

        let (host, port) = host_and_port(url, rest)?;
        let addr = match host {
            "localhost" => ListenAddr::Localhost(port),
            "" => return Err(format!("{url} has no host; use 0.0.0.0 for all addresses")),
            _ => ListenAddr::Tcp(SocketAddr::new(
                // `::ffff:127.0.0.1` is an IPv4 address.
                host.parse::<IpAddr>()
                    .map_err(|_| format!("expected IP in URL for binding ({url})"))?
                    .to_canonical(),
                port,
            )),
        };
        Ok(ListenUrl { addr, tls })
    }
}

/// Validates an advertised URL, which must have a scheme, a host of any kind, and a port.
///
/// # Errors
/// Returns a description of the problem.
pub(crate) fn check_advertised(url: &str) -> Result<(), String> {
    let (scheme, rest) = split(url)?;
    if scheme.starts_with("unix") {
        return Ok(());
    }
    match host_and_port(url, rest)? {
        ("", _) => Err(format!("unexpected empty host ({url})")),
        _ => Ok(()),
    }
}

/// Returns the host names and addresses at which clients may reach the listeners, from both the listen and advertised
/// URLs.
pub(crate) fn hosts(listen: &[ListenUrl], advertised: &[String]) -> Vec<String> {
    let own = listen.iter().filter_map(|url| match &url.addr {
        ListenAddr::Tcp(addr) => Some(addr.ip()).filter(|ip| !ip.is_unspecified()).map(|ip| ip.to_string()),
        ListenAddr::Localhost(_) | ListenAddr::Unix(_) => None,
    });
    let told = advertised.iter().filter_map(|url| Some(without_zone(host_and_port_of(url)?.0).to_owned()));
    let here = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);
    let mut hosts: Vec<_> = here.into_iter().chain(own).chain(told).collect();
    hosts.sort();
    hosts.dedup();
    hosts
}

/// Returns the host, without brackets, and the port of a well-formed `http` or `https` URL.
pub(crate) fn host_and_port_of(url: &str) -> Option<(&str, u16)> {
    let (scheme, rest) = split(url).ok()?;
    host_and_port(url, rest).ok().filter(|_| !scheme.starts_with("unix"))
}

/// If `url` has the IP address of `from`, and `to` has another, returns `url` with that other address.
pub(crate) fn moved_like(url: &str, from: &str, to: &str) -> Option<String> {
    let ip_of = |url: &str| MemberUrl::parse(url)?.host().parse::<IpAddr>().ok();
    let old = ip_of(from)?;
    let new = ip_of(to)?;
    if new != old && ip_of(url) == Some(old) { MemberUrl::parse(url)?.at(new) } else { None }
}

/// Returns whether connections to a URL use TLS.
pub(crate) fn is_encrypted(url: &str) -> bool {
    matches!(split(url), Ok(("https" | "unixs", _)))
}

/// Returns the path of a `unix` or `unixs` URL.
pub(crate) fn socket_path(url: &str) -> Option<&str> {
    split(url).ok().filter(|(scheme, _)| scheme.starts_with("unix")).map(|(_, path)| path)
}

/// Normalizes a URL for comparison between members: lower-case scheme and no trailing slash.
pub(crate) fn as_meant(url: &str) -> String {
    spelling::url_as_meant(url)
}

/// Parses an origin in the form that browsers send: scheme, host, and port unless it is the scheme's default. A
/// trailing slash is removed.
///
/// # Errors
/// Returns a description of the problem.
pub(crate) fn origin(text: &str) -> Result<String, String> {
    if !text.contains("://") {
        return Err(format!("{text} has no scheme; use https://{text} or http://{text}, as in the browser"));
    }

    let (scheme, rest) = split(text)?;
    match rest {
        _ if rest.contains('/') => Err(format!("an origin must not contain a path: {text}")),
        _ => Ok(format!("{scheme}://{rest}")),
    }
}

/// Splits a URL into its scheme and the part after `://`.
fn split(url: &str) -> Result<(&str, &str), UrlSyntaxError> {
    let (scheme, rest) = url.split_once("://").ok_or_else(|| UrlSyntaxError::NoScheme(url.to_owned()))?;
    if !matches!(scheme, "http" | "https" | "unix" | "unixs") {
        return Err(UrlSyntaxError::UnknownScheme(url.to_owned()));
    }
    let rest = if scheme.starts_with("unix") { rest } else { rest.strip_suffix('/').unwrap_or(rest) };
    if rest.is_empty() { Err(UrlSyntaxError::NoHost(url.to_owned())) } else { Ok((scheme, rest)) }
}

fn host_and_port<'a>(url: &str, rest: &'a str) -> Result<(&'a str, u16), UrlSyntaxError> {
    if rest.contains('/') {
        return Err(UrlSyntaxError::HasPath(url.to_owned()));
    }
    let (host, port) = rest.rsplit_once(':').ok_or_else(|| UrlSyntaxError::NoPort(url.to_owned()))?;
    let port = port.parse().map_err(|_| UrlSyntaxError::InvalidPort(url.to_owned()))?;
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    if bare.is_none() && host.contains(':') {
        return Err(UrlSyntaxError::NoBrackets(url.to_owned()));
    }
    Ok((bare.unwrap_or(host), port))
}

impl fmt::Display for ListenUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.addr, self.tls) {
            (ListenAddr::Tcp(addr), false) => write!(f, "http://{addr}"),
            (ListenAddr::Tcp(addr), true) => write!(f, "https://{addr}"),
            (ListenAddr::Localhost(port), false) => write!(f, "http://localhost:{port}"),
            (ListenAddr::Localhost(port), true) => write!(f, "https://localhost:{port}"),
            (ListenAddr::Unix(path), false) => write!(f, "unix://{}", path.display()),
            (ListenAddr::Unix(path), true) => write!(f, "unixs://{}", path.display()),
        }
    }
}
