//! Snapshots: complete states stored as files, for transfer to another machine or database.
//!
//! - [`image`]: Bramble's own format, for backups and for snapshots that a leader sends;
//! - [`replica`]: installs such an image as the state of a member;
//! - [`bbolt`]: reads and writes the file format of etcd's database, independently of its content;
//! - [`etcd`]: converts between a state and the content of etcd's database;
//! - [`etcd_wal`]: reads the entries in etcd's log that are not in its database yet.
pub mod bbolt;
#[cfg(feature = "rocks")]
mod build_store;
pub mod etcd;
pub mod etcd_wal;
pub mod image;
pub mod replica;
mod source;

pub use source::Source;

use std::io;

use crate::error::Fatal;

/// The result of one step of an export.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// The step read part of the state, but produced no output yet.
    Measured,
    /// The next bytes of the file.
    Bytes(Vec<u8>),
    /// The file is complete.
    End,
}

/// Exports a state to a file in steps of a few milliseconds, so that other work is not delayed for long.
pub trait Export: Send {
    /// Performs the next step.
    ///
    /// # Errors
    /// [`ExportError`]. The export must not be used afterwards.
    fn step(&mut self) -> Result<Step, ExportError>;

    /// Returns the length of the whole file, if it is known already.
    fn bytes(&self) -> Option<u64>;

    /// Returns the newest revision in the file.
    fn revision(&self) -> i64;

    /// Writes the whole file to `out`, without syncing or flushing it.
    ///
    /// # Errors
    /// [`WriteError`].
    fn write_to(&mut self, out: &mut dyn io::Write) -> Result<(), WriteError> {
        loop {
            match self.step()? {
                Step::Measured => {}
                Step::Bytes(bytes) => out.write_all(&bytes)?,
                Step::End => return Ok(()),
            }
        }
    }
}

/// The reason why a file could not be written.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// The state cannot be exported.
    #[error(transparent)]
    Export(#[from] ExportError),
    /// The output cannot be written.
    #[error("{0}")]
    Io(#[from] io::Error),
}

/// The reason why a state cannot be exported.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    /// The state cannot be read.
    #[error("{0}")]
    Fatal(#[from] Fatal),
    /// The file format cannot represent the state.
    #[error("the file cannot hold this state: {what}")]
    Unfit {
        /// The part that does not fit.
        what: String,
    },
}
