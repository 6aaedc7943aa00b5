//! Writes the [record](set_up_record) that the service was set up by `init` or `join`.
//!
//! Only root can. So the unit runs `bramble --record-set-up` after each start, which also covers a service that has `init` in
//! its options, one that was restored, and one that an earlier release has set up.
use std::process::ExitCode;

use bramble_setup::installation::Installation;
use bramble_setup::service::{SETTINGS_FILE, ServiceSettings};
use bramble_setup::set_up_record;

use crate::config::{Notice, Settings};

pub(super) const FLAG: &str = "--record-set-up";

/// Writes the record if the service's data directory calls for it.
pub(super) fn record_if_due(installation: &Installation) -> ExitCode {
    let written = match installation.settings() {
        Ok(Some(service)) if set_up_record::is_due(service) => write(service),
        Ok(_) => Ok(()),
        Err(error) => Err(error.to_string()),
    };

    match written {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            eprintln!("bramble: {why}");
            ExitCode::FAILURE
        }
    }
}

/// Writes the record if root starts the service's member with TLS. Returns a warning if that fails, as on a read-only `/etc`.
pub(super) fn record_start(settings: &Settings, installation: &Installation) -> Option<Notice> {
    let service = installation.settings().ok()??;
    if !settings.secure()?.runs_as_service || service.data_dir() != settings.data_dir {
        return None;
    }
    write(service).err().map(Notice::Warn)
}

fn write(service: &ServiceSettings) -> Result<(), String> {
    set_up_record::write(service).map_err(|error| {
        format!(
            "cannot write {SETTINGS_FILE}: {error}. Add {}=yes to the service's settings, or it starts empty and without \
             TLS if it loses its data directory",
            set_up_record::VARIABLE
        )
    })
}
