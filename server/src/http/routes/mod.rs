//! The HTTP endpoints other than the JSON gateway.
pub(crate) mod debug_reports;
mod debug_vars;
pub(crate) mod health;
pub(crate) mod metrics;
#[cfg(feature = "program")]
pub(crate) mod status_page;

use axum::Router;

use crate::client::Client;

/// Returns the HTTP routes of the client listeners, excluding the gateway.
pub fn routes(client: Client) -> Router {
    health::routes(client.clone()).merge(debug_vars::routes(client))
}
