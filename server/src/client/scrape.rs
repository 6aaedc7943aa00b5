//! Reports the member's metrics at each scrape. The values are read directly from the member's components and are not
//! stored separately.
use std::sync::{Arc, Weak};

use bramble_core::types::{AlarmKind, Detail, KeyRange, RangeRequest};

use super::services::Services;
use crate::cluster::state::members;
use crate::limits::budget::{KINDS, Usage};
use crate::limits::memory::resident_max;
use crate::limits::refusals::Exceeded;
use crate::metrics::{Kind, Scrape};
use crate::raft::Standing;
use crate::replica::View;
use crate::version;

/// Registers the member as a metrics source for its lifetime.
pub(crate) fn export_at_each_scrape(services: &Arc<Services>) {
    let weak: Weak<Services> = Arc::downgrade(services);
    services.replica.metrics.add_source(move |scrape| {
        if let Some(services) = weak.upgrade() {
            export_metrics(&services, scrape);
        }
    });
}

fn export_metrics(services: &Services, scrape: &mut Scrape) {
    let standing = services.replica.raft.status();
    export_identity(services, scrape);
    export_features(services, scrape);
    export_standing(services, &standing, scrape);
    export_log(services, scrape);
    export_contacts(services, scrape);
    export_limits(services, scrape);
    services.watches.export_metrics(scrape);
    services.replica.export_metrics(scrape);
    export_queues(services, scrape);
    export_budget(services, scrape);

    // A stopping member can no longer read its state, but its counters are still reported.
    if let Ok(view) = services.replica.view() {
        export_state(services, &view, &standing, scrape);
    }

    export_engine(services, scrape);
    services.wear().export_metrics(scrape);
    if let Some(backups) = services.folder_backups() {
        backups.export_metrics(scrape);
    }
    if let Some(checks) = services.backup_checks() {
        checks.export_metrics(scrape);
    }
    if let Some(backups) = services.remote_backups() {
        backups.export_metrics(scrape);
    }
}

fn export_identity(services: &Services, scrape: &mut Scrape) {
    let mut info = |name: &str, help: &str, label: &str, value: &str| {
        scrape.family(Kind::Gauge, name, help, &[label], [([value], 1.0)]);
    };
    let id = format!("{:x}", services.replica.ids.member);
    let cluster = version::ETCD_CLUSTER.rsplit_once('.').map_or(version::ETCD_CLUSTER, |(minor, _)| minor);
    info("etcd_server_id", "Id of the member, in hexadecimal.", "server_id", &id);
    info(
        "etcd_server_version",
        "Version of the etcd API that this member implements.",
        "server_version",
        version::ETCD_SERVER,
    );

    info("etcd_cluster_version", "Version of the cluster: major and minor.", "cluster_version", cluster);
    info("etcd_server_go_version", "Go version of etcd; Bramble reports none.", "server_go_version", "none");
    info("bramble_info", "Version of Bramble.", "version", version::BRAMBLE);
    scrape.family(
        Kind::Gauge,
        "bramble_media_info",
        "Device profile in use, and its source: flag, probe, kernel or default.",
        &["kind", "source"],
        [([services.media.kind.word(), services.media.source.word()], 1.0)],
    );

    scrape.family(
        Kind::Gauge,
        "bramble_log_partition_info",
        "Partition that holds the log, if it is not in the data directory.",
        &["path"],
        services.config.log_partition.iter().map(|path| ([path.display().to_string()], 1.0)),
    );
}

fn export_standing(services: &Services, standing: &Standing, scrape: &mut Scrape) {
    let leads = standing.leader == Some(services.replica.ids.member);
    scrape.gauge(
        "etcd_server_has_leader",
        "1 if the member has a leader, otherwise 0.",
        one_if(standing.leader.is_some()),
    );
    scrape.gauge("etcd_server_is_leader", "1 if this member is the leader, otherwise 0.", one_if(leads));

    let applied = services.replica.position.borrow().map_or(0, |id| id.index);
    // Raft's metrics may lag slightly behind the state.
    let committed = standing.committed.map_or(0, |id| id.index).max(applied);
    scrape.gauge(
        "etcd_server_proposals_committed_total",
        "Index of the newest committed entry.",
        committed as f64,
    );
    scrape.gauge("etcd_server_proposals_applied_total", "Index of the newest applied entry.", applied as f64);
}

fn export_log(services: &Services, scrape: &mut Scrape) {
    let counts = services.replica.raft.log_counts();
    scrape.gauge(
        "etcd_disk_wal_write_bytes_total",
        "Bytes written to the log since startup.",
        counts.bytes as f64,
    );
    scrape.counter("bramble_log_entries_total", "Entries appended to the log.", counts.entries);
    scrape.gauge(
        "bramble_log_used_bytes",
        "Bytes of the Raft log that must be kept until the storage engine has flushed their entries.",
        counts.usage.owed_bytes as f64,
    );

    scrape.gauge("bramble_log_ring_bytes", "Size of the log.", counts.usage.ring_bytes as f64);
    let now = services.environment.clock.now();
    scrape.gauge(
        "bramble_log_write_wait_seconds",
        "Elapsed time of the Raft log write in progress; 0 if there is none.",
        counts.waits_since.map_or(0.0, |since| now.saturating_sub(since).as_secs_f64()),
    );

    let flushes = [("log", counts.flushes), ("engine", services.replica.metrics.flushes.engine_flushes())];
    scrape.family(
        Kind::Counter,
        "bramble_flushes_total",
        "Flushes to the device, by cause.",
        &["cause"],
        flushes.map(|(cause, count)| ([cause], count as f64)),
    );
}

/// Reports round-trip times to the other members and, on the leader, their lag.
fn export_contacts(services: &Services, scrape: &mut Scrape) {
    let round_trips = services.cluster.contacts.round_trips();
    scrape.family(
        Kind::Gauge,
        "bramble_peer_round_trip_seconds",
        "Latest round-trip time to each reachable member. Measured once a second.",
        &["To"],
        round_trips.iter().map(|(id, trip)| ([format!("{id:x}")], trip.as_secs_f64())),
    );

    let raft = &services.replica.raft;
    let others = raft.members().peers.into_keys().filter(|id| *id != services.replica.ids.member);
    let lags = others.filter_map(|id| {
        let (there, all) = raft.progress(id)?;
        Some(([format!("{id:x}")], all.saturating_sub(there) as f64))
    });

    scrape.family(
        Kind::Gauge,
        "bramble_peer_lag_entries",
        "Number of log entries by which each member lags behind the leader. Only the leader reports it.",
        &["To"],
        lags,
    );
}

/// Reports the configured limits, for comparison with other metrics.
fn export_limits(services: &Services, scrape: &mut Scrape) {
    let timing = services.replica.timing;
    let config = &services.config;
    scrape.gauge(
        "bramble_heartbeat_interval_seconds",
        "Interval between the leader's heartbeats.",
        timing.heartbeat.as_secs_f64(),
    );

    scrape.gauge(
        "bramble_election_timeout_seconds",
        "Time without a heartbeat after which members start an election.",
        timing.election.as_secs_f64(),
    );
    scrape.gauge(
        "bramble_timer_delay_seconds",
        "Longest delay of the member's timers in the last minute or two. A value above the heartbeat interval \
         indicates CPU overload.",
        services.replica.lateness.longest().as_secs_f64(),
    );

    let memory = config.memory_max_bytes.unwrap_or(resident_max(config.profile) as u64);
    scrape.gauge(
        "bramble_memory_max_bytes",
        "Memory that the member and its clients may use: --memory-max, or the limit of the profile.",
        memory as f64,
    );
}

fn export_queues(services: &Services, scrape: &mut Scrape) {
    let (feed, requests) = services.watches.waiting();
    let depths =
        [("barriers", services.replica.queued_readers()), ("watch_feed", feed), ("watch_requests", requests)];
    scrape.family(
        Kind::Gauge,
        "bramble_queue_depth",
        "Entries in internal queues: read barriers, changed keys for watchers, requests of watch streams.",
        &["queue"],
        depths.map(|(queue, depth)| ([queue], depth as f64)),
    );
}

/// Reports the clients' usage of the resource budget in `limits::budget`.
fn export_budget(services: &Services, scrape: &mut Scrape) {
    let budget = &services.budget;
    let mut usages = Vec::from(KINDS.map(|kind| (kind.exceeded().name(), budget.usage(kind))));
    let waiting = Usage { used: budget.waiting_bytes(), max: budget.waiting_bytes_max(), refused: 0 };
    usages.push((Exceeded::WaitingBytes.name(), waiting));

    let mut family = |kind, name: &str, help: &str, value: fn(&Usage) -> f64| {
        let rows = usages.iter().map(|(name, usage)| ([*name], value(usage)));
        scrape.family(kind, name, help, &["kind"], rows);
    };
    family(
        Kind::Gauge,
        "bramble_budget_used",
        "Current client usage of each limited resource, as a count or in bytes.",
        |usage| usage.used as f64,
    );

    family(
        Kind::Gauge,
        "bramble_budget_limit",
        "Limit for all clients together, as a count or in bytes.",
        |usage| usage.max as f64,
    );

    scrape.family(
        Kind::Counter,
        "bramble_budget_refusals_total",
        "Requests refused because a limit was reached.",
        &["kind"],
        Exceeded::ALL.map(|exceeded| ([exceeded.name()], budget.refusals.total(exceeded) as f64)),
    );
}

fn export_state(services: &Services, view: &View, standing: &Standing, scrape: &mut Scrape) {
    scrape.gauge(
        "etcd_server_is_learner",
        "1 if this member is a learner, otherwise 0.",
        one_if(members::is_learner(&services.cluster, view)),
    );

    let local = format!("{:x}", services.replica.ids.member);
    let members = members::list(&services.cluster, view).unwrap_or_default();
    let known = members.iter().map(|member| ([local.clone(), format!("{:x}", member.id)], 1.0));
    scrape.family(
        Kind::Gauge,
        "etcd_network_known_peers",
        "Members of the cluster, including this one.",
        &["Local", "Remote"],
        known,
    );

    let mut all = RangeRequest::new(KeyRange::all());
    all.detail = Detail::CountOnly;
    if let Ok(keys) = view.range(&all) {
        scrape.gauge("etcd_debugging_mvcc_keys_total", "Keys.", keys.count as f64);
    }

    let revision = view.revision() as f64;
    let floor = view.compacted() as f64;
    scrape.gauge("etcd_debugging_mvcc_current_revision", "Newest revision.", revision);
    scrape.gauge("etcd_debugging_mvcc_compact_revision", "Compaction revision; -1: never compacted.", floor);
    export_alarms(services, view, &local, scrape);

    let auth_revision = view.auth().revision as f64;
    scrape.gauge("etcd_debugging_auth_revision", "Current auth revision.", auth_revision);
    scrape.gauge("bramble_raft_term", "Newest term that this member knows.", standing.term as f64);
}

/// Reports all of this member's alarms, raised or not. For other members, reports only raised alarms.
fn export_alarms(services: &Services, view: &View, local: &str, scrape: &mut Scrape) {
    let raised = |member: u64, kind| view.alarms().contains(&(member, kind));
    let kinds = [AlarmKind::NoSpace, AlarmKind::Corrupt];
    let own = kinds.map(|kind| (local.to_owned(), kind, one_if(raised(services.replica.ids.member, kind))));
    let others = view.alarms().iter().filter(|(member, _)| *member != services.replica.ids.member);
    let others = others.map(|(member, kind)| (format!("{member:x}"), *kind, 1.0));
    let rows = own.into_iter().chain(others).map(|(member, kind, value)| {
        let name = match kind {
            AlarmKind::NoSpace => "NOSPACE",
            AlarmKind::Corrupt => "CORRUPT",
        };
        ([member, name.to_owned()], value)
    });

    scrape.family(
        Kind::Gauge,
        "etcd_debugging_server_alarms",
        "1 if the alarm is raised, otherwise 0.",
        &["server_id", "alarm_type"],
        rows,
    );
}

/// etcd's feature gates, each with its stage in etcd and whether Bramble always provides that feature. The
/// `CHECKPOINTS` gates depend on a setting. AllAlpha and AllBeta do not control any feature directly.
const FEATURES: [(&str, &str, bool); 11] = [
    ("AllAlpha", "ALPHA", false),
    ("AllBeta", "BETA", false),
    ("CompactHashCheck", "ALPHA", false),
    ("FastLeaseKeepAlive", "BETA", false),
    ("InitialCorruptCheck", "ALPHA", true),
    ("LeaseCheckpoint", "ALPHA", false),
    ("LeaseCheckpointPersist", "ALPHA", false),
    ("PriorityRequest", "ALPHA", false),
    ("SetMemberLocalAddr", "ALPHA", false),
    ("StopGRPCServiceOnDefrag", "ALPHA", false),
    ("TxnModeWriteWithSharedBuffer", "BETA", false),
];

/// The feature gates that are on if `lease_checkpoints` is set.
const CHECKPOINTS: [&str; 2] = ["LeaseCheckpoint", "LeaseCheckpointPersist"];

fn export_features(services: &Services, scrape: &mut Scrape) {
    let on = |name: &str, always: bool| {
        always || (services.config.lease_checkpoints && CHECKPOINTS.contains(&name))
    };
    scrape.family(
        Kind::Gauge,
        "etcd_server_feature_enabled",
        "1 if the etcd feature gate is enabled, otherwise 0.",
        &["name", "stage"],
        FEATURES.map(|(name, stage, always)| ([name, stage], one_if(on(name, always)))),
    );
}

fn export_engine(services: &Services, scrape: &mut Scrape) {
    scrape.gauge(
        "etcd_server_quota_backend_bytes",
        "Storage quota: the database size at which writes are rejected.",
        services.quota_bytes() as f64,
    );

    let mut written: Vec<_> = services.replica.metrics.disk.written().to_vec();
    let mut read = vec![("log", services.replica.metrics.disk.read_bytes())];
    if let Ok((size, work)) = services.replica.size_and_work() {
        let total = size.total_bytes + size.unflushed_bytes;
        let in_use = size.in_use_bytes.min(size.total_bytes) + size.unflushed_bytes;
        scrape.gauge(
            "etcd_mvcc_db_total_size_in_bytes",
            "Size of the storage engine's files plus its unflushed data, in bytes.",
            total as f64,
        );

        scrape.gauge(
            "etcd_mvcc_db_total_size_in_use_in_bytes",
            "Bytes of the database that live data occupies.",
            in_use as f64,
        );
        scrape.gauge(
            "etcd_mvcc_db_open_read_transactions",
            "Open read snapshots of the storage engine: one for each read in progress, plus the latest.",
            work.pinned_views as f64,
        );

        scrape.gauge(
            "bramble_unflushed_bytes",
            "Bytes that are only in the log and in memory until the engine's next flush.",
            size.unflushed_bytes as f64,
        );
        scrape.counter(
            "bramble_compactions_total",
            "Storage engine compactions since startup, except those that only move files.",
            services.replica.compactions(),
        );
        written.extend([("engine_flush", work.flush_bytes), ("compaction", work.compaction_written_bytes)]);
        read.push(("compaction", work.compaction_read_bytes));
    }

    let rows =
        |rows: Vec<(&'static str, u64)>| rows.into_iter().map(|(cause, bytes)| ([cause], bytes as f64));
    scrape.family(
        Kind::Counter,
        "bramble_disk_written_bytes_total",
        "Bytes written to files, by cause: start, log, log_fill (zeros written ahead of the log), engine_flush, compaction.",
        &["cause"],
        rows(written),
    );

    scrape.family(
        Kind::Counter,
        "bramble_disk_read_bytes_total",
        "Bytes read from files, by cause: log (replay, and entries that are no longer in memory), compaction.",
        &["cause"],
        rows(read),
    );
}

fn one_if(holds: bool) -> f64 {
    if holds { 1.0 } else { 0.0 }
}
