//! Where a migration puts its changes to a systemd service.
use std::path::PathBuf;

/// Returns the path of a drop-in for a service.
pub(super) fn drop_in(unit: &str, name: &str) -> PathBuf {
    format!("/etc/systemd/system/{unit}.service.d/{name}.conf").into()
}
