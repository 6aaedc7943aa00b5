//! A latch that a node trips when its disk fails or its data is damaged. The latch cannot be reset. Once it is tripped,
//! the node acknowledges no requests, and the host program shuts the node down.
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bramble_core::data_dir::marker::Marker;
use bramble_core::data_dir::peers::PeerNote;
use bramble_core::data_dir::{DataDirError, is_read_only, note};
use bramble_core::disk::held::HeldDir;
use bramble_core::disk::real::RealDisk;
use bramble_core::error::Fatal;
use bramble_setup::operator::Operator;
use bramble_setup::printed;
use tokio::sync::watch;

use crate::threads::{Thread, Threads, run_blocking};

const PATH_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the advice for a damaged data directory, whose log may be on a separate partition.
pub(crate) fn advice(operator: Operator, data_dir: &Path, log_partition: Option<&Path>) -> String {
    let cluster = PeerNote::read(&RealDisk, data_dir, Marker::Peers).ok().flatten().unwrap_or_default();
    let is_dispensable = cluster.voters > 2 || cluster.witness.is_some();
    // Only `bramblectl` can empty a partition, or read a disk that takes no writes.
    let can_be_moved = log_partition.is_none() && !is_read_only(data_dir);
    if operator == Operator::Program && can_be_moved {
        let step = if is_dispensable {
            "If the other members still serve, pass a new invitation of `Handle::invite` to `Builder::join`. Otherwise \
             call `Node::restore` with a backup"
        } else {
            "Then call `Node::restore` with a backup"
        };
        return format!("stop the member, and move {} away. {step}", data_dir.display());
    }

    if is_dispensable && can_be_moved {
        return format!(
            "the other members have all the data if they still serve. To check that, and to copy the data from them, run `{}`",
            printed::command("rebuild", data_dir)
        );
    }

    let repair = printed::command_with_log("repair", data_dir, log_partition);
    format!("`{repair}` shows what can be salvaged and what must be restored from a backup")
}

/// The reason why a node stopped unexpectedly.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
#[non_exhaustive]
pub struct NodeFailure {
    /// The problem and its remedy.
    pub reason: Arc<str>,
    /// Whether this member was excluded from the cluster. If so, a restart does not help; an operator must add the
    /// member again.
    pub excluded: bool,
    /// Whether this member has yielded to another cluster, or to newer data of its own. After a restart, it joins that
    /// cluster or waits for the operator's choice.
    pub yielded: bool,
}

impl NodeFailure {
    fn new(reason: &dyn std::fmt::Display) -> NodeFailure {
        NodeFailure { reason: reason.to_string().into(), excluded: false, yielded: false }
    }
}

/// The failure latch of a node. Clones share the same latch.
#[derive(Clone)]
pub(crate) struct Failure {
    state: Arc<watch::Sender<Option<NodeFailure>>>,
    operator: Operator,
    data_dir: Arc<Path>,
    log_partition: Option<Arc<Path>>,
    /// `None` if the data is not in a real directory.
    dir: Option<HeldDir>,
}

impl Failure {
    pub(crate) fn new(data_dir: &Path) -> Failure {
        Failure {
            state: Arc::new(watch::Sender::new(None)),
            operator: Operator::default(),
            data_dir: data_dir.into(),
            log_partition: None,
            dir: None,
        }
    }

    /// Adapts the advice for damage to the operator, and to the log's partition.
    pub(crate) fn advising(self, operator: Operator, partition: Option<&Path>) -> Failure {
        Failure { operator, log_partition: partition.map(Arc::from), ..self }
    }

    /// Trips the latch, and adds advice if files are damaged.
    pub(crate) fn trip_fatal(&self, fatal: &Fatal) {
        // Files that were removed with their directory look like damage, but no repair is needed.
        if let Some(Err(changed)) = self.dir.as_ref().map(HeldDir::check) {
            self.trip(&changed)
        } else if fatal.is_damage() {
            self.record_damage(fatal);
            let advice = advice(self.operator, &self.data_dir, self.log_partition.as_deref());
            self.trip(&format_args!("{fatal}; {advice}"))
        } else if self.dir.is_some() && is_read_only(&self.data_dir) {
            self.trip(&format_args!(
                "{fatal}; {}",
                DataDirError::ReadOnly { path: self.data_dir.to_path_buf() }
            ))
        } else {
            self.trip(fatal)
        }
    }

    /// Makes the latch record damage in the data directory, so that it is still reported after a restart.
    pub(crate) fn on_directory(self, dir: Option<HeldDir>) -> Failure {
        Failure { dir, ..self }
    }

    fn record_damage(&self, fatal: &Fatal) {
        if let Some(dir) = &self.dir
            && !self.tripped()
            && let Err(error) = note::record_fatal(dir, &self.data_dir, fatal)
        {
            tracing::warn!(%error, "cannot record the damage; it will not be reported after a restart");
        }
    }

    /// Trips the latch. Only the first reason is kept.
    pub(crate) fn trip(&self, reason: &dyn std::fmt::Display) {
        self.set(NodeFailure::new(reason));
    }

    /// Starts a thread that the member cannot do without. The latch trips if the thread panics.
    pub(crate) fn spawn_essential(
        &self,
        threads: &dyn Threads,
        name: &'static str,
        body: impl FnOnce() + Send + 'static,
    ) -> std::io::Result<Box<dyn Thread>> {
        let failure = self.clone();
        let guarded = move || {
            if let Err(panic) = catch_unwind(AssertUnwindSafe(body)) {
                failure.trip(&format_args!("the {name} thread has panicked"));
                resume_unwind(panic);
            }
        };
        threads.spawn(name, Box::new(guarded))
    }

    /// Trips the latch because this member was excluded from the cluster.
    pub(crate) fn exclude(&self, reason: &dyn std::fmt::Display) {
        self.set(NodeFailure { excluded: true, ..NodeFailure::new(reason) });
    }

    /// Trips the latch because this member has yielded to another cluster, or to newer data of its own.
    pub(crate) fn give_way(&self, reason: &dyn std::fmt::Display) {
        self.set(NodeFailure { yielded: true, ..NodeFailure::new(reason) });
    }

    fn set(&self, failure: NodeFailure) {
        self.state.send_if_modified(|state| {
            let first = state.is_none();
            if first {
                tracing::error!("fatal error, stopping this member: {failure}");
                *state = Some(failure);
            }
            first
        });
    }

    /// Trips the latch when the data directory's path names another directory, because the next start would not find
    /// the writes from then on. A look at the path may wait for a disk, so it does not happen on the caller's thread.
    pub(crate) async fn watch_path(self, threads: Arc<dyn Threads>) {
        let Some(dir) = &self.dir else { return };
        loop {
            tokio::time::sleep(PATH_CHECK_INTERVAL).await;
            let dir = dir.clone();
            if let Some(Err(changed)) = run_blocking(&*threads, move || dir.check()).await {
                return self.trip(&changed);
            }
        }
    }

    /// Returns whether the latch was tripped.
    pub(crate) fn tripped(&self) -> bool {
        self.state.borrow().is_some()
    }

    /// Waits until the latch is tripped, and returns the reason.
    pub(crate) async fn wait(&self) -> NodeFailure {
        let mut seen = self.state.subscribe();
        loop {
            if let Some(failure) = seen.borrow_and_update().clone() {
                return failure;
            }
            // The sender lives in `self`, so the channel cannot close while this waits.
            if seen.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_first_reason_is_kept() {
        let failure = Failure::new("/data".as_ref());
        assert!(!failure.tripped());
        failure.trip(&"disk");
        failure.clone().exclude(&"later");
        assert!(failure.tripped());
        assert_eq!(failure.wait().await, NodeFailure::new(&"disk"));
    }

    #[tokio::test]
    async fn damage_names_the_command_that_repairs() {
        let failure = Failure::new("/data".as_ref());
        failure.trip_fatal(&Fatal::EngineDamaged("000007.sst".into()));
        let why = failure.wait().await.reason;
        let sudo = bramble_setup::printed::sudo("/data".as_ref());
        assert!(why.contains(&format!("000007.sst; `{sudo}bramblectl repair --data-dir /data`")), "{why}");
        let failure = Failure::new("/data".as_ref());
        failure.trip_fatal(&Fatal::Engine("no space left".into()));
        assert!(!failure.wait().await.reason.contains("repair"));
    }
}
