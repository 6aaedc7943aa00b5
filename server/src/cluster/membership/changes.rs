//! Membership changes. The leader runs etcd's checks in etcd's order, and then proposes the change to Raft.
//!
//! A new voter is added as a learner and promoted once it has caught up. So a cluster that grows from one member to two
//! never loses quorum while the new member has not started yet.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::config::urls::{as_meant, check_advertised, is_encrypted};
use crate::peer::proto as pb;
use crate::peer::proto::change::Change as MemberChange;
use crate::peer::proto::changed::Outcome;
use tokio::time::{Instant, sleep};

use super::witness_rules;
use crate::cluster::identity::exchange;
use crate::cluster::origin::ids;
use crate::cluster::reachability::hello;
use crate::cluster::state::address_book::Process;
use crate::cluster::state::rows::{self, peer, row};
use crate::cluster::state::{Cluster, members};
use crate::error::{Error, MembersError, Unknown};
use crate::peer::{Address, PeerRequest, PeerResponse};
use crate::raft::{Change, ChangeError};
use bramble_core::data_dir::start;
use bramble_core::members::{Members, Peer};
use bramble_setup::startup::shares_url;

/// Pause before retrying a change while another change is in progress or there is no leader.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The fraction of the leader's log that a learner must have to be promoted, as in etcd.
const IN_SYNC_RATIO: f64 = 0.9;

type CheckResult = Result<(), MembersError>;

/// Performs a membership change, or forwards it to the leader.
///
/// # Errors
/// [`MembersError`] if the change is refused; `NotNow` if this member is not running; [`Unknown::TimedOut`] or
/// [`Unknown::Stopped`] if the change may have been applied.
pub(crate) async fn change(cluster: &Cluster, requested: MemberChange) -> Result<(), Error> {
    cluster.replica.alive()?;
    let deadline = cluster.replica.deadline();
    let leaving = removed_follower(cluster, &requested);

    while Instant::now() < deadline {
        // An earlier attempt may have applied the change, so report the outcome as unknown.
        cluster.replica.alive().map_err(|_| Unknown::Stopped)?;
        let outcome = if cluster.replica.leads() {
            change_as_leader(cluster, &requested).await
        } else {
            let within = deadline.saturating_duration_since(Instant::now());
            let ask = PeerRequest::Change(pb::Change { change: Some(requested.clone()) });
            match cluster.replica.ask_leader(ask, within).await {
                Some(PeerResponse::Changed(changed)) => changed.outcome(),
                _ => Outcome::NotLeader,
            }
        };

        match outcome {
            Outcome::Done => {
                if let Some(removed) = leaving {
                    exchange::announce_removal(cluster, removed).await;
                }
                return Ok(());
            }
            Outcome::NotLeader => sleep(RETRY_PAUSE).await,
            refused => return Err(error(refused).into()),
        }
    }
    Err(Unknown::TimedOut.into())
}

/// Returns the other member that a change removes. A leader knows of its own removal.
fn removed_follower(cluster: &Cluster, requested: &MemberChange) -> Option<Address> {
    let MemberChange::Remove(id) = *requested else { return None };
    let raft = &cluster.replica.raft;
    if id == cluster.replica.ids.member || raft.status().leader == Some(id) {
        return None;
    }
    Some(Address { id, urls: raft.peer(id)?.peer_urls, pin: None })
}

/// Handles a membership change request from a peer.
pub(crate) async fn handle_change(cluster: &Cluster, change: pb::Change) -> pb::Changed {
    let outcome = match change.change {
        Some(requested) if cluster.replica.leads() => change_as_leader(cluster, &requested).await,
        // The sender has lost its data and therefore rejects the leader's messages. Forward the change on its behalf.
        Some(requested @ MemberChange::Announce(_)) if cluster.replica.raft.status().leader.is_some() => {
            match Box::pin(self::change(cluster, requested)).await {
                Ok(()) => Outcome::Done,
                Err(Error::Members(refused)) => outcome(refused),
                Err(_) => Outcome::NotLeader,
            }
        }
        _ => Outcome::NotLeader,
    };
    pb::Changed { outcome: outcome.into() }
}

/// Returns the committed membership, confirmed by the leader; `None` if there is no leader. An uncommitted removal must
/// not be reported, because it may never commit, and a member stops when it learns that it was removed.
pub(crate) async fn linearizable_members(cluster: &Cluster) -> Option<pb::Members> {
    cluster.replica.barrier.pass().await.ok()?;
    let members = rows::committed(&cluster.replica.view().ok()?)?;
    let rows = members.peers.iter().map(|(id, peer)| row(*id, peer, &members)).collect();
    Some(pb::Members { cluster: cluster.replica.ids.cluster, members: rows, ..pb::Members::default() })
}

/// Adds a member with the given `peer_urls`, and returns its id.
pub(crate) async fn add(cluster: &Cluster, peer_urls: Vec<String>, learner: bool) -> Result<u64, Error> {
    add_row(cluster, pb::PeerRow { peer_urls, learner, ..pb::PeerRow::default() }).await
}

/// Adds a machine that has presented an invitation, or that starts later. etcd's checks would count each machine that has
/// not started as a missing voter. They are not needed, because a new member gets its vote only once it has caught up.
pub(crate) async fn add_invited(cluster: &Cluster, peer_urls: Vec<String>) -> Result<u64, Error> {
    add_row(cluster, pb::PeerRow { peer_urls, is_invited: true, ..pb::PeerRow::default() }).await
}

async fn add_row(cluster: &Cluster, row: pb::PeerRow) -> Result<u64, Error> {
    check_urls(cluster, &row.peer_urls)?;
    let peer_urls: Vec<String> = row.peer_urls.iter().map(|url| as_meant(url)).collect();
    if cluster.config.cluster.listen.is_empty() {
        tracing::warn!(
            "this member has no peer listener, so the new member cannot reach it; restart it with \
             --listen-peer-urls"
        );
    }

    // With a second member, new URLs are recorded only once a peer confirms them. But that peer needs them to join.
    if cluster.contacts.may_have_moved() {
        update_sole_peer_urls(cluster).await?;
    }

    let token = &cluster.config.initial_cluster_token;
    let id = ids::added_member_id(&peer_urls, token, cluster.environment.calendar.now_s());
    let row = pb::PeerRow { id, peer_urls, ..row };
    change(cluster, MemberChange::Add(row)).await?;
    Ok(id)
}

/// Updates the peer URLs in a single-member cluster. Its member may have just been configured with a peer listener for
/// the first time.
pub(super) async fn update_sole_peer_urls(cluster: &Cluster) -> Result<(), Error> {
    let id = cluster.replica.ids.member;
    let peers = cluster.replica.raft.members().peers;
    let peer_urls = cluster.contacts.own_urls();

    let is_outdated = peers.get(&id).is_some_and(|own| own.peer_urls != peer_urls);
    let listens = !cluster.config.cluster.listen.is_empty();
    if peers.len() == 1 && listens && is_outdated {
        let own = pb::PeerRow { id, peer_urls, ..pb::PeerRow::default() };
        change(cluster, MemberChange::Readdress(own)).await?;
    }
    Ok(())
}

/// Checks that members could reach each other at these URLs.
pub(crate) fn check_urls(cluster: &Cluster, urls: &[String]) -> Result<(), MembersError> {
    if !urls.is_empty() && urls.iter().all(|url| check_advertised(url).is_ok()) && !lacks_tls(cluster, urls) {
        Ok(())
    } else {
        Err(MembersError::InvalidUrls)
    }
}

async fn change_as_leader(cluster: &Cluster, requested: &MemberChange) -> Outcome {
    if let MemberChange::Announce(new) = requested
        && !is_reachable_process(cluster, new).await
    {
        return Outcome::NotLeader;
    }

    let _planning = cluster.planning.lock().await;
    let members = cluster.replica.raft.members();
    let meter = &cluster.replica.metrics.peers;
    let is_promotion = matches!(requested, MemberChange::Promote(_));
    let changes = match plan(cluster, &members, requested) {
        Ok(changes) => changes,
        Err(refused) => {
            if is_promotion {
                meter.promotion_failures.with_label_values(&[refused.to_string()]).inc();
            }
            return outcome(refused);
        }
    };

    debug_assert!(
        !matches!(changes.first(), Some(Change::Renew(id, _)) if members.is_voter(*id)),
        "a new data directory inherits the vote of the lost one"
    );

    let made = async {
        if let MemberChange::Witness(new) = requested {
            cluster.replica.raft.set_witness(witness_rules::from_row(new)).await?;
        }
        for change in changes {
            cluster.replica.raft.change(change).await?;
        }
        Ok(())
    };

    match made.await {
        Ok(()) => {
            meter.promotions.inc_by(is_promotion.into());
            Outcome::Done
        }
        Err(ChangeError::Refused(why)) => {
            tracing::warn!(why, "membership change refused");
            Outcome::Unhealthy
        }
        Err(ChangeError::NotLeader | ChangeError::Busy | ChangeError::Stopped) => Outcome::NotLeader,
    }
}

/// Makes a change that the leader has planned by itself, unless the membership has changed since.
pub(super) async fn make_if_current(
    cluster: &Cluster,
    planned_for: &Members,
    change: Change,
) -> Result<(), ChangeError> {
    let _planning = cluster.planning.lock().await;
    if cluster.replica.raft.members() != *planned_for {
        return Err(ChangeError::Busy);
    }
    cluster.replica.raft.change(change).await
}

/// Returns whether a new connection to the announced member reaches the process that sent the announcement. Without
/// this check, a clone could displace the original.
async fn is_reachable_process(cluster: &Cluster, new: &pb::PeerRow) -> bool {
    let announced = Process::of(new);
    if new.id == cluster.replica.ids.member {
        return announced == Process::of(&members::own_row(cluster));
    }

    // `plan` rejects changes to a member that does not exist.
    if cluster.replica.raft.peer(new.id).is_none() {
        return true;
    }

    let to = cluster.contacts.book().address(new.id);
    let route = hello::probe_member(cluster, to).await;
    route.is_some_and(|route| route.process.is_none_or(|reached| reached == announced))
}

/// Checks a request, and returns the changes that Raft must make for it.
fn plan(cluster: &Cluster, members: &Members, requested: &MemberChange) -> Result<Vec<Change>, MembersError> {
    let known = |id: &u64| members.peers.get(id).cloned().ok_or(MembersError::NotFound);
    let active = active_members(cluster);
    let strict = cluster.config.cluster.strict;
    Ok(match requested {
        MemberChange::Add(new) => {
            check_add(members, new, cluster.config.cluster.learners_max)?;
            let is_standby = cluster.config.cluster.voters > 0 && !lacks_voters(cluster, members);
            let new = &pb::PeerRow { learner: new.learner || is_standby, ..new.clone() };
            if strict && !new.learner && !new.is_invited {
                check_quorum_started(members, None, 1)?;
                // A leader that continues alone has its quorum through the witness.
                if !cluster.replica.raft.witness_status().is_some_and(|witness| witness.is_alone) {
                    check_quorum_active(members, None, &active)?;
                }
            }
            replace_lost_start(cluster, members)
                .into_iter()
                .chain([Change::Add(new.id, peer(new.clone()))])
                .collect()
        }
        MemberChange::Remove(id) => {
            known(id)?;
            // A member that has not got its vote yet is part of no quorum.
            if strict && members.is_voter(*id) {
                check_quorum_started(members, Some(*id), 0)?;
                if active.contains(id) {
                    check_quorum_active(members, Some(*id), &active)?;
                    check_remaining_voters(members, *id, &active)?;
                }
            }
            vec![Change::Remove(*id)]
        }
        MemberChange::Promote(id) => {
            let found = known(id)?;
            if members.votes(*id) {
                return Err(MembersError::NotALearner);
            }
            if !in_sync(cluster, *id) {
                return Err(MembersError::NotInSync);
            }
            vec![Change::Promote(*id, found)]
        }
        MemberChange::Readdress(new) => {
            let found = known(&new.id)?;
            check_urls_unused(members, new)?;
            vec![Change::Update(new.id, Peer { peer_urls: new.peer_urls.clone(), ..found })]
        }
        MemberChange::Announce(new) => plan_announcement(new, known(&new.id)?, members.is_voter(new.id)),
        MemberChange::Witness(new) => {
            check_quorum_active(members, None, &active)?;
            if witness_rules::from_row(new).is_some() {
                witness_rules::check_fit(members).map_err(|_| MembersError::Unhealthy)?;
            }
            Vec::new()
        }
    })
}

/// Records the current start of an only member that has lost the file `START`. No data is newer than its own, but a second
/// member would take it for an old copy.
fn replace_lost_start(cluster: &Cluster, members: &Members) -> Option<Change> {
    let id = cluster.replica.ids.member;
    let own = members.peers.get(&id)?;
    let is_lost = members.peers.len() == 1 && !cluster.starts.has_had(own.start);
    is_lost.then(|| Change::Update(id, Peer { start: cluster.starts.now(), ..own.clone() }))
}

/// Returns the membership changes required when a member announces its identity. A member with a new instance has lost
/// its votes and the entries that it acknowledged, so it is demoted until it has caught up. The member stays in the
/// membership throughout, so a new leader can resume from any step.
fn plan_announcement(new: &pb::PeerRow, found: Peer, votes: bool) -> Vec<Change> {
    let name = new.name.clone();
    let client_urls = new.client_urls.clone();
    // Another member may still be recorded at the new URLs: members that have swapped addresses are updated one at a
    // time.
    let peer_urls = if new.peer_urls.is_empty() { &found.peer_urls } else { &new.peer_urls }.clone();
    let updated =
        Peer { instance: new.instance, name, peer_urls, client_urls, start: new.start, ..found.clone() };

    if found.instance == new.instance && !start::may_follow(new.start, found.start) {
        tracing::warn!(
            member = format!("{:x}", new.id),
            "a member's data directory was restored from an old copy; ignoring its announcement"
        );
        return Vec::new();
    }

    if found.instance == 0 || found.instance == new.instance {
        return if updated == found { Vec::new() } else { vec![Change::Update(new.id, updated)] };
    }

    tracing::warn!(member = format!("{:x}", new.id), "a member lost its data and is rejoining");
    let joining = votes || found.joining;
    let renewed = Change::Renew(new.id, Peer { joining, ..updated });

    // Demote the old instance first, so that the new instance is never mistaken for the one that voted.
    let demoted = votes.then_some(Change::Demote(new.id, Peer { joining, ..found }));
    demoted.into_iter().chain([renewed]).collect()
}

fn check_add(members: &Members, new: &pb::PeerRow, learners_max: usize) -> CheckResult {
    if members.peers.contains_key(&new.id) {
        return Err(MembersError::IdExists);
    }
    check_urls_unused(members, new)?;
    let learners = members.peers.keys().filter(|id| !members.votes(**id)).count();
    if new.learner && learners >= learners_max { Err(MembersError::TooManyLearners) } else { Ok(()) }
}

fn check_urls_unused(members: &Members, new: &pb::PeerRow) -> CheckResult {
    let mut others = members.peers.iter().filter(|(id, _)| **id != new.id);
    if others.any(|(_, peer)| shares_url(&peer.peer_urls, &new.peer_urls)) {
        Err(MembersError::UrlsExist)
    } else {
        Ok(())
    }
}

/// Checks that a majority of the voters has started at least once. The member `without` is not counted, and `new`
/// unstarted voters are added to the total.
fn check_quorum_started(members: &Members, without: Option<u64>, new: usize) -> CheckResult {
    let voters: BTreeMap<_, _> =
        members.peers.iter().filter(|(id, _)| members.votes(**id) && Some(**id) != without).collect();
    let started = voters.values().filter(|peer| peer.instance != 0 || !peer.name.is_empty()).count();
    let all = voters.len() + new;
    // One started member is enough to add a second member. Otherwise a single-member cluster could never grow.
    if started > all / 2 || (started == 1 && all == 2 && new == 1) {
        Ok(())
    } else {
        Err(MembersError::NotEnoughStarted)
    }
}

/// Checks that the leader is in contact with a majority of the voters, excluding `without`.
fn check_quorum_active(members: &Members, without: Option<u64>, active: &BTreeSet<u64>) -> CheckResult {
    let left: Vec<_> =
        members.peers.keys().filter(|id| members.votes(**id) && Some(**id) != without).collect();
    if left.iter().filter(|id| active.contains(id)).count() > left.len() / 2 {
        Ok(())
    } else {
        Err(MembersError::Unhealthy)
    }
}

/// Like [`check_quorum_active`], without the members that are still catching up: they cannot commit the removal.
fn check_remaining_voters(members: &Members, removed: u64, active: &BTreeSet<u64>) -> CheckResult {
    let left: Vec<_> = members.peers.keys().filter(|id| members.is_voter(**id) && **id != removed).collect();
    let heard = left.iter().filter(|id| active.contains(id)).count();
    if heard > left.len() / 2 { Ok(()) } else { Err(MembersError::Unhealthy) }
}

/// Returns whether the cluster has fewer voters than `--voters` specifies.
pub(crate) fn lacks_voters(cluster: &Cluster, members: &Members) -> bool {
    members.peers.keys().filter(|id| members.votes(**id)).count() < cluster.config.cluster.voters
}

/// Returns the members that the leader has heard from in the last two election timeouts, itself included.
pub(crate) fn active_members(cluster: &Cluster) -> BTreeSet<u64> {
    cluster.replica.raft.heard_of(2 * cluster.replica.timing.election.as_millis() as u64)
}

/// Returns whether a learner has enough of the leader's log to be promoted.
pub(crate) fn in_sync(cluster: &Cluster, id: u64) -> bool {
    cluster
        .replica
        .raft
        .progress(id)
        .is_some_and(|(matched, all)| matched as f64 >= all as f64 * IN_SYNC_RATIO)
}

fn outcome(refused: MembersError) -> Outcome {
    match refused {
        MembersError::NotFound | MembersError::InvalidUrls | MembersError::Deaf => Outcome::NotFound,
        MembersError::IdExists => Outcome::IdExists,
        MembersError::UrlsExist => Outcome::UrlsExist,
        MembersError::NotALearner => Outcome::NotALearner,
        MembersError::NotInSync => Outcome::NotInSync,
        MembersError::TooManyLearners => Outcome::TooManyLearners,
        MembersError::NotEnoughStarted => Outcome::NotEnoughStarted,
        MembersError::Unhealthy | MembersError::HasWitness => Outcome::Unhealthy,
    }
}

fn error(refused: Outcome) -> MembersError {
    match refused {
        Outcome::IdExists => MembersError::IdExists,
        Outcome::UrlsExist => MembersError::UrlsExist,
        Outcome::NotALearner => MembersError::NotALearner,
        Outcome::NotInSync => MembersError::NotInSync,
        Outcome::TooManyLearners => MembersError::TooManyLearners,
        Outcome::NotEnoughStarted => MembersError::NotEnoughStarted,
        Outcome::Unhealthy => MembersError::Unhealthy,
        Outcome::NotFound | Outcome::Done | Outcome::NotLeader => MembersError::NotFound,
    }
}

/// Returns whether a cluster from `bramble init` would have to send its data and keys in plaintext.
pub(crate) fn lacks_tls(cluster: &Cluster, urls: &[String]) -> bool {
    cluster.config.secure().is_some() && urls.iter().any(|url| !is_encrypted(&as_meant(url)))
}
