//! Drives Bramble from outside: real processes on loopback ports, their clients and tools, and random numbers
//! by seed.
//!
//! Nothing in here knows Bramble's internals. A test starts a [`process::Server`] and talks to it over the
//! network; dropping it ends exactly that process. A test gets what a machine may lack (etcd, Go, root)
//! through [`tools`], which reports the test as skipped if it is missing.

pub mod certs;
pub mod cgroup;
pub mod child;
pub mod cluster;
pub mod daemon;
pub mod etcd;
pub mod history;
pub mod http_get;
pub mod isolated;
pub mod k3s_tokens;
pub mod kine;

pub mod many_keys;
pub mod memory;
pub mod monitor;
pub mod name_server;
pub mod networks;
pub mod process;
pub mod rng;
pub mod rows;
pub mod samples;
mod skip;
#[cfg(test)]
mod skip_tests;
pub mod slow_flushes;
pub mod small_boards;
pub mod small_disk;
pub mod stalls;
pub mod times;
pub mod tools;
pub mod wait;
pub mod wire;
pub mod witness;
