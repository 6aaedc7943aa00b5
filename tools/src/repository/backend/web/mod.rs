//! The HTTP client used by the WebDAV and object store backends.
mod connect;
mod refusal;
mod trust;
mod watched;

use std::fmt;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_LENGTH, HOST, LOCATION, PROXY_AUTHORIZATION, USER_AGENT};
use http::{HeaderValue, Method, Request, Response, Uri};
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::client::proxy::matcher::Matcher;
use parking_lot::Mutex;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC};
use url::Url;

use super::BackendError;
use crate::context::Context;
use connect::{HttpConnection, HttpDialer};
pub(super) use refusal::{AccessHints, ErrorResponse};
pub(super) use trust::{CACERT, Trust};

/// The maximum size of a response body.
const BODY_BYTES_MAX: usize = 1 << 30;
/// How long an idle connection is kept. This is below the idle timeout of servers, which is five seconds or more.
const KEEP_ALIVE: Duration = Duration::from_secs(4);
const REDIRECTS_MAX: usize = 10;
/// The characters to escape in a path: everything except slashes and the unreserved characters of RFC 3986.
const RESERVED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/');

pub(super) struct HttpClient {
    dialer: HttpDialer,
    proxies: Matcher,
    /// Idle connections, each with its origin and the time of its last use.
    idle: Mutex<Vec<(String, Instant, HttpConnection)>>,
}

impl fmt::Debug for HttpClient {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("HttpClient").finish_non_exhaustive()
    }
}

impl HttpClient {
    pub(super) fn new(trust: Trust, stall: Duration) -> HttpClient {
        HttpClient {
            dialer: HttpDialer { trust, stall },
            proxies: Matcher::builder().build_lossy(),
            idle: Mutex::default(),
        }
    }

    /// Uses the proxies that the usual variables name.
    pub(super) fn through_proxies(self, context: Context) -> HttpClient {
        let value = |name: &str| {
            context.variable(name).or(context.variable(&name.to_lowercase())).unwrap_or_default()
        };
        let proxies =
            Matcher::builder().all(value("ALL_PROXY")).http(value("HTTP_PROXY")).https(value("HTTPS_PROXY"));
        HttpClient { proxies: proxies.no(value("NO_PROXY")).build_lossy(), ..self }
    }

    /// Sends a request and reads the whole response, whatever its status.
    pub(super) async fn send(&self, mut request: Request<Bytes>) -> Result<Response<Bytes>, BackendError> {
        let uri = request.uri().clone();
        let proxy = self.proxies.intercept(&uri);
        let authority = uri.authority().map_or("", |authority| authority.as_str());
        request.headers_mut().insert(HOST, HeaderValue::from_str(authority).map_err(invalid)?);

        // Web application firewalls reject requests without these headers.
        request.headers_mut().entry(ACCEPT).or_insert(HeaderValue::from_static("*/*"));
        request.headers_mut().entry(USER_AGENT).or_insert(HeaderValue::from_static("bramblectl"));
        match proxy.as_ref().filter(|_| !connect::is_tls(&uri)) {
            Some(proxy) => {
                request.headers_mut().extend(proxy.basic_auth().map(|it| (PROXY_AUTHORIZATION, it.clone())))
            }
            None => *request.uri_mut() = uri.path_and_query().cloned().map(Uri::from).unwrap_or_default(),
        }

        let mut connection = match self.reuse(&origin(&uri)).await {
            Some(connection) => connection,
            None => self.dialer.connect(&uri, proxy.as_ref()).await?,
        };
        let is_upload = matches!(*request.method(), Method::PUT | Method::POST);
        let response = connection.send_request(request.map(Full::new)).await;
        let (head, body) = response.map_err(|error| self.dialer.explain(&uri, &error))?.into_parts();
        let body = Limited::new(body, BODY_BYTES_MAX).collect().await;

        // The server may reject an upload that is still in progress, and reset the connection before the whole error
        // body has arrived.
        if is_upload && !head.status.is_success() {
            return Ok(Response::from_parts(head, body.map(|body| body.to_bytes()).unwrap_or_default()));
        }

        let body = body.map_err(|error| self.dialer.explain(&uri, &*error))?.to_bytes();
        self.idle.lock().push((origin(&uri), Instant::now(), connection));
        Ok(Response::from_parts(head, body))
    }

    /// Like [`HttpClient::send`], but follows same-origin redirects. Downloads also follow cross-origin redirects,
    /// without sending credentials. Never follows a redirect from HTTPS to HTTP.
    pub(super) async fn follow(&self, mut request: Request<Bytes>) -> Result<Response<Bytes>, BackendError> {
        let is_download = matches!(*request.method(), Method::GET | Method::HEAD);
        for _ in 0..REDIRECTS_MAX {
            let response = self.send(request.clone()).await?;
            let redirects = matches!(response.status().as_u16(), 307 | 308)
                || matches!(response.status().as_u16(), 301..=303)
                    && (is_download || request.method() == "PROPFIND");
            let target = header(&response, LOCATION.as_str()).filter(|_| redirects).and_then(|location| {
                Url::parse(&request.uri().to_string()).ok()?.join(location).ok()?.as_str().parse::<Uri>().ok()
            });
            let Some(target) = target else { return Ok(response) };
            if origin(&target) != origin(request.uri()) {
                if !is_download || connect::is_tls(request.uri()) && !connect::is_tls(&target) {
                    return Ok(response);
                }
                request.headers_mut().remove(AUTHORIZATION);
                request.headers_mut().remove("x-amz-security-token");
            }
            *request.uri_mut() = target;
        }
        Err(BackendError::permanent("the server redirects in a loop; check its configuration"))
    }

    async fn reuse(&self, origin: &str) -> Option<HttpConnection> {
        let (_, _, mut connection) = {
            let mut idle = self.idle.lock();
            idle.retain(|(_, used, _)| used.elapsed() < KEEP_ALIVE);
            let index = idle.iter().rposition(|(other, ..)| other == origin)?;
            idle.remove(index)
        };
        connection.ready().await.ok().map(|()| connection)
    }
}

fn origin(uri: &Uri) -> String {
    format!("{}://{}", uri.scheme_str().unwrap_or_default(), connect::address(uri))
}

/// Returns the error for a request that cannot be built. Details are omitted, because they may contain secrets.
fn invalid<E>(_: E) -> BackendError {
    BackendError::permanent("the URL or the credentials contain characters that HTTP does not allow")
}

pub(super) fn request(
    method: &str,
    url: &str,
    headers: &[(&str, &str)],
    body: Bytes,
) -> Result<Request<Bytes>, BackendError> {
    let mut request = Request::builder().method(method).uri(url);
    if !body.is_empty() || method == "PUT" {
        request = request.header(CONTENT_LENGTH, body.len());
    }
    headers
        .iter()
        .fold(request, |request, &(name, value)| request.header(name, value))
        .body(body)
        .map_err(invalid)
}

pub(super) fn header<'a>(response: &'a Response<Bytes>, name: &str) -> Option<&'a str> {
    response.headers().get(name)?.to_str().ok()
}

/// Returns the content length from the response to a HEAD request.
pub(super) fn content_length(response: &Response<Bytes>) -> Option<u64> {
    header(response, CONTENT_LENGTH.as_str())?.parse().ok()
}

/// Escapes a path, except for its slashes.
pub(super) fn encoded_path(path: &str) -> String {
    percent_encoding::utf8_percent_encode(path, RESERVED).to_string()
}

#[cfg(test)]
pub(crate) mod tests;
