//! The settings that `bramble init` and `join` save in a data directory.
use std::io::ErrorKind;
use std::path::Path;

use bramble_setup::layout;
use bramble_store::shell;
use serde_json::Value;

use super::account::read_found;

/// Saved settings that would stop the next start.
pub(crate) struct UnusableSettings {
    pub(crate) problem: String,
    pub(crate) remedy: String,
}

/// Checks that the file can be read and has flags, if it exists. Only the server can judge those.
pub(crate) fn check(data_dir: &Path) -> Result<(), UnusableSettings> {
    let path = data_dir.join(layout::SETTINGS);
    let is_unusable = match read_found(&path) {
        Ok(text) => !serde_json::from_str::<Value>(&text).is_ok_and(|saved| saved["flags"].is_object()),
        Err(error) => error.kind() != ErrorKind::PermissionDenied && path.symlink_metadata().is_ok(),
    };
    if !is_unusable {
        return Ok(());
    }

    let check_config = shell::command("bramble --check-config --data-dir {}", &[&data_dir]);
    Err(UnusableSettings {
        problem: format!("{} is damaged or unreadable, so the member cannot start", path.display()),
        remedy: format!("`{}{check_config}` prints how to replace it", layout::sudo(data_dir)),
    })
}
