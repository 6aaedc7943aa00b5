//! Who may connect to a member: its listeners, and the flags that guard them. Backups record them for each member, so that
//! a restored one is never more open than its original.
use std::collections::BTreeMap;

use bramble_core::members::RosterMember;

use bramble_core::shell::quoted;

/// The flags that say where a member listens.
pub const LISTENERS: [&str; 3] = ["listen-client-urls", "listen-client-http-urls", "listen-peer-urls"];

/// The flags that restrict who is served there. They name no program, and no file that the member writes.
pub const GUARDS: [&str; 22] = [
    "auto-tls",
    "cert-file",
    "cipher-suites",
    "client-cert-allowed-cn",
    "client-cert-allowed-hostname",
    "client-cert-auth",
    "client-crl-file",
    "cors",
    "host-whitelist",
    "key-file",
    "peer-auto-tls",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
    "peer-cert-file",
    "peer-client-cert-auth",
    "peer-client-cert-file",
    "peer-client-key-file",
    "peer-crl-file",
    "peer-key-file",
    "peer-trusted-ca-file",
    "tls-min-version",
    "trusted-ca-file",
];

/// Flags with their values.
pub type AccessFlags = BTreeMap<String, String>;

/// Collects those of a member's flags that decide who may connect.
pub fn of_flags(value_of: impl Fn(&str) -> Option<String>) -> AccessFlags {
    let flags = LISTENERS.into_iter().chain(GUARDS);
    flags.filter_map(|flag| Some((flag.to_owned(), value_of(flag)?))).collect()
}

/// Returns the flags that a roster has for a machine, without any that do not belong there.
pub fn recorded(machine: &RosterMember) -> Option<AccessFlags> {
    machine.access.as_ref().map(|flags| of_flags(|flag| flags.get(flag).cloned()))
}

/// Returns why these settings would serve callers that `original` has refused. `value_of` gives the flags that the operator
/// has set. Whoever sets a listener without TLS, or turns the certificates off, has chosen that.
pub fn widening(original: &RosterMember, value_of: impl Fn(&str) -> Option<String>) -> Option<String> {
    let flags = recorded(original);
    let advertised = original.client_urls.join(",");
    let listeners = flags.as_ref().map_or(Some(&advertised), |flags| flags.get("listen-client-urls"))?;
    let were = match &flags {
        Some(flags) => {
            let words = flags.iter().map(|(flag, value)| quoted(&format!("--{flag}={value}")));
            format!("It had {}", words.collect::<Vec<_>>().join(" "))
        }
        None => "Set --listen-client-urls, and for https:// also its certificates and --trusted-ca-file"
            .to_owned(),
    };

    let Some(given) = value_of("listen-client-urls") else {
        let was_open_to_local_users = listeners.is_empty() || listeners.contains("http://");
        return (!was_open_to_local_users).then(|| {
            format!(
                "the member that this data comes from served only {listeners}, but without \
                 --listen-client-urls every user of this machine could read its data. {were}. For a drill, \
                 set --listen-client-urls and --advertise-client-urls to http://localhost:2379"
            )
        });
    };

    // Without a record of its flags, a server that used only TLS counts as one that required certificates.
    let was_set = |flag: &str| match &flags {
        Some(flags) => flags.contains_key(flag),
        None => flag == "trusted-ca-file" && listeners.contains("https://") && !listeners.contains("http://"),
    };
    let is_missing = |flag: &&str| was_set(flag) && value_of(flag).is_none();
    let restrictions =
        ["trusted-ca-file", "client-crl-file", "client-cert-allowed-cn", "client-cert-allowed-hostname"];
    let missing = restrictions.into_iter().find(is_missing)?;

    let is_waived =
        value_of("client-cert-auth").is_some_and(|value| ["false", "0"].contains(&&*value.to_lowercase()));
    let has_tls = given.contains("https://") || given.contains("unixs://");
    let checked = if flags.is_some() { "checked" } else { "may have checked" };
    (has_tls && !is_waived).then(|| {
        format!(
            "the member that this data comes from {checked} its clients with --{missing}, which is not set \
             now. {were}. To serve without that check, add --client-cert-auth=false to this first start"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flags(text: &str) -> AccessFlags {
        let pairs = text.split_whitespace().filter_map(|pair| pair.split_once('='));
        pairs.map(|(flag, value)| (flag.to_owned(), value.to_owned())).collect()
    }

    #[test]
    fn only_a_start_that_would_drop_a_guard_unasked_is_refused() {
        let guarded = "listen-client-urls=https://a:1 trusted-ca-file=ca client-cert-allowed-cn=app";
        for (original, advertised, given, is_refused) in [
            (Some(""), "http://localhost:2379", "", false),
            (Some("listen-client-urls=http://10.0.0.1:1"), "http://a:1", "", false),
            (Some("listen-client-urls=unix:///run/a"), "http://a:1", "", true),
            (Some(guarded), "https://a:1", "", true),
            (Some(guarded), "https://a:1", guarded, false),
            (Some(guarded), "https://a:1", "listen-client-urls=https://a:1 trusted-ca-file=ca", true),
            (Some(guarded), "https://a:1", "listen-client-urls=https://a:1 client-cert-auth=false", false),
            (Some(guarded), "https://a:1", "listen-client-urls=http://localhost:1", false),
            (None, "https://a:1", "", true),
            (None, "https://a:1", "listen-client-urls=https://a:1", true),
            (None, "https://a:1", "listen-client-urls=https://a:1 trusted-ca-file=ca", false),
            (None, "https://a:1", "listen-client-urls=https://a:1 client-cert-auth=false", false),
            (None, "http://a:1", "listen-client-urls=https://a:1", false),
            (None, "http://a:1", "", false),
        ] {
            let mut member = RosterMember::new("", &[], &[advertised.to_owned()]);
            member.access = original.map(flags);
            let why = widening(&member, |flag| flags(given).remove(flag));
            assert_eq!(why.is_some(), is_refused, "{original:?} with {given}: {why:?}");
        }
    }
}
