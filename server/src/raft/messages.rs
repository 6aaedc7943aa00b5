//! Conversions between openraft's messages and the wire format.
use std::io;

use crate::peer::proto as pb;
use bramble_core::command::{Entry, Payload};
use bramble_core::log::Vote;
use bramble_core::types::LogId;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest, VoteResponse,
};

use super::types::{self, RaftEntry, RaftLogId, RaftVote, TypeConfig};

pub(super) type Append = AppendEntriesRequest<TypeConfig>;

/// Returns the error for a message that is incomplete, or that this version cannot decode.
pub(super) fn malformed(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

pub(super) fn id_to_proto(id: &RaftLogId) -> pb::LogId {
    let LogId { term, index } = types::log_id(id);
    pb::LogId { term, index }
}

pub(super) fn id_from_proto(id: pb::LogId) -> RaftLogId {
    types::raft_log_id(LogId { term: id.term, index: id.index })
}

pub(super) fn vote_to_proto(vote: &RaftVote) -> pb::Vote {
    let Vote { term, node, committed } = types::vote(vote);
    pb::Vote { term, node, committed }
}

pub(super) fn vote_from_proto(vote: Option<pb::Vote>) -> io::Result<RaftVote> {
    let pb::Vote { term, node, committed } = vote.ok_or_else(|| malformed("Raft message has no vote"))?;
    Ok(types::raft_vote(Vote { term, node, committed }))
}

fn entry_to_proto(entry: RaftEntry) -> pb::Entry {
    let Entry { id, payload } = types::entry(entry);
    let payload = match payload {
        Payload::Blank => None,
        Payload::Command(bytes) => Some(pb::entry::Payload::Command(bytes)),
        Payload::Membership(bytes) => Some(pb::entry::Payload::Membership(bytes)),
    };
    pb::Entry { id: Some(pb::LogId { term: id.term, index: id.index }), payload }
}

fn entry_from_proto(entry: pb::Entry) -> io::Result<RaftEntry> {
    let pb::LogId { term, index } = entry.id.ok_or_else(|| malformed("log entry has no ID"))?;
    let payload = match entry.payload {
        None => Payload::Blank,
        Some(pb::entry::Payload::Command(bytes)) => Payload::Command(bytes),
        Some(pb::entry::Payload::Membership(bytes)) => Payload::Membership(bytes),
    };
    types::raft_entry(Entry { id: LogId { term, index }, payload })
}

pub(super) fn append_to_proto(append: Append) -> pb::Append {
    pb::Append {
        vote: Some(vote_to_proto(&append.vote)),
        previous: append.prev_log_id.as_ref().map(id_to_proto),
        entries: append.entries.into_iter().map(entry_to_proto).collect(),
        committed: append.leader_commit.as_ref().map(id_to_proto),
    }
}

pub(super) fn append_from_proto(append: pb::Append) -> io::Result<Append> {
    // There is a gap if the leader has purged the next entries but still sends later entries.
    let ids = append.entries.iter().map(|entry| entry.id.unwrap_or_default().index);
    let first = append.previous.map_or(0, |previous| previous.index + 1);
    if !ids.eq((first..).take(append.entries.len())) {
        return Err(malformed("log entries are not consecutive"));
    }

    Ok(Append {
        vote: vote_from_proto(append.vote)?,
        prev_log_id: append.previous.map(id_from_proto),
        entries: append.entries.into_iter().map(entry_from_proto).collect::<io::Result<_>>()?,
        leader_commit: append.committed.map(id_from_proto),
    })
}

pub(super) fn append_response_to_proto(appended: AppendResult<TypeConfig>) -> pb::Appended {
    use pb::appended::Outcome;
    let outcome = match appended {
        Ok(matching) => Outcome::Matching(pb::Position { id: matching.as_ref().map(id_to_proto) }),
        Err(AppendError::Conflict { log_id, .. }) => Outcome::Conflict(id_to_proto(&log_id)),
        Err(AppendError::HigherVote(vote)) => Outcome::Higher(vote_to_proto(&vote)),
    };
    pb::Appended { outcome: Some(outcome), ..pb::Appended::default() }
}

pub(super) fn append_response_from_proto(appended: pb::Appended) -> io::Result<AppendResult<TypeConfig>> {
    use pb::appended::Outcome;
    match appended.outcome {
        Some(Outcome::Matching(position)) => Ok(Ok(position.id.map(id_from_proto))),
        Some(Outcome::Conflict(at)) => {
            Ok(Err(AppendError::Conflict { log_id: id_from_proto(at), hint: None }))
        }
        Some(Outcome::Higher(vote)) => Ok(Err(AppendError::HigherVote(vote_from_proto(Some(vote))?))),
        None => Err(malformed("AppendEntries response has no outcome")),
    }
}

pub(super) fn vote_request_to_proto(
    ballot: &VoteRequest<TypeConfig>,
    is_pre_vote: bool,
    voter_by: Option<RaftLogId>,
) -> pb::Ballot {
    pb::Ballot {
        vote: Some(vote_to_proto(&ballot.vote)),
        last: ballot.last_log_id.as_ref().map(id_to_proto),
        trial: is_pre_vote,
        handover: ballot.leadership_transfer_from.is_some(),
        voter_by: voter_by.as_ref().map(id_to_proto),
    }
}

/// A leadership transfer overrides the lease of only the leader that began it. The wire does not name that leader, but
/// it is the one of the term before the ballot's.
pub(super) fn vote_request_from_proto(
    ballot: pb::Ballot,
    own_vote: RaftVote,
) -> io::Result<VoteRequest<TypeConfig>> {
    let mut request =
        VoteRequest::<TypeConfig>::new(vote_from_proto(ballot.vote)?, ballot.last.map(id_from_proto));
    if ballot.handover && own_vote.committed && own_vote.leader_id.term + 1 == request.vote.leader_id.term {
        request.leadership_transfer_from = Some(own_vote);
    }
    Ok(request)
}

pub(super) fn vote_response_to_proto(response: &VoteResponse<TypeConfig>) -> pb::Balloted {
    pb::Balloted {
        vote: Some(vote_to_proto(&response.vote)),
        granted: response.vote_granted,
        last: response.last_log_id.as_ref().map(id_to_proto),
    }
}

pub(super) fn vote_response_from_proto(response: pb::Balloted) -> io::Result<VoteResponse<TypeConfig>> {
    Ok(VoteResponse::new(vote_from_proto(response.vote)?, response.last.map(id_from_proto), response.granted))
}

pub(super) fn transfer_to_proto(handover: &TransferLeaderRequest<TypeConfig>, reason: &str) -> pb::Handover {
    pb::Handover {
        reason: reason.to_owned(),
        vote: Some(vote_to_proto(handover.from_leader())),
        to: *handover.to_node_id(),
        last: handover.last_log_id().map(id_to_proto),
    }
}

pub(super) fn transfer_from_proto(handover: pb::Handover) -> io::Result<TransferLeaderRequest<TypeConfig>> {
    Ok(TransferLeaderRequest::new(
        vote_from_proto(handover.vote)?,
        handover.to,
        handover.last.map(id_from_proto),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_overrides_only_the_lease_of_the_leader_that_began_it() {
        let overrides = |handover, own_vote| {
            let vote = Some(pb::Vote { term: 5, node: 2, committed: false });
            let ballot = pb::Ballot { vote, handover, ..pb::Ballot::default() };
            vote_request_from_proto(ballot, own_vote).expect("valid").leadership_transfer_from
                == Some(own_vote)
        };

        assert!(overrides(true, RaftVote::new_committed(4, 1)));
        assert!(!overrides(false, RaftVote::new_committed(4, 1)), "an ordinary election");
        assert!(!overrides(true, RaftVote::new_committed(3, 1)), "an earlier leader");
        assert!(!overrides(true, RaftVote::new_committed(5, 3)), "a late ballot");
    }

    #[test]
    fn non_consecutive_entries_are_rejected() {
        let id = |index| pb::LogId { term: 3, index };
        let read = |previous: Option<u64>, entries: &[u64]| {
            let entry = |index: &u64| pb::Entry { id: Some(id(*index)), payload: None };
            let entries = entries.iter().map(entry).collect();
            let vote = Some(pb::Vote { term: 3, node: 1, committed: true });
            append_from_proto(pb::Append { vote, previous: previous.map(id), entries, committed: None })
                .is_ok()
        };

        assert!(read(None, &[0, 1]) && read(Some(27), &[28, 29]) && read(Some(27), &[]));
        assert!(!read(Some(27), &[57]), "those between them are purged");
        assert!(!read(Some(27), &[28, 30]) && !read(None, &[1]));
    }
}
