//! Keeps web pages away from a member that their visitor's browser can reach.
//!
//! A browser names the page in the Origin header of every POST and websocket. A foreign origin receives status 403, unless
//! `--cors` lists it. A page can also point its own host name at the member (DNS rebinding), so that it looks like the
//! member's own page. TLS prevents that. Without TLS, a host name that may be a stranger's receives status 421 if the
//! request comes from a page, or if the listener is on loopback. Addresses, this machine's own names, and names that only
//! the local network resolves are accepted. `--host-whitelist` replaces that rule with a list, as in etcd.
//!
//! gRPC requests are not checked: a browser sends their content type only after a preflight request, which is checked.
//!
//! The gateway ignores the common name in a client certificate. A client whose certificate has a common name appears to
//! rely on that name for authentication. While auth is enabled, the gateway therefore rejects such a client, even if it
//! sends a token.
mod host_names;

use std::collections::BTreeSet;

use axum::body::Body;
use axum::response::Response;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, Uri, header};
use tonic::Status;
use tracing::warn;

use super::{json_error, plain_text};
use crate::client::Client;
use crate::config::{Config, ListenAddr, ListenUrl, urls};
use crate::tls::PeerName;

/// In `--cors` and `--host-whitelist`, this allows everything.
const ANY: &str = "*";
const FOREIGN_ORIGIN: &str =
    "bramble: requests from this origin are refused: to allow them, add it to --cors";
const UNLESS_WHITELISTED: &str = "is refused unless --host-whitelist lists it";
/// etcd's error message for a gateway client that relies on its certificate for authentication.
const NAME_IGNORED: &str =
    "CommonName of client sending a request against gateway will be ignored and not used as expected\n";

/// The allowed origins and hosts, and the member that serves gateway requests.
#[derive(Clone, Default)]
pub struct Access {
    origins: Vec<String>,
    /// If this is not empty, no other host name is accepted without TLS.
    whitelist: Vec<String>,
    /// The names under which this machine is known, which no web page controls.
    own_names: Vec<String>,
    /// `None` if the gateway is disabled.
    member: Option<Client>,
}

/// How a request has reached the member.
#[derive(Clone, Copy, Debug)]
pub(super) struct Transport {
    pub is_encrypted: bool,
    /// Whether the listener is bound to a loopback address.
    pub is_loopback: bool,
}

impl Transport {
    fn of(listener: &ListenUrl) -> Transport {
        let is_loopback = match listener.addr {
            ListenAddr::Tcp(addr) => addr.ip().to_canonical().is_loopback(),
            ListenAddr::Localhost(_) => true,
            ListenAddr::Unix(_) => false,
        };
        Transport { is_encrypted: listener.tls, is_loopback }
    }
}

impl Access {
    /// Creates the filter for the client listeners of a member.
    pub fn new(config: &Config) -> Access {
        let machine = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let mut own_names = urls::hosts(&[], &config.advertise_client);
        own_names.push(machine);

        Access {
            origins: config.cors.clone(),
            whitelist: config.host_whitelist.clone(),
            own_names,
            member: None,
        }
    }

    /// Describes the HTTP clients that these settings refuse by default. No member can tell whether it has any.
    pub(crate) fn refused_clients(config: &Config) -> Vec<String> {
        let access = Access::new(config);
        let mut refused = Vec::new();
        if config.gateway && access.origins.is_empty() {
            refused
                .push("a web page that uses the JSON gateway is refused unless --cors lists it".to_owned());
        }

        let accepts_public_name = |listener, is_from_page| {
            !access.whitelist.is_empty()
                || access.accepts_host("www.example", Transport::of(listener), is_from_page)
        };
        if !config.listen_client.iter().all(|listener| accepts_public_name(listener, false)) {
            refused.push(format!("a proxy that passes on a public DNS name {UNLESS_WHITELISTED}"));
        }
        if !config.listen_client.iter().all(|listener| accepts_public_name(listener, true)) {
            refused.push(format!(
                "a websocket client, or a login on the status page, that uses a public DNS name other than the \
                 advertised one {UNLESS_WHITELISTED}"
            ));
        }
        refused
    }

    /// Returns the filter for the probe listeners. As in etcd, the whitelist does not lock a prober out.
    pub(super) fn for_probes(&self) -> Access {
        Access {
            origins: self.origins.clone(),
            whitelist: Vec::new(),
            own_names: [&self.own_names[..], &self.whitelist].concat(),
            member: None,
        }
    }

    /// Enables the checks for this member's gateway.
    pub(crate) fn with_gateway(self, member: Client) -> Access {
        Access { member: Some(member), ..self }
    }

    /// Checks a request. Returns either the headers to add to its response, or a complete response (a rejection or a
    /// CORS preflight response).
    pub(super) fn admit<B>(&self, request: &Request<B>, transport: Transport) -> Result<Cors, Box<Response>> {
        let authority = asked_host(request.uri(), request.headers());
        let host = hostname(authority);
        let origin = request.headers().get(header::ORIGIN);
        let cors = self.cors(origin);

        let is_unlisted_page = origin.is_some_and(may_be_of_browser) && cors.0.is_none();
        if !self.accepts_host(host, transport, is_unlisted_page) {
            warn!(host, "rejecting HTTP request to prevent DNS rebinding attacks");
            return Err(Box::new(plain_text::text(
                StatusCode::MISDIRECTED_REQUEST,
                misdirected(host, &self.whitelist),
            )));
        }
        if is_unlisted_page && !origin.is_some_and(|origin| is_same_origin(origin, authority, transport)) {
            return Err(Box::new(json_error::alone(&Status::permission_denied(FOREIGN_ORIGIN))));
        }

        #[cfg(feature = "program")]
        if self.relies_on_a_name(request) {
            return Err(Box::new(plain_text::text(StatusCode::BAD_REQUEST, NAME_IGNORED)));
        }

        if request.method() != Method::OPTIONS {
            return Ok(cors);
        }

        let mut response = Response::new(Body::empty());
        cors.add_to(&mut response);
        Err(Box::new(response))
    }

    fn accepts_host(&self, host: &str, transport: Transport, is_unlisted_page: bool) -> bool {
        if transport.is_encrypted {
            return true;
        }
        if !self.whitelist.is_empty() {
            return self.whitelist.iter().any(|name| name == ANY || name == host);
        }

        // On other listeners, clients use names that the member cannot know, such as that of a Kubernetes Service.
        let may_be_rebound = transport.is_loopback || is_unlisted_page;
        !may_be_rebound || !host_names::may_be_public(host) || self.is_own_name(host)
    }

    fn is_own_name(&self, host: &str) -> bool {
        let host = host_names::canonical(host);
        self.own_names.iter().any(|name| name == ANY || host_names::canonical(name) == host)
    }

    #[cfg(feature = "program")]
    fn relies_on_a_name<B>(&self, request: &Request<B>) -> bool {
        let Some(member) = &self.member else { return false };
        let named = request.extensions().get::<PeerName>().is_some();
        // The lookup fails only if the member has failed, in which case the gateway reports the error.
        named
            && super::gateway::rpc_of(request.uri().path()).is_some()
            && member.auth_is_on().unwrap_or(false)
    }

    fn cors(&self, origin: Option<&HeaderValue>) -> Cors {
        if self.origins.iter().any(|listed| listed == ANY) {
            return Cors(Some(HeaderValue::from_static(ANY)));
        }
        Cors(origin.filter(|origin| self.origins.iter().any(|listed| *origin == listed)).cloned())
    }
}

/// A browser sends `null`, or a page's scheme, host and port. Some websocket libraries send what no browser does: a bare
/// address, the websocket's own URL, or a URL with a path, such as `http://localhost/`.
fn may_be_of_browser(origin: &HeaderValue) -> bool {
    let Ok(origin) = origin.to_str() else { return true };
    match origin.split_once("://") {
        None => origin == "null",
        Some(("ws" | "wss", _)) => false,
        Some(("http" | "https", address)) => !address.ends_with('/'),
        Some(_) => true,
    }
}

/// Returns whether the origin is the address that the request was sent to, as it is for the status page and for most
/// websocket libraries.
fn is_same_origin(origin: &HeaderValue, authority: &str, transport: Transport) -> bool {
    let Some((scheme, page)) = origin.to_str().ok().and_then(|origin| origin.split_once("://")) else {
        return false;
    };

    // The schemes may differ, because a proxy may have ended the TLS, and some libraries always say `http`. But without
    // a port, an `http` origin means port 80, which is another server than the one with TLS.
    let has_port = hostname(authority) != authority;
    let is_other_port = transport.is_encrypted && scheme != "https" && !has_port;
    page.eq_ignore_ascii_case(authority) && !is_other_port
}

/// The headers that let a web page read a response.
pub(super) struct Cors(Option<HeaderValue>);

impl Cors {
    /// Adds the headers to a response.
    pub(super) fn add_to(self, response: &mut Response) {
        let Some(origin) = self.0 else { return };
        let headers: [(HeaderName, HeaderValue); 3] = [
            (
                header::ACCESS_CONTROL_ALLOW_METHODS,
                HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE"),
            ),
            (header::ACCESS_CONTROL_ALLOW_ORIGIN, origin),
            (
                header::ACCESS_CONTROL_ALLOW_HEADERS,
                HeaderValue::from_static("accept, content-type, authorization"),
            ),
        ];
        response.headers_mut().extend(headers);
    }
}

fn asked_host<'a>(uri: &'a Uri, headers: &'a HeaderMap) -> &'a str {
    let authority = uri.authority().map(http::uri::Authority::as_str);
    let host = || headers.get(header::HOST).and_then(|host| host.to_str().ok());
    authority.or_else(host).unwrap_or_default()
}

/// Returns the host name without its port. As in etcd, a value that is not `name:port` is returned unchanged.
fn hostname(host: &str) -> &str {
    let clean = |part: &str| !part.contains([':', '[', ']']);
    let split = match host.strip_prefix('[') {
        Some(rest) => rest.split_once(']').filter(|(_, port)| port.strip_prefix(':').is_some_and(clean)),
        None => host.rsplit_once(':').filter(|(name, port)| clean(name) && clean(port)),
    };
    split.map_or(host, |(name, _)| name)
}

/// Explains status 421. A whitelist replaces the names that are accepted by default, so the suggested one also has
/// `localhost`, and the names that are listed already.
fn misdirected(host: &str, listed: &[String]) -> String {
    let kept: BTreeSet<_> = listed.iter().map(String::as_str).chain(["localhost", "127.0.0.1"]).collect();
    let names: Vec<_> = [host].into_iter().chain(kept.into_iter().filter(|name| *name != host)).collect();
    let whitelist = names.join(",");
    format!(
        "\nthis server does not accept the host name in the request's Host header.\n\nTo change that, either\n- use \
         TLS: then the server accepts any host name, or\n- list all names that clients use: --host-whitelist \
         {whitelist:?}\n\nOtherwise a web page could reach the server through its visitor's browser (\"DNS \
         rebinding\", CVE-2018-5702).\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOOPBACK: Transport = Transport { is_encrypted: false, is_loopback: true };
    const NETWORK: Transport = Transport { is_encrypted: false, is_loopback: false };
    const TLS: Transport = Transport { is_encrypted: true, is_loopback: true };

    fn access(cors: &str, whitelist: &str) -> Access {
        let list = |names: &str| names.split_terminator(',').map(str::to_owned).collect();
        Access::new(&Config {
            cors: list(cors),
            host_whitelist: list(whitelist),
            advertise_client: list("http://db.example:2379"),
            ..Config::default()
        })
    }

    fn status(access: &Access, transport: Transport, host: &str, origin: Option<&str>) -> u16 {
        let admitted = access.admit(&request(Method::POST, host, origin), transport);
        admitted.map_or_else(|refusal| refusal.status().as_u16(), |_| 200)
    }

    fn request(method: Method, host: &str, origin: Option<&str>) -> Request<()> {
        let mut request = Request::builder().method(method).uri("/v3/kv/range").header("host", host);
        if let Some(origin) = origin {
            request = request.header("origin", origin);
        }
        request.body(()).expect("a request")
    }

    #[test]
    fn hosts_without_their_ports() {
        for (host, name) in [
            ("localhost:2379", "localhost"),
            ("localhost", "localhost"),
            ("127.0.0.1:2379", "127.0.0.1"),
            ("[::1]:2379", "::1"),
            ("[::1]", "[::1]"),
            ("::1", "::1"),
            ("localhost:::", "localhost:::"),
            ("localhost:", "localhost"),
            (":2379", ""),
            ("", ""),
        ] {
            assert_eq!(hostname(host), name, "{host}");
        }
    }

    #[test]
    fn a_host_name_is_refused_only_if_a_web_site_can_have_it() {
        const LOCAL: bool = true;
        const PUBLIC: bool = false;

        for (host, is_local) in [
            ("10.0.0.1", LOCAL),
            ("[fe80::1]", LOCAL),
            ("[::ffff:10.0.0.1]", LOCAL),
            ("etcd", LOCAL),
            ("etcd_1", LOCAL),
            ("localhost.", LOCAL),
            ("x.localhost", LOCAL),
            ("PI.LAN", LOCAL),
            ("pi.lan.", LOCAL),
            ("pi.local", LOCAL),
            ("pi.home", LOCAL),
            ("pi.home.arpa", LOCAL),
            ("localhost.localdomain", LOCAL),
            ("host.docker.internal", LOCAL),
            ("etcd.shop_default", LOCAL),
            ("store.default", LOCAL),
            ("store.kube-system", LOCAL),
            ("store-1.store-headless", LOCAL),
            ("store.shop.svc", LOCAL),
            ("store.shop.svc.cluster.local.", LOCAL),
            // The advertised name.
            ("db.example", LOCAL),
            ("DB.example.", LOCAL),
            ("page.example", PUBLIC),
            ("page.example.", PUBLIC),
            ("page.example..", PUBLIC),
            ("page.db.example", PUBLIC),
            ("localhost.page.example", PUBLIC),
            ("pi.lan.page.example", PUBLIC),
            ("10.0.0.1.page.example", PUBLIC),
            ("kube-system.example", PUBLIC),
            ("page.milan", PUBLIC),
            ("page.in-addr.arpa", PUBLIC),
            ("page.XN--P1AI", PUBLIC),
            // This may be a Service in the namespace `shop`, but that is also a top-level domain.
            ("store.shop", PUBLIC),
        ] {
            let access = access("", "");
            let authority = format!("{host}:2379");
            let own_origin = format!("http://{authority}");
            let expected = if is_local { 200 } else { 421 };

            assert_eq!(status(&access, LOOPBACK, &authority, None), expected, "{host}");
            assert_eq!(status(&access, NETWORK, &authority, None), 200, "{host}");
            for transport in [LOOPBACK, NETWORK] {
                assert_eq!(status(&access, transport, &authority, Some(&own_origin)), expected, "{host}");

                let from_other_page = status(&access, transport, &authority, Some("http://other.example"));
                assert_eq!(from_other_page, if is_local { 403 } else { 421 }, "{host}");
            }
        }
    }

    #[test]
    fn by_default_only_programs_and_the_members_own_page_are_served() {
        for (transport, host, origin, expected) in [
            (LOOPBACK, "127.0.0.1:2379", None, 200),
            (LOOPBACK, "LOCALHOST", None, 200),
            (LOOPBACK, "[::1]", None, 200),
            (LOOPBACK, "db.example:2379", None, 200),
            (LOOPBACK, "", None, 200),
            (NETWORK, "etcd.shop.svc:2379", None, 200),
            (TLS, "any.example", None, 200),
            // Websocket libraries.
            (NETWORK, "any.example:2379", Some("ws://any.example:2379"), 200),
            (NETWORK, "any.example:2379", Some("any.example:2379"), 200),
            (NETWORK, "store:2379", Some("http://localhost/"), 200),
            (TLS, "store:2379", Some("http://store:2379"), 200),
            // The status page, also through a tunnel.
            (LOOPBACK, "localhost:8000", Some("http://localhost:8000"), 200),
            (NETWORK, "10.0.0.1:2379", Some("http://10.0.0.1:2379"), 200),
            (NETWORK, "db.example", Some("https://db.example"), 200),
            (TLS, "any.example:2379", Some("https://any.example:2379"), 200),
            // Other pages.
            (LOOPBACK, "127.0.0.1:2379", Some("https://page.example"), 403),
            (LOOPBACK, "localhost:2379", Some("http://localhost:3000"), 403),
            (LOOPBACK, "localhost:2379", Some("null"), 403),
            (LOOPBACK, "localhost:2379", Some("file://"), 403),
            (NETWORK, "store:2379", Some("http://store:8080"), 403),
            (NETWORK, "10.0.0.1:2379", Some("https://page.example"), 403),
            (TLS, "any.example:2379", Some("https://page.example"), 403),
            (TLS, "any.example", Some("http://any.example"), 403),
            // DNS rebinding. A port that a container publishes on loopback has a listener on all addresses.
            (LOOPBACK, "page.example:2379", None, 421),
            (LOOPBACK, "localhost.page.example", None, 421),
            (LOOPBACK, "page.example:2379", Some("http://page.example:2379"), 421),
            (NETWORK, "page.example:2379", Some("http://page.example:2379"), 421),
        ] {
            let found = status(&access("", ""), transport, host, origin);
            assert_eq!(found, expected, "{host} from {origin:?} over {transport:?}");
        }
    }

    #[test]
    fn the_suggested_whitelist_keeps_the_listed_names() {
        let advice = misdirected("127.0.0.1", &["proxy.example".to_owned()]);
        assert!(advice.contains(r#"--host-whitelist "127.0.0.1,localhost,proxy.example""#), "{advice}");
    }

    #[test]
    fn the_flags_admit_what_they_list() {
        let page = Some("https://page.example");
        for (cors, whitelist, transport, host, origin, expected) in [
            ("https://page.example", "", LOOPBACK, "localhost", page, 200),
            ("https://page.example", "", NETWORK, "etcd.shop.svc", page, 200),
            ("https://other.example", "", LOOPBACK, "localhost", page, 403),
            ("*", "", LOOPBACK, "localhost", page, 200),
            ("*", "", LOOPBACK, "page.example", page, 421),
            ("", "*", LOOPBACK, "proxy.example", None, 200),
            ("", "*", LOOPBACK, "localhost", page, 403),
            ("", "page.example", NETWORK, "page.example", page, 200),
            ("", "proxy.example", LOOPBACK, "proxy.example:80", None, 200),
            ("", "proxy.example", NETWORK, "localhost", None, 421),
            ("", "proxy.example", TLS, "localhost", None, 200),
        ] {
            let found = status(&access(cors, whitelist), transport, host, origin);
            assert_eq!(found, expected, "--cors={cors} --host-whitelist={whitelist}: {host} from {origin:?}");
        }

        let by_uri =
            Request::post("http://localhost:1/").header("host", "evil.example").body(()).expect("one");
        assert!(access("", "").admit(&by_uri, LOOPBACK).is_ok(), "the name in the request line counts");
    }

    #[test]
    fn the_whitelist_only_adds_names_for_probes() {
        let probes = access("", "proxy.example").for_probes();
        for (transport, host, expected) in [
            (LOOPBACK, "127.0.0.1:2381", 200),
            (LOOPBACK, "proxy.example", 200),
            (LOOPBACK, "page.example", 421),
            (NETWORK, "pod.shop.svc", 200),
        ] {
            assert_eq!(status(&probes, transport, host, None), expected, "{host}");
        }
    }

    #[test]
    fn responses_say_which_pages_may_read_them() {
        let page = Some("http://a.example:80");
        for (cors, origin, expected) in [
            ("", None, None),
            ("", page, None),
            ("http://a.example:80,https://b.example:443", page, page),
            ("https://b.example:443", page, None),
            ("*", None, Some("*")),
            ("*", page, Some("*")),
        ] {
            let preflight = request(Method::OPTIONS, "localhost", origin);
            let answer = access(cors, "").admit(&preflight, LOOPBACK).err().expect("answered at once");
            let allowed = answer.headers().get(header::ACCESS_CONTROL_ALLOW_ORIGIN);
            assert_eq!(allowed.and_then(|value| value.to_str().ok()), expected, "--cors={cors}: {origin:?}");
        }
    }
}
