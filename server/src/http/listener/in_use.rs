//! Names all addresses that are in use at once, so that one change of the flags is enough.
use std::io;

use bramble_health::text::list;

use super::socket;
use crate::config::{Config, ListenUrl};

struct ListenFlag<'a> {
    name: &'static str,
    /// The flag that tells others about these URLs.
    advertised_by: Option<&'static str>,
    urls: &'a [ListenUrl],
}

/// Says what is in use, and which flags to change. The member must not hold any of its sockets.
pub(super) fn describe(config: &Config) -> String {
    let flag = |name, advertised_by, urls| ListenFlag { name, advertised_by, urls };
    let flags = [
        flag("--listen-client-urls", Some("--advertise-client-urls"), &config.listen_client),
        flag("--listen-client-http-urls", None, &config.listen_client_http),
        flag("--listen-metrics-urls", None, &config.listen_metrics),
        flag("--listen-peer-urls", Some("--initial-advertise-peer-urls"), &config.cluster.listen),
    ];

    let mut taken = Vec::new();
    let mut advertising = Vec::new();
    for ListenFlag { name, advertised_by, urls } in flags {
        let urls: Vec<_> =
            urls.iter().filter(|url| is_in_use(url, config)).map(ToString::to_string).collect();
        if !urls.is_empty() {
            taken.push(format!("{name}={}", urls.join(",")));
            advertising.extend(advertised_by.map(str::to_owned));
        }
    }

    if taken.is_empty() {
        return "check that no two of this member's --listen flags have the same port".to_owned();
    }

    let mut text =
        format!("another process is listening at {}: stop it, or choose other ports", list(&taken));
    if !advertising.is_empty() {
        text += &format!(", also in {}", list(&advertising));
    }
    text + ". A second member on this machine needs its own --name and --data-dir too"
}

fn is_in_use(url: &ListenUrl, config: &Config) -> bool {
    socket::open(url, config.reuse_port, &[]).is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
}
