//! `ETCD_ROOT_PASSWORD` and `ETCD_ROOT_PASSWORD_FILE`.
//!
//! They are not in the table of flags, because flags show in the process list, in messages and in saved settings.
use bramble_machine::ForeignPath;
use bramble_setup::host::container;
use bramble_setup::settings::secret_files::{self, SecretFileError};
use bramble_setup::settings::secrets;

use super::error::ConfigError;
use super::secret;
use super::sources::variable;

pub(super) const VARIABLE: &str = secrets::ROOT_PASSWORD;
pub(super) const FILE_VARIABLE: &str = "ETCD_ROOT_PASSWORD_FILE";
/// bcrypt ignores any bytes beyond this length.
pub(crate) const PASSWORD_BYTES_MAX: usize = 72;

/// The password that the user `root` gets in a store without authentication.
#[derive(Clone)]
pub(crate) struct RootPassword(String);

impl RootPassword {
    /// Reads the password. As in Bitnami's image, the file takes precedence.
    ///
    /// # Errors
    /// The file is unreadable, or the password is empty or too long.
    pub(super) fn read(variables: &[(String, String)]) -> Result<Option<RootPassword>, ConfigError> {
        let found = secret::read(variables, VARIABLE).map_err(|error| explained(&error, variables))?;
        let Some(text) = found else { return refuse_empty(variables).map(|()| None) };

        let source = if variable(variables, FILE_VARIABLE).is_some() { FILE_VARIABLE } else { VARIABLE };
        let password = secret_files::without_line_breaks(&text);
        // Nobody could type such a password, and a corrected setting would not change the password afterwards.
        if password.contains(['\r', '\n', char::REPLACEMENT_CHARACTER]) {
            let why = format!("{source}: the password must be one line of UTF-8 text");
            return Err(ConfigError::Contradiction(why));
        }
        if password.is_empty() || password.len() > PASSWORD_BYTES_MAX {
            let why = format!("{source}: the password must have 1 to {PASSWORD_BYTES_MAX} bytes");
            return Err(ConfigError::Contradiction(why));
        }
        Ok(Some(RootPassword(password.to_owned())))
    }

    pub(crate) fn reveal(&self) -> String {
        self.0.clone()
    }
}

impl std::fmt::Debug for RootPassword {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("RootPassword(..)")
    }
}

/// Returns whether the settings have a root password, usable or not.
pub(super) fn is_set(variables: &[(String, String)]) -> bool {
    variables.iter().any(|(name, _)| name == VARIABLE || name == FILE_VARIABLE)
}

/// Other variables count as unset if they are empty. But this one may be a secret that a script has failed to fill in.
fn refuse_empty(variables: &[(String, String)]) -> Result<(), ConfigError> {
    match variables.iter().find(|(name, _)| name == VARIABLE || name == FILE_VARIABLE) {
        Some((name, _)) => Err(ConfigError::Contradiction(format!(
            "{name} is empty. Set {VARIABLE} to a password, or remove {name} to start without one"
        ))),
        None => Ok(()),
    }
}

/// In a container, a file is usually unreadable because it belongs to another user.
fn explained(error: &SecretFileError, variables: &[(String, String)]) -> ConfigError {
    if matches!(error, SecretFileError::Unreadable(..))
        && container::volume().is_some()
        && let Some(file) = variable(variables, FILE_VARIABLE)
        && let Some(foreign) = ForeignPath::for_reading(secret_files::path(file))
    {
        return ConfigError::Contradiction(format!("cannot read the file of {FILE_VARIABLE}: {foreign}"));
    }
    ConfigError::Contradiction(error.to_string())
}
