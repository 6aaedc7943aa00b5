//! The integration tests of the protocol crate, in one program.
mod json;
