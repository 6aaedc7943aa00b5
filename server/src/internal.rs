//! What Bramble's own programs share. **Unstable:** any release may change or remove these items.
use bramble_setup::internal::installation::Installation;

use crate::config::{InvalidSettings, ServerCommand, Settings};

/// Like [`ServerCommand::settings`], with an installation that the program has read already.
///
/// # Errors
/// The settings are invalid.
pub fn settings_beside(
    command: &ServerCommand,
    installation: &Installation,
) -> Result<Settings, InvalidSettings> {
    command.settings_beside(installation)
}
