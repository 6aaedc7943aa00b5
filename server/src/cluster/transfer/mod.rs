//! Sends the whole state to other members, and compares it with theirs.
pub(crate) mod corruption_check;
mod snapshot_space;
pub(crate) mod state_transfer;
