//! Gives the service on a new card its listeners, each together with what has guarded it.
use std::net::{IpAddr, SocketAddr};

use bramble_core::members::RosterMember;
use bramble_machine::addresses;
use bramble_setup::service::{SETTINGS_FILE, ServiceSettings, is_default_name, variable_of};
use bramble_setup::settings::access::{self, AccessFlags};
use bramble_setup::startup::new_card::survey::are_local;

use crate::machine::settings_file::Variables;

const ADVERTISED_CLIENT: &str = "advertise-client-urls";
const ADVERTISED_PEER: &str = "initial-advertise-peer-urls";

#[derive(Default)]
pub(super) struct RestoredAccess {
    pub(super) variables: Variables,
    /// What is left for the owner to do.
    pub(super) notes: Vec<String>,
}

impl RestoredAccess {
    /// Without the listeners, the member would serve the backup on localhost, beside its cluster.
    pub(super) fn of(service: &ServiceSettings, own: &RosterMember) -> RestoredAccess {
        let mut url_flags = access::LISTENERS.into_iter().chain([ADVERTISED_CLIENT, ADVERTISED_PEER]);
        let has_own_urls = url_flags.any(|flag| service.value(flag).is_some());

        let mut flags = match access::recorded(own).or_else(|| implied_listeners(own)) {
            Some(flags) => flags,
            None if has_own_urls => return RestoredAccess::default(),
            None => {
                return RestoredAccess { variables: Variables::new(), notes: vec![unknown_listeners(own)] };
            }
        };

        if has_own_urls {
            flags.retain(|flag, _| needs_guard(service, flag));
        } else {
            add_identity(&mut flags, service, own);
        }
        flags.retain(|flag, _| flag == "name" || service.value(flag).is_none());

        RestoredAccess {
            notes: flags.iter().filter_map(|(flag, value)| obstacle(service, flag, value)).collect(),
            variables: flags.into_iter().map(|(flag, value)| (variable_of(&flag), value)).collect(),
        }
    }
}

/// Returns whether a flag guards a listener that the owner has set.
fn needs_guard(service: &ServiceSettings, flag: &str) -> bool {
    let side = if flag.starts_with("peer-") { "listen-peer-urls" } else { "listen-client-urls" };
    let has_tls =
        service.value(side).is_some_and(|urls| urls.contains("https://") || urls.contains("unixs://"));
    let chooses_certificate =
        flag.ends_with("auto-tls") || flag.ends_with("cert-file") || flag.ends_with("key-file");
    access::GUARDS.contains(&flag) && has_tls && !chooses_certificate
}

fn add_identity(flags: &mut AccessFlags, service: &ServiceSettings, own: &RosterMember) {
    if let Some(listeners) = flags.get("listen-client-urls") {
        // A member publishes its client URLs a moment after its first start, and a backup may come before that.
        let advertised =
            if own.client_urls.is_empty() { listeners.clone() } else { own.client_urls.join(",") };
        flags.insert(ADVERTISED_CLIENT.to_owned(), advertised);
    }
    if flags.contains_key("listen-peer-urls") || !are_local(&own.peer_urls) {
        flags.insert(ADVERTISED_PEER.to_owned(), own.peer_urls.join(","));
    }

    // The unit's default name is the machine ID, which a new card has changed.
    let is_named = service.value("name").is_some_and(|name| !is_default_name(&name));
    if flags.contains_key(ADVERTISED_PEER) && !is_named {
        flags.insert("name".to_owned(), own.name.clone());
    }
}

/// Backups of version 0.1.3 have only the advertised URLs. Returns `None` unless those show that nothing but the address or
/// the socket has guarded the member.
fn implied_listeners(own: &RosterMember) -> Option<AccessFlags> {
    let listeners =
        |urls: &[String]| Some(urls.iter().map(|url| listener(url)).collect::<Option<Vec<_>>>()?.join(","));

    let mut flags = AccessFlags::new();
    if !own.client_urls.is_empty() && own.client_urls != ["http://localhost:2379"] {
        flags.insert("listen-client-urls".to_owned(), listeners(&own.client_urls)?);
    }
    if !are_local(&own.peer_urls) {
        flags.insert("listen-peer-urls".to_owned(), listeners(&own.peer_urls)?);
    }
    Some(flags)
}

/// Returns the listener at exactly the advertised address.
fn listener(advertised: &str) -> Option<String> {
    let Some(address) = advertised.strip_prefix("http://") else {
        return advertised.starts_with("unix:").then(|| advertised.to_owned());
    };

    let is_own = |ip: &IpAddr| !ip.is_unspecified() && !addresses::is_missing(*ip);
    let ip = addresses::of_url(advertised)?.into_iter().filter(is_own).min_by_key(IpAddr::is_ipv6)?;
    Some(format!("http://{}", SocketAddr::new(ip, address.rsplit_once(':')?.1.parse().ok()?)))
}

fn unknown_listeners(own: &RosterMember) -> String {
    format!(
        "Warning: this backup does not say where its member listened, or which clients it accepted. The \
         member advertised {} and {}. Before you start it, set its listeners and advertised URLs in \
         {SETTINGS_FILE}, and for https:// its certificates with ETCD_TRUSTED_CA_FILE.",
        own.client_urls.join(","),
        own.peer_urls.join(",")
    )
}

/// Says why the member cannot start with this flag yet.
fn obstacle(service: &ServiceSettings, flag: &str, value: &str) -> Option<String> {
    let variable = variable_of(flag);
    if flag.ends_with("-file") && !service.path(value).exists() {
        return Some(format!(
            "Warning: the member does not start until you have put back {value} ({variable})."
        ));
    }

    let ips = value.split(',').filter_map(addresses::of_url).flatten();
    let missing = ips.filter(|_| access::LISTENERS.contains(&flag)).find(|ip| addresses::is_missing(*ip))?;
    Some(format!(
        "Warning: this machine does not have the address {missing}. Give it that address, or change {variable}."
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn restored(settings: &str, own: &RosterMember) -> RestoredAccess {
        let root = tempfile::tempdir().expect("a directory");
        std::fs::create_dir_all(root.path().join("etc/default")).expect("created");
        std::fs::write(root.path().join("etc/default/bramble"), settings).expect("written");
        RestoredAccess::of(&ServiceSettings::read_under(root.path()).expect("read"), own)
    }

    #[test]
    fn an_advertised_url_gives_no_listener_on_another_address_or_without_its_certificates() {
        let member = |client_url: &str| {
            RosterMember::new("pi2", &["http://localhost:2380".into()], &[client_url.into()])
        };

        let plain = restored("", &member("http://localhost:12379")).variables;
        assert_eq!(plain["ETCD_LISTEN_CLIENT_URLS"], "http://127.0.0.1:12379");
        assert!(!plain.contains_key("ETCD_LISTEN_PEER_URLS"));

        for advertised in ["https://127.0.0.1:2379", "http://192.0.2.1:2379", "http://0.0.0.0:2379"] {
            let RestoredAccess { variables, notes } = restored("", &member(advertised));
            assert!(variables.is_empty() && notes.len() == 1, "{advertised}");
        }
    }

    #[test]
    fn a_member_that_had_published_no_client_urls_advertises_its_listeners() {
        let mut own = RosterMember::new("pi2", &[], &[]);
        own.access = Some([("listen-client-urls".to_owned(), "http://127.0.0.1:12379".to_owned())].into());

        assert_eq!(restored("", &own).variables["ETCD_ADVERTISE_CLIENT_URLS"], "http://127.0.0.1:12379");
    }

    #[test]
    fn the_owners_listener_stays_and_gets_the_missing_guards() {
        let mut own = RosterMember::new("pi2", &[], &["https://pi2:2379".into()]);
        let flags = [
            ("listen-client-urls", "https://0.0.0.0:2379"),
            ("trusted-ca-file", "/ca"),
            ("config-file", "/a"),
        ];
        own.access = Some(flags.map(|(flag, value)| (flag.to_owned(), value.to_owned())).into());

        let added = restored("ETCD_LISTEN_CLIENT_URLS=https://127.0.0.1:1", &own).variables;
        assert_eq!(Vec::from_iter(added.keys()), ["ETCD_TRUSTED_CA_FILE"]);
        assert!(restored("ETCD_LISTEN_CLIENT_URLS=http://127.0.0.1:1", &own).variables.is_empty());
    }
}
