//! Real servers are killed again and again while clients record everything they see. It must be what a single
//! store without any crash could have answered.

mod killed;
mod partitions;
mod requests;
mod robustness;
mod run;
mod watches;
