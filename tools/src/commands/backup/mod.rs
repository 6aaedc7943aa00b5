//! Saves, lists, checks, fetches and prunes backups.
pub(crate) mod check;
pub(crate) mod list;
mod member_files;
pub(crate) mod remote;
pub(crate) mod remote_save;
pub(crate) mod remote_save_report;
pub(crate) mod save;
pub(crate) mod scheduled_save;
mod upload;
