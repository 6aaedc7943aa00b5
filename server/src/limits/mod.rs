//! Resource limits for clients and for the member itself: memory, requests, file descriptors and threads.
//!
//! Higher layers enforce these limits; this module does not depend on them.
pub(crate) mod blocking_pool;
pub(crate) mod budget;
pub(crate) mod descriptors;
pub(crate) mod memory;
pub(crate) mod refusals;
pub(crate) mod stall;
pub(crate) mod thread_limit;
