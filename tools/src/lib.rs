//! The library that implements `bramblectl`. The load generators also use its connection code.
//!
//! [`etcd`] implements etcdctl's commands; the other modules are specific to Bramble. Commands that connect to members
//! use etcd's v3 API, so they work with etcd too. `import`, `repair`, `recover`, `log` and the image commands operate
//! on files.
// Declared first, so that its macros shadow the `std` macros in all other modules.
#[macro_use]
pub mod output;

mod any_certificate;
pub mod atomic_file;
pub mod backups;
pub mod bytes;
pub mod cert;
pub mod client;
pub mod cluster_record;
pub mod command_line;
pub mod doctor;
pub mod download;
mod duration;
pub mod etcd;
pub mod etcdutl_flags;
pub mod fixtures;
mod former_witness;
pub mod help;
pub mod import;
pub mod interruption;
pub mod jsonl;
pub mod kine;
pub mod local_member;
pub mod log;
pub mod migrate;
pub mod owner;
mod page;
pub mod progress;
pub mod recover;
pub mod repair;
pub mod report;
pub mod repository;
pub mod scratch_file;
#[cfg(test)]
#[path = "../../tests/harness/skip.rs"]
mod skip;
pub mod snapshot;
pub mod status;
mod survey;
pub mod wear;
pub mod witness;
mod zipped;
