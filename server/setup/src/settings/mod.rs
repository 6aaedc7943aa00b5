//! The server's settings: their names, how they are read, and which of them need special care.
pub mod access;
pub mod secrets;
pub mod table;
