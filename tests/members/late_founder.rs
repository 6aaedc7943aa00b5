//! A cluster serves before all its founders have answered. Its backups must not look like those of two stores.
use std::time::Duration;

use bramble_tests::cluster::Cluster;
use bramble_tests::process::Setup;
use bramble_tests::wait::{retry, until};
use bramble_tests::witness::bramblectl;

use crate::plain_backups::{Nas, says};

/// Longer than a backup waits for a member that was only added.
const DELAY: Duration = Duration::from_secs(10);

/// Returns a cluster whose last founder has never started, and `bramblectl` with the endpoint of the first.
fn without_last_founder(nas: &Nas) -> (Cluster, String) {
    let mut cluster = Cluster::start(&Setup::bramble(), 3);
    (0..3).for_each(|at| cluster.kill(at));
    (0..3).for_each(|at| cluster.wipe(at));

    let setup = Setup::bramble().arg("--wait-for-all-members=false");
    cluster.set_setup(&setup.arg(format!("--backup-to=file://{}/nas", nas.dir().display())));
    (0..2).for_each(|at| cluster.restart(at));
    let ctl = format!("bramblectl --endpoints={}", cluster.all_endpoints()[0]);
    retry("a write", || nas.run(&format!("{ctl} put lamp early")));
    (cluster, ctl)
}

#[test]
fn the_advised_consent_founds_a_cluster_without_a_silent_member_once() {
    let mut cluster = Cluster::start(&Setup::bramble(), 3);
    let urls = cluster.all_endpoints();

    for is_given in [true, false] {
        (0..3).for_each(|at| cluster.kill(at));
        (0..2).for_each(|at| cluster.wipe(at));
        (0..2).for_each(|at| cluster.restart(at));

        let command = retry("the advice", || {
            let log = cluster.log(0);
            log.split('`')
                .find_map(|part| part.strip_prefix("bramblectl "))
                .map(str::to_owned)
                .ok_or(log.clone())
        });
        if is_given {
            bramblectl(&urls[0], &command).expect("recorded");
            retry("a write", || bramblectl(&urls[1], "put lamp on"));
        }
    }
}

#[test]
fn a_late_founder_joins_although_its_cluster_has_backups() {
    let nas = Nas::new();
    let (mut cluster, ctl) = without_last_founder(&nas);
    retry("a backup", || nas.run(&format!("{ctl} snapshot save $URL")));

    cluster.restart(2);
    let read = format!("bramblectl --endpoints={} get lamp", cluster.all_endpoints()[2]);
    says(&retry("a read", || nas.run(&read)), "early");
}

#[test]
fn the_backups_of_a_cluster_with_a_late_founder_restore_without_a_choice() {
    let nas = Nas::new();
    let (mut cluster, ctl) = without_last_founder(&nas);
    std::thread::sleep(DELAY);

    cluster.restart(2);
    until("the cluster is complete", || (0..3).any(|at| cluster.log(at).contains("state version is now")));
    until("a scheduled backup", || (0..3).any(|at| cluster.log(at).contains("a backup was sent")));
    retry("a backup", || nas.run(&format!("{ctl} put lamp late; {ctl} snapshot save $URL")));

    says(&nas.run("bramblectl cat $URL lamp").expect("one history"), "late");
    assert_eq!(nas.clusters().len(), 1);
}
