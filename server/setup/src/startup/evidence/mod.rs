//! What the start decision learns from the data directory and from other members.
pub mod last_write;
pub mod markers;
pub mod roll_call;
pub mod start_facts;
