//! Plain-text responses.
use axum::response::{IntoResponse, Response};
use http::{HeaderValue, StatusCode, header};

/// Builds a plain-text response with the same headers as Go's server.
pub(super) fn text(status: StatusCode, body: impl Into<String>) -> Response {
    let mut response = (status, body.into()).into_response();
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
