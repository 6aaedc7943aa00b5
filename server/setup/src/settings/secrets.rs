//! Which settings are secrets.

/// Returns whether a variable's value must not be shown. A proxy's URL may contain a login.
pub fn is_secret(variable: &str) -> bool {
    ["PASSPHRASE", "PASSWORD", "_KEY", "_TOKEN", "_PING", "_PROXY", "_proxy"]
        .iter()
        .any(|ending| variable.ends_with(ending))
}
