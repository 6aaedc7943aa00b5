//! Members report their health to each other, so that any member can describe the whole cluster.
use std::time::Duration;

use bramble_health::{
    CopyStage, DataCopy, Delays, ElectionFacts, LinkFailure, MemberReport, Observations, Resources,
    Saturation, StallCause, Voter, WitnessFacts, WitnessObstacle,
};
use tokio::time::Instant;

use crate::cluster::call::PeerCallError;
use crate::cluster::state::Cluster;
use crate::cluster::state::own_health::{COPYING, PeerReport, SnapshotStep};
use crate::peer::proto as pb;
use crate::peer::proto::declined::Reason;
use crate::peer::{Address, PeerRequest, PeerResponse};
use crate::raft::{Standing, WitnessStatus, vote_timeout};
use crate::replica::{Episode, WriteWait};
use crate::version;

/// The window over which leader changes are counted.
const LEADER_CHANGES_WINDOW: Duration = Duration::from_secs(3600);

/// The window over which unclean starts and address changes are counted.
pub(crate) const EVENTS_WINDOW: Duration = Duration::from_secs(600);
const UNDERVOLTAGE_WINDOW: Duration = Duration::from_secs(3600);

/// An interrupted snapshot counts as arriving for this long, because the leader resumes it.
const RESUMED_WITHIN: Duration = Duration::from_secs(10);

/// Returns this member's report, which requires neither disk access nor a leader.
pub(crate) fn own_report(cluster: &Cluster) -> MemberReport {
    let replica = &cluster.replica;
    let environment = &cluster.environment;
    let Standing { term, leader, .. } = replica.raft.status();
    let mut refusals = replica.raft.refusals();
    let mut links = cluster.contacts.book().links(Instant::now());
    links.iter_mut().for_each(|link| link.vote_refusal = refusals.remove(&link.to));

    let stall = own_writes(cluster).stall;
    let copy = own_copy(cluster).filter(|_| replica.raft.has_vote());

    let own = cluster.health.lock();
    let read_error = if replica.raft.is_withdrawn() {
        Some("its disk is full".to_owned())
    } else if cluster.awaited_from_etcd().is_some() {
        Some("a majority of etcd's members must copy the data first".to_owned())
    } else if let Some(copy) = copy {
        Some(format!("it is {copy}"))
    } else if let Some(stall) = stall {
        Some(stall.cause.reason().to_owned())
    } else {
        leader.and(own.read_error.clone())
    };

    MemberReport {
        version: version::BRAMBLE.to_owned(),
        election: Some(ElectionFacts {
            term,
            leader,
            leaderless_s: own
                .leaderless_since
                .filter(|_| leader.is_none())
                .map(|since| since.elapsed().as_secs()),
            leaders_last_hour: own
                .leaders
                .iter()
                .filter(|(_, at)| at.elapsed() < LEADER_CHANGES_WINDOW)
                .count(),
        }),
        applied: applied(cluster),
        links,
        stranded_at: cluster.contacts.stranded_at(),
        read_error,
        clock_s: Some(environment.calendar.now_s()),
        election_timeout_s: replica.timing.election.as_secs_f64(),
        timer_delay_s: replica.lateness.longest().as_secs_f64(),
        log_wait_s: replica.raft.log_wait().as_secs_f64(),
        resources: own.resources.clone(),
        witness: replica
            .raft
            .witness_status()
            .map(|status| witness_facts(status, environment.calendar.now_s())),
        observations: None,
    }
}

/// Returns how this member's writes are doing. One that has withdrawn or copies the data reports that instead.
pub(crate) fn own_writes(cluster: &Cluster) -> WriteWait {
    let mut writes = cluster.replica.write_wait();
    let is_explained = || cluster.replica.raft.is_withdrawn() || own_copy(cluster).is_some();
    writes.stall.take_if(|stall| stall.cause != StallCause::Disk && is_explained());
    writes
}

/// Returns the progress of this member while it copies the cluster's data.
pub(crate) fn own_copy(cluster: &Cluster) -> Option<DataCopy> {
    let replica = &cluster.replica;
    let step = cluster.health.lock().snapshot_step.clone();
    let is_arriving = |at: Instant| at.elapsed() < RESUMED_WITHIN || cluster.incoming.try_lock().is_err();
    // The listeners refuse clients until the next check after the installation.
    let is_still_out_of_service = *cluster.out_of_service.borrow() == COPYING;

    match step {
        Some(SnapshotStep::Received { bytes, announced_bytes, at }) if is_arriving(at) => {
            Some(DataCopy::new(CopyStage::Receiving, bytes, announced_bytes))
        }
        Some(SnapshotStep::Installing { bytes, reader })
            if reader.strong_count() > 0 || is_still_out_of_service =>
        {
            Some(DataCopy::new(CopyStage::Installing, bytes, bytes))
        }
        _ if replica.raft.members().peers.is_empty() && hears_a_leader(cluster) => {
            Some(DataCopy::new(CopyStage::Waiting, 0, 0))
        }
        _ => None,
    }
}

fn hears_a_leader(cluster: &Cluster) -> bool {
    let replica = &cluster.replica;
    replica.raft.has_heard_a_leader() && replica.raft.hears_a_leader(replica.timing.election * 2)
}

pub(super) fn own_delays(cluster: &Cluster) -> Delays {
    let now = Instant::now();
    let mut delays = Delays {
        round_trips_ms: cluster.contacts.book().mean_round_trips_ms(now),
        witness_round_trip_ms: cluster.replica.raft.witness_round_trip_ms(),
        ..Delays::default()
    };
    let peers: Vec<Address> =
        delays.round_trips_ms.keys().map(|id| cluster.contacts.book().address(*id)).collect();

    let own = cluster.health.lock();
    if let Some(wire) = &own.wire {
        delays.loss_percent =
            peers.iter().filter_map(|peer| Some((peer.id, wire.loss_percent(peer)?))).collect();
    }
    delays.pause_ms = own.pauses.mean_ms(now).unwrap_or(0);
    delays.is_busy = own.is_busy;
    delays.unexplained_transfer_ago_s = own.unexplained_transfer_at.map(|at| at.elapsed().as_secs());
    delays
}

pub(crate) fn own_observations(cluster: &Cluster) -> Observations {
    let replica = &cluster.replica;
    let writes = own_writes(cluster);
    let copy = own_copy(cluster);
    let is_open = replica.view().is_ok_and(|view| !view.auth().enabled);
    let delays = own_delays(cluster);
    let settings = super::setting_facts::of(cluster);
    let own = cluster.health.lock();
    let mut seen = own.observations.clone();
    seen.settings = Some(settings);

    seen.write_wait_ms = writes.waited.as_millis() as u64;
    seen.write_stall = writes.stall;
    seen.storage_stalled_ago_s = writes.since_storage_stall.map(|ago| ago.as_secs());
    seen.saturation = replica.saturation().map(|episode| saturation(episode, own.busiest_prefix.clone()));
    seen.is_engine_behind = replica.engine_room_bytes(0).is_some();
    seen.copy = copy;
    seen.delays = Some(delays);
    seen.outrun = replica.raft.wasted_snapshots();

    seen.incarnation = replica.raft.incarnation().agreed();
    seen.rotation = cluster.open_rotation();
    if cluster.has_founded_alone() {
        seen.foreign_callers = cluster.foreign_calls.persistent_callers(Instant::now());
    }
    seen.lacks_authentication = own.expects_authentication && is_open;
    seen.container_problems.clone_from(&cluster.config.container_problems);
    seen.is_withdrawn = replica.raft.is_withdrawn();
    let disk = cluster.environment.disk_budget.limits();
    seen.disk_reserve =
        bramble_health::DiskReserve { bytes: disk.reserve_bytes, resume_bytes: disk.resume_bytes };
    seen.client_failures.extend(replica.metrics.calls.failures.sustained());
    seen.snapshot_needs_bytes = own.snapshot_needs_bytes();
    seen.unclean_starts = own.unclean_starts.within(EVENTS_WINDOW);
    seen.address_changes = own.address_changes.within(EVENTS_WINDOW);
    seen.undervoltages = own.undervoltages.as_ref().map(|sags| sags.within(UNDERVOLTAGE_WINDOW));
    seen.issued_until_s = cluster.pki.iter().flat_map(|pki| pki.expiries()).collect();

    if let Some(wire) = &own.wire {
        let peers = replica.raft.members().peers.into_iter();
        seen.link_causes =
            peers.filter_map(|(id, peer)| Some((id, wire.dial_failure(peer.peer_urls)?))).collect();

        let witness = wire.witness_readiness();
        // A vote may have to wait for one other write.
        let is_slow = Duration::from_millis(witness.write_ms) * 2 >= vote_timeout(replica.timing.election);
        seen.witness_obstacle = if witness.lacks_space {
            Some(WitnessObstacle::CannotWrite)
        } else {
            is_slow.then_some(WitnessObstacle::SlowDisk)
        };
    }
    seen
}

fn saturation(episode: Episode, prefix: Option<String>) -> Saturation {
    Saturation {
        for_s: episode.length.as_secs(),
        ended_ago_s: episode.ended_ago.map(|ago| ago.as_secs()),
        bytes_per_s: (episode.committed_bytes as f64 / episode.length.as_secs_f64().max(1.0)) as u64,
        prefix,
    }
}

fn witness_facts(status: WitnessStatus, now_s: u64) -> WitnessFacts {
    let promise = status.record.and_then(|record| record.promise);
    WitnessFacts {
        address: status.witness.address,
        is_voter: status.is_voter,
        has_answered: status.record.is_some(),
        is_lost: status.failure.as_ref().is_some_and(|(error, _)| error.is_lost()),
        failure: status
            .failure
            .map(|(error, since)| LinkFailure { reason: error.to_string(), for_s: since.as_secs_f64() }),
        holder: promise.map(|promise| promise.holder),
        held_s: promise.and_then(|promise| now_s.checked_sub(promise.since_s)),
        is_alone: status.is_alone,
        is_refused: status.is_refused,
    }
}

pub(crate) fn applied(cluster: &Cluster) -> u64 {
    cluster.replica.position.borrow().map_or(0, |at| at.index)
}

/// Handles a request for this member's report.
pub(crate) async fn answer(cluster: &Cluster) -> pb::Report {
    cluster.measuring.refresh().await;

    let report = MemberReport { observations: Some(own_observations(cluster)), ..own_report(cluster) };
    pb::Report { json: report.to_json().into() }
}

/// Returns the facts by which a peer decides whether it can count on this member.
pub(crate) async fn condition(cluster: &Cluster) -> pb::Condition {
    let contact = |(member, ago): (u64, Option<Duration>)| {
        Some(pb::Contact { member, ago_ms: u64::try_from(ago?.as_millis()).unwrap_or(u64::MAX) })
    };
    let Resources { device, data, .. } = cluster.health.lock().resources.clone();

    // A peer with a full disk must not count on a member that is full too. The peer would compare a figure with
    // its own reserve, which may differ, so it gets none or all.
    let environment = &cluster.environment;
    let free_bytes = environment.free_space.read().await;
    let is_full =
        cluster.replica.raft.is_withdrawn() || free_bytes < environment.disk_budget.limits().reserve_bytes;

    pb::Condition {
        version: version::BRAMBLE.to_owned(),
        media: device.media,
        applied: applied(cluster),
        flushes: device.flushes,
        flush_p99_us: (device.flush_p99_s * 1e6) as u64,
        data_bytes: data.used,
        quota_bytes: data.limit,
        free_bytes: if is_full { 0 } else { u64::MAX },
        life_left_days: device.life_left_days,
        contacts: cluster.replica.raft.last_heard().into_iter().filter_map(contact).collect(),
    }
}

/// Requests another member's health report, and keeps what the ranking needs of it.
pub(crate) async fn request_report(cluster: &Cluster, id: u64) -> Result<MemberReport, PeerCallError> {
    let report = ask_for_report(cluster, id).await?;
    let voter = Voter::reported(&report, report.observations.as_ref());

    let members = cluster.replica.raft.members();
    let reports = &mut cluster.health.lock().peer_reports;
    reports.insert(id, PeerReport { voter, at: Instant::now() });
    reports.retain(|id, _| members.peers.contains_key(id));
    Ok(report)
}

async fn ask_for_report(cluster: &Cluster, id: u64) -> Result<MemberReport, PeerCallError> {
    // The `hello` module keeps probing the unreachable member, so waiting for another timeout here would only delay the
    // response.
    if let Some(why) = cluster.contacts.book().known_failure(id, Instant::now()) {
        return Err(PeerCallError::KnownUnreachable(why.to_owned()));
    }

    let has_just_started = cluster.contacts.has_just_started();
    let ask = PeerRequest::Report(pb::GetReport {});
    match cluster.replica.raft.ask(id, ask, cluster.contacts.unreachable_after).await? {
        PeerResponse::Report(encoded) => {
            let mut report = MemberReport::from_json(&encoded.json).unwrap_or_default();
            // The request may have overtaken this process's first hello.
            if has_just_started {
                let to_this = report.links.iter_mut().filter(|link| link.to == cluster.replica.ids.member);
                to_this.for_each(|link| link.failure = None);
            }
            Ok(report)
        }
        PeerResponse::Declined(declined)
            if matches!(declined.reason(), Reason::OtherCluster | Reason::OtherMember) =>
        {
            Err(PeerCallError::Declined(declined.text))
        }
        PeerResponse::Declined(declined) if declined.reason() == Reason::OtherInstance => {
            let mut report = MemberReport::default();
            report.observations.get_or_insert_default().has_lost_data = true;
            Ok(report)
        }
        _ => Ok(MemberReport::default()),
    }
}
