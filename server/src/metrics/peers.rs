//! Metrics of the traffic between members, and of promotions.
//!
//! As in etcd, a metric with labels appears once it has its first series. Metrics without labels start at 0.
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
    pub(crate) received_failures: IntCounterVec,
    pub(crate) heartbeat_failures: IntCounter,
    pub(crate) promotions: IntCounter,
    pub(crate) promotion_failures: IntCounterVec,
}

impl PeerMeter {
    pub(super) fn new(register: &Register<'_>) -> PeerMeter {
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
            received_failures: register.counters(
                "etcd_network_peer_received_failures_total",
                "Messages from members that could not be read.",
                &["From"],
            ),
            heartbeat_failures: register.counter(
                "etcd_server_heartbeat_send_failures_total",
                "Heartbeats that were not delivered in time.",
            ),
            promotions: register
                .counter("etcd_server_learner_promote_successes", "Learners promoted to voters."),
            promotion_failures: register.counters(
                "etcd_server_learner_promote_failures",
                "Failed promotions of learners to voters.",
                &["Reason"],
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
