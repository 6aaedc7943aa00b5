//! Finds earlier versions of keys, and writes them into a running cluster.
//!
//! ```text
//!   backups, member ─► past ─► journal ─► actions ─► selection ─► undo_set ─┬─► revert ─► the API server
//!   an image ─────────────────────────────────────► live_restore ───────────┴─► write ──► the store
//! ```
mod action_id;
mod action_list;
mod actions;
#[cfg(test)]
mod actions_tests;
mod change_log;
pub(crate) mod changes;
mod changes_report;
mod choice;
mod cluster_keys;
pub(crate) mod command;
pub(crate) mod deletion;
mod effects;
pub(crate) mod history;
mod journal;
pub(crate) mod kubernetes;
mod live_report;
pub(crate) mod live_restore;
pub(crate) mod live_state;
mod past;
mod revert;
mod selection;
mod spool;
mod table;
mod target;
mod undo_report;
mod undo_set;
mod unshipped;
pub(crate) mod versions;
mod write;
