//! Reads a member's settings from its config file and its saved flags, under the names of their variables.
use std::path::Path;

use bramble_setup::backups::backup_defaults::{self, PAUSED_SCHEDULE};
use bramble_setup::service::variable_of;
use bramble_setup::settings::flags::FlagValues;
pub(crate) use bramble_setup::shared::names::{ENCRYPT_TO, KEEP, SCHEDULE, URL};

use super::settings_file::Variables;
use crate::files::{account, saved_settings};

pub(crate) const FOLDER: &str = "ETCD_BACKUP_DIR";

pub(crate) const CHECK_EVERY: &str = "ETCD_BACKUP_CHECK_EVERY";
pub(crate) const IF_BLANK: &str = "ETCD_IF_BLANK";
pub(super) const CONFIG_FILE: &str = "ETCD_CONFIG_FILE";

/// Returns the schedule on which a member with these settings makes backups; `None` if it makes none.
pub(crate) fn schedule(settings: &Variables) -> Option<&str> {
    let value = |name: &str| settings.get(name).map(String::as_str).filter(|value| !value.is_empty());
    let has_schedule_or_destination = [SCHEDULE, URL, FOLDER].into_iter().any(|name| value(name).is_some());
    if !has_schedule_or_destination {
        return None;
    }
    backup_defaults::schedule(value(SCHEDULE), value(PAUSED_SCHEDULE).is_some())
}

/// Returns the flags that `bramble init` or `bramble join` has saved.
pub(crate) fn saved_flags(data_dir: &Path) -> Variables {
    let saved = saved_settings::flags(data_dir).unwrap_or_default();
    let flags = saved.as_object().into_iter().flatten();
    flags.filter_map(|(flag, value)| Some((variable_of(flag), value.as_str()?.to_owned()))).collect()
}

/// A member does not start with a config file that is unreadable, and says why.
pub(super) fn read_config_file(path: &Path, home: Option<&Path>) -> FlagValues {
    FlagValues::of_file(&account::read_found(path).unwrap_or_default(), home)
}
