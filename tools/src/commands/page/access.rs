//! Decides who may use the relay. Every account of this machine can connect to it, and so can every web page that the
//! owner's browser has open. Only the owner knows the secret in the URL that the command prints.
//!
//! The secret is the first segment of the path. The page uses relative URLs, so its own requests carry the secret too. A
//! cookie would not do, because a browser sends it to every port of `localhost`.
use http::uri::Authority;
use http::{HeaderMap, StatusCode, header};
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom, SystemRandom};

use crate::cli::report::Failure;

const SECRET_BYTES: usize = 16;
const LOCAL_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "[::1]"];

const OTHER_HOST: &str = "This host name is refused. In the URL, use the host name localhost.";
const OTHER_ORIGIN: &str = "This request is refused, because it comes from another web page.";
const NO_SECRET: &str = "This URL lacks the secret that protects the status page. Open the whole URL that \
                         `bramblectl page` has printed. Each run of that command prints a new one.";

/// The secret of one run of the command, in hexadecimal.
#[derive(Clone)]
pub(super) struct PageSecret(String);

/// What to do with a request.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum PageAccess<'a> {
    /// `path` is the request's path without the secret.
    Relay {
        path: &'a str,
    },
    /// The secret is right, but without a slash after it, the page's relative URLs would lose it.
    LacksFinalSlash,
    Refuse {
        status: StatusCode,
        reason: &'static str,
    },
}

impl PageSecret {
    pub(super) fn generate() -> Result<PageSecret, Failure> {
        let mut bytes = [0; SECRET_BYTES];
        let filled = SystemRandom::new().fill(&mut bytes);
        filled.map_err(|_| {
            Failure::new("cannot protect the page, because the kernel gives no random numbers")
        })?;
        Ok(PageSecret(hex::encode(bytes)))
    }

    pub(super) fn page_path(&self) -> String {
        format!("/{}/", self.0)
    }

    pub(super) fn admit<'a>(&self, path: &'a str, headers: &HeaderMap) -> PageAccess<'a> {
        // A web site can point its own name at 127.0.0.1.
        let host = headers.get(header::HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
        let Some(host) = host.filter(|host| LOCAL_HOSTS.contains(&host.host())) else {
            return PageAccess::Refuse { status: StatusCode::MISDIRECTED_REQUEST, reason: OTHER_HOST };
        };

        // The port is taken from the request, because a tunnel may have another one than the relay.
        if headers.get(header::ORIGIN).is_some_and(|origin| *origin != format!("http://{host}")) {
            return PageAccess::Refuse { status: StatusCode::FORBIDDEN, reason: OTHER_ORIGIN };
        }

        let segments = path.strip_prefix('/').unwrap_or_default();
        let (given, rest) = segments.split_at(segments.find('/').unwrap_or(segments.len()));
        if !self.matches(given) {
            PageAccess::Refuse { status: StatusCode::FORBIDDEN, reason: NO_SECRET }
        } else if rest.is_empty() {
            PageAccess::LacksFinalSlash
        } else {
            PageAccess::Relay { path: rest }
        }
    }

    /// Compares hashes, so that the time of a refusal does not reveal how much of a guess was right.
    fn matches(&self, given: &str) -> bool {
        digest(&SHA256, given.as_bytes()).as_ref() == digest(&SHA256, self.0.as_bytes()).as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_page_with_the_secret_is_relayed() {
        let relayed = |path| PageAccess::Relay { path };
        let forbidden = |reason| PageAccess::Refuse { status: StatusCode::FORBIDDEN, reason };
        let misdirected = PageAccess::Refuse { status: StatusCode::MISDIRECTED_REQUEST, reason: OTHER_HOST };

        for (path, host, origin, expected) in [
            ("/c0ffee/", "localhost:2382", None, relayed("/")),
            ("/c0ffee/status.json", "[::1]:2382", None, relayed("/status.json")),
            ("/c0ffee/v3/auth", "localhost:8000", Some("http://localhost:8000"), relayed("/v3/auth")),
            ("/c0ffee", "localhost:2382", None, PageAccess::LacksFinalSlash),
            ("/", "localhost:2382", None, forbidden(NO_SECRET)),
            ("//", "localhost:2382", None, forbidden(NO_SECRET)),
            ("*", "localhost:2382", None, forbidden(NO_SECRET)),
            ("/status.json", "localhost:2382", None, forbidden(NO_SECRET)),
            ("/c0ffe/status.json", "localhost:2382", None, forbidden(NO_SECRET)),
            ("/c0ffee0/status.json", "localhost:2382", None, forbidden(NO_SECRET)),
            ("/c0ffee/", "localhost:2382", Some("https://page.example"), forbidden(OTHER_ORIGIN)),
            ("/c0ffee/", "localhost:2382", Some("http://localhost:3000"), forbidden(OTHER_ORIGIN)),
            ("/c0ffee/", "localhost:2382", Some("null"), forbidden(OTHER_ORIGIN)),
            ("/c0ffee/", "page.example:2382", None, misdirected),
        ] {
            let mut headers = HeaderMap::from_iter([(header::HOST, host.parse().expect("a value"))]);
            headers.extend(origin.map(|origin: &str| (header::ORIGIN, origin.parse().expect("a value"))));
            let admission = PageSecret("c0ffee".to_owned()).admit(path, &headers);
            assert_eq!(admission, expected, "{path} at {host} from {origin:?}");
        }
    }
}
