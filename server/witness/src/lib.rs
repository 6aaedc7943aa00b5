//! The witness: the third vote for a Bramble cluster of two members. It has no log and never sees a key or value.
//!
//! ```text
//!   member ─► Link ══ TLS ══► serve ─► Records (one file per cluster) ─► Record::after (the rules)
//! ```
//! [`Record`] has the rules and their safety argument. This crate does not depend on the store, so that it builds for
//! 32-bit routers.
mod directory;
mod files;
mod identity;
mod link;
mod protocol;
mod record;
mod records;
mod serve;
#[cfg(test)]
mod tests;
mod token;

pub use directory::Directory;
pub use files::DirectoryError;
pub use link::{Link, WitnessError};
pub use protocol::{Action, Denial, Reply, Request};
pub use record::{LogPosition, Promise, Record};
pub use records::Listed;
pub use serve::serve;
pub use token::{BadAddress, BadToken, PORT, Pin, Secret, WitnessToken, parse_address, parse_address_or};
