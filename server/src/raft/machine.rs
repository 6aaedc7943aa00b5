//! openraft's state machine. It passes committed entries to the apply thread in groups and waits for one signal per
//! group.
//!
//! Its own snapshot is only metadata: the last entry that the engine has flushed, and the membership at that entry.
//! openraft needs it to purge the log. Snapshots with the whole state are made when a member needs one (see `image`),
//! and installed here.
use std::io;
use std::sync::Arc;

use bramble_store::command::Entry;
use bramble_store::types::LogId;
use futures_util::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine, Snapshot, SnapshotMeta};
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::{EntryPayload, OptionalSend};
use tokio::sync::oneshot;

use super::applied::AppliedState;
use super::eligibility::Eligibility;
use super::log_thread::{Order, SharedLog};
use super::single_member::{Executor, SingleMember};
use super::stored::Arrived;
use super::tail::entry_bytes;
use super::types::{self, RaftLogId, RaftMembership, Types};

/// Upper limit for the entries in one group.
const GROUP_ENTRIES_MAX: usize = 1024;
/// Upper limit for the bytes in one group. A single entry may exceed it.
const GROUP_BYTES_MAX: usize = 4 << 20;

/// Committed entries, in order, for the apply thread.
pub struct Group {
    /// The entries; never empty.
    pub entries: Vec<Entry>,
    /// Signalled when the entries are applied and published. Dropped if applying failed.
    pub done: oneshot::Sender<()>,
}

/// An item for the apply thread.
pub enum Delivery {
    /// Entries to apply.
    Group(Group),
    /// A snapshot that replaces the state. Once the new state is durable, the channel reports the last entry in it. The
    /// channel is dropped if the snapshot was not installed.
    Image(Box<Arrived>, oneshot::Sender<LogId>),
}

/// Passes an item to the apply thread without waiting; returns false if that thread has ended. Only one item is under
/// way at a time, so the queue to the thread never holds more than one.
pub type Inbox = Box<dyn Fn(Delivery) -> bool + Send + Sync>;

/// The data of openraft's snapshot: present only while a snapshot is installed.
pub(super) type Data = Option<Box<Arrived>>;

pub(super) struct Machine {
    applied: Arc<AppliedState>,
    apply: Inbox,
    apply_in_place: Inbox,
    log: Arc<SharedLog>,
    eligibility: Arc<Eligibility>,
    single: Arc<SingleMember>,
}

impl Machine {
    pub(super) fn new(
        applied: Arc<AppliedState>,
        [apply, apply_in_place]: [Inbox; 2],
        log: Arc<SharedLog>,
        eligibility: Arc<Eligibility>,
        single: Arc<SingleMember>,
    ) -> Machine {
        Machine { applied, apply, apply_in_place, log, eligibility, single }
    }

    async fn hand_over(&self, group: Gathering) -> io::Result<()> {
        let Some(last) = group.entries.last().map(|entry| entry.id) else { return Ok(()) };
        let (done, applied) = oneshot::channel();
        let ended = || io::Error::other("the apply thread has ended");
        let apply = match self.single.executor() {
            Executor::Thread => &self.apply,
            Executor::InPlace => &self.apply_in_place,
        };
        if !apply(Delivery::Group(Group { entries: group.entries, done })) {
            return Err(ended());
        }
        applied.await.map_err(|_| ended())?;
        self.applied.note_applied(last, group.memberships);
        for responder in group.responders {
            responder.send(());
        }
        Ok(())
    }
}

#[derive(Default)]
struct Gathering {
    entries: Vec<Entry>,
    bytes: usize,
    memberships: Vec<RaftMembership>,
    responders: Vec<openraft::storage::ApplyResponder<Types>>,
}

impl Gathering {
    fn push(&mut self, (entry, responder): EntryResponder<Types>) {
        if let EntryPayload::Membership(membership) = &entry.payload {
            self.memberships.push(RaftMembership::new(Some(entry.log_id), membership.clone()));
        }
        let entry = types::entry(entry);
        self.bytes += entry_bytes(&entry);
        self.entries.push(entry);
        self.responders.extend(responder);
    }

    fn full(&self) -> bool {
        self.entries.len() >= GROUP_ENTRIES_MAX || self.bytes >= GROUP_BYTES_MAX
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = Data;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<RaftLogId>, RaftMembership), io::Error> {
        let (applied, membership) = self.applied.applied();
        Ok((applied.map(types::raft_log_id), membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        let mut group = Gathering::default();
        while let Some(item) = entries.next().await {
            group.push(item?);
            if group.full() {
                self.hand_over(std::mem::take(&mut group)).await?;
            }
        }
        self.hand_over(group).await
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder> {
        (force || self.applied.durable().is_some()).then(|| Builder(self.applied.clone()))
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder(self.applied.clone())
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMetaOf<Types>, image: Data) -> Result<(), io::Error> {
        let image = image.ok_or_else(|| io::Error::other("a snapshot without an image"))?;
        let (done, installed) = oneshot::channel();
        if !(self.apply)(Delivery::Image(image, done)) {
            return Err(io::Error::other("the apply thread has ended"));
        }
        let last = installed.await.map_err(|_| io::Error::other("the image could not be installed"))?;
        self.eligibility.installed(&meta.last_membership);
        self.applied.installed(last, meta.last_membership.clone());
        // Must reach the log before openraft's purge, which restarts the log after the snapshot.
        self.log.give(Order::Durable(last), |_| {});
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf<Types, Data>>, io::Error> {
        Ok(self.applied.snapshot().map(snapshot))
    }
}

fn snapshot((last, last_membership): (LogId, RaftMembership)) -> SnapshotOf<Types, Data> {
    let meta = SnapshotMeta { last_log_id: Some(types::raft_log_id(last)), last_membership };
    Snapshot { meta, snapshot: None }
}

/// Builds openraft's snapshot from what the last engine flush made durable. openraft asks for one after each flush.
pub(super) struct Builder(Arc<AppliedState>);

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = Data;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<Types, Data>, io::Error> {
        match self.0.snapshot() {
            Some(durable) => Ok(snapshot(durable)),
            None => Ok(Snapshot { meta: SnapshotMeta::default(), snapshot: None }),
        }
    }
}
