//! How a member is set up on its machine. The server and `bramblectl` both take their answers from here.
//!
//! | question | module |
//! |---|---|
//! | Which flags exist, and how are they read? | [`settings::table`]; [`settings::flags`], [`settings::config_file`], [`settings::spelling`], [`initial_cluster`] |
//! | What are this machine's settings? | [`service`], which reads them as [`systemd`] does; [`installation`], [`account`], [`host::container`] |
//! | Which of them does the cluster set, and whose value applies? | [`shared`] |
//! | Which of them come back from a backup? | [`portable`]; [`settings::access`], for the listeners and what guards them |
//! | Which of them must not be shown? | [`settings::secrets`], [`redact`] |
//! | Which variables are near misses of a setting? | [`settings::near_miss`] |
//! | How is a secret read from a file? | [`settings::secret_files`] |
//! | Where are its files, certificates and socket? | [`layout`], [`credentials`], [`host::socket`] |
//! | How does a printed command name them? | [`printed`] |
//! | What does a URL name? | [`host::member_url`], [`host::ip_urls`] |
//! | Where do its backups go? | [`backups::backup_url`]; [`backups::destination`], which checks what the owner has written |
//! | Does it serve, join, wait or refuse, and what does a restore onto a new card announce? | [`startup`] |
//! | What does its store demand of its listeners? | [`store_terms`] |
//! | Which members did its etcd have? | [`etcd_members`] |
//! | Why does it wait? | [`host::waiting`] |
//! | Is its store older than its own backup? | [`rollback`] |
//! | Which store has it given up for another? | [`backups::abandoned`] |
//!
//! **This crate has no stable API.**
#![warn(unreachable_pub)]

pub mod account;
pub mod administrator;
pub mod backups;
pub mod credentials;
pub mod etcd_members;
pub mod host;
pub mod initial_cluster;
pub mod installation;
pub mod layout;
pub mod operator;
pub mod pasted;
pub mod portable;
pub mod printed;
pub mod redact;
pub mod rollback;
pub mod service;
pub mod set_up_record;
pub mod settings;
pub mod shared;
pub mod startup;
pub mod store_terms;
pub mod systemd;
