//! Handles requests from other members.
//!
//! A request is declined if it is addressed to a different member id or instance, or if the membership does not list
//! the sender with the sender's current instance. A member whose disk was wiped or restored therefore never votes under
//! its old identity.
use std::sync::{Arc, Weak};

use crate::cluster::membership::{settings_exchange, trust_exchange};
use crate::peer::proto as pb;
use crate::peer::proto::declined::Reason;
use bramble_core::members::WITNESS_VERSION;
use bramble_core::types::LeaseId;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, StreamExt, stream};

use super::identity::{exchange, rivals};
use super::membership::{changes, join_request, naming, witness};
use super::reachability::{health, hello};
use super::state::Cluster;
use super::transfer::{corruption_check, state_transfer};
use crate::peer::greeting::{check, decline, declined, disk_full, unheard};
use crate::peer::{
    Answer, Authenticated, Greeting, Inbox, JoinRequest, PeerRequest, PeerResponse, Question, Questions,
    StrangerRequest,
};
use crate::raft::{ConsensusError, FollowerTerm};

/// Maximum number of forwarded proposals from one stream that are handled concurrently. Further proposals stay queued
/// on the connection.
const FORWARDED_IN_FLIGHT_MAX: usize = 4096;

/// Returns the inbox of `cluster`. It does not keep `cluster` alive, and declines requests once `cluster` is dropped.
pub(crate) fn of(cluster: &Arc<Cluster>) -> Inbox {
    let for_requests = Arc::downgrade(cluster);
    let for_streams = Arc::downgrade(cluster);
    let for_strangers = Arc::downgrade(cluster);
    Inbox::of_member(
        move |question| {
            let cluster = for_requests.clone();
            async move { answer(&cluster, question).await }.boxed()
        },
        move |questions| handle_stream(for_streams.clone(), questions),
        move |request| answer_stranger(for_strangers.clone(), request).boxed(),
    )
}

fn shutting_down() -> Answer {
    decline(Reason::NotNow, "the member is shutting down")
}

async fn answer_stranger(cluster: Weak<Cluster>, request: StrangerRequest) -> Answer {
    let Some(cluster) = cluster.upgrade().filter(|cluster| cluster.replica.alive().is_ok()) else {
        return shutting_down();
    };
    match request {
        StrangerRequest::Join(request) => answer_join(&cluster, request).await,
        StrangerRequest::RefusedHandshake { foreign_member } => {
            if let Some(caller) = foreign_member {
                cluster.foreign_calls.record(caller, tokio::time::Instant::now());
            }
            Answer::default()
        }
    }
}

async fn answer_join(cluster: &Cluster, request: JoinRequest) -> Answer {
    // The token comes first, so that a machine without one learns nothing, and cannot fill the log.
    let invited = match join_request::authenticate(cluster, request) {
        Ok(invited) => invited,
        Err(refusal) => return decline(Reason::NotNow, refusal.to_string()),
    };
    if let Err(declined) = check_state_version(cluster, 0, invited.format()) {
        return unheard(declined);
    }

    match join_request::answer(cluster, invited).await {
        Ok(response) => respond(response),
        Err(refusal) => decline(Reason::NotNow, refusal.to_string()),
    }
}

async fn answer(cluster: &Weak<Cluster>, question: Authenticated<Question>) -> Answer {
    let (proof, question) = question.split();
    let Some(cluster) = cluster.upgrade().filter(|cluster| cluster.replica.alive().is_ok()) else {
        return shutting_down();
    };
    let Some((greeting, ask)) = question.greeting.zip(question.ask) else {
        return decline(Reason::Unknown, "request type not supported by this version");
    };
    if let Err(declined) = validate(&cluster, &greeting, &ask) {
        return unheard(declined);
    }

    match ask {
        PeerRequest::Hello(hello) => hello::answer(&cluster, &greeting, &hello),
        PeerRequest::Append(_)
        | PeerRequest::Ballot(_)
        | PeerRequest::Handover(_)
        | PeerRequest::Image(_) => cluster.replica.raft.answer(ask).await,
        PeerRequest::FenceProposals(fence) => {
            respond(PeerResponse::ProposalsFenced(cluster.replica.raft.fence_proposal_stream(fence).await))
        }
        PeerRequest::OpenProposals(_) | PeerRequest::Forward(_) | PeerRequest::FollowerTerm(_) => {
            decline(Reason::Unknown, "this request belongs to a stream")
        }
        PeerRequest::ReadIndex(request) => read_index(&cluster, greeting.from, request).await,
        PeerRequest::Renew(renew) => {
            let renewed = cluster.leases.renew_for_another(&[LeaseId(renew.lease)], None).await;
            respond(PeerResponse::Renewed(renewed[0]))
        }
        PeerRequest::Remaining(remaining) => respond(PeerResponse::Remaining(
            cluster.leases.remaining_for_another(LeaseId(remaining.lease)).await,
        )),
        PeerRequest::Change(change) => {
            respond(PeerResponse::Changed(changes::handle_change(&cluster, change).await))
        }
        PeerRequest::RollCall(_) => respond(rivals::answer(&cluster).await),
        PeerRequest::Identify(theirs) => {
            respond(PeerResponse::Identity(exchange::answer(&cluster, proof.of(theirs)).await))
        }
        PeerRequest::EtcdLog(_) => decline(Reason::NotNow, "the member already belongs to a cluster"),
        PeerRequest::Understands(_) => respond(PeerResponse::Understands(naming::supported())),
        PeerRequest::Condition(_) => respond(PeerResponse::Condition(health::condition(&cluster).await)),
        PeerRequest::Report(_) => respond(PeerResponse::Report(health::answer(&cluster).await)),
        PeerRequest::Hash(hash) => match corruption_check::hash_at(&cluster, hash.revision).await {
            Some(hashed) => respond(PeerResponse::Hash(hashed)),
            None => decline(Reason::NotNow, "the member cannot compute the hash at that revision"),
        },
        PeerRequest::Differs(differs) => {
            corruption_check::stop_as_corrupt(&cluster, differs.revision);
            respond(PeerResponse::Differs(pb::Ended {}))
        }
        PeerRequest::Join(join) => answer_join(&cluster, JoinRequest::new(&greeting, join)).await,
        PeerRequest::ClientCertificates(theirs) => trust_exchange::answer(&cluster, theirs).await,
        PeerRequest::SharedSettings(request) => {
            settings_exchange::answer(&cluster, greeting.from, request).await
        }
        PeerRequest::TryWitness(new) => {
            respond(PeerResponse::TriedWitness(witness::try_for_another(&cluster, &new).await))
        }
        PeerRequest::Stopping(stopping) => {
            cluster.replica.raft.prepare_for_stop_of(greeting.from, cluster.replica.timing.election).await;
            respond(PeerResponse::Stopping(stopping))
        }
        PeerRequest::Directory(_) => match changes::linearizable_members(&cluster).await {
            Some(members) => respond(PeerResponse::Directory(members)),
            None => decline(Reason::NotNow, "the cluster has no leader"),
        },
    }
}

fn respond(response: PeerResponse) -> Answer {
    Answer { say: Some(response) }
}

/// Handles a request stream. A leader streams either log entries or a snapshot. Each message with entries receives a
/// response; a snapshot receives one at the start and one at the end. Followers stream their clients' proposals, lease
/// renewals and read index requests to the leader. Only the last kind needs a greeting after the first request.
fn handle_stream(cluster: Weak<Cluster>, questions: Authenticated<Questions>) -> BoxStream<'static, Answer> {
    let (_, questions) = questions.split();
    let once = |answer: Answer| stream::iter([answer]).boxed();
    let responses = async move {
        let mut questions = questions.peekable();
        let first = std::pin::Pin::new(&mut questions).peek().await.cloned();
        let Some(cluster) = cluster.upgrade().filter(|cluster| cluster.replica.alive().is_ok()) else {
            return once(shutting_down());
        };
        let Some(Question { greeting: Some(greeting), ask: Some(ask) }) = first else {
            return once(decline(Reason::Unknown, "stream type not supported by this version"));
        };
        if let Err(declined) = validate(&cluster, &greeting, &ask) {
            return once(unheard(declined));
        }

        if let PeerRequest::Image(_) = ask {
            let parts = questions.filter_map(|question| {
                std::future::ready(match question.ask {
                    Some(PeerRequest::Image(part)) => Some(part),
                    _ => None,
                })
            });
            let (response, transfer) = state_transfer::begin(cluster, parts.boxed()).await;
            return once(response)
                .chain(stream::iter(transfer).filter_map(state_transfer::ImageTransfer::finish))
                .boxed();
        }

        if let PeerRequest::OpenProposals(_) = ask {
            let weak = Arc::downgrade(&cluster);
            let answers = questions
                .skip(1)
                .map(move |question| handle_forwarded(weak.clone(), question))
                .buffered(FORWARDED_IN_FLIGHT_MAX)
                .boxed();
            return cluster.replica.raft.open_proposal_stream(answers);
        }

        if let PeerRequest::ReadIndex(_) = ask {
            let weak = Arc::downgrade(&cluster);
            return questions.then(move |question| handle_streamed_read(weak.clone(), question)).boxed();
        }

        if let PeerRequest::Renew(_) = ask {
            return renew_forwarded(&cluster, greeting.from, questions.boxed()).await;
        }

        if !matches!(ask, PeerRequest::Append(_)) {
            return once(decline(Reason::Unknown, "this request does not begin a stream"));
        }

        let appends = questions.filter_map(|question| {
            std::future::ready(match question.ask {
                Some(PeerRequest::Append(append)) => Some(append),
                _ => None,
            })
        });
        cluster.replica.raft.append(appends.boxed())
    };
    responses.flatten_stream().boxed()
}

/// Handles a stream that consists of one batch of lease renewals.
async fn renew_forwarded(
    cluster: &Cluster,
    follower: u64,
    mut questions: Questions,
) -> BoxStream<'static, Answer> {
    let mut ids = Vec::new();
    let read = async {
        loop {
            match questions.next().await?.ask? {
                PeerRequest::Renew(renew) => ids.push(LeaseId(renew.lease)),
                PeerRequest::FollowerTerm(last) => {
                    return Some(FollowerTerm { member: follower, term: last.term });
                }
                _ => return None,
            }
        }
    };
    // The sender notices missing responses.
    let follower_term = tokio::time::timeout_at(cluster.replica.deadline(), read).await.ok().flatten();

    let responses = cluster.leases.renew_for_another(&ids, follower_term).await;
    stream::iter(responses).map(PeerResponse::Renewed).map(respond).boxed()
}

/// Handles one forwarded proposal of a stream.
async fn handle_forwarded(cluster: Weak<Cluster>, question: Question) -> Answer {
    let Some(cluster) = cluster.upgrade().filter(|cluster| cluster.replica.alive().is_ok()) else {
        return shutting_down();
    };
    match question.ask {
        Some(PeerRequest::Forward(propose)) => {
            respond(PeerResponse::Proposed(propose_forwarded(&cluster, propose).await))
        }
        _ => decline(Reason::Unknown, "unexpected message type on this peer stream"),
    }
}

/// Handles one read index request of a stream. Each is validated, because the term of an instance that has been replaced
/// since the stream began says nothing about the member's votes.
async fn handle_streamed_read(cluster: Weak<Cluster>, question: Question) -> Answer {
    let Some(cluster) = cluster.upgrade().filter(|cluster| cluster.replica.alive().is_ok()) else {
        return shutting_down();
    };
    let Question { greeting: Some(greeting), ask: Some(ask @ PeerRequest::ReadIndex(request)) } = question
    else {
        return decline(Reason::Unknown, "unexpected message type on this peer stream");
    };
    match validate(&cluster, &greeting, &ask) {
        Ok(()) => read_index(&cluster, greeting.from, request).await,
        Err(declined) => unheard(declined),
    }
}

/// Handles a ReadIndex request: returns the index that the follower must apply before it serves a read. Unless its term
/// confirms this leader, the request is batched with local reads, so one quorum round trip confirms all of them.
async fn read_index(cluster: &Cluster, follower: u64, request: pb::ReadIndex) -> Answer {
    let replica = &cluster.replica;
    let answer = |index: pb::Index| respond(PeerResponse::ReadIndex(index));
    if !replica.leads() {
        return answer(pb::Index::default());
    }

    if let Some(term) = request.follower_term
        && let Some(index) = replica.raft.read_index_with(FollowerTerm { member: follower, term }).await
    {
        return answer(pb::Index { leads: true, index, is_confirmed_by_term: true });
    }

    match replica.barrier.index(replica.deadline()).await {
        Ok(index) => answer(pb::Index { leads: true, index, is_confirmed_by_term: false }),
        Err(_) => answer(pb::Index::default()),
    }
}

/// Checks that the request is addressed to this member, and that the sender is allowed to make it.
fn validate(cluster: &Cluster, greeting: &Greeting, ask: &PeerRequest) -> Result<(), pb::Declined> {
    if matches!(
        ask,
        PeerRequest::Identify(_) | PeerRequest::RollCall(_) | PeerRequest::Hello(_) | PeerRequest::EtcdLog(_)
    ) {
        // Machines use these requests to discover each other's identity and address.
        return Ok(());
    }
    check(cluster.replica.ids, greeting)?;
    check_incarnation(cluster, greeting, ask)?;

    let lacks_space = match ask {
        PeerRequest::Append(_) | PeerRequest::Image(_) => !cluster.replica.raft.replicates(),
        PeerRequest::Handover(_) => cluster.replica.raft.is_withdrawn(),
        _ => false,
    };
    if lacks_space {
        return Err(disk_full());
    }

    let is_member = greeting.from != 0;
    if matches!(ask, PeerRequest::Directory(_) | PeerRequest::Join(_) | PeerRequest::ClientCertificates(_))
        || is_member && matches!(ask, PeerRequest::Change(_))
    {
        // The sender is joining or announcing a new instance, so it need not be in the membership yet.
        return check_state_version(cluster, greeting.from, greeting.format);
    }

    if let PeerRequest::Ballot(_) = ask {
        check_state_version(cluster, greeting.from, greeting.format)?;
        // If the candidate addresses this member by its instance, the candidate has a newer membership, which takes
        // precedence over this check.
        if greeting.to_instance == 0 && !cluster.replica.raft.may_vote() {
            return Err(declined(
                Reason::NotNow,
                "the member lost its data and cannot vote until it has caught up",
            ));
        }
    }

    match cluster.replica.raft.peer(greeting.from) {
        // A lagging member may not yet know the leader or the leader's new instance. The leader is trusted anyway,
        // because a majority has validated it.
        _ if matches!(ask, PeerRequest::Append(_) | PeerRequest::Image(_)) => Ok(()),
        // A candidate with a newer membership is also trusted, because it may be the only member with all committed
        // entries.
        _ if matches!(ask, PeerRequest::Ballot(ballot) if cluster.replica.raft.is_outdated_for(ballot)) => {
            Ok(())
        }
        // A member that is still copying the data knows no peers, and they want to show its progress.
        None if matches!(ask, PeerRequest::Report(_)) && cluster.replica.raft.members().peers.is_empty() => {
            Ok(())
        }
        None => Err(declined(
            Reason::Removed,
            format!("member {:x} does not belong to the cluster", greeting.from),
        )),
        Some(peer) if peer.instance != 0 && peer.instance != greeting.from_instance => {
            let text = format!(
                "member {:x} has a different data directory than the one recorded in the membership",
                greeting.from
            );
            Err(declined(Reason::Lost, text))
        }
        Some(_) => Ok(()),
    }
}

/// Checks that Raft may process a message. After a recovery or restore, the cluster must not accept data from the
/// members that were excluded. In addition, a member whose disk was restored from a stale copy must not respond,
/// because it has lost its votes and the entries that it acknowledged.
fn check_incarnation(cluster: &Cluster, greeting: &Greeting, ask: &PeerRequest) -> Result<(), pb::Declined> {
    if !matches!(
        ask,
        PeerRequest::Append(_) | PeerRequest::Image(_) | PeerRequest::Ballot(_) | PeerRequest::Handover(_)
    ) {
        return Ok(());
    }

    if !cluster.starts.has_had(greeting.to_start) {
        // Record the commit index, because a peer that does not know that this member's data is stale may still request
        // its vote before it stops.
        if let PeerRequest::Append(append) = ask {
            cluster.replica.raft.note_commit(append);
        }
        let text = format!(
            "member {:x} has stale data: its data directory was restored from an old copy, or has lost the file START. \
             If that leaves no quorum, stop all members, and run `bramblectl recover --data-dir DIR` on each",
            cluster.replica.ids.member
        );
        return Err(declined(Reason::OtherInstance, text));
    }

    let members = cluster.replica.raft.members();
    let incarnation = members.incarnation();
    if incarnation.agreed().is_none_or(|id| id == greeting.incarnation) {
        return Ok(());
    }

    // Members of the same cluster can also have different incarnations: during a downgrade, or if the entry that sets
    // the incarnation was not committed. Such members still know each other's instances.
    let knows = |id, instance| members.peers.get(&id).is_some_and(|peer| peer.instance == instance);
    let own = cluster.replica.ids;
    if greeting.to_instance == 0 && knows(own.member, own.instance) {
        return Err(declined(
            Reason::OtherCluster,
            "the member belongs to a different cluster with the same ids",
        ));
    }

    let is_left_behind =
        incarnation.replaces == greeting.incarnation || !knows(greeting.from, greeting.from_instance);
    // Until the founders of a restored cluster have committed an incarnation, each new leader may have a different one.
    let applied = || cluster.replica.view().ok().and_then(|view| super::state::rows::committed(&view));

    if !incarnation.is_original()
        && is_left_behind
        && applied().is_some_and(|it| it.incarnation() == incarnation)
    {
        let text = "the cluster was recovered or restored without the sending member";
        return Err(declined(Reason::OtherCluster, text));
    }
    Ok(())
}

/// Checks that a joining member or a candidate supports the state version that the cluster writes.
fn check_state_version(cluster: &Cluster, member: u64, format: u32) -> Result<(), pb::Declined> {
    let raft = &cluster.replica.raft;
    let cluster_version = raft.members().version().max(raft.witness().map_or(0, |_| WITNESS_VERSION));
    if format >= cluster_version {
        return Ok(());
    }

    let text = format!(
        "the cluster uses state version {cluster_version}, which the older Bramble on the requesting member does not \
         support; upgrade that member to the version that its peers run"
    );
    tracing::warn!(member = format!("{member:x}"), "{text}");
    Err(declined(Reason::Unknown, text))
}

/// Proposes a command forwarded by a follower. Returns once the command is committed or can no longer be committed.
async fn propose_forwarded(cluster: &Cluster, propose: pb::Propose) -> pb::Proposed {
    use pb::proposed::Outcome;
    let outcome = match cluster.replica.append_for_another(propose.term, propose.command).await {
        Some(ConsensusError::Busy) => Outcome::Busy,
        Some(ConsensusError::NotLeader) => Outcome::NotLeader,
        _ => Outcome::Taken,
    };
    pb::Proposed { outcome: outcome.into() }
}
