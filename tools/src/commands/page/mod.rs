//! `bramblectl page`: relays the status page to a browser, which has no client certificate.
mod access;

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::{Code, Status};
use tower::ServiceExt;

use crate::cli::report::{CommandResult, Failure};
use crate::client::Connection;
use crate::client::failure::RequestError;
use crate::client::login_failure::NO_QUORUM;
use crate::client::long_session::LongSession;
use crate::client::session::Session;
use access::{PageAccess, PageSecret};

/// The largest page accepted from a member.
const PAGE_BYTES_MAX: usize = 4 << 20;
/// The largest login form accepted from a browser.
const FORM_BYTES_MAX: usize = 4 << 10;
/// A browser opens up to six connections.
const CONNECTIONS_MAX: usize = 64;

/// Arguments of `page`.
#[derive(Debug, clap::Args)]
pub struct PageArguments {
    /// The port on localhost
    #[arg(long, default_value_t = 2382)]
    port: u16,
}

impl PageArguments {
    /// Serves until the process ends.
    ///
    /// # Errors
    /// No member can be reached, the member has no status page, or the port is in use.
    pub async fn run(&self, connection: &Connection) -> CommandResult {
        let session = Mutex::new(LongSession::open(connection).await?);
        // Twice the timeout leaves time to ask a second member if the first does not respond.
        let member = Arc::new(PageSource { session, within: 2 * connection.command_timeout });
        member.require_page().await?;

        let listeners = LocalhostListeners::bind(self.port).await.map_err(|error| {
            Failure::new(format!("cannot listen on port {}: {error}; choose another with --port", self.port))
        })?;
        let secret = PageSecret::generate()?;
        println!(
            "Open http://localhost:{}{} in a browser. Everybody who has this URL can see the page. Press Ctrl-C to stop.",
            listeners.ipv4.local_addr()?.port(),
            secret.page_path()
        );

        let mut connections = JoinSet::new();
        loop {
            if connections.len() >= CONNECTIONS_MAX {
                connections.join_next().await;
            }

            let socket = listeners.accept().await?;
            let member = member.clone();
            let secret = secret.clone();
            let service = service_fn(move |request| relay(member.clone(), secret.clone(), request));
            connections.spawn(
                http1::Builder::new()
                    .timer(TokioTimer::new())
                    .serve_connection(TokioIo::new(socket), service),
            );
        }
    }
}

/// The port on both addresses of `localhost`. If one were left free, another account could listen there, and a browser
/// would send it the secret.
struct LocalhostListeners {
    ipv4: TcpListener,
    /// `None` on a machine without IPv6.
    ipv6: Option<TcpListener>,
}

impl LocalhostListeners {
    async fn bind(port: u16) -> io::Result<LocalhostListeners> {
        let ipv4 = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
        let ipv6 = match TcpListener::bind((Ipv6Addr::LOCALHOST, ipv4.local_addr()?.port())).await {
            Ok(listener) => Some(listener),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => return Err(error),
            Err(_) => None,
        };
        Ok(LocalhostListeners { ipv4, ipv6 })
    }

    async fn accept(&self) -> io::Result<TcpStream> {
        let (socket, _) = match &self.ipv6 {
            Some(ipv6) => tokio::select! {
                accepted = self.ipv4.accept() => accepted?,
                accepted = ipv6.accept() => accepted?,
            },
            None => self.ipv4.accept().await?,
        };
        Ok(socket)
    }
}

struct PageSource {
    session: Mutex<LongSession>,
    /// How long a browser waits for any member.
    within: Duration,
}

/// The fields of the page's login form.
#[derive(serde::Deserialize)]
struct Login {
    name: String,
    password: String,
}

impl PageSource {
    async fn require_page(&self) -> Result<(), Failure> {
        let session = self.session.lock().current();
        let endpoint = session.endpoint();
        let page = get(&session, "/", HeaderMap::new()).await;
        let page =
            page.map_err(|error| Failure::new(format!("cannot get the status page of {endpoint}: {error}")))?;

        let kind = page.headers().get(header::CONTENT_TYPE);
        if page.status().is_success() && kind.is_some_and(|kind| kind.as_bytes().starts_with(b"text/html")) {
            return Ok(());
        }
        Err(Failure::new(format!(
            "{endpoint} has no status page: it is etcd, or Bramble with --status-page=false; `bramblectl status` and \
             `bramblectl doctor` show its state"
        )))
    }

    /// Fetches a page as the user of the command line, or else as the one who has logged in on the page.
    async fn fetch(&self, path: &'static str, token: Option<HeaderValue>) -> Result<Response<Bytes>, String> {
        let logs_in = self.session.lock().has_user();
        let attempt = move |session: Session| {
            let token = token.clone();
            async move {
                let page = get(&session, path, session.request(()).metadata().clone().into_headers()).await?;
                match (refusal(&page), token) {
                    (Some(error), _) if logs_in && error.needs_login() => Err(error),
                    (Some(_), Some(token)) => {
                        get(&session, path, HeaderMap::from_iter([(header::AUTHORIZATION, token)])).await
                    }
                    _ => Ok(page),
                }
            }
        };
        self.ask(attempt).await
    }

    /// Answers the login form as the JSON gateway would. The gateway itself refuses a password from a client that has a
    /// certificate.
    async fn log_in(&self, form: Incoming) -> Result<Response<Bytes>, String> {
        let form = timeout(self.within, Limited::new(form, FORM_BYTES_MAX).collect()).await;
        let form = form.ok().and_then(Result::ok).map(|form| form.to_bytes()).unwrap_or_default();
        let Ok(Login { name, password }) = serde_json::from_slice(&form) else {
            return Ok(text(StatusCode::BAD_REQUEST, "a login needs a name and a password"));
        };

        let attempt = move |session: Session| {
            let name = name.clone();
            let password = password.clone();
            async move {
                match session.authenticate(name, password).await {
                    Ok(token) => {
                        let token = token.as_ref().and_then(|token| token.to_str().ok()).unwrap_or_default();
                        Ok(text(StatusCode::OK, &json!({ "token": token }).to_string()))
                    }
                    Err(error) if error.is_transient() => Err(error),
                    Err(error) => Ok(text(
                        StatusCode::BAD_REQUEST,
                        &json!({ "message": error.to_string() }).to_string(),
                    )),
                }
            }
        };
        let answer = self.ask(attempt).await;

        let session = self.session.lock().current();
        if answer.is_err() && session.reports_no_leader().await {
            return Ok(text(StatusCode::SERVICE_UNAVAILABLE, &json!({ "message": NO_QUORUM }).to_string()));
        }
        answer
    }

    /// Runs a request on any member, and keeps the session for the next request.
    async fn ask<Attempt>(&self, attempt: impl FnMut(Session) -> Attempt) -> Result<Response<Bytes>, String>
    where
        Attempt: Future<Output = Result<Response<Bytes>, RequestError>>,
    {
        let mut session = self.session.lock().clone();
        let answer = timeout(self.within, session.call(attempt)).await;
        *self.session.lock() = session;

        let answer = answer.map_err(|_| RequestError::Deadline.to_string())?;
        answer.map_err(|failure| failure.text)
    }
}

async fn get(
    session: &Session,
    path: &'static str,
    headers: HeaderMap,
) -> Result<Response<Bytes>, RequestError> {
    let mut request = Request::new(Body::empty());
    *request.uri_mut() = http::Uri::from_static(path);
    *request.headers_mut() = headers;

    let channel = session.channel();
    let whole = async move {
        let response = channel.oneshot(request).await.map_err(|error| Status::from_error(Box::new(error)))?;
        let (head, body) = response.into_parts();
        let body = Limited::new(body, PAGE_BYTES_MAX).collect().await.map_err(Status::from_error)?;
        Ok(tonic::Response::new(Response::from_parts(head, body.to_bytes())))
    };
    session.with_deadline(whole).await
}

/// Returns the member's reason if it has denied access to a page.
fn refusal(page: &Response<Bytes>) -> Option<RequestError> {
    if !page.status().is_client_error() {
        return None;
    }
    let body: Value = serde_json::from_slice(page.body()).ok()?;
    Some(RequestError::Refused { code: Code::PermissionDenied, text: body["message"].as_str()?.to_owned() })
}

async fn relay(
    member: Arc<PageSource>,
    secret: PageSecret,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, !> {
    let (head, body) = request.into_parts();
    let path = match secret.admit(head.uri.path(), &head.headers) {
        PageAccess::Relay { path } => path,
        PageAccess::LacksFinalSlash => return Ok(redirect(&secret.page_path()).map(Full::new)),
        PageAccess::Refuse { status, reason } => return Ok(text(status, reason).map(Full::new)),
    };

    // The session may have root's rights, so nothing but the page is relayed.
    let token = head.headers.get(header::AUTHORIZATION).cloned();
    let response = match (&head.method, path) {
        (&Method::GET, "/") => member.fetch("/", None).await,
        (&Method::GET, "/status.json") => member.fetch("/status.json", token).await,
        (&Method::POST, "/v3/auth/authenticate") => member.log_in(body).await,
        _ => Ok(text(StatusCode::NOT_FOUND, "only the status page is served here")),
    };

    let failed = |why| text(StatusCode::BAD_GATEWAY, &format!("the member does not respond: {why}"));
    Ok(response.unwrap_or_else(failed).map(Full::new))
}

fn redirect(path: &str) -> Response<Bytes> {
    let mut response = text(StatusCode::TEMPORARY_REDIRECT, path);
    let location = HeaderValue::from_str(path).expect("the path has only slashes and hexadecimal digits");
    response.headers_mut().insert(header::LOCATION, location);
    response
}

fn text(status: StatusCode, line: &str) -> Response<Bytes> {
    let mut response = Response::new(Bytes::from(format!("{line}\n")));
    *response.status_mut() = status;
    response
}
