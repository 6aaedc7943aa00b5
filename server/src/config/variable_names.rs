//! Refuses an environment in which a vital setting stands under a wrong name.
use bramble_setup::settings::near_miss::{near_misses, refuse_near_misses};

use super::error::ConfigError;
use super::sources::Notice;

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
