//! Which settings are secrets.

/// The password that the user `root` gets in a store without authentication.
pub const ROOT_PASSWORD: &str = "ETCD_ROOT_PASSWORD";
/// The token of `bramble join`.
pub const JOIN_TOKEN: &str = "BRAMBLE_JOIN_TOKEN";

/// The variables with the backups' keys, their monitor and the storages' logins.
pub const OF_BACKUPS: [&str; 10] = [
    "BRAMBLE_BACKUP_PASSPHRASE",
    "BRAMBLE_BACKUP_FORMER_PASSPHRASES",
    "BRAMBLE_BACKUP_PING",
    "BRAMBLE_BACKUP_USER",
    "BRAMBLE_BACKUP_PASSWORD",
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AZURE_STORAGE_KEY",
    "AZURE_STORAGE_SAS_TOKEN",
];

/// Returns whether a variable's value must not be shown. A proxy's URL may contain a login.
pub fn is_secret(variable: &str) -> bool {
    ["PASSPHRASE", "PASSWORD", "_KEY", "_TOKEN", "_PING", "_PROXY", "_proxy"]
        .iter()
        .any(|ending| variable.ends_with(ending))
}
