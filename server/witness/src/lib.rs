//! The witness: the third vote for a Bramble cluster of two members. It has no log and never sees a key or value.
//!
//! ```text
//!   member ─► WitnessDialer ══ TLS ══► serve ─► records (a file per cluster) ─► WitnessRecord::after (the rules)
//! ```
//! [`WitnessRecord`] has the rules and their safety argument. This crate does not depend on the store, so that it
//! builds for 32-bit routers.
//!
//! **This crate has no stable API.**
#![warn(unreachable_pub)]

mod directory;
mod files;
mod identity;
mod link;
mod protocol;
mod record;
mod records;
mod reserve;
mod serve;
#[cfg(test)]
mod tests;
mod token;
mod write_time;

// Only the program uses these. Cargo calls them unused whenever it builds the library without the program.
#[cfg(feature = "program")]
use {bramble_commit as _, clap as _};

pub use directory::Directory;
pub use files::DirectoryError;
pub use link::{WitnessDialer, WitnessError};
pub use protocol::{Denial, Readiness, Reply, Request, WitnessAction};
pub use record::{LogPosition, Promise, WitnessRecord};
pub use records::Listed;
pub use serve::serve;
pub use token::{BadAddress, BadToken, PORT, Pin, Secret, WitnessToken, parse_address, parse_address_or};
