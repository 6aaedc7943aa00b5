//! The server's settings: their names, how they are read, and which of them need special care.
pub mod access;
pub mod config_file;
pub mod flags;
pub mod near_miss;
pub mod secret_files;
pub mod secrets;
pub mod spelling;
pub mod table;
mod vital;

/// Settings as text, by the name of their variable.
pub type Variables = std::collections::BTreeMap<String, String>;
