//! The routes that the listeners serve before the member does.
use axum::Router;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use http::{StatusCode, header};
use serde_json::json;
use tokio::sync::watch;

pub(super) const STARTING: &str = "the member is starting";
/// How often a browser loads the page again, so that it shows the status page once the member serves.
const REFRESH_S: &str = "5";

/// Passes `/livez`, because a restart ends no wait, and rejects every other request with `reason`.
pub(super) fn routes(reason: watch::Receiver<String>) -> Router {
    Router::new().fallback(move |request: Request| async move { answer(&request, &reason.borrow()) })
}

fn answer(request: &Request, reason: &str) -> Response {
    if matches!(request.uri().path(), "/livez" | "/livez/serializable_read") {
        return crate::http::plain_text::text(StatusCode::OK, "ok\n");
    }

    let reason = if reason.is_empty() { STARTING } else { reason };
    if matches!(request.uri().path(), "/health" | "/status.json") {
        let body = json!({ "health": "false", "reason": reason }).to_string();
        return (StatusCode::SERVICE_UNAVAILABLE, [(header::CONTENT_TYPE, "application/json")], body)
            .into_response();
    }
    if request.uri().path() == "/" {
        let page = format!("This member of Bramble does not serve yet: {reason}.\n");
        let page = crate::http::plain_text::text(StatusCode::SERVICE_UNAVAILABLE, page);
        return ([(header::REFRESH, REFRESH_S)], page).into_response();
    }
    crate::http::plain_text::text(StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n"))
}
