//! `bramblectl page`: relays the status page to a browser, which has no client certificate.
use std::convert::Infallible;
use std::net::Ipv4Addr;

use http::uri::Authority;
use http::{Method, Request, Response, StatusCode, header};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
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
        let session = Session::open(connection, &connection.endpoints).await?;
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
            let session = session.clone();
            let service = service_fn(move |request| relay(session.clone(), request));
            connections.spawn(
                http1::Builder::new()
                    .timer(TokioTimer::new())
                    .serve_connection(TokioIo::new(socket), service),
            );
        }
    }
}

async fn relay(session: Session, request: Request<Incoming>) -> Result<Response<Body>, Infallible> {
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

    let mut relayed = Request::new(Body::empty());
    *relayed.uri_mut() = http::Uri::from_static(path);
    *relayed.headers_mut() = session.request(()).metadata().clone().into_headers();
    let response = session.channel().oneshot(relayed).await;
    Ok(response.unwrap_or_else(|_| text(StatusCode::BAD_GATEWAY, "the member does not respond")))
}

fn text(status: StatusCode, line: &str) -> Response<Body> {
    let mut response = Response::new(Body::new(format!("{line}\n")));
    *response.status_mut() = status;
    response
}
