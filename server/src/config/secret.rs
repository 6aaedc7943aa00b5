//! Finds a secret among the server's variables.
use bramble_setup::settings::secret_files::{self, SecretFileError};

/// Returns the secret in the variable `name`, or in the file that `NAME_FILE` names.
///
/// # Errors
/// That file is unusable.
pub(super) fn read(
    variables: &[(String, String)],
    name: &'static str,
) -> Result<Option<String>, SecretFileError> {
    secret_files::read(name, |wanted| {
        let (_, value) = variables.iter().find(|(name, _)| name == wanted)?;
        Some(value.clone())
    })
}
