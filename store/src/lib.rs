//! Bramble's store: the replicated state, and the formats of its bytes.
#![cfg_attr(feature = "rocks", doc = include_str!("../README.md"))]

pub mod alarm;
pub mod auth;
pub mod codec;
pub mod command;
pub mod data_dir;
pub mod disk;
pub mod embedded;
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
pub mod snapshot;
mod state;
mod state_hash;
mod state_meta;
pub mod store;
pub mod types;
mod unfinished_write;
mod view;
pub mod watch;
