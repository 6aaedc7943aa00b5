//! Local files: atomic and temporary files, archives, and the contents of a stopped member's data directory.
pub(crate) mod account;
pub(crate) mod arguments;
pub(crate) mod atomic_file;
pub(crate) mod backup_reminder;
pub(crate) mod cluster_record;
pub(crate) mod control;
pub(crate) mod destination;
pub(crate) mod durable;
pub(crate) mod former_witness;
pub(crate) mod handover;
pub(crate) mod import_guard;
pub(crate) mod new_store;
pub(crate) mod saved_settings;
pub(crate) mod scratch_file;
pub(crate) mod ssh_files;
pub(crate) mod unit;
pub(crate) mod unpack;
