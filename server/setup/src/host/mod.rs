//! The machine or container that a member runs on, and how programs there reach it.
pub mod container;
pub mod installation;
pub mod ip_urls;
pub mod printed;
pub mod socket;
pub mod waiting;
