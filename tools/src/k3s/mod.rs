//! What Bramble knows about k3s.
pub(crate) mod config;
pub(crate) mod datastore;
pub(crate) mod exchange;
pub(crate) mod installation;
pub(crate) mod link;
pub(crate) mod tokens;

/// The service of a server.
pub(crate) const UNIT: &str = "k3s";
const MANUAL: &str = "k3s.md in Bramble's manual";
