//! The names of the shared settings.

use crate::backups::backup_call::PING;
use crate::backups::backup_defaults::PAUSED_SCHEDULE;
use crate::service::{PASSPHRASE, variable_of};
use crate::settings::secrets;

/// The variable of `--backup-to`.
pub const URL: &str = "ETCD_BACKUP_TO";
/// The variable of `--backup-encrypt-to`.
pub const ENCRYPT_TO: &str = "ETCD_BACKUP_ENCRYPT_TO";
/// The variable of `--backup-schedule`.
pub const SCHEDULE: &str = "ETCD_BACKUP_SCHEDULE";
/// The variable of `--backup-keep`.
pub const KEEP: &str = "ETCD_BACKUP_KEEP";
/// The variable of `--quota-backend-bytes`.
pub const QUOTA: &str = "ETCD_QUOTA_BACKEND_BYTES";
/// The variables of automatic compaction. The unit of the second depends on the first.
pub const COMPACTION: [&str; 2] = ["ETCD_AUTO_COMPACTION_MODE", "ETCD_AUTO_COMPACTION_RETENTION"];

/// The passphrases of earlier backups, separated by line breaks or tabs. Nothing is encrypted with them again.
pub const FORMER_PASSPHRASES: &str = "BRAMBLE_BACKUP_FORMER_PASSPHRASES";
/// The file with a private key. It is never shared.
pub const IDENTITY: &str = "BRAMBLE_BACKUP_IDENTITY";

/// The server's flags that the cluster can set.
pub const FLAGS: [&str; 10] = [
    "auto-compaction-mode",
    "auto-compaction-retention",
    "backup-changes-every",
    "backup-check-every",
    "backup-encrypt-to",
    "backup-keep",
    "backup-rate",
    "backup-schedule",
    "backup-to",
    "quota-backend-bytes",
];

/// The variables that belong to one storage server, and must not be used for another.
pub const LOGIN: [&str; 17] = [
    "BRAMBLE_BACKUP_CACERT",
    "BRAMBLE_BACKUP_USER",
    "BRAMBLE_BACKUP_PASSWORD",
    "GOOGLE_APPLICATION_CREDENTIALS",
    "AZURE_STORAGE_ACCOUNT",
    "AZURE_STORAGE_KEY",
    "AZURE_STORAGE_SAS_TOKEN",
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_PROFILE",
    "AWS_REGION",
    "AWS_DEFAULT_REGION",
    "AWS_CA_BUNDLE",
    "AWS_ENDPOINT_URL",
    "AWS_ENDPOINT",
    "AWS_S3_ENDPOINT",
];

/// The variables that say how to reach any storage.
pub const CONNECTION: [&str; 9] = [
    "HTTPS_PROXY",
    "HTTP_PROXY",
    "ALL_PROXY",
    "NO_PROXY",
    "https_proxy",
    "http_proxy",
    "all_proxy",
    "no_proxy",
    "BRAMBLE_BACKUP_VERIFY",
];

/// The variables that tell libraries where this machine keeps their files. Those read them from the process's environment.
pub const LIBRARY_PATHS: [&str; 5] =
    ["SSL_CERT_FILE", "SSL_CERT_DIR", "AWS_SHARED_CREDENTIALS_FILE", "AWS_CONFIG_FILE", "TMPDIR"];

/// Returns the variables that backups use, besides those of flags.
pub fn backup_variables() -> impl Iterator<Item = &'static str> {
    let general = [PASSPHRASE, FORMER_PASSPHRASES, IDENTITY, PING, PAUSED_SCHEDULE];
    general.into_iter().chain(LOGIN).chain(CONNECTION).chain(LIBRARY_PATHS)
}

/// Returns the flag that a variable sets, if the cluster can set it.
pub fn flag_of(variable: &str) -> Option<&'static str> {
    FLAGS.into_iter().find(|flag| variable_of(flag) == variable)
}

/// Returns whether the cluster can set a variable.
pub fn is_shared(variable: &str) -> bool {
    flag_of(variable).is_some() || variable != IDENTITY && backup_variables().any(|name| name == variable)
}

/// Returns whether a shared variable concerns the backups.
pub fn is_of_backups(variable: &str) -> bool {
    is_shared(variable) && variable != QUOTA && !COMPACTION.contains(&variable)
}

/// Returns whether a value may travel only between authenticated members. A public key lets its holder forge backups.
pub fn is_secret(variable: &str) -> bool {
    secrets::is_secret(variable)
        || [ENCRYPT_TO, FORMER_PASSPHRASES, "AWS_ACCESS_KEY_ID", "BRAMBLE_BACKUP_USER"].contains(&variable)
}

/// Splits the value of [`FORMER_PASSPHRASES`].
pub fn split_passphrases(text: &str) -> impl Iterator<Item = &str> {
    text.split(char::is_control).filter(|passphrase| !passphrase.is_empty())
}
