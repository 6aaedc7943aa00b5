//! What runs on this machine: its member, that member's settings, and how to change and restart it.
//!
//! | question | module |
//! |---|---|
//! | what runs here, and where is its data? | [`LocalSetup`], `etcd_installation`, `image`, `timer` |
//! | how is it reached? | `local_member`, `first_start`, `service_member`, `pod` |
//! | where do its backups go? | `member_settings`, `backup_settings`, `service_settings`, `check_results` |
//! | who makes them, and may it write there? | `saver`, `backup_directory` |
//! | how do its settings change? | `settings_file`, `kubernetes_settings`, `listeners`, `restart`, `systemd` |
//! | what will its next start do? | `next_start` |
//! | does its cluster serve without it? | `other_members` |
pub(crate) mod backup_directory;
pub(crate) mod backup_settings;
pub(crate) mod check_results;
pub(crate) mod etcd_installation;
pub(crate) mod first_start;
pub(crate) mod image;
pub(crate) mod kubernetes_settings;
pub(crate) mod listeners;
pub(crate) mod local_member;
pub(crate) mod local_setup;
pub(crate) mod member_settings;
pub(crate) mod next_start;
pub(crate) mod other_members;
pub(crate) mod pod;
pub(crate) mod restart;
pub(crate) mod running_member;
pub(crate) mod saver;
pub(crate) mod service_copy;
pub(crate) mod service_member;
pub(crate) mod service_settings;
pub(crate) mod settings_file;
pub(crate) mod systemd;
pub(crate) mod timer;

use std::path::Path;

use bramble_core::data_dir::DirectoryState;
use bramble_core::disk::real::RealDisk;

pub(crate) use local_setup::LocalSetup;

pub(crate) fn has_data(dir: &Path) -> bool {
    DirectoryState::inspect(&RealDisk, dir).is_ok_and(|state| state != DirectoryState::Blank)
}
