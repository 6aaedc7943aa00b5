//! A Bramble member as a library: etcd's API, replicated with Raft, inside your process.
//!
//! ```
//! # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let dir = tempfile::tempdir()?;
//! use bramble_server::Node;
//!
//! let member = Node::builder().data_dir(dir.path()).flag("auto-compaction-retention", "1h");
//! let node = member.build().await?;
//! node.ready(std::time::Duration::from_secs(60)).await?;
//! let handle = node.handle();
//! handle.put("greeting", "hello").await?;
//! assert_eq!(handle.get("greeting").await?.expect("just written").value, "hello");
//! node.shutdown().await;
//! # Ok(()) }
//! ```
//!
//! | To | Use |
//! |---|---|
//! | start a member, or join a cluster | [`Node::builder`], [`Builder::join`], [`Config`] |
//! | read, write and watch keys | [`Handle::get`], [`Handle::put`], [`Handle::txn`], [`Handle::watch_key`], [`Handle::watch_prefix`] |
//! | keep keys only while the process lives | [`Handle::acquire_lease`] |
//! | take a cluster-wide lock | [`Handle::acquire_lock`] |
//! | elect a leader | [`Handle::acquire_leadership`], [`Handle::watch_leader`] |
//! | save and restore a backup | [`Handle::backup`], [`Node::restore`] |
//! | decide about a store whose member waits | [`Node::choose`] |
//! | send any other request of etcd's API | the methods of [`Client`] that take a [`Caller`] |
//! | detect a disk failure | [`Node::failure`] |
//!
//! The default feature `program` has the `bramble` program, the JSON gateway, the status page and mDNS.
//!
//! A process can run several members. The library installs no signal handler, panic hook, tracing subscriber or crypto
//! provider, and changes no resource limit. The repository has a guide, `server/docs/in-your-program.md`, and a complete
//! program, `server/examples/leader_election.rs`.
#![warn(unreachable_pub)]
// Without the tests, what only they reach looks unreachable. The gate checks this crate with them.
#![cfg_attr(not(feature = "testing"), allow(unreachable_pub, dead_code))]
#![cfg_attr(not(feature = "program"), allow(unused_imports, unused_variables))]

mod auth;
mod backups;
mod calendar;
mod client;
mod cluster;
pub mod config;
mod disk_budget;
mod environment;
mod error;
mod failure;
mod free_space;
mod http;
mod lease;
mod limits;
mod metrics;
mod node;
mod overview;
mod peer;
#[cfg(feature = "program")]
mod program;
mod raft;
mod replica;
mod rpc;
#[cfg(feature = "testing")]
pub mod testing;
mod threads;
mod tls;
mod trace;
mod upkeep;
pub mod version;
mod wakeups;
mod watch;
mod wear;

#[doc(inline)]
pub use backups::BackupFileError;
#[doc(inline)]
pub use bramble_core::{
    auth::AuthStatus,
    command::AlarmChange,
    data_dir::Ids,
    snapshot::image::ImageFileError,
    types::{
        AlarmKind, Compare, CompareResult, CompareTarget, DeleteReply, DeleteRequest, Detail, Event,
        EventKind, KeyRange, KeyValue, LeaseId, Op, OpReply, Permission, PermissionKind, PutReply,
        PutRequest, RangeEnd, RangeReply, RangeRequest, RevisionFilter, SortOrder, SortTarget, TxnReply,
        TxnRequest,
    },
};
#[doc(inline)]
pub use bramble_setup::{operator::StoreChoice, startup::store_choice::ChoiceError};
#[doc(no_inline)]
pub use bytes::Bytes;
#[doc(inline)]
pub use client::{
    Alarm, Answer, Blob, Caller, Changes, Client, Consistency, ContestError, Granted, Handle, HashKv, Header,
    Identity, KeyList, LeaderGuard, LeaderKey, LeaseGuard, LockGuard, Member, Myself, NewPassword, Observed,
    RangeChunk, RangeEndOfStream, RangeStream, Remaining, RevisionEvents, Revisions, ScanStream,
    SnapshotStream, Status, Update, Updates, WatchCreate, WatchRequests, WatchResponse, WatchResponses,
    WatchStream, WitnessChange, WitnessChangeError,
};
#[doc(no_inline)]
pub use config::Config;
#[doc(inline)]
pub use error::{Error, Invalid, MembersError, NotNow, Refusal, Unknown};
#[doc(inline)]
pub use limits::memory::enable_heap_trimming;
#[doc(inline)]
pub use node::{Builder, Node, NodeFailure, NotReady, StartError};
#[cfg(feature = "program")]
pub use program::main;

/// The causes of a [`StartError`].
pub mod start_error {
    #[doc(inline)]
    pub use bramble_core::{
        data_dir::DataDirError, error::Fatal, log_place::PlaceError, snapshot::etcd_wal::AdoptError,
    };

    #[doc(inline)]
    pub use crate::{
        backups::FolderError,
        cluster::bootstrap::join_error::JoinError,
        http::listener::listen::ListenError,
        node::{KeyError, TooFewDescriptors},
        raft::StartError as RaftStartError,
        tls::TlsError,
    };
}

// The guide is included for doctests only and is not rendered, because its relative links would be broken in rustdoc.
#[cfg(doctest)]
#[doc = include_str!("../docs/in-your-program.md")]
mod guide {}

#[cfg(doctest)]
#[doc = include_str!("../docs/crates.md")]
mod crates_page {}
