//! How a member is set up on its machine. The server and `bramblectl` both take their answers from here.
//!
//! | question | module |
//! |---|---|
//! | What are this machine's settings? | [`service`], which reads them as [`systemd`] does |
//! | Which of them come back from a backup? | [`portable`] |
//! | Where are its files and certificates? | [`layout`], [`credentials`] |
//! | Does it serve, join, wait or refuse? | [`startup`] |
//! | Is its store older than its own backup? | [`rollback`] |
pub mod credentials;
#[doc(hidden)]
pub mod internal;
pub mod layout;
pub mod pasted;
pub mod portable;
pub mod rollback;
pub mod service;
pub mod startup;
pub mod systemd;
