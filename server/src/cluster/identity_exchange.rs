//! Members that do not hear from each other exchange what they know about the cluster, and each checks its own data
//! against it: see `identity`.
//!
//! The leader asks the silent members. While there is no leader, every member asks all others. So a machine that has
//! lost its data, and knows no other member, is found soon after its start.
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bramble_store::data_dir::Ids;
use bramble_store::data_dir::start::Starts;
use bramble_store::disk::Disk;
use bramble_store::members::Members;
use bramble_store::types::LogId;
use futures_util::FutureExt;
use futures_util::future::join_all;
use tokio::time::timeout;

use super::identity::{Own, Verdict, is_old_copy, judge, knows_other_data, successor};
use super::membership::row;
use super::startup_inbox::StartupInbox;
use super::state::Cluster;
use super::{members, outdated, reconcile};
use crate::config::Config;
use crate::peer::words as pb;
use crate::peer::words::change::Change as MemberChange;
use crate::peer::words::declined::Reason;
use crate::peer::{Address, Ask, Say};
use crate::raft::Alone;

/// Interval between two checks for silent members.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// The same while there is no other member.
const LOOK_WHEN_SINGLE: Duration = Duration::from_secs(60);
/// Number of heartbeats that a member must be silent, beyond twice its round trip, before it is asked.
const SILENT: u32 = 3;

/// How much longer a single member waits at its start once another machine has greeted it as a member. The wait must end:
/// that machine may be a removed member of an earlier version, which never says what it knows.
const WHEN_GREETED: Duration = Duration::from_secs(10);

/// Asks silent members for as long as the node runs.
pub(crate) async fn run(cluster: Arc<Cluster>) {
    while cluster.replica.alive().is_ok() {
        cluster.replica.raft.rest(LOOK_EVERY, LOOK_WHEN_SINGLE).await;
        let known = cluster.replica.raft.members();
        let asked = whom(&cluster, &known);
        if asked.is_empty() {
            continue;
        }
        let own = own(&cluster).await;
        // A member whose addition is not committed yet would take itself for a removed one.
        let asked: Vec<_> = asked.into_iter().filter(|other| names(&own, other)).collect();
        let answers = join_all(asked.iter().map(|other| ask(&cluster, other, own.clone()))).await;
        for (other, answer) in asked.iter().zip(&answers) {
            if let Some(theirs) = answer
                && learn(&cluster, theirs, &other.urls.join(",")) == Verdict::Unknown
            {
                announce(&cluster, other).await;
            }
        }
        let told =
            asked.iter().zip(&answers).filter_map(|(other, answer)| Some((other.id, answer.as_ref()?)));
        let told: Vec<_> = told.collect();
        if cluster.replica.raft.standing().leader.is_none()
            && let Ok(view) = cluster.replica.view()
            && let Some(theirs) = with_own(&cluster, |own| successor(own, view.revision(), &told))
        {
            stop_as_outdated(&cluster, theirs.clone());
        }
    }
}

/// Returns the silent members that this one should hear from.
fn whom(cluster: &Cluster, known: &Members) -> Vec<Address> {
    if known.peers.is_empty() {
        // This member has joined, but has not heard from a leader yet.
        return cluster.config.others().map(super::join::address).collect();
    }
    let (raft, within) = (&cluster.replica.raft, cluster.replica.timing.heartbeat * SILENT);
    let (leads, trips) = (cluster.replica.leads(), cluster.contacts.round_trips());
    if !leads && raft.hears_a_leader(within) {
        return Vec::new();
    }
    let is_heard = |id: &u64| {
        let within = within + trips.get(id).map_or(Duration::ZERO, |trip| *trip * 2);
        *id == cluster.replica.ids.member || leads && raft.heard_of(within.as_millis() as u64).contains(id)
    };
    let silent = known.peers.iter().filter(|(id, _)| !is_heard(id));
    silent.map(|(id, peer)| Address { id: *id, urls: peer.peer_urls.clone(), pin: None }).collect()
}

/// Returns whether what this member would tell `other` names it, or names nobody.
fn names(own: &pb::Identity, other: &Address) -> bool {
    let is_it = |row: &pb::PeerRow| row.id == other.id;
    own.members.as_ref().is_none_or(|members| members.members.iter().any(is_it))
}

/// Asks another machine what it knows about the cluster.
async fn ask(cluster: &Cluster, other: &Address, own: pb::Identity) -> Option<pb::Identity> {
    let (raft, within) = (&cluster.replica.raft, cluster.replica.timing.election);
    match raft.ask_at(other, 0, Ask::Identify(own), within).await.ok()? {
        Say::Identity(theirs) => Some(theirs),
        // A member of an earlier version says who belongs to the cluster, but not since which log entry.
        Say::Declined(declined) if declined.reason() == Reason::Unknown => {
            let answer = raft.ask_at(other, 0, Ask::Directory(pb::Directory {}), within * 2).await;
            let Ok(Say::Directory(members)) = answer else { return None };
            let at = Some(pb::LogId::default());
            Some(pb::Identity { members: Some(members), at, current: true, ..pb::Identity::default() })
        }
        _ => None,
    }
}

/// Announces this member's new data by way of `other`. The leader does not know them yet, so this member declines what
/// the leader sends.
async fn announce(cluster: &Cluster, other: &Address) {
    let announcement =
        Ask::Change(pb::Change { change: Some(MemberChange::Announce(reconcile::own_row(cluster))) });
    if let Err(error) =
        cluster.replica.raft.ask_at(other, 0, announcement, cluster.replica.timing.election * 2).await
    {
        tracing::debug!(%error, "the others could not be told of new data");
    }
}

/// Returns what this member knows about its cluster.
pub(crate) async fn own(cluster: &Cluster) -> pb::Identity {
    // Without a leader, the barrier would only wait.
    let asked = async {
        cluster.replica.raft.standing().leader.is_some() && cluster.replica.barrier.pass().await.is_ok()
    };
    let current = timeout(cluster.replica.timing.election, asked).await.unwrap_or(false);
    let agreed =
        cluster.replica.view().ok().and_then(|view| Some((members::agreed(&view)?, view.membership()?.0)));
    // After a start, the applied state may be behind the log until there is a leader.
    match (agreed, cluster.replica.raft.membership()) {
        (Some((known, at)), _) => identity(cluster, &known, at, current),
        (None, (known, Some(at))) => pb::Identity { revision: 0, ..identity(cluster, &known, at, current) },
        (None, _) => pb::Identity::default(),
    }
}

fn identity(cluster: &Cluster, known: &Members, at: LogId, current: bool) -> pb::Identity {
    let incarnation = known.incarnation();
    let rows = known.peers.iter().map(|(id, peer)| row(*id, peer, known)).collect();
    pb::Identity {
        members: Some(pb::Members {
            cluster: cluster.replica.ids.cluster,
            members: rows,
            ..pb::Members::default()
        }),
        incarnation: incarnation.id,
        replaces: incarnation.replaces,
        at: Some(pb::LogId { term: at.term, index: at.index }),
        current,
        has_data: cluster.restored.is_some(),
        restored: cluster.restored,
        revision: cluster.replica.view().map_or(0, |view| view.revision()),
    }
}

/// Learns from what another machine knows, and returns what this member knows.
pub(crate) async fn answer(cluster: &Arc<Cluster>, theirs: pb::Identity) -> pb::Identity {
    let own = own(cluster).await;
    learn(cluster, &theirs, "another member");
    own
}

/// Calls `look` with what this member knows about itself.
fn with_own<T>(cluster: &Cluster, look: impl FnOnce(&Own<'_>) -> T) -> T {
    // This uses the log, because after a start the applied state is behind it until there is a leader.
    let ((known, at), urls) = (cluster.replica.raft.membership(), &cluster.config.advertise_peer);
    look(&Own { ids: cluster.replica.ids, starts: &cluster.starts, urls, members: &known, at })
}

/// Compares this member's data with what another machine knows, and stops the member if its data are not valid any
/// more.
fn learn(cluster: &Cluster, theirs: &pb::Identity, who: &str) -> Verdict {
    let verdict = with_own(cluster, |own| match judge(own, theirs) {
        Verdict::Unknown if cluster.may_be_early_copy() && knows_other_data(own, theirs) => Verdict::Outdated,
        verdict => verdict,
    });
    let urls = &cluster.config.advertise_peer;
    let (dir, name) = (cluster.config.data_dir.display(), &cluster.config.name);
    match verdict {
        Verdict::Same | Verdict::Unknown => {}
        Verdict::Removed => cluster.replica.failure.exclude(&format_args!(
            "this member was removed from the cluster, as {who} says. Its data stay in {dir}. To have it in the cluster again, \
             run `bramblectl member add {name} --peer-urls={}` there and start it: it sets them aside. If the others are \
             gone for ever, `bramblectl recover --data-dir {dir}` goes on with them",
            urls.join(",")
        )),
        Verdict::LeftBehind => cluster.replica.failure.exclude(&format_args!(
            "the cluster was recovered or restored without this member, as {who} says. Its data stay in {dir}. To have it in \
             the cluster again, run `bramblectl member add {name} --peer-urls={}` there and start it: it sets them aside",
            urls.join(",")
        )),
        Verdict::Twin => stop_as_twin(cluster, who),
        Verdict::Stranger => {
            if !cluster.met_strangers.swap(true, Ordering::Relaxed) {
                tracing::error!(
                    "{who} belongs to another cluster that has the same addresses, and neither goes by what the other has: look \
                     at both, and stop the one that is not to be; `bramblectl snapshot save` keeps what it has"
                );
            }
        }
        Verdict::Outdated => stop_as_outdated(cluster, theirs.clone()),
    }
    verdict
}

/// Stops this member because `who` knows another machine that runs as it.
pub(super) fn stop_as_twin(cluster: &Cluster, who: &str) {
    cluster.replica.failure.trip(&format_args!(
        "another machine runs as this member, as {who} says: {} is a copy of its data. Give this one a data \
         directory of its own, and a name and address of its own",
        cluster.config.data_dir.display()
    ));
}

/// Notes for the next start that the data are outdated, and stops the member. Several members may say so at once, but
/// only one thread may write the note.
fn stop_as_outdated(cluster: &Cluster, theirs: pb::Identity) {
    if cluster.is_outdated.swap(true, Ordering::Relaxed) {
        return;
    }
    let (disk, config) = (cluster.environment.disk.clone(), cluster.config.clone());
    let (ids, failure) = (cluster.replica.ids, cluster.replica.failure.clone());
    cluster.environment.threads.work(Box::new(move || match outdated::note(&*disk, &config, ids, &theirs) {
        Ok(outdated) => failure.trip(&outdated),
        Err(error) => failure.trip(&error),
    }));
}

/// Returns a check that a member without others makes before it leads. If its data were restored from an old copy, the
/// cluster may have gained members since. These contact this one soon, so it waits for them.
pub(crate) fn before_it_leads_alone(
    (ids, starts, revision): (Ids, Starts, i64),
    config: &Config,
    disk: Arc<dyn Disk>,
    startup: StartupInbox,
    within: Duration,
) -> Alone {
    let config = config.clone();
    Box::new(move |known, at| {
        let heard = async move {
            let mut told = startup.told_within(within).await;
            if told.is_none() && startup.heard().is_known {
                told = startup.told_within(WHEN_GREETED).await;
            }
            let Some(theirs) = told else { return Ok(()) };
            let own = Own { ids, starts: &starts, urls: &config.advertise_peer, members: &known, at };
            if !is_old_copy(&own, revision, &theirs) {
                return Ok(());
            }
            match outdated::note(&*disk, &config, ids, &theirs) {
                Ok(outdated) => Err(outdated.to_string()),
                Err(error) => Err(error.to_string()),
            }
        };
        heard.boxed()
    })
}
