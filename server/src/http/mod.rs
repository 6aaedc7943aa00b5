//! The client listeners, which serve gRPC and HTTP, and all HTTP endpoints: health, metrics, version, the status page
//! and the JSON gateway.
pub(crate) mod access;
mod connection_limits;
#[cfg(feature = "program")]
pub(crate) mod gateway;
mod http2;
mod json_error;
pub(crate) mod listener;
mod plain_text;
mod response_permit;
pub(crate) mod routes;

pub(crate) use routes::{debug_reports, health, metrics, routes};
