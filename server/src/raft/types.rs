//! openraft's type parameters, and conversions between its types and the store's.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::{fmt, io};

use bramble_core::command::{Entry, Payload};
use bramble_core::log::Vote;
use bramble_core::types::LogId;
use bytes::Bytes;
use openraft::impls::{BoxedErrorSource, InlineBatch, leader_id_std};
use openraft::raft::responder::Responder;
use openraft::type_config::alias::{LogIdOf, StoredMembershipOf, VoteOf};
use openraft::{EntryPayload, Membership, OptionalSend, RaftTypeConfig, StoredMembership};

use super::runtime::RaftRuntime;
use bramble_core::members::{self, Members, Peer, Witness};

/// An encoded command, opaque to Raft.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct EncodedCommand(pub Bytes);

impl fmt::Display for EncodedCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// A participant in Raft. Outside this module, the witness is not among the members.
///
/// The records are shared, because on a follower openraft clones the leader's about ten times for each write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RaftNode {
    Member(Arc<Peer>),
    Witness(Arc<Witness>),
}

/// openraft's type parameters. There is one leader per term, as in etcd, so that term and index identify an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TypeConfig;

impl RaftTypeConfig for TypeConfig {
    type D = EncodedCommand;
    // The apply thread responds to callers directly, not through openraft.
    type R = ();
    type NodeId = u64;
    type Node = RaftNode;
    type Term = u64;
    type LeaderId = leader_id_std::LeaderId<u64, u64>;
    type Vote = openraft::Vote<Self::LeaderId>;
    type Membership = Membership<u64, RaftNode>;
    type MembershipEdit = openraft::ChangeMembers<u64, RaftNode>;
    type Payload = EntryPayload<EncodedCommand, Self::Membership>;
    type Entry = openraft::Entry<openraft::vote::leader_id_std::CommittedLeaderId<u64>, Self::Payload>;
    type AsyncRuntime = RaftRuntime;
    type Responder<T>
        = CompletionCallback<T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = BoxedErrorSource;
}

/// Called when an entry is committed, which is before this member applies it. Dropped if that does not happen here.
pub(crate) type OnCommit = Box<dyn FnOnce() + Send>;

/// A callback that is called exactly once: with openraft's result, or with `None` if openraft drops the callback.
pub(super) struct CompletionCallback<T> {
    on_commit: Option<OnCommit>,
    on_done: Option<Box<dyn FnOnce(Option<T>) + Send>>,
}

impl<T> CompletionCallback<T> {
    pub(super) fn new(on_commit: Option<OnCommit>, on_done: impl FnOnce(Option<T>) + Send + 'static) -> Self {
        CompletionCallback { on_commit, on_done: Some(Box::new(on_done)) }
    }

    /// Drops `value` when the entry is committed, or else together with this callback.
    pub(super) fn keep_until_commit(&mut self, value: impl Send + 'static) {
        let on_commit = self.on_commit.take();
        self.on_commit = Some(Box::new(move || {
            drop(value);
            if let Some(call) = on_commit {
                call();
            }
        }));
    }
}

impl<T: OptionalSend + 'static> Responder<TypeConfig, T> for CompletionCallback<T> {
    fn on_commit(&mut self, _: RaftLogId) {
        if let Some(call) = self.on_commit.take() {
            call();
        }
    }

    fn on_complete(mut self, result: T) {
        if let Some(call) = self.on_done.take() {
            call(Some(result));
        }
    }
}

impl<T> Drop for CompletionCallback<T> {
    fn drop(&mut self) {
        if let Some(call) = self.on_done.take() {
            call(None);
        }
    }
}

/// openraft's entry.
pub(super) type RaftEntry = <TypeConfig as RaftTypeConfig>::Entry;
/// openraft's log id.
pub(super) type RaftLogId = LogIdOf<TypeConfig>;
/// openraft's vote.
pub(super) type RaftVote = VoteOf<TypeConfig>;
/// openraft's membership with its log id.
pub(super) type RaftMembership = StoredMembershipOf<TypeConfig>;

pub(super) fn log_id(id: &RaftLogId) -> LogId {
    LogId { term: id.leader_id.term, index: id.index }
}

pub(super) fn raft_log_id(id: LogId) -> RaftLogId {
    RaftLogId::new_term_index(id.term, id.index)
}

pub(super) fn vote(vote: &RaftVote) -> Vote {
    Vote { term: vote.leader_id.term, node: vote.leader_id.voted_for, committed: vote.committed }
}

pub(super) fn raft_vote(vote: Vote) -> RaftVote {
    if vote.committed {
        RaftVote::new_committed(vote.term, vote.node)
    } else {
        RaftVote::new(vote.term, vote.node)
    }
}

pub(super) fn entry(entry: RaftEntry) -> Entry {
    let id = log_id(&entry.log_id);
    let payload = match entry.payload {
        EntryPayload::Blank => Payload::Blank,
        EntryPayload::Normal(EncodedCommand(bytes)) => Payload::Command(bytes),
        EntryPayload::Membership(membership) => Payload::Membership(members::encode_with_witness(
            &to_members(&membership),
            witness_in(&membership),
        )),
    };
    Entry { id, payload }
}

/// Converts a store entry to an openraft entry.
///
/// # Errors
/// Fails if the entry contains a membership that this version cannot decode.
pub(super) fn raft_entry(entry: Entry) -> io::Result<RaftEntry> {
    let payload = match entry.payload {
        Payload::Blank => EntryPayload::Blank,
        Payload::Command(bytes) => EntryPayload::Normal(EncodedCommand(bytes)),
        Payload::Membership(bytes) => EntryPayload::Membership(raft_membership(&bytes)?),
    };
    Ok(RaftEntry { log_id: raft_log_id(entry.id), payload })
}

/// Converts the engine's membership row to openraft's membership.
///
/// # Errors
/// Fails if this version cannot decode the membership.
pub(super) fn stored_membership(row: Option<&(LogId, Bytes)>) -> io::Result<RaftMembership> {
    match row {
        None => Ok(StoredMembership::default()),
        Some((id, bytes)) => Ok(StoredMembership::new(Some(raft_log_id(*id)), raft_membership(bytes)?)),
    }
}

fn raft_membership(bytes: &[u8]) -> io::Result<Membership<u64, RaftNode>> {
    let invalid = |what: String| io::Error::new(io::ErrorKind::InvalidData, what);
    let (Members { voters, peers }, witness) =
        members::decode_with_witness(bytes).map_err(|what| invalid(what.into()))?;
    let mut nodes = member_nodes(peers);
    nodes.extend(witness.map(|witness| (witness.id, RaftNode::Witness(Arc::new(witness)))));
    Membership::new(voters, nodes).map_err(|error| invalid(error.to_string()))
}

pub(super) fn member_nodes(peers: impl IntoIterator<Item = (u64, Peer)>) -> BTreeMap<u64, RaftNode> {
    peers.into_iter().map(|(id, peer)| (id, RaftNode::Member(Arc::new(peer)))).collect()
}

pub(super) fn to_members(membership: &Membership<u64, RaftNode>) -> Members {
    let peers = membership.nodes().filter_map(|(id, _)| Some((*id, peer_in(membership, *id)?.clone())));
    Members { voters: membership.get_joint_config().clone(), peers: peers.collect() }
}

/// Returns the record of a member; `None` for the witness.
pub(super) fn peer_in(membership: &Membership<u64, RaftNode>, id: u64) -> Option<&Peer> {
    match membership.get_node(&id)? {
        RaftNode::Member(peer) => Some(peer),
        RaftNode::Witness(_) => None,
    }
}

pub(super) fn is_voter(membership: &Membership<u64, RaftNode>, id: u64) -> bool {
    membership.get_joint_config().iter().any(|voters| voters.contains(&id))
}

pub(super) fn witness_in(membership: &Membership<u64, RaftNode>) -> Option<&Witness> {
    membership.nodes().find_map(|(_, node)| match node {
        RaftNode::Member(_) => None,
        RaftNode::Witness(witness) => Some(&**witness),
    })
}
