//! Refuses an environment in which a vital setting stands under a wrong name.
use bramble_setup::backups::destination::{self, StorageKind};
use bramble_setup::settings::near_miss::{near_misses, refuse_near_misses};

use super::backups::RemoteBackupSettings;
use super::error::ConfigError;
use super::sources::{Notice, variable};

/// Returns a warning for each near miss that is safe to ignore.
///
/// # Errors
/// Another one is not.
pub(super) fn check(variables: &[(String, String)]) -> Result<Vec<Notice>, ConfigError> {
    let set = variables.iter().filter(|(_, value)| !value.trim().is_empty());
    let names: Vec<&str> = set.map(|(name, _)| name.as_str()).collect();

    refuse_near_misses(names.iter().copied()).map_err(|miss| ConfigError::Contradiction(miss.to_string()))?;
    Ok(near_misses(names).into_iter().map(|miss| Notice::Warn(miss.to_string())).collect())
}

/// `BRAMBLE_BACKUP_PASSWORD` is a setting, but only for the login to WebDAV. If the backups go to another storage in
/// plaintext, the owner has meant it as their passphrase.
///
/// # Errors
/// That is the case.
pub(super) fn refuse_password_as_passphrase(
    variables: &[(String, String)],
    backups: Option<&RemoteBackupSettings>,
) -> Result<(), ConfigError> {
    let Some(backups) = backups else { return Ok(()) };
    if !backups.encrypt_to.is_empty() || destination::check(&backups.url) == Ok(StorageKind::WebDav) {
        return Ok(());
    }

    for suffix in ["", "_FILE"] {
        let name = format!("BRAMBLE_BACKUP_PASSWORD{suffix}");
        if variable(variables, &name).is_some() {
            return Err(ConfigError::Contradiction(format!(
                "{name} is the login for WebDAV, and would not encrypt these backups; did you mean \
                 BRAMBLE_BACKUP_PASSPHRASE{suffix}? Rename it, or remove it"
            )));
        }
    }
    Ok(())
}
