//! What all replicas of a Bramble store agree on, and its bytes: the log, the state, the engine, images and the data
//! directory. It has no network, no async runtime and no clock.
//!
//! **This crate has no stable API.** Programs use `bramble-store` or `bramble-server`.
#![warn(unreachable_pub)]

pub mod alarm;
pub mod ancestry;
pub mod auth;
pub mod codec;
pub mod command;
pub mod data_dir;
pub mod disk;
pub mod engine;
pub mod error;
mod key_set;
pub mod lease;
pub mod log;
pub mod log_place;
pub mod members;
pub mod mvcc;
#[cfg(feature = "rocks")]
pub mod repair;
pub mod seams;
pub mod shell;
pub mod snapshot;
mod state;
mod state_hash;
mod state_meta;
pub mod store;
pub mod types;
mod unfinished_write;
pub mod view;
pub mod watch;
