//! Metrics of the snapshots that members send to each other and to clients.
use std::time::Instant;

use prometheus::{Histogram, HistogramVec, IntCounterVec, IntGauge, IntGaugeVec};

use super::register::{Register, exponential};
use super::seconds;

#[derive(Clone)]
pub(crate) struct SnapshotMeter {
    pub(crate) sent: TransferMeter,
    pub(crate) received: TransferMeter,
    pub(crate) save: Histogram,
    pub(crate) sync: Histogram,
    pub(crate) backup: Histogram,
    installs: IntGauge,
}

/// Counts the transfers in one direction.
#[derive(Clone)]
pub(crate) struct TransferMeter {
    successes: IntCounterVec,
    failures: IntCounterVec,
    in_flight: IntGaugeVec,
    durations: HistogramVec,
}

/// A transfer, which is counted when it is dropped.
pub(crate) struct MeteredTransfer {
    meter: TransferMeter,
    peer: String,
    begun: Instant,
    has_succeeded: bool,
    _in_flight: RaisedGauge,
}

/// Adds one to a gauge until it is dropped.
pub(crate) struct RaisedGauge(IntGauge);

impl SnapshotMeter {
    pub(super) fn new(register: &Register<'_>) -> SnapshotMeter {
        let transfers = || exponential(0.1, 2.0, 10);
        let syncs = || exponential(0.001, 2.0, 14);
        // Dashboards for etcd expect this one. Bramble has no such file.
        register.histogram("etcd_snap_fsync_duration_seconds", "Time to sync snapshot metadata.", syncs());

        let direction = |verb: &str, done: &str, label: &str| {
            let name = |suffix: &str| format!("etcd_network_snapshot_{verb}_{suffix}");
            TransferMeter {
                successes: register.counters(
                    &name("success"),
                    &format!("Snapshots {done} members."),
                    &[label],
                ),
                failures: register.counters(
                    &name("failures"),
                    &format!("Snapshots that could not be {done} members."),
                    &[label],
                ),
                in_flight: register.gauges(
                    &name("inflights_total"),
                    &format!("Snapshots being {done} members."),
                    &[label],
                ),
                durations: register.histograms(
                    &name("total_duration_seconds"),
                    &format!("Time to {verb} a snapshot."),
                    transfers(),
                    &[label],
                ),
            }
        };

        SnapshotMeter {
            sent: direction("send", "sent to", "To"),
            received: direction("receive", "received from", "From"),
            save: register.histogram(
                "etcd_snap_db_save_total_duration_seconds",
                "Time to save a received snapshot.",
                transfers(),
            ),
            sync: register.histogram(
                "etcd_snap_db_fsync_duration_seconds",
                "Time to sync a received snapshot.",
                syncs(),
            ),
            backup: register.histogram(
                "etcd_disk_backend_snapshot_duration_seconds",
                "Time to send a backup.",
                exponential(0.01, 2.0, 17),
            ),
            installs: register
                .gauge("etcd_server_snapshot_apply_in_progress_total", "Snapshots being installed."),
        }
    }

    pub(crate) fn installing(&self) -> RaisedGauge {
        RaisedGauge::new(self.installs.clone())
    }
}

impl TransferMeter {
    pub(crate) fn begin(&self, peer: String) -> MeteredTransfer {
        MeteredTransfer {
            _in_flight: RaisedGauge::new(self.in_flight.with_label_values(&[&peer])),
            meter: self.clone(),
            peer,
            begun: Instant::now(),
            has_succeeded: false,
        }
    }
}

impl MeteredTransfer {
    pub(crate) fn succeed(mut self) {
        self.has_succeeded = true;
    }
}

impl Drop for MeteredTransfer {
    fn drop(&mut self) {
        let peer = [&self.peer];
        if self.has_succeeded {
            self.meter.successes.with_label_values(&peer).inc();
            self.meter.durations.with_label_values(&peer).observe(seconds(self.begun.elapsed()));
        } else {
            self.meter.failures.with_label_values(&peer).inc();
        }
    }
}

impl RaisedGauge {
    fn new(gauge: IntGauge) -> RaisedGauge {
        gauge.inc();
        RaisedGauge(gauge)
    }
}

impl Drop for RaisedGauge {
    fn drop(&mut self) {
        self.0.dec();
    }
}
