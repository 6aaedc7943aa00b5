//! Where a member's backups go, and what it tells the program that saves them.
pub mod abandoned;
pub mod backup_call;
pub mod backup_defaults;
pub mod backup_url;
pub mod destination;
