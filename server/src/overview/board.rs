//! Counts the board's crashes and undervoltage events.
use std::time::Duration;

use bramble_core::data_dir::marker::Marker;
use bramble_core::data_dir::note;
use bramble_machine::throttling::Throttling;

use super::Earlier;
use crate::cluster::Cluster;
use crate::cluster::reachability::health::EVENTS_WINDOW;
use crate::threads::run_blocking;

/// The kernel shows each drop of the voltage for 2 s, so this interval misses none.
const VOLTAGE_INTERVAL: Duration = Duration::from_secs(1);
const CRASHES_MAX: usize = 100;

/// Never returns.
pub(super) async fn watch(cluster: &Cluster, earlier: Earlier) {
    if earlier == Earlier::Sudden {
        count_crashes(cluster).await;
    }
    count_undervoltages(cluster).await;
    std::future::pending().await
}

async fn count_crashes(cluster: &Cluster) {
    let disk = cluster.environment.disk.clone();
    let dir = cluster.config.data_dir.clone();
    let now_s = cluster.environment.calendar.now_s();

    let update = move || {
        let noted = Marker::Crashes.text(&*disk, &dir);
        let times = [now_s].into_iter().chain(noted.lines().filter_map(|line| line.parse().ok()));
        let recent: Vec<u64> =
            times.filter(|at_s| at_s.abs_diff(now_s) < EVENTS_WINDOW.as_secs()).take(CRASHES_MAX).collect();

        // A full disk must not stop the member.
        let _ = note::write(
            &*disk,
            &dir,
            note::CRASHES,
            &recent.iter().map(|at_s| format!("{at_s}\n")).collect::<String>(),
        );
        recent
    };

    for at_s in run_blocking(&*cluster.environment.threads, update).await.unwrap_or_default() {
        cluster.health.lock().unclean_starts.record(Duration::from_secs(at_s.abs_diff(now_s)));
    }
}

/// Returns at once on a machine without a sensor.
async fn count_undervoltages(cluster: &Cluster) {
    let sensors = Throttling::find_files();
    let mut was_low = false;
    while let Some(is_low) = sensors.is_voltage_low() {
        {
            let mut health = cluster.health.lock();
            let sags = health.undervoltages.get_or_insert_default();
            if is_low && !was_low {
                sags.record(Duration::ZERO);
            }
        }
        was_low = is_low;
        tokio::time::sleep(VOLTAGE_INTERVAL).await;
    }
}
