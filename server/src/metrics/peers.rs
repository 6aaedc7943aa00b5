//! Metrics of the traffic between members, and of snapshots sent and received.
//!
//! As in etcd, a metric with labels appears once it has its first series. Metrics without labels start at 0. All names
//! are registered here, so that nothing else can use them.
use std::time::Duration;

use prometheus::{HistogramVec, IntCounter, IntCounterVec, IntGaugeVec};

use super::register::{Register, exponential};
use super::seconds;

/// Counts the messages and bytes exchanged with peers.
#[derive(Clone)]
pub(crate) struct PeerMeter {
    sent_bytes: IntCounterVec,
    received_bytes: IntCounterVec,
    sent_failures: IntCounterVec,
    round_trips: HistogramVec,
    active: IntGaugeVec,
    disconnected: IntCounterVec,
}

impl PeerMeter {
    fn new(register: &Register<'_>) -> PeerMeter {
        let between = &["Local", "Remote"];
        PeerMeter {
            sent_bytes: register.counters(
                "etcd_network_peer_sent_bytes_total",
                "Bytes sent to members.",
                &["To"],
            ),
            received_bytes: register.counters(
                "etcd_network_peer_received_bytes_total",
                "Bytes received from members.",
                &["From"],
            ),
            sent_failures: register.counters(
                "etcd_network_peer_sent_failures_total",
                "Messages that could not be sent to members.",
                &["To"],
            ),
            round_trips: register.histograms(
                "etcd_network_peer_round_trip_time_seconds",
                "Round-trip times to members.",
                exponential(0.000_1, 2.0, 16),
                &["To"],
            ),
            active: register.gauges("etcd_network_active_peers", "Members that are connected now.", between),
            disconnected: register.counters(
                "etcd_network_disconnected_peers_total",
                "Lost connections to members.",
                between,
            ),
        }
    }

    /// Returns the counter of bytes sent to a member.
    pub(crate) fn to(&self, to: &str) -> IntCounter {
        self.sent_bytes.with_label_values(&[to])
    }

    /// Returns the counter of bytes received from a member.
    pub(crate) fn from(&self, from: &str) -> IntCounter {
        self.received_bytes.with_label_values(&[from])
    }

    pub(crate) fn answered(&self, local: &str, to: &str, took: Duration) {
        self.round_trips.with_label_values(&[to]).observe(seconds(took));
        self.active.with_label_values(&[local, to]).set(1);
    }

    pub(crate) fn failed(&self, local: &str, to: &str) {
        self.sent_failures.with_label_values(&[to]).inc();
        let active = self.active.with_label_values(&[local, to]);
        if active.get() == 1 {
            active.set(0);
            self.disconnected.with_label_values(&[local, to]).inc();
        }
    }
}

/// Registers all peer metrics.
pub(super) fn register(register: &Register<'_>) -> PeerMeter {
    let meter = PeerMeter::new(register);
    let counters = [
        (
            "etcd_network_peer_received_failures_total",
            "Messages from members that could not be read.",
            &["From"] as &[_],
        ),
        ("etcd_network_snapshot_send_success", "Snapshots sent to members.", &["To"]),
        ("etcd_network_snapshot_send_failures", "Snapshots that could not be sent to members.", &["To"]),
        ("etcd_network_snapshot_receive_success", "Snapshots received from members.", &["From"]),
        (
            "etcd_network_snapshot_receive_failures",
            "Snapshots from members that could not be received.",
            &["From"],
        ),
        ("etcd_server_learner_promote_failures", "Failed promotions of learners to voters.", &["Reason"]),
    ];

    for (name, help, labels) in counters {
        register.counters(name, help, labels);
    }

    let gauges = [
        ("etcd_network_snapshot_send_inflights_total", "Snapshots being sent to members.", &["To"] as &[_]),
        (
            "etcd_network_snapshot_receive_inflights_total",
            "Snapshots being received from members.",
            &["From"],
        ),
    ];

    for (name, help, labels) in gauges {
        register.gauges(name, help, labels);
    }

    let transfers = || exponential(0.1, 2.0, 10);
    let histograms = [
        ("etcd_network_snapshot_send_total_duration_seconds", "Time to send a snapshot.", transfers(), "To"),
        (
            "etcd_network_snapshot_receive_total_duration_seconds",
            "Time to receive a snapshot.",
            transfers(),
            "From",
        ),
    ];

    for (name, help, buckets, label) in histograms {
        register.histograms(name, help, buckets, &[label]);
    }

    for (name, help) in [
        ("etcd_server_heartbeat_send_failures_total", "Heartbeats that an overloaded leader sent too late."),
        ("etcd_server_learner_promote_successes", "Learners promoted to voters."),
    ] {
        register.counter(name, help);
    }

    register.gauge("etcd_server_snapshot_apply_in_progress_total", "Snapshots being installed.");
    let syncs = || exponential(0.001, 2.0, 14);
    for (name, help, buckets) in [
        ("etcd_snap_fsync_duration_seconds", "Time to sync snapshot metadata.", syncs()),
        ("etcd_snap_db_fsync_duration_seconds", "Time to sync a received snapshot.", syncs()),
        (
            "etcd_snap_db_save_total_duration_seconds",
            "Time to save a received snapshot.",
            exponential(0.1, 2.0, 10),
        ),
        ("etcd_disk_backend_snapshot_duration_seconds", "Time to send a backup.", exponential(0.01, 2.0, 17)),
    ] {
        register.histogram(name, help, buckets);
    }
    meter
}
