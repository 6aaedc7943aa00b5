//! Discovers cluster members from SRV records when `--initial-cluster` is not set. etcd's discovery service is not
//! supported.
//!
//! Installers leave the discovery flags in unit files permanently. A member with data already knows its cluster, so the
//! flags never prevent its startup. A member without data never ignores them, because each machine would then start its
//! own cluster.
use std::net::{SocketAddr, ToSocketAddrs};

use super::earlier_data;
use super::error::ConfigError;
use super::origin::Given;
use super::settings::{Config, InitialMember};
use super::sources::{Notice, Sources};
use super::srv::{Resolver, SrvLookupError};
use super::table::{Flag, Policy};
use super::urls::{host_and_port_of, is_encrypted};

/// Why the members could not be discovered from SRV records.
#[derive(Debug, thiserror::Error)]
enum DiscoveryError {
    #[error(transparent)]
    Lookup(#[from] SrvLookupError),
    #[error("neither {secure} nor {plain} has SRV records")]
    NoRecords { secure: String, plain: String },
    #[error(
        "{matches} of the SRV records ({records}) match --initial-advertise-peer-urls {advertised}; exactly one must match"
    )]
    NoUniqueMatch { matches: usize, records: String, advertised: String },
}

/// Whether a flag selects the discovery service. The flag's policy depends on whether the member has data, so this
/// module applies the policy.
pub(super) fn selects_service(flag: &Flag) -> bool {
    flag.policy == Policy::Refused && flag.name.starts_with("discovery")
}

/// Returns the flag that selects the discovery method, if one is set.
pub(super) fn selected(sources: &Sources) -> Option<(&'static Flag, &Given)> {
    sources.iter().find(|(flag, given)| {
        (flag.name == "discovery-srv" || selects_service(flag)) && !given.text.is_empty()
    })
}

/// Returns the `listed` members, or else discovers the members. After discovery, this member advertises the URL from
/// its SRV record.
///
/// # Errors
/// Fails if the member has no data and discovery fails.
pub(super) fn members(
    sources: &Sources,
    listed: Vec<InitialMember>,
    config: &mut Config,
    notices: &mut Vec<Notice>,
) -> Result<Vec<InitialMember>, ConfigError> {
    let Some((flag, given)) = selected(sources) else { return Ok(listed) };
    let origin = &given.origin;
    if !listed.is_empty() || sources.invitation.is_some() {
        let other = if listed.is_empty() { "the invitation" } else { "--initial-cluster" };
        notices.push(Notice::Warn(format!("{origin} has no effect: {other} already specifies the members")));
        return Ok(listed);
    }

    let has_data = earlier_data::knows_its_cluster(&config.data_dir);
    let ignored =
        |why: &str| Notice::Warn(format!("{origin} has no effect: {why}using the stored membership"));
    if selects_service(flag) {
        if !has_data {
            return Err(ConfigError::Refused { origin: origin.clone(), hint: flag.note });
        }
        notices.push(ignored(""));
        return Ok(Vec::new());
    }

    match srv_urls(&given.text, sources.text("discovery-srv-name")).and_then(|urls| with_own(urls, config)) {
        Ok(members) => {
            let urls: Vec<String> = members.iter().map(|member| member.peer_urls.join(",")).collect();
            notices.push(Notice::Info(format!("{origin}: the SRV records list {}", urls.join(", "))));
            Ok(members)
        }
        Err(why) if has_data => {
            notices.push(ignored(&format!("{why}; ")));
            Ok(Vec::new())
        }
        Err(why) => Err(ConfigError::Contradiction(format!(
            "{origin}: {why}; correct the SRV records, or list the members in --initial-cluster"
        ))),
    }
}

/// Returns the peer URLs in the records of a domain. Fails if either lookup fails, because a partial list would define
/// a different cluster.
fn srv_urls(domain: &str, suffix: Option<String>) -> Result<Vec<String>, DiscoveryError> {
    let suffix = suffix.map(|name| format!("-{name}")).unwrap_or_default();
    let [secure, plain] = ["-ssl", ""].map(|ssl| format!("_etcd-server{ssl}{suffix}._tcp.{domain}"));
    let resolver = Resolver::of_system();
    let mut urls = Vec::new();
    for (scheme, name) in [("https", &secure), ("http", &plain)] {
        urls.extend(resolver.lookup(name)?.iter().map(|(host, port)| format!("{scheme}://{host}:{port}")));
    }
    urls.sort();
    urls.dedup();
    if urls.is_empty() { Err(DiscoveryError::NoRecords { secure, plain }) } else { Ok(urls) }
}

/// Creates a member for each URL. As in etcd, the local member is identified by its advertised address.
fn with_own(urls: Vec<String>, config: &mut Config) -> Result<Vec<InitialMember>, DiscoveryError> {
    let addresses = |url: &String| -> Vec<(SocketAddr, bool)> {
        let found = host_and_port_of(url).and_then(|host| host.to_socket_addrs().ok());
        found.into_iter().flatten().map(|address| (address, is_encrypted(url))).collect()
    };
    let mut own: Vec<&String> = urls.iter().filter(|url| config.advertise_peer.contains(url)).collect();
    if own.is_empty() {
        let advertised: Vec<_> = config.advertise_peer.iter().flat_map(addresses).collect();
        own = urls.iter().filter(|url| addresses(url).iter().any(|one| advertised.contains(one))).collect();
    }

    let [own] = own[..] else {
        return Err(DiscoveryError::NoUniqueMatch {
            matches: own.len(),
            records: urls.join(", "),
            advertised: config.advertise_peer.join(","),
        });
    };

    // Member ids are derived from the URLs, so all members must use the same spelling.
    config.advertise_peer = vec![own.clone()];
    let member = |url: &String| InitialMember {
        name: if url == own { config.name.clone() } else { url.clone() },
        peer_urls: vec![url.clone()],
    };
    Ok(urls.iter().map(member).collect())
}
