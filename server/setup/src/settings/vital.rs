//! Which unknown settings must not be ignored. The config file and the environment follow this one rule.
use super::table::{self, Flag, Group, Policy};

/// A key that contains one of these strings is never ignored.
const WORDS: &[&str] = &[
    "allow",
    "auth",
    "backup",
    "ca-",
    "ca_",
    "cafile",
    "cert",
    "cipher",
    "cluster",
    "crl",
    "data",
    "discovery",
    "encrypt",
    "key",
    "listen",
    "passphr",
    "password",
    "secur",
    "ssl",
    "tls",
    "token",
    "url",
    "whitelist",
];

/// Returns whether an unknown key may protect something, or name data, listeners or members. `nearest` is the key that was
/// probably meant.
pub(super) fn is_vital(key: &str, nearest: Option<&str>) -> bool {
    let lower_case = key.to_ascii_lowercase();
    WORDS.iter().any(|word| lower_case.contains(word))
        || nearest.is_some_and(|name| !table::find(name).is_some_and(is_tuning))
}

fn is_tuning(flag: &Flag) -> bool {
    flag.policy == Policy::Accepted || matches!(flag.group, Group::Log | Group::Monitor | Group::Raft)
}
