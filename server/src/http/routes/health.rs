//! `/health`, `/livez`, `/readyz` and `/version`. The responses are byte-for-byte identical to etcd's, except while
//! writes are stalled, which etcd does not check.
//!
//! ```text
//! /health   no alarm, a leader, writes, a linearizable read     {"health":"true","reason":""}
//! /livez    serializable_read                                   ok
//! /readyz   data_corruption serializable_read linearizable_read non_learner writes
//! ```
//! Automated probes read the status code; operators can add `?verbose` for details.

use axum::Router;
use axum::response::Response;
use axum::routing::any;
use bramble_core::types::{Detail, KeyRange, RangeRequest};
use futures_util::future::BoxFuture;
use http::{HeaderValue, Method, StatusCode, Uri, header};
use tracing::warn;

use crate::client::health::StalledWrites;
use crate::client::{Caller, Client, Consistency};
use crate::error::{Error, NotNow};
use crate::http::plain_text::text;
use crate::rpc::status;
use crate::version;

/// The HTTP endpoints of the client listeners.
pub(crate) fn routes(client: Client) -> Router {
    probes(client)
        .route("/version", any(|method: Method| async move { get_only(&method).unwrap_or_else(versions) }))
}

/// The endpoints of the probe listeners, which do not include `/version`.
pub fn probes(client: Client) -> Router {
    let mut router = Router::new();
    for probe in [Probe::Live, Probe::Ready] {
        router = router.route(probe.path(), answering(&client, probe, probe.checks()));
        for check in probe.checks() {
            let path = format!("{}/{}", probe.path(), check.name());
            router = router.route(&path, answering(&client, probe, std::slice::from_ref(check)));
        }
    }

    let health = any(move |method: Method, uri: Uri| {
        let client = client.clone();
        async move {
            match get_only(&method) {
                Some(refusal) => refusal,
                None => health(&client, &Query::of(&uri)).await,
            }
        }
    });
    router.route("/health", health).fallback(|| async { text(StatusCode::NOT_FOUND, "404 page not found\n") })
}

fn answering(client: &Client, probe: Probe, checks: &'static [Check]) -> axum::routing::MethodRouter<(), !> {
    let client = client.clone();
    any(move |method: Method, uri: Uri| {
        let client = client.clone();
        async move {
            match get_only(&method) {
                Some(refusal) => refusal,
                None => run(&client, probe, checks, &Query::of(&uri).for_path(uri.path(), probe)).await,
            }
        }
    })
}

/// Returns a 405 response for any method other than GET, even for HEAD.
pub(super) fn get_only(method: &Method) -> Option<Response> {
    if method == Method::GET {
        return None;
    }
    let mut refusal = text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
    refusal.headers_mut().insert(header::ALLOW, HeaderValue::from_static("GET"));
    Some(refusal)
}

fn versions() -> Response {
    let mut response = Response::new(version::json().into());
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// A health endpoint that consists of individual checks: `/livez` or `/readyz`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Probe {
    Live,
    Ready,
}

impl Probe {
    fn path(self) -> &'static str {
        match self {
            Probe::Live => "/livez",
            Probe::Ready => "/readyz",
        }
    }

    fn checks(self) -> &'static [Check] {
        match self {
            Probe::Live => &[Check::SerializableRead],
            Probe::Ready => &[
                Check::DataCorruption,
                Check::SerializableRead,
                Check::LinearizableRead,
                Check::NonLearner,
                Check::Writes,
            ],
        }
    }
}

/// Why a check failed. The messages match etcd's, where it has the check.
#[derive(Debug, thiserror::Error)]
enum HealthCheckError {
    #[error("{}", etcd_message(.0.clone()))]
    Request(#[from] Error),
    #[error("alarm activated: CORRUPT")]
    Corrupt,
    #[error("not supported for learner")]
    Learner,
    #[error("{0}")]
    Stalled(StalledWrites),
}

/// One check of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Check {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
    /// etcd lacks this check, so it is listed only if it fails.
    Writes,
}

impl Check {
    fn name(self) -> &'static str {
        match self {
            Check::DataCorruption => "data_corruption",
            Check::SerializableRead => "serializable_read",
            Check::LinearizableRead => "linearizable_read",
            Check::NonLearner => "non_learner",
            Check::Writes => "writes",
        }
    }

    async fn run(self, client: &Client) -> Result<(), HealthCheckError> {
        match self {
            Check::SerializableRead => read(client, Consistency::Serializable).await,
            Check::LinearizableRead => read(client, Consistency::Linearizable).await,
            Check::DataCorruption if alarms(client).await?.iter().any(|alarm| alarm == "CORRUPT") => {
                Err(HealthCheckError::Corrupt)
            }
            Check::NonLearner if own_status(client).await?.learner || client.is_joining() => {
                Err(HealthCheckError::Learner)
            }
            Check::Writes => client.stalled_writes().await.map(HealthCheckError::Stalled).map_or(Ok(()), Err),
            Check::DataCorruption | Check::NonLearner => Ok(()),
        }
    }
}

async fn run(client: &Client, probe: Probe, checks: &[Check], query: &Query) -> Response {
    let mut lines = String::new();
    let mut healthy = true;
    for check in checks.iter().filter(|check| !query.excludes(check.name())) {
        let checked = check.run(client).await;
        client.metrics().health.checked(&probe.path()[1..], check.name(), checked.is_ok());
        match checked {
            Ok(()) if *check == Check::Writes => {}
            Ok(()) => lines += &format!("[+]{} ok\n", check.name()),
            Err(why) => {
                healthy = false;
                lines += &format!("[-]{} failed: {why}\n", check.name());
            }
        }
    }

    let unknown: Vec<_> = query
        .exclude
        .iter()
        .filter(|name| !checks.iter().any(|check| check.name() == name.as_str()))
        .collect();
    if !unknown.is_empty() {
        warn!(path = probe.path(), ?unknown, "some health checks cannot be excluded");
    }
    if !healthy {
        warn!(path = probe.path(), reason = lines.trim_end(), "health check failed");
        return text(StatusCode::SERVICE_UNAVAILABLE, lines + "\n");
    }
    text(StatusCode::OK, if query.verbose { lines + "ok\n" } else { "ok\n".to_owned() })
}

/// Runs the checks of `/livez`.
///
/// # Errors
/// Returns why the first one has failed.
pub(crate) async fn check_liveness(client: &Client) -> Result<(), String> {
    run_liveness_checks(client).await
}

/// The future is boxed, so that the code of a read is not compiled once more into each caller.
fn run_liveness_checks(client: &Client) -> BoxFuture<'_, Result<(), String>> {
    Box::pin(async {
        for check in Probe::Live.checks() {
            check.run(client).await.map_err(|why| why.to_string())?;
        }
        Ok(())
    })
}

async fn health(client: &Client, query: &Query) -> Response {
    let problem = find_problem(client, query).await;
    client.metrics().health.answered(problem.is_none());
    match problem {
        None => {
            let mut response = text(StatusCode::OK, r#"{"health":"true","reason":""}"#);
            response.headers_mut().remove(header::X_CONTENT_TYPE_OPTIONS);
            response
        }
        Some(reason) => {
            warn!(reason, "health check failed");
            let body = serde_json::json!({ "health": "false", "reason": reason }).to_string();
            text(StatusCode::SERVICE_UNAVAILABLE, body + "\n")
        }
    }
}

/// Returns the first problem that `/health` should report, using etcd's wording.
async fn find_problem(client: &Client, query: &Query) -> Option<String> {
    let status = match own_status(client).await {
        Ok(status) => status,
        Err(why) => return Some(format!("RANGE ERROR:{why}")),
    };
    if let Some(alarm) = alarms_of(&status.errors).find(|alarm| !query.excludes(alarm)) {
        return Some(format!("ALARM {alarm}"));
    }
    if !query.serializable && status.leader == 0 {
        return Some("RAFT NO LEADER".to_owned());
    }
    if !query.serializable
        && let Some(stalled) = client.stalled_writes().await
    {
        return Some(format!("WRITE ERROR:{stalled}"));
    }

    let consistency = if query.serializable { Consistency::Serializable } else { Consistency::Linearizable };
    let refused = || {
        (!query.serializable && client.is_joining())
            .then(|| HealthCheckError::Request(NotNow::Learner.into()))
    };
    read(client, consistency).await.err().or_else(refused).map(|why| format!("RANGE ERROR:{why}"))
}

async fn read(client: &Client, consistency: Consistency) -> Result<(), HealthCheckError> {
    if consistency == Consistency::Linearizable && client.is_out_of_service() {
        return Err(HealthCheckError::Request(NotNow::NoLeader.into()));
    }

    let mut request = RangeRequest::new(KeyRange::of_key("health"));
    request.detail = Detail::KeysOnly;
    request.limit = 1;
    client.range(&Caller::member(), request, consistency).await.map(drop).map_err(HealthCheckError::Request)
}

async fn own_status(client: &Client) -> Result<crate::client::Status, HealthCheckError> {
    client.status(&Caller::member()).await.map(|answer| answer.body).map_err(HealthCheckError::Request)
}

async fn alarms(client: &Client) -> Result<Vec<String>, HealthCheckError> {
    Ok(alarms_of(&own_status(client).await?.errors).map(str::to_owned).collect())
}

/// Returns the alarms known to this member, parsed from status errors such as `memberID:1 alarm:NOSPACE`. The alarm
/// list RPC is not used because it needs a linearizable read, and a probe must not wait for one.
fn alarms_of(errors: &[String]) -> impl Iterator<Item = &str> {
    errors.iter().flat_map(|line| line.split_whitespace()).filter_map(|word| word.strip_prefix("alarm:"))
}

fn etcd_message(error: Error) -> String {
    status::of(error).message().to_owned()
}

/// The options in a probe's query.
#[derive(Debug, Default, PartialEq, Eq)]
struct Query {
    exclude: Vec<String>,
    serializable: bool,
    verbose: bool,
}

impl Query {
    fn of(uri: &Uri) -> Query {
        let mut query = Query::default();
        for (name, value) in form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes()) {
            match &*name {
                "exclude" if !value.is_empty() => query.exclude.push(value.into_owned()),
                "serializable" => query.serializable = value == "true",
                "verbose" => query.verbose = true,
                _ => {}
            }
        }
        query
    }

    /// Returns the options for a path. A path that names a single check always runs that check, regardless of
    /// `exclude`.
    fn for_path(self, path: &str, probe: Probe) -> Query {
        let exclude = if path == probe.path() { self.exclude } else { Vec::new() };
        Query { exclude, ..self }
    }

    fn excludes(&self, name: &str) -> bool {
        self.exclude.iter().any(|excluded| excluded == name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries() {
        let query = |text: &str| Query::of(&text.parse().expect("a URI"));
        assert_eq!(query("/health"), Query::default());
        let all = query("/health?exclude=NOSPACE&exclude=&exclude=CORRUPT&serializable=true&verbose&x=y");
        assert!(all.excludes("NOSPACE") && all.excludes("CORRUPT") && !all.excludes(""));
        assert!(all.serializable && all.verbose);
        assert!(query("/livez?exclude=serializable%5fread").excludes("serializable_read"));
        assert!(!query("/health?serializable=1").serializable);
        assert!(query("/livez?verbose=").verbose);
    }

    #[test]
    fn alarms_are_read_from_the_status() {
        let errors =
            ["etcdserver: no leader".to_owned(), "memberID:10276657743932975437 alarm:NOSPACE ".to_owned()];
        assert_eq!(alarms_of(&errors).collect::<Vec<_>>(), ["NOSPACE"]);
    }
}
