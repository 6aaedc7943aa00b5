//! Members that have lost contact with each other exchange their views of the cluster, and each validates its own data
//! against the other's view. See the `identity` module.
//!
//! The leader queries unresponsive members. If there is no leader, every member queries all peers. As a result, a
//! machine that has lost its data and knows no peers is contacted soon after it starts.
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bramble_core::data_dir::Ids;
use bramble_core::data_dir::start::Starts;
use bramble_core::disk::Disk;
use bramble_core::members::{Incarnation, Members};
use bramble_core::shell;
use bramble_setup::operator::{Operator, StoreChoice};
use bramble_setup::startup::YieldRecord;
use futures_util::FutureExt;
use futures_util::future::join_all;
use tokio::time::timeout;

use super::rules::{LocalIdentity, Verdict, check_identity};
use super::{outdated, roll_call, yielding};
use crate::cluster::call;
use crate::cluster::origin::placement::placement_from_flags;
use crate::cluster::startup_inbox::StartupInbox;
use crate::cluster::state::rows::{self, row};
use crate::cluster::state::{Cluster, members};
use crate::config::Settings;
use crate::peer::proto as pb;
use crate::peer::proto::change::Change as MemberChange;
use crate::peer::{Address, Authenticated, PeerRequest, PeerResponse};
use crate::raft::Alone;
use crate::replica::{Rounds, View};

/// Interval between two checks for unresponsive members.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The check interval in a single-member cluster.
const SINGLE_MEMBER_INTERVAL: Duration = Duration::from_secs(60);
/// A member is queried if there has been no contact with it for this many heartbeat intervals plus two round trips.
const MISSED_HEARTBEATS: u32 = 3;

/// Extra time that a sole voter waits at startup after a peer has addressed it as a member. The wait is bounded because
/// that peer may stop before it has sent its membership.
const CONTACTED_WAIT: Duration = Duration::from_secs(10);

/// Queries unresponsive members until the node stops.
pub(crate) async fn run(cluster: Arc<Cluster>) {
    let mut rounds = Rounds::every(CHECK_INTERVAL, &cluster.replica).when_single(SINGLE_MEMBER_INTERVAL);

    while rounds.next().await {
        let known = cluster.replica.raft.members();
        let targets = unresponsive_peers(&cluster, &known);
        if targets.is_empty() {
            continue;
        }

        let own = own_identity(&cluster).await;
        // Skip members whose addition is not committed yet: they would conclude that they were removed.
        let targets: Vec<_> = targets.into_iter().filter(|other| lists_member(&own, other)).collect();
        let answers = join_all(targets.iter().map(|other| exchange(&cluster, other, own.clone()))).await;
        for (other, answer) in targets.iter().zip(&answers) {
            if let Some(theirs) = answer
                && check_against(&cluster, theirs, &other.urls.join(",")).await == Verdict::Unregistered
            {
                announce(&cluster, other).await;
            }
        }
    }
}

/// Returns the peers from which this member expects messages but is not receiving any.
pub(super) fn unresponsive_peers(cluster: &Cluster, known: &Members) -> Vec<Address> {
    if known.peers.is_empty() {
        // This member has joined, but has not heard from a leader yet.
        return cluster.config.others().map(call::address).collect();
    }

    let raft = &cluster.replica.raft;
    let within = cluster.replica.timing.heartbeat * MISSED_HEARTBEATS;
    let leads = cluster.replica.leads();
    let round_trips = cluster.contacts.round_trips();
    if !leads && raft.hears_a_leader(within) {
        return Vec::new();
    }

    let is_heard = |id: &u64| {
        let within = within + round_trips.get(id).map_or(Duration::ZERO, |trip| *trip * 2);
        *id == cluster.replica.ids.member || leads && raft.heard_of(within.as_millis() as u64).contains(id)
    };
    let silent = known.peers.iter().filter(|(id, _)| !is_heard(id));
    silent.map(|(id, peer)| Address { id: *id, urls: peer.peer_urls.clone(), pin: None }).collect()
}

/// Returns whether the membership in `own` lists `other`, or `own` has no membership.
fn lists_member(own: &pb::Identity, other: &Address) -> bool {
    let is_other = |row: &pb::PeerRow| row.id == other.id;
    own.members.as_ref().is_none_or(|members| members.members.iter().any(is_other))
}

/// Sends this member's view of the cluster to a peer, and returns the peer's view.
pub(super) async fn exchange(
    cluster: &Cluster,
    other: &Address,
    own: pb::Identity,
) -> Option<Authenticated<pb::Identity>> {
    let theirs = request_identity(cluster, other, own).await?;
    cluster.trust().authenticate(&other.urls, theirs).ok()
}

async fn request_identity(cluster: &Cluster, other: &Address, own: pb::Identity) -> Option<pb::Identity> {
    // Allow time for the peer to confirm its membership with its leader first.
    let raft = &cluster.replica.raft;
    let within = cluster.contacts.plus_round_trips(cluster.replica.timing.election, 4);
    match raft.ask_at(other, 0, PeerRequest::Identify(own), within).await.ok()? {
        PeerResponse::Identity(theirs) => Some(theirs),
        _ => None,
    }
}

/// Announces this member's new instance through `other`. Until the leader has recorded the new instance, this member
/// rejects the leader's messages, which are addressed to the old instance.
async fn announce(cluster: &Cluster, other: &Address) {
    let announcement =
        PeerRequest::Change(pb::Change { change: Some(MemberChange::Announce(members::own_row(cluster))) });
    let within = cluster.contacts.plus_round_trips(cluster.replica.timing.election * 2, 8);
    if let Err(error) = cluster.replica.raft.ask_at(other, 0, announcement, within).await {
        tracing::debug!(%error, "failed to announce this member's new instance");
    }
}

/// Returns this member's view of its cluster.
pub(crate) async fn own_identity(cluster: &Cluster) -> pb::Identity {
    identity_within(cluster, cluster.contacts.plus_round_trips(cluster.replica.timing.election, 3)).await
}

/// Like [`own_identity`], but in time for a starting machine. That would take a late answer for a stopped member.
pub(crate) async fn prompt_identity(cluster: &Cluster) -> pb::Identity {
    identity_within(cluster, roll_call::ANSWER_TIMEOUT / 2).await
}

async fn identity_within(cluster: &Cluster, patience: Duration) -> pb::Identity {
    let replica = &cluster.replica;
    // Without a leader, the read barrier would only time out.
    let confirmed = async { replica.raft.status().leader.is_some() && replica.barrier.pass().await.is_ok() };
    let current = timeout(patience, confirmed).await.unwrap_or(false);

    let applied = |view: View| Some((rows::committed(&view)?, view.membership()?.0, view.revision()));
    // After startup, the applied state may lag behind the log until there is a leader.
    let (known, at, revision) = match (replica.view().ok().and_then(applied), replica.raft.membership()) {
        (Some(applied), _) => applied,
        (None, (known, Some(at))) => (known, at, 0),
        (None, _) => return pb::Identity::default(),
    };

    let members = known.peers.iter().map(|(id, peer)| row(*id, peer, &known)).collect();
    pb::Identity {
        members: Some(pb::Members { cluster: replica.ids.cluster, members, ..pb::Members::default() }),
        incarnation: known.incarnation().id,
        replaces: known.incarnation().replaces,
        at: Some(pb::LogId { term: at.term, index: at.index }),
        current,
        has_data: cluster.restored.is_some(),
        restored: cluster.restored,
        revision,
    }
}

/// Validates this member's data against a peer's view, and returns this member's view.
pub(crate) async fn answer(cluster: &Arc<Cluster>, theirs: Authenticated<pb::Identity>) -> pb::Identity {
    // The check comes first: a removed member would wait in vain for its leader.
    if check_against(cluster, &theirs, "another member").await == Verdict::ForeignCluster
        && theirs.replaces != 0
    {
        // A continuation at a new address introduces itself. Whether it is a rival depends on its own answer.
        cluster.acquaintances.add(roll_call::voter_urls(&theirs));
    }
    own_identity(cluster).await
}

/// Tells a member that its removal is committed. Raft sends it nothing more, and it would find out only by asking, which
/// takes a leader.
pub(crate) async fn announce_removal(cluster: &Cluster, removed: Address) {
    let own = own_identity(cluster).await;
    let patience = cluster.contacts.plus_round_trips(cluster.replica.timing.heartbeat * MISSED_HEARTBEATS, 4);
    let _ = timeout(patience, exchange(cluster, &removed, own)).await;
}

/// Compares this member's data with a peer's view, and acts on the verdict.
async fn check_against(cluster: &Cluster, theirs: &Authenticated<pb::Identity>, who: &str) -> Verdict {
    let replica = &cluster.replica;
    let config = &cluster.config;
    // Use the membership in the log: after startup, the applied state lags behind the log until there is a leader.
    let (members, at) = replica.raft.membership();
    let own = LocalIdentity {
        ids: replica.ids,
        starts: &cluster.starts,
        urls: &cluster.contacts.own_urls(),
        is_at_first_address: placement_from_flags(config).member == replica.ids.member,
        members: &members,
        at,
        has_leader: replica.raft.status().leader.is_some(),
        may_be_early_copy: cluster.may_be_early_copy(),
        is_blank: cluster.is_blank(),
    };

    let verdict = check_identity(&own, theirs);
    let Some(why) = explain(verdict, config, who) else { return verdict };
    match verdict {
        Verdict::Removed => replica.failure.exclude(&why),
        Verdict::Excluded => {
            let recovery = Incarnation { id: theirs.incarnation, replaces: theirs.replaces };
            yielding::record(cluster, YieldRecord::new(recovery, roll_call::voter_urls(theirs))).await;
            replica.failure.exclude(&why);
        }
        Verdict::Duplicate | Verdict::Ambiguous => replica.failure.trip(&why),
        // Several peers may report this concurrently, but only one thread may write the BELONGS file.
        Verdict::Outdated if !cluster.is_outdated.swap(true, Ordering::Relaxed) => {
            let disk = cluster.environment.disk.clone();
            let config = config.clone();
            let theirs = theirs.clone();
            let ids = replica.ids;
            let failure = replica.failure.clone();
            cluster.environment.threads.work(Box::new(move || {
                match outdated::mark_stale(&*disk, &config, ids, &theirs) {
                    Ok(()) => failure.give_way(&why),
                    Err(error) => failure.trip(&error),
                }
            }));
        }
        Verdict::ForeignCluster if !cluster.logged_foreign_cluster.swap(true, Ordering::Relaxed) => {
            tracing::error!("{why}")
        }
        Verdict::Same | Verdict::Unregistered | Verdict::Outdated | Verdict::ForeignCluster => {}
    }
    verdict
}

/// Stops this member because `who` reports another process with the same member id.
pub(crate) fn stop_as_clone(cluster: &Cluster, who: &str) {
    cluster.replica.failure.trip(&explain(Verdict::Duplicate, &cluster.config, who).unwrap_or_default());
}

/// Returns the operator message for a verdict; `None` if nothing is wrong.
fn explain(verdict: Verdict, config: &Settings, who: &str) -> Option<String> {
    let dir = config.data_dir.components().as_path().display();
    let urls = config.advertise_peer.join(",");
    let (add, recover) = match config.operator {
        Operator::CommandLine => (
            shell::command("run `bramblectl member add {} --peer-urls={}`", &[&config.name, &urls]),
            shell::command(
                "run `bramblectl recover --data-dir {}`",
                &[&config.data_dir.components().as_path()],
            ),
        ),
        Operator::Program => (
            "call `Client::add_member`".to_owned(),
            r#"start it once with `.flag("force-new-cluster", true)`"#.to_owned(),
        ),
    };
    let set_aside = config.operator.choose(StoreChoice::SetAside, &config.data_dir);
    let add_again = format!(
        "Its data remains in {dir}. To add it again, {add} on a member, then start this member, which moves its old \
         data to a subdirectory"
    );

    Some(match verdict {
        Verdict::Same | Verdict::Unregistered => return None,
        Verdict::Removed => format!(
            "this member was removed from the cluster, according to {who}. {add_again}. If the other members are \
             permanently lost, {recover} to continue from this data"
        ),
        Verdict::Excluded => {
            format!(
                "the cluster was recovered or restored without this member, according to {who}. {add_again}"
            )
        }
        Verdict::Outdated => format!(
            "the data in {dir} is stale: the cluster has seen this member with newer data. When the member restarts, \
             it moves the stale data to a subdirectory and copies the current data from the leader"
        ),
        Verdict::Duplicate => format!(
            "another machine runs as this member, according to {who}: {dir} is a copy of its data. Give this \
             machine its own data directory, name and peer URL"
        ),
        Verdict::Ambiguous | Verdict::ForeignCluster => format!(
            "two clusters use the same peer URLs: {who} and the data in {dir} belong to different clusters. To keep \
             this data in service, stop the other cluster or correct its peer URLs. To join the other cluster \
             instead, {set_aside} while this member is stopped, and start it again"
        ),
    })
}

/// Returns the check that a sole voter runs before it becomes leader. If the voter's data is a stale copy, the cluster
/// may have gained members since the copy was made. Those members would contact this member soon, so the check waits
/// for them.
pub(crate) fn sole_voter_check(
    ids: Ids,
    starts: Starts,
    config: &Settings,
    disk: Arc<dyn Disk>,
    startup: StartupInbox,
    within: Duration,
) -> Alone {
    let config = config.clone();
    Box::new(move |members, at| {
        let heard = async move {
            let mut received = startup.wait_for_identity(within).await;
            if received.is_none() && startup.heard().is_known {
                received = startup.wait_for_identity(CONTACTED_WAIT).await;
            }

            let Some(theirs) = received else { return Ok(()) };
            let own = LocalIdentity {
                ids,
                starts: &starts,
                urls: &config.advertise_peer,
                is_at_first_address: placement_from_flags(&config).member == ids.member,
                members: &members,
                at,
                has_leader: false,
                may_be_early_copy: false,
                is_blank: false,
            };

            let verdict = check_identity(&own, &theirs);
            if verdict == Verdict::Outdated {
                outdated::mark_stale(&*disk, &config, ids, &theirs).map_err(|error| error.to_string())?;
            }

            // Do not log a conflict with a different cluster here. The peer will send its identity again, and the
            // conflict is logged then.
            let why =
                explain(verdict, &config, "another member").filter(|_| verdict != Verdict::ForeignCluster);
            why.map_or(Ok(()), Err)
        };
        heard.boxed()
    })
}
