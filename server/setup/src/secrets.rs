//! Which settings are secrets.

/// Returns whether a variable's value must not be shown.
pub fn is_secret(variable: &str) -> bool {
    ["PASSPHRASE", "PASSWORD", "_KEY", "_TOKEN"].iter().any(|ending| variable.ends_with(ending))
}
