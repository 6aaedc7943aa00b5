//! The faults of the matrix. Each hits `Rig::victim`, or chooses another victim.
use std::time::Duration;

use bramble_tests::rng::Rng;
use bramble_tests::small_disk::SmallDisk;
use bramble_tests::tools;
use bramble_tests::wait::until;
use tokio::sync::oneshot::error::TryRecvError;

use super::rig::Rig;

const PEER_PORT: &str = "2380";
const STALL: Duration = Duration::from_millis(500);

pub fn power_off(rig: &mut Rig) {
    rig.boards.kill(rig.victim);
    for other in (0..rig.terminals.len()).filter(|at| *at != rig.victim) {
        rig.boards.networks().drop_packets(other, rig.victim);
    }
}

pub fn one_way(rig: &mut Rig) {
    let leader = rig.leader();
    rig.victim = (leader + 1) % 3;
    rig.boards.networks().firewall_against(leader, PEER_PORT, rig.victim);
}

pub fn firewall(rig: &mut Rig) {
    rig.boards.networks().firewall(rig.victim, PEER_PORT);
}

pub fn new_address(rig: &mut Rig) {
    rig.boards.networks().readdress(rig.victim, [10, 77, 0, 53].into());
    until("the cluster notices", || {
        let page = rig.terminals[0].page().unwrap_or_default();
        page["verdict"]["level"] != "ok" || page["members"].to_string().contains("10.77.0.53")
    });
}

/// The founder loses its card, and with it the certificate that the cluster gave it.
pub fn lost_card(rig: &mut Rig) {
    rig.victim = 0;
    restart(rig, |rig| std::fs::remove_dir_all(rig.data_dir(0)).expect("it is there"));
}

pub fn expired_certificate(rig: &mut Rig) {
    rig.install_certificate(rig.victim, rig.certs.expired_server());
}

/// The board boots without a battery for its clock.
pub fn clock_in_1970(rig: &mut Rig) {
    let library = tools::faketime().expect("libfaketime");
    restart(rig, |rig| {
        rig.boards.members[rig.victim].environment = vec![
            format!("LD_PRELOAD={}", library.display()),
            "FAKETIME=@1970-01-02 00:00:00".to_owned(),
            "FAKETIME_DONT_FAKE_MONOTONIC=1".to_owned(),
        ];
    });
}

pub fn full_disk(rig: &mut Rig) {
    rig.victim = rig.leader();
    fill_and_write_elsewhere(rig);
}

pub fn two_full_disks(rig: &mut Rig) {
    fill_and_write_elsewhere(rig);
    rig.disks[0].fill(32 << 20);
}

pub fn disk_was_full(rig: &mut Rig) {
    std::fs::remove_file(fill_and_write_elsewhere(rig)).expect("removed");
}

/// Returns the file that fills the victim's disk.
fn fill_and_write_elsewhere(rig: &Rig) -> std::path::PathBuf {
    let junk = rig.disks[rig.victim].fill(32 << 20);
    let other = &rig.terminals[(rig.victim + 1) % 3];
    until("the others write without it", || {
        other.status().contains("continue without it") && other.put("k", "v")
    });
    junk
}

pub fn client_without_tls(rig: &mut Rig) {
    let terminal = rig.terminals[rig.victim].clone();
    rig.in_background(move |mut dropped| {
        while dropped.try_recv() == Err(TryRecvError::Empty) {
            terminal.ctl("--endpoints=http://127.0.0.1:2379 get k");
            std::thread::sleep(STALL);
        }
    });
}

pub fn full_quota(rig: &mut Rig) {
    let mut rng = Rng::from_seed(1);
    let terminal = rig.terminals[0].clone();
    let mut is_put_refused = move || {
        // Random, so that compression does not help.
        let value: String = (0..7000).map(|_| format!("{:016x}", rng.next_u64())).collect();
        let output = terminal.ctl(&format!("put {} {value}", rng.next_u64()));
        String::from_utf8_lossy(&output.stderr).contains("database space exceeded")
    };
    until("a put is refused", &mut is_put_refused);

    // The member defragments its store, which may free enough to end the first alarm.
    rig.in_background(move |mut dropped| {
        while dropped.try_recv() == Err(TryRecvError::Empty) {
            if is_put_refused() {
                std::thread::sleep(Duration::from_secs(1));
            }
        }
    });
}

/// Lets the card answer only twice a second, for as long as the rig exists.
pub fn slow_card(rig: &mut Rig) {
    let card = rig.card.clone().expect("a card");
    rig.in_background(move |mut dropped| {
        while dropped.try_recv() == Err(TryRecvError::Empty) {
            card.stall(STALL);
            std::thread::sleep(STALL);
        }
    });
}

/// An empty folder gets a backup at once, but its disk is full.
pub fn failing_backups(rig: &mut Rig) {
    let stick = SmallDisk::mount(1 << 20);
    stick.fill(0);
    let flags = format!(" --backup-schedule=@hourly --backup-dir={}/backups", stick.path().display());
    rig.disks.push(stick);
    restart(rig, |rig| rig.boards.members[rig.victim].line += &flags);
}

fn restart(rig: &mut Rig, meanwhile: impl FnOnce(&mut Rig)) {
    rig.boards.kill(rig.victim);
    meanwhile(rig);
    rig.boards.restart(rig.victim);
}
