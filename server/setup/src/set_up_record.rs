//! The record that the service was set up by `bramble init` or `join`.
//!
//! Those commands save their settings in the data directory. A service that loses the directory would therefore start with
//! the defaults: empty, alone and without TLS. So the fact is also a variable in the service's own settings.
use std::fs::{self, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use bramble_core::data_dir::marker::Marker;
use bramble_core::disk::real::RealDisk;

use crate::layout;
use crate::service::{SETTINGS_FILE, ServiceSettings};

/// The variable. Any value that is not empty counts.
pub const VARIABLE: &str = "BRAMBLE_IS_SET_UP";

const COMMENT: &str =
    "Set up by `bramble init` or `join`. With this line, the service creates no store without TLS or peers.";

/// Returns whether the service has the record.
pub fn exists(service: &ServiceSettings) -> bool {
    service.unit().variable(VARIABLE).is_some()
}

/// Returns whether only the data directory says that the service needs TLS, or has peers.
pub fn is_due(service: &ServiceSettings) -> bool {
    let dir = service.data_dir();
    let names_peers = ["initial-cluster", "discovery-srv"].iter().any(|flag| service.value(flag).is_some());
    layout::has_settings(dir) || Marker::Joined.exists(&RealDisk, dir) && !names_peers
}

/// Adds the record, unless the service has it. Only root can.
///
/// # Errors
/// The settings cannot be written.
pub fn write(service: &ServiceSettings) -> io::Result<()> {
    // The line may be there without effect, behind an open quote or in a file that the unit does not read.
    let line = format!("{VARIABLE}=yes");
    let present = fs::read(SETTINGS_FILE).unwrap_or_default();
    if exists(service) || String::from_utf8_lossy(&present).lines().any(|other| other == line) {
        return Ok(());
    }

    let is_new = !Path::new(SETTINGS_FILE).exists();
    let mut file = OpenOptions::new().append(true).create(true).open(SETTINGS_FILE)?;
    if is_new {
        // The service reads the file too, and the unit's umask would close it.
        file.set_permissions(Permissions::from_mode(0o644))?;
    }

    // The empty line ends a continued one.
    file.write_all(format!("\n\n# {COMMENT}\n{line}\n").as_bytes())?;
    file.sync_all()
}
