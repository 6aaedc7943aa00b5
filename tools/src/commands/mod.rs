//! The commands of `bramblectl`, and its command line.
pub mod backups;
pub mod cert;
pub mod command_line;
pub mod doctor;
pub mod etcd;
pub mod etcdutl_flags;
pub mod help;
pub mod import;
pub mod log;
pub mod migrate;
pub mod recover;
pub mod repair;
pub mod set_aside;
pub mod snapshot;
pub mod status;
pub mod wear;
pub mod witness;
