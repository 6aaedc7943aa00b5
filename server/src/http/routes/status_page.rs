//! The status page: `/` serves a single HTML file, and `/status.json` provides its data.
//!
//! The page itself is static and contains no data. On client listeners, reading the data requires the root role, as for
//! `Maintenance.Status`, and the page prompts for the password. On probe listeners, the data is public, like
//! `/metrics`.
use std::sync::{Arc, OnceLock};

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use axum::routing::any;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bramble_core::auth::Need;
use bramble_setup::credentials::CertificateRole;
use http::{HeaderName, HeaderValue, header};

use super::health::get_only;
use crate::client::{Caller, Client};
use crate::error::{Error, NotNow};
use crate::http::json_error;
use crate::overview::Overview;
use crate::rpc::{Call, Remote, status};
use crate::tls::PeerName;

const PAGE: &str = include_str!("status_page.html");

/// Returns the routes. If `gate` is set, only users with the root role can read the data.
pub(crate) fn routes(overview: &Arc<Overview>, gate: Option<&Client>) -> Router {
    let overview = overview.clone();
    let gate = gate.cloned();
    let data = any(move |request: Request| {
        let overview = overview.clone();
        // A certificate with the role `metrics` was issued for this page, so its name need not be that of a user.
        let gate = gate.clone().filter(|_| request.extensions().get() != Some(&CertificateRole::Metrics));
        let refusal = get_only(request.method());
        let caller = caller(&request);

        async move {
            match refusal {
                Some(refusal) => refusal,
                None => data(&overview, gate.as_ref(), &caller).await,
            }
        }
    });
    let page = any(|request: Request| async move { get_only(request.method()).unwrap_or_else(html) });
    Router::new().route("/", page).route("/status.json", data)
}

async fn data(overview: &Arc<Overview>, gate: Option<&Client>, caller: &Caller) -> Response {
    if let Some(client) = gate
        && let Err(error) = client.admits(caller, &[Need::Root]).await
    {
        return denial(client, error).await;
    }

    let json = match overview.json().await {
        Ok(json) => json,
        Err(error) => return json_error::alone(&status::of(error)),
    };
    let headers =
        [(header::CONTENT_TYPE, "application/json; charset=utf-8"), (header::CACHE_CONTROL, "no-store")];
    with_headers(Body::from(json), headers.map(|(name, value)| (name, HeaderValue::from_static(value))))
}

/// Answers as the gateway would, and adds why a login would fail now.
async fn denial(client: &Client, error: Error) -> Response {
    let status = status::of(error);
    let mut body = json_error::fields(&status);
    body["login_obstacle"] = login_obstacle(client).await.into();
    json_error::alone(&status).map(|_| Body::from(body.to_string()))
}

/// Returns why this member cannot commit a write now, which a login is. That reveals no more than `/health`, which needs
/// no login either.
async fn login_obstacle(client: &Client) -> Option<String> {
    // A member whose disk hangs may know no leader only because it cannot record the new term.
    if let Some(stalled) = client.stalled_writes().await {
        return Some(stalled.to_string());
    }

    let needs_leader = Caller { require_leader: true, ..Caller::default() };
    let is_leaderless = matches!(client.has_leader(&needs_leader), Err(Error::NotNow(NotNow::NoLeader)));
    is_leaderless.then(|| "this member has no leader".to_owned())
}

/// Identifies the caller by token, or else by certificate, as in gRPC.
fn caller(request: &Request) -> Caller {
    let extensions = request.extensions();
    let call = Call::read(request.uri().path(), request.headers());
    call.with_source(extensions.get::<Remote>().cloned(), extensions.get::<PeerName>()).into_caller()
}

fn html() -> Response {
    static POLICY: OnceLock<HeaderValue> = OnceLock::new();
    let policy = POLICY
        .get_or_init(|| HeaderValue::from_str(&policy(PAGE)).expect("it has printable characters only"));
    let headers = [
        (header::CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8")),
        (header::CACHE_CONTROL, HeaderValue::from_static("no-cache")),
        (header::CONTENT_SECURITY_POLICY, policy.clone()),
        // With `no-referrer`, a browser may leave the page's origin out of a login, which would then be refused.
        (header::REFERRER_POLICY, HeaderValue::from_static("same-origin")),
    ];
    with_headers(Body::from(PAGE), headers)
}

fn with_headers<const N: usize>(body: Body, headers: [(HeaderName, HeaderValue); N]) -> Response {
    let mut response = Response::new(body);
    response.headers_mut().extend(headers);
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// Returns a Content-Security-Policy that allows only the page's own script to run, even if user-supplied text is
/// injected into the page.
fn policy(page: &str) -> String {
    let hash_of = |tag: &str| {
        let begin = format!("<{tag}>");
        let end = format!("</{tag}>");
        let inside =
            page.split_once(&begin).and_then(|(_, rest)| rest.split_once(&end)).map_or("", |(it, _)| it);
        STANDARD.encode(ring::digest::digest(&ring::digest::SHA256, inside.as_bytes()))
    };

    format!(
        "default-src 'none'; style-src 'sha256-{}'; script-src 'sha256-{}'; img-src data:; connect-src 'self'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
        hash_of("style"),
        hash_of("script"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_is_small_and_needs_nothing_from_outside() {
        assert!(PAGE.len() <= 32_000, "{} bytes", PAGE.len());
        // The name of SVG's namespace is no address.
        let page = PAGE.replace("http://www.w3.org/2000/svg", "");
        for outside in ["http:", "https:", "src=", "@import", "url("] {
            assert!(!page.contains(outside), "{outside}");
        }
        // Text of users must not become markup.
        for unsafe_call in ["innerHTML", "outerHTML", "insertAdjacent", "document.write", "eval("] {
            assert!(!PAGE.contains(unsafe_call), "{unsafe_call}");
        }
    }

    #[test]
    fn the_policy_allows_exactly_the_script_and_the_style() {
        // printf x | openssl dgst -sha256 -binary | base64
        let x = "LXEWQrcmsEQBYnyp+6wy9chTD7GQPMTbAiWHF5IaSIE=";
        let policy = policy("<style>x</style><script>x</script>");
        assert!(policy.contains(&format!("style-src 'sha256-{x}'; script-src 'sha256-{x}'")), "{policy}");
    }
}
