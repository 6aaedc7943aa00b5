//! Decides whether a machine with no cluster id founds a new cluster or joins an existing one.
//!
//! ```text
//!   no peers configured ─► wait to be contacted; nobody does          ─► found a single-member cluster
//!   peers configured    ─► one is in a cluster that lists this member ─► join that cluster
//!                          one is in a cluster that does not          ─► fail; the admission retries
//!                          all are new, with no data or the same data ─► found the cluster together
//!                          some have data, or a higher revision       ─► those found it, the rest get a snapshot
//!                          two were restored from different backups   ─► fail
//! ```
//! The machine waits for peers that do not respond, because one of them may have the data. With the operator's
//! consent or `--wait-for-all-members=false`, that ends after [`PEER_WAIT_ELECTIONS`] election timeouts if no member
//! has reported any.
use std::time::Duration;

use bramble_core::disk::Disk;
use bramble_setup::operator::StoreChoice;
use bramble_setup::startup::consent::EarlierStoreSign;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::join_error::JoinError;
use crate::cluster::call::{self, PeerCallError};
use crate::cluster::identity::rules::{by_url, initial_members};
use crate::cluster::origin::placement::{Placement, placement_from_flags};
use crate::cluster::origin::restored::Restoration;
use crate::cluster::startup_inbox::StartupInbox;
use crate::config::{Config, InitialMember, Settings};
use crate::peer::proto as pb;
use crate::peer::proto::declined::Reason;
use crate::peer::{Authenticated, PeerNet, PeerRequest, PeerResponse, Trust};

/// Number of election timeouts that founding members without data wait for unresponsive peers.
const PEER_WAIT_ELECTIONS: u32 = 5;
/// Pause between two rounds of requests.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How often a waiting founder logs which members are missing.
pub(crate) const WARN_INTERVAL: Duration = Duration::from_secs(10);

/// How long a founding member waits for the others.
#[derive(Clone, Copy)]
pub(crate) struct Patience {
    /// The election timeout.
    pub(crate) election: Duration,
    /// `--wait-for-all-members`.
    pub(crate) waits_for_all: bool,
}

/// The state that another founding member reports.
enum FounderState {
    /// The peer does not belong to a cluster yet either. It may hold restored data with which to seed a cluster.
    Bootstrapping(Option<pb::Restored>),
    InCluster(Authenticated<pb::Identity>),
    /// The peer has data, but is still starting and cannot yet report a summary of the data or the cluster that it
    /// belongs to.
    Starting,
    /// No usable reply, with the reason.
    Unavailable(String),
}

/// Determines the ids of a machine that has no cluster yet.
///
/// # Errors
/// [`JoinError`]: the machine can neither found a cluster nor join one.
pub(crate) async fn resolve_placement(
    config: &mut Settings,
    disk: &dyn Disk,
    net: &dyn PeerNet,
    startup: &StartupInbox,
    Patience { election, waits_for_all }: Patience,
) -> Result<Placement, JoinError> {
    let others: Vec<_> = config.others().cloned().collect();
    if others.is_empty() {
        // Data restored on a single machine is meant to start a new cluster, so do not wait for peers.
        let known = if startup.identity().has_data { None } else { startup.wait_for_cluster(election).await };
        return match known {
            Some(theirs) => join_existing(config, &theirs, "another member"),
            None => Ok(placement_from_flags(config)),
        };
    }

    let own = startup.identity();
    let trust = Trust::of_flags(config);
    let started = Instant::now();
    let mut warning_due = started + WARN_INTERVAL.min(election * PEER_WAIT_ELECTIONS);

    // This flag stays set across rounds, because a peer that reported data still has that data if it stops responding.
    let mut any_has_data = own.has_data;
    loop {
        let requests = others.iter().map(|other| request_state(other, &own, trust, net, election));
        let replies: Vec<_> = others.iter().zip(join_all(requests).await).collect();
        let members = replies.iter().filter_map(|(other, reply)| match reply {
            FounderState::InCluster(theirs) => Some((theirs.clone(), other.peer_urls.join(","))),
            _ => None,
        });
        let heard = startup.heard();
        let members = members.chain(heard.identity.map(|theirs| (theirs, "another member".to_owned())));
        let mut unavailable = Vec::new();
        let is_within_wait = started.elapsed() < election * PEER_WAIT_ELECTIONS;

        // Only a founding member that had the restored data can report the data's summary, so prefer such a reply.
        match members.min_by_key(|(theirs, _)| theirs.restored.is_none()) {
            Some((theirs, _))
                if own.has_data && theirs.restored.is_none() && is_within_wait && any_pending(&replies) => {}
            Some((theirs, who)) => return join_or_found_with(config, &theirs, own.restored, &who),
            None => {}
        }

        for (other, reply) in &replies {
            any_has_data |= matches!(reply, FounderState::Bootstrapping(Some(_)) | FounderState::Starting);
            if let FounderState::Unavailable(why) = reply {
                unavailable.push(format!("{} ({}): {why}", other.name, other.peer_urls.join(",")));
            }
        }

        any_has_data |= heard.has_data;
        let has_consent = || EarlierStoreSign::SilentMembers.is_overruled(disk, &config.data_dir);
        let may_skip_silent = !is_within_wait && (!waits_for_all || has_consent());
        if !any_has_data && (unavailable.is_empty() || may_skip_silent) {
            return Ok(placement_from_flags(config));
        }

        if let Some(data) = own.restored
            && let Some(restoration) = compare_restored_data(config, data, &replies)?
        {
            return Ok(Placement { restoration: Some(restoration), ..placement_from_flags(config) });
        }

        if Instant::now() >= warning_due {
            warning_due = Instant::now() + WARN_INTERVAL;
            report_wait(startup, config, &unavailable.join("; "), any_has_data);
        }
        sleep(RETRY_PAUSE).await;
    }
}

fn report_wait(startup: &StartupInbox, config: &Settings, silent: &str, any_has_data: bool) {
    let mut why = "not all members in --initial-cluster have started".to_owned();
    if !silent.is_empty() {
        why += &format!(". These do not answer: {silent}");
    }

    if any_has_data {
        tracing::warn!(
            silent,
            "waiting for all initial members before bootstrapping the cluster, because some of them have data"
        );
        why += ". Some members have data, which all must compare before they create the cluster. Start the missing ones";
        return startup.report_wait(&why);
    }

    why += &format!(
        ". One of them may have the cluster's data, so this member creates no empty store. Start them. If they never had \
         data, or have lost it, {} to create an empty cluster without them",
        config.operator.choose(StoreChoice::NewDespiteSilentMembers, &config.data_dir)
    );
    tracing::warn!("waiting: {why}");
    startup.report_wait_for_founders(&why);
}

/// Returns whether some founding member has not reported its data yet.
fn any_pending(replies: &[(&InitialMember, FounderState)]) -> bool {
    replies.iter().any(|(_, reply)| matches!(reply, FounderState::Starting | FounderState::Unavailable(_)))
}

/// Compares this machine's restored data with the other founding members' data. Returns `None` if some members have not
/// reported yet, or if another member's data should seed the cluster.
///
/// Restoring the same backup yields different revisions if the stores that it replaces were at different revisions. The
/// highest revision is chosen, because clients may have seen the lower ones.
fn compare_restored_data(
    config: &Config,
    own: pb::Restored,
    replies: &[(&InitialMember, FounderState)],
) -> Result<Option<Restoration>, JoinError> {
    let mut seeds_cluster = true;
    let mut without_data = Vec::new();
    for (other, reply) in replies {
        match reply {
            FounderState::Bootstrapping(Some(theirs)) if *theirs == own => {}
            FounderState::Bootstrapping(Some(theirs)) if theirs.history != own.history => {
                return Err(JoinError::OtherData { dir: config.data_dir.clone(), who: other.name.clone() });
            }
            FounderState::Bootstrapping(theirs)
                if theirs
                    .is_none_or(|theirs| (theirs.revision, theirs.state) < (own.revision, own.state)) =>
            {
                without_data.push(other.name.clone());
            }
            _ => seeds_cluster = false,
        }
    }
    Ok(seeds_cluster.then_some(Restoration { data: own, without_data }))
}

async fn request_state(
    other: &InitialMember,
    own: &pb::Identity,
    trust: Trust,
    net: &dyn PeerNet,
    within: Duration,
) -> FounderState {
    match call::request(&call::address(other), PeerRequest::Identify(own.clone()), within, net).await {
        Ok(PeerResponse::Identity(theirs)) if theirs.at.is_some() => {
            match trust.authenticate(&other.peer_urls, theirs) {
                Ok(theirs) => FounderState::InCluster(theirs),
                Err(_) => FounderState::Unavailable(PeerCallError::Unauthenticated.to_string()),
            }
        }
        Ok(PeerResponse::Identity(theirs)) if theirs.has_data && theirs.restored.is_none() => {
            FounderState::Starting
        }
        Ok(PeerResponse::Identity(theirs)) => FounderState::Bootstrapping(theirs.restored),
        Ok(PeerResponse::Declined(declined)) if declined.reason() == Reason::NotNow => FounderState::Starting,
        Ok(PeerResponse::Declined(declined)) => FounderState::Unavailable(declined.text),
        Ok(_) => FounderState::Unavailable(PeerCallError::UnexpectedResponse.to_string()),
        Err(error) => FounderState::Unavailable(error.to_string()),
    }
}

/// Determines the ids of this machine when a peer already belongs to a cluster.
fn join_or_found_with(
    config: &mut Config,
    theirs: &Authenticated<pb::Identity>,
    own: Option<pb::Restored>,
    who: &str,
) -> Result<Placement, JoinError> {
    let founded = placement_from_flags(config);
    let members = theirs.members.clone().unwrap_or_default();
    // The peers have just founded the cluster that this machine's flags describe, and have not recorded this machine's
    // instance yet.
    let is_awaited = |row: &&pb::PeerRow| row.id == founded.member && row.instance == 0;
    let awaited = members.members.iter().find(is_awaited).filter(|_| members.cluster == founded.cluster);
    match (awaited, own, theirs.restored) {
        (Some(row), None, None) if row.votes && theirs.replaces == 0 => {
            Ok(Placement { is_late_founder: theirs.current, ..founded })
        }
        (_, None, _) => join_existing(config, theirs, who),
        (Some(row), Some(own), Some(data)) if own == data || own.history == data.history && !row.votes => {
            let has_no_vote =
                |member: &&InitialMember| by_url(&member.peer_urls, &members).is_some_and(|row| !row.votes);
            let lacking = config.cluster.initial.iter().filter(has_no_vote);
            let without_data = lacking.map(|member| member.name.clone()).collect();
            Ok(Placement { restoration: Some(Restoration { data, without_data }), ..founded })
        }
        _ => Err(JoinError::HasData { dir: config.data_dir.clone(), who: who.to_owned() }),
    }
}

/// Takes this machine's ids from a cluster that already lists the machine as a member. The leader will then send the
/// data.
pub(crate) fn join_existing(
    config: &mut Config,
    theirs: &Authenticated<pb::Identity>,
    who: &str,
) -> Result<Placement, JoinError> {
    let members = theirs.members.clone().unwrap_or_default();
    let Some(row) = by_url(&config.advertise_peer, &members) else {
        return Err(JoinError::Stranger {
            who: who.to_owned(),
            name: config.name.clone(),
            urls: config.advertise_peer.join(","),
        });
    };

    let place = Placement { is_from_peers: true, ..Placement::new(members.cluster, row.id) };
    tracing::info!(
        member = format!("{:x}", row.id),
        "joining an existing cluster; the leader will send this member the data"
    );
    config.cluster.initial = initial_members(config, members);
    config.cluster.joining = true;
    Ok(place)
}
