//! Limits for what clients and the member itself take: memory, requests, file descriptors and threads.
//!
//! All other folders use these limits, and nothing here knows what they are used for.
pub mod blocking_pool;
pub mod budget;
pub(crate) mod descriptors;
pub mod memory;
pub(crate) mod thread_limit;

/// Bytes that stay free on the file system that holds the data: for flushing accepted changes, for the log and for
/// compactions.
pub(crate) const DISK_RESERVE_BYTES: u64 = 64 << 20;
