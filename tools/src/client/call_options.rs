//! etcdctl's connection flags that the released [`Connection`](super::Connection) has no field for.
use std::sync::OnceLock;

use super::Secret;

static INSTALLED: OnceLock<CallOptions> = OnceLock::new();

/// Options for all calls of this process.
#[derive(Debug, Default, clap::Args)]
pub struct CallOptions {
    /// Token to use instead of logging in
    #[arg(long, global = true, hide = true, env = "ETCDCTL_AUTH_JWT_TOKEN", conflicts_with = "user")]
    pub(crate) auth_jwt_token: Option<Secret>,
    /// Largest request for keys; 0: no limit
    #[arg(long, global = true, hide = true, env = "ETCDCTL_MAX_REQUEST_BYTES", default_value_t = 0)]
    pub(super) max_request_bytes: usize,
    /// Largest response with keys; 0: no limit
    #[arg(long, global = true, hide = true, env = "ETCDCTL_MAX_RECV_BYTES", default_value_t = 0)]
    pub(super) max_recv_bytes: usize,
    #[arg(short = 'd', long = "discovery-srv", global = true, hide = true, value_parser = refuse_discovery)]
    _discovery_srv: Option<String>,
    #[arg(long = "discovery-srv-name", global = true, hide = true)]
    _discovery_srv_name: Option<String>,
    #[arg(long = "insecure-discovery", global = true, hide = true)]
    _insecure_discovery: bool,
}

impl CallOptions {
    /// Applies the options, unless a call has been made already.
    pub fn install(self) {
        let _ = INSTALLED.set(self);
    }

    pub(super) fn get() -> &'static CallOptions {
        INSTALLED.get_or_init(CallOptions::default)
    }
}

fn refuse_discovery(domain: &str) -> Result<String, &'static str> {
    if domain.is_empty() {
        Ok(String::new())
    } else {
        Err("DNS discovery is not supported; list the members in --endpoints")
    }
}
