//! What runs on this machine: its member, that member's settings, and how to change and restart it.
pub(crate) mod backup_settings;
pub(crate) mod first_start;
pub(crate) mod listeners;
pub mod local_member;
pub(crate) mod next_start;
pub(crate) mod service_member;
pub mod service_settings;
pub(crate) mod settings_file;
