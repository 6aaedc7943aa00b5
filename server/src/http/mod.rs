//! The client listeners, which serve gRPC and HTTP, and all HTTP endpoints: health, metrics, version, the status page
//! and the JSON gateway.
pub mod access;
mod connection_limits;
pub mod gateway;
mod http2;
pub(crate) mod listener;
mod plain_text;
mod response_permit;
pub(crate) mod routes;

pub use listener::listen::{self, Apps, ListenError, Listeners};
pub use routes::health::probes;
pub use routes::{debug_reports, health, metrics, routes};
