//! What all commands share: values of flags, output, progress and interruption.
// Declared first, so that its macros shadow the `std` macros in all other modules.
#[macro_use]
pub mod output;

pub(crate) mod boolean;
pub mod bytes;
pub(crate) mod confirm;
pub(crate) mod duration;
pub(crate) mod etcdctl_flags;
pub(crate) mod format;
pub mod interruption;
pub mod jsonl;
pub(crate) mod password;
pub(crate) mod point_in_time;
pub mod program_name;
pub mod progress;
pub(crate) mod prompt;
pub mod report;
pub(crate) mod rights;
