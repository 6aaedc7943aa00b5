//! A member in this process, and its client.
//!
//! ```text
//! client ─ propose ─► raft ─► log thread (one write, one flush) ─► committed
//!    ▲                                                               │
//!    └── answers ◄── apply thread (one engine batch per group) ◄─────┘
//!                        ├─ changes ─► watch pump ─► streams
//!                        └─ leases ──► lease clock
//! ```
//!
//! A node has no global state, so several nodes can run in one process. Each node has dedicated threads for the log,
//! applying entries, watches, background work and Raft's tasks, plus several threads for connections and large reads.
mod admission;
mod assemble;
mod backup_ping;
mod ballast;
mod blank_card;
mod builder;
mod check;
mod client_tls;
mod context;
mod described_store;
mod devices;
mod etcd_dir;
mod former_witness;
mod front;
mod hints;
mod intent;
mod live_settings;
mod local_addresses;
#[cfg(feature = "program")]
mod mdns;
mod moving;
mod old_card;
mod open;
mod parts;
mod peer_network;
mod root_user;
pub(crate) mod seams;
mod settings_socket;
mod space;
mod start;
mod start_error;
#[cfg(feature = "testing")]
pub(crate) mod testing;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bramble_setup::operator::StoreChoice;
use bramble_setup::startup::store_choice::{self, ChoiceError};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use crate::backups::{self, BackupFileError};
use crate::client::{Caller, Client, Handle, Services};
use crate::error;
pub use crate::failure::NodeFailure;
pub use builder::Builder;
pub(crate) use check::RestartEffects;
pub use start_error::{KeyError, NotReady, StartError, TooFewDescriptors};

use crate::cluster::identity::boot;
use crate::cluster::membership::reconcile;
use crate::cluster::reachability::{health, leadership};
use crate::config::Config;
use crate::threads::SystemThreads;
use bramble_core::shell;
use parts::Parts;

/// A running member. Dropping it stops the member without completing in-flight client requests. The drop waits for the
/// member's guards, ports and threads, except after a failure, when a thread may be stuck in disk I/O.
pub struct Node {
    services: Arc<Services>,
    parts: Option<Parts>,
}

impl Node {
    /// Returns a builder with etcd's defaults, but without a client port.
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// Creates a member's store in `data_dir` from the image of [`Handle::backup`] or of `backup-dir`. Returns its
    /// revision, which is a billion above the image's, so that caches list their keys again.
    ///
    /// Restore on one member only, and start it as usual. It is the first member of a new cluster, which the others join
    /// with new invitations. It waits instead of serving while a member of the backup's cluster answers.
    ///
    /// # Errors
    /// `data_dir` has a store already, or the image is damaged. `data_dir` is then unchanged.
    pub async fn restore(
        file: impl Into<PathBuf>,
        data_dir: impl Into<PathBuf>,
    ) -> Result<i64, BackupFileError> {
        backups::restore_file(file.into(), data_dir.into(), &SystemThreads).await
    }

    /// Answers a member in `data_dir` that waits or has refused to start. Its message names the choices. A member that
    /// waits continues by itself. The call blocks for a few flushes.
    ///
    /// Let a person decide: a program that always makes the same choice may serve an empty or a stale store.
    ///
    /// # Errors
    /// The choice does not apply to the directory, or the directory cannot be written.
    pub fn choose(data_dir: impl AsRef<Path>, choice: StoreChoice) -> Result<(), ChoiceError> {
        store_choice::record(choice, data_dir.as_ref())
    }

    /// Returns one message for each problem that would prevent startup with these settings. Each message explains how
    /// to fix the problem. Nothing is started or written, so this can be called while the member is running.
    pub fn problems(config: &Config) -> Vec<String> {
        Node::builder().config(config.clone()).problems()
    }

    /// Returns warnings about upcoming problems with these settings: certificates that expire within 30 days.
    pub fn warnings(config: &Config) -> Vec<String> {
        check::certificates(config, bramble_health::Severity::Warning)
    }

    /// Waits until the node can serve linearizable requests and its peers know its name and addresses. A member that
    /// was added to become a voter is not ready until it has been promoted.
    ///
    /// # Errors
    /// If `timeout` expires first or the node fails. The error says what the node waits for.
    pub async fn ready(&self, timeout: Duration) -> Result<(), NotReady> {
        let ready = async {
            // Each attempt has the timeout of a request, which may be shorter than the caller's.
            while let Err(error) = self.services.replica.barrier.pass().await {
                if !matches!(error, error::Error::NotNow(error::NotNow::ReadTimedOut)) {
                    return Err(error);
                }
            }
            while let Err(reason) = self.services.replica.until_identified().await {
                if reason != error::NotNow::ReadTimedOut {
                    return Err(reason.into());
                }
            }
            reconcile::wait_until_joined(&self.services.cluster).await;
            Ok(())
        };
        match tokio::time::timeout(timeout, ready).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error::Error::NotNow(reason))) => Err(self.not_ready(reason)),
            Ok(Err(_)) | Err(_) => Err(self.not_ready(error::NotNow::ReadTimedOut)),
        }
    }

    fn not_ready(&self, reason: error::NotNow) -> NotReady {
        let waits_for = match self.failure().now_or_never() {
            Some(failure) => failure.to_string(),
            None if reason == error::NotNow::Learner => {
                format!("it is a standby, or its vote is not confirmed because {}", self.waits_for())
            }
            None => self.waits_for(),
        };
        NotReady { reason, waits_for }
    }

    /// Describes why the node is not ready: the members that it cannot reach, with their errors, or whatever else it is
    /// waiting for.
    pub fn waits_for(&self) -> String {
        let Services { replica, cluster, .. } = &*self.services;
        if let Some(awaited) = cluster.awaited_from_etcd().filter(|awaited| !awaited.is_empty()) {
            return format!(
                "a majority of the former etcd members must copy the data first: start Bramble at {}. If they are \
                 permanently lost, start this member once with --force-new-cluster",
                awaited.join("; ")
            );
        }

        if let Some(copy) = health::own_copy(cluster) {
            return format!("this member is {copy}");
        }

        if replica.raft.members().peers.is_empty() {
            let urls = cluster.contacts.own_urls().join(",");
            return format!(
                "no leader has contacted this member yet; check that the other members can connect to {urls}"
            );
        }

        bramble_health::why_no_leader(&self.services.own_facts()).unwrap_or_else(|| {
            let why = if replica.leads() {
                "this member is the leader, but its disk is slow"
            } else {
                "this member has not caught up with the leader yet"
            };
            why.to_owned()
        })
    }

    /// Waits until this member is a voter. A joining member is promoted once it has caught up; until then it serves
    /// only requests that need no consensus.
    ///
    /// # Errors
    /// If `timeout` expires first, which always happens on a standby member. The error says what the node waits for.
    pub async fn votes(&self, timeout: Duration) -> Result<(), NotReady> {
        let handle = self.handle();
        let votes = async {
            // A member that has just started may not know yet whether it is a voter. This read succeeds only on a
            // voter.
            while let Err(error::Error::NotNow(_)) = handle.get("votes").await {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            reconcile::wait_until_joined(&self.services.cluster).await;
        };
        tokio::time::timeout(timeout, votes).await.map_err(|_| self.not_ready(error::NotNow::Learner))
    }

    /// Creates an invitation for several machines, and returns the arguments for `bramble join`. Returns `None` if the
    /// cluster already has other members.
    ///
    /// # Errors
    /// Returns `MembersError::Deaf` if no other machine can reach this member.
    pub(crate) fn invite_first(
        &self,
        machines: usize,
        ttl: Duration,
    ) -> Result<Option<String>, error::Error> {
        if self.services.replica.raft.members().peers.len() > 1 {
            return Ok(None);
        }
        let invited = self.client().invite_machines(machines, ttl)?;
        let address = invited.peer_urls.first().map_or("", |url| crate::config::short_address(url));
        let token = self.client().token_text(&invited);
        Ok(Some(shell::command("{} --token {}", &[&address, &token])))
    }

    /// Returns a handle for keys, watches and locks. With authentication, continue with [`Handle::as_user`].
    pub fn handle(&self) -> Handle {
        self.client().with_caller(Caller::default())
    }

    /// Returns an in-process client. Its requests behave the same as requests over the network.
    pub fn client(&self) -> Client {
        Client::new(self.services.clone())
    }

    /// Returns the TCP addresses on which the node listens, with the ports that the system chose.
    pub fn client_addrs(&self) -> Vec<SocketAddr> {
        self.parts.as_ref().map(|parts| parts.addrs.clone()).unwrap_or_default()
    }

    /// Returns the ids of the cluster and the member, and the random id of the data directory.
    pub fn ids(&self) -> bramble_core::data_dir::Ids {
        self.services.replica.ids
    }

    /// Returns the device profile in use, and how it was chosen.
    pub(crate) fn media(&self) -> bramble_machine::media::Choice {
        self.services.media
    }

    /// Returns the output of `/metrics`, for host programs that serve it themselves. Reads files under `/proc`, so it
    /// may block briefly.
    pub fn metrics_text(&self) -> String {
        self.services.replica.metrics.text()
    }

    /// Returns the output of `/debug/wear`: the bytes written today, in the last 7 and 30 days and in total, by cause,
    /// and the projected device lifetime at that rate.
    pub fn wear_json(&self) -> String {
        self.services.wear().json().to_string()
    }

    /// Returns the text of `/debug/backups`: the newest scheduled backup, the next one and the last error; `null`
    /// without a schedule.
    pub fn backups_json(&self) -> String {
        self.client().backups().to_string()
    }

    /// Waits until the node fails (for example, on a disk error or damaged data) and returns the reason. A failed node
    /// acknowledges no requests; the host program should exit.
    pub async fn failure(&self) -> NodeFailure {
        self.services.replica.failure.wait().await
    }

    /// Stops the node gracefully: releases its guards (for up to 3 s), transfers leadership to another member, completes
    /// in-flight requests, closes streams, seals the log and releases the data directory.
    ///
    /// Unless the disk hangs, in-flight requests delay shutdown by at most 3 s, and a stuck read by a further 5 s. The
    /// leadership transfer takes at most 2 s plus four election timeouts, or five with a witness. Shipping the last changes
    /// to `--backup-to` takes at most 5 s.
    pub async fn shutdown(self) {
        self.stop_boxed().await
    }

    /// Boxed for the same reason as [`start::start`]: the transfer of leadership awaits much of Raft.
    fn stop_boxed(self) -> BoxFuture<'static, ()> {
        Box::pin(self.stop())
    }

    async fn stop(mut self) {
        self.services.replica.raft.stop_gathering_writes();
        self.services.guards.release_all().await;

        // The transfer does not wait for a client that is slow to leave.
        let services = &*self.services;
        let parts = self.parts.as_mut();
        let drain = async {
            if let Some(parts) = parts {
                parts.drain(services).await;
            }
        };
        let resign = async {
            leadership::resign(&services.cluster, "it is shutting down").await;
            !services.replica.leads()
        };
        let (has_resigned, ()) = tokio::join!(resign, drain);

        // A member that stops at the same time may have handed the leadership to this one meanwhile.
        if has_resigned {
            leadership::resign(&services.cluster, "it is shutting down").await;
        }

        crate::cluster::membership::witness::announce_stop(&self.services.replica).await;
        self.services.replica.stop.cancel();
        boot::refresh(&self.services.environment.dir);
        if let Some(parts) = self.parts.take() {
            parts.stop(&self.services).await;
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if self.services.replica.alive().is_ok() {
            self.services.guards.release_all_blocking();
        }
        self.services.replica.stop.cancel();
        if self.parts.take().is_some() {
            self.services.close();
        }
    }
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("name", &self.services.config.name).finish_non_exhaustive()
    }
}
