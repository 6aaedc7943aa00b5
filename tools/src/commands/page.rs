//! `bramblectl page`: relays the status page to a browser, which has no client certificate.
use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::Arc;

use http::uri::Authority;
use http::{Method, Request, Response, StatusCode, header};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tonic::body::Body;
use tower::ServiceExt;

use crate::cli::report::{CommandResult, Failure};
use crate::client::Connection;
use crate::client::session::Session;

/// Every user of this machine can connect, so nothing else is relayed.
const PATHS: [&str; 2] = ["/", "/status.json"];
/// A browser opens up to six.
const CONNECTIONS_MAX: usize = 64;

/// Arguments of `page`.
#[derive(Debug, clap::Args)]
pub struct PageArguments {
    /// The port on 127.0.0.1
    #[arg(long, default_value_t = 2382)]
    port: u16,
}

impl PageArguments {
    /// Serves until the process ends.
    ///
    /// # Errors
    /// No member can be reached, or the port is in use.
    pub async fn run(&self, connection: &Connection) -> CommandResult {
        let session = Mutex::new(Session::open(connection, &connection.endpoints).await?);
        let member = Arc::new(PageSource { connection: connection.clone(), session });
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, self.port)).await;
        let listener = listener.map_err(|error| {
            Failure::new(format!("cannot listen on port {}: {error}; choose another with --port", self.port))
        })?;
        println!(
            "Open http://localhost:{} in a browser. Press Ctrl-C to stop.",
            listener.local_addr()?.port()
        );

        let mut connections = JoinSet::new();
        loop {
            if connections.len() >= CONNECTIONS_MAX {
                connections.join_next().await;
            }

            let (socket, _) = listener.accept().await?;
            let member = member.clone();
            let service = service_fn(move |request| relay(member.clone(), request));
            connections.spawn(
                http1::Builder::new()
                    .timer(TokioTimer::new())
                    .serve_connection(TokioIo::new(socket), service),
            );
        }
    }
}

struct PageSource {
    connection: Connection,
    session: Mutex<Session>,
}

impl PageSource {
    async fn fetch(&self, path: &'static str) -> Result<Response<Body>, String> {
        let session = self.session.lock().clone();
        if let Ok(response) = request(&session, path).await {
            return Ok(response);
        }

        // A new session reads the certificates again, which a rotation replaces.
        let session = Session::open(&self.connection, &self.connection.endpoints).await;
        let session = session.map_err(|failure| Failure::from(failure).text)?;
        *self.session.lock() = session.clone();
        request(&session, path).await
    }
}

async fn request(session: &Session, path: &'static str) -> Result<Response<Body>, String> {
    let mut request = Request::new(Body::empty());
    *request.uri_mut() = http::Uri::from_static(path);
    *request.headers_mut() = session.request(()).metadata().clone().into_headers();
    session.channel().oneshot(request).await.map_err(|error| error.to_string())
}

async fn relay(member: Arc<PageSource>, request: Request<Incoming>) -> Result<Response<Body>, Infallible> {
    // A web site could point its own name at 127.0.0.1, and read the page.
    let host = request.headers().get(header::HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
    if !host.is_some_and(|host| ["localhost", "127.0.0.1", "[::1]"].contains(&host.host())) {
        return Ok(text(StatusCode::MISDIRECTED_REQUEST, "use the host name localhost"));
    }
    let Some(path) =
        PATHS.into_iter().find(|path| *path == request.uri().path() && request.method() == Method::GET)
    else {
        return Ok(text(StatusCode::NOT_FOUND, "only the status page is served here"));
    };

    let response = member.fetch(path).await;
    Ok(response
        .unwrap_or_else(|why| text(StatusCode::BAD_GATEWAY, &format!("the member does not respond: {why}"))))
}

fn text(status: StatusCode, line: &str) -> Response<Body> {
    let mut response = Response::new(Body::new(format!("{line}\n")));
    *response.status_mut() = status;
    response
}
