//! Follows the manual on emulated Raspberry Pis, with the package that ships. No time from here says anything about a Pi.
mod emulator;
mod instructions;

use std::collections::BTreeMap;
use std::path::PathBuf;

use bramble_bench::versus::Rival;
use bramble_proto::etcdserverpb::{PutRequest, RangeRequest};
use bramble_tests::tools;
use bramble_tests::wire::Wire;
use serde_json::Value;
use tonic::transport::{Certificate, Identity};

use crate::{package, processor};
use emulator::{Board, Disks, Model};

const PI_4: Model = Model { cpu: "cortex-a72", kernel: "-arm64", page_bytes: 4096 };
const PI_5: Model = Model { cpu: "cortex-a76", kernel: "-arm64-16k", page_bytes: 16384 };

const WRITERS: usize = 8;
const WRITES_BEFORE_POWER_CUT: usize = 500;

/// The acknowledged writes.
type Ledger = BTreeMap<String, String>;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_manual_works_with_pages_of_4_kib() {
    follow_manual(&PI_4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_manual_works_with_pages_of_16_kib() {
    follow_manual(&PI_5).await;
}

/// Returns the Debian package for arm64, if `.ci/package` has built it.
pub fn arm64_package() -> Option<PathBuf> {
    let Some(folder) = std::env::var_os("BRAMBLE_PACKAGES").filter(|_| processor() != "arm64") else {
        tools::skip("there is no arm64 package to emulate", ".ci/release boards, on amd64");
        return None;
    };

    let folder = PathBuf::from(folder);
    Some(folder.join(package(&folder, "_arm64.deb").expect("a package")))
}

async fn follow_manual(model: &Model) {
    let Some(package) = arm64_package() else { return };
    let Some(debian) = tools::board_debian() else { return };
    let disks = Disks::new(&debian, &[package.with_file_name("bramble-pi-aarch64.tar.gz"), package]);

    let board = Board::boot(model, &disks);
    assert_eq!(board.sh("getconf PAGESIZE"), model.page_bytes.to_string());
    install(&board);
    let ledger = write_until_power_cut(board).await;

    let board = Board::boot(model, &disks);
    board.until("systemctl is-active bramble");
    let revision = check_ledger(&board, &ledger).await;
    board.until(&format!("bramblectl status | grep 'last backup .* revision {revision},'"));
    drop(board);

    disks.insert_blank_card();
    let board = Board::boot(model, &disks);
    restore(&board);
    assert!(check_ledger(&board, &ledger).await > revision);

    consult_doctor(&board);
    run_benchmark_kit(&board);
}

/// The data is on the card, and the backups are on the system disk.
fn install(board: &Board) {
    board.sh(
        "mkdir /var/lib/bramble; echo '/dev/mmcblk0 /var/lib/bramble ext4 noatime' >>/etc/fstab; mount -a",
    );
    board.sh("dpkg --install bramble_*_arm64.deb");
    board.sh("sed -i -E 's/^#(ETCD_(PROFILE|MEMORY|IF_BLANK|BACKUP_DIR)|BRAMBLE_OPTIONS=init)/\\1/' /etc/default/bramble");
    board.sh("echo 'ETCD_BACKUP_SCHEDULE=\"* * * * *\"' >>/etc/default/bramble");
    board.sh("systemctl enable --now bramble");
    board.sh("bramblectl cert issue kube-apiserver --role data; sync");

    let process = board.sh("cat /proc/$(systemctl show --property=MainPID --value bramble)/status");
    for restriction in ["Seccomp:\t2", "NoNewPrivs:\t1", "CapBnd:\t0000000000000000"] {
        assert!(process.contains(restriction), "the unit does not set {restriction}");
    }

    // Which class of card the server measures depends on the speed of the emulator.
    let profile = board.sh("journalctl --unit=bramble --output=cat | grep 'using device profile'");
    let is_card = [r#""kind":"sd-basic""#, r#""kind":"sd-a1""#].iter().any(|kind| profile.contains(kind));
    assert!(is_card && profile.contains("mmcblk0"), "{profile}");
}

async fn connect(board: &Board) -> Wire {
    let authority = Certificate::from_pem(board.sh("cat ca.crt"));
    let identity = Identity::from_pem(board.sh("cat client.crt"), board.sh("cat client.key"));
    Wire::connect_with_identity(&format!("https://127.0.0.1:{}", board.client_port), authority, identity)
        .await
}

async fn write_until_power_cut(board: Board) -> Ledger {
    let wire = connect(&board).await;
    let (acknowledge, mut acknowledged) = tokio::sync::mpsc::unbounded_channel();
    for writer in 0..WRITERS {
        let mut kv = wire.kv();
        let acknowledge = acknowledge.clone();
        tokio::spawn(async move {
            for number in 0.. {
                let key = format!("ledger/{writer}/{number}");
                let value = key.repeat(100);
                let put =
                    PutRequest { key: key.clone().into(), value: value.clone().into(), ..Default::default() };
                if kv.put(put).await.is_err() || acknowledge.send((key, value)).is_err() {
                    break;
                }
            }
        });
    }
    drop(acknowledge);

    let mut ledger = Ledger::new();
    while ledger.len() < WRITES_BEFORE_POWER_CUT {
        let (key, value) = acknowledged.recv().await.expect("writes succeed");
        ledger.insert(key, value);
    }

    drop(board);
    while let Some((key, value)) = acknowledged.recv().await {
        ledger.insert(key, value);
    }
    ledger
}

/// Returns the store's revision.
async fn check_ledger(board: &Board, ledger: &Ledger) -> i64 {
    let all = RangeRequest { key: "ledger/".into(), range_end: "ledger0".into(), ..Default::default() };
    let stored = connect(board).await.kv().range(all).await.expect("a list").into_inner();

    for (key, value) in ledger {
        assert!(stored.kvs.iter().any(|kv| kv.key == *key && kv.value == *value), "{key} is lost");
    }
    stored.header.expect("a header").revision
}

fn restore(board: &Board) {
    board.until("journalctl --boot --unit=bramble | grep 'has no data, but there are backups'");
    board.sh("systemctl stop bramble");

    board.sh("bramblectl snapshot restore /var/backups/bramble --data-dir /var/lib/bramble");
    board.sh("systemctl start bramble");
    board.sh("bramblectl cert renew --dir .");
}

fn consult_doctor(board: &Board) {
    // The emulated card may deserve a warning, which is exit status 1.
    let report = board.sh("bramblectl doctor -o json || test $? = 1");
    assert!(report.contains("mmcblk0"), "the doctor has not found the card");
}

fn run_benchmark_kit(board: &Board) {
    board.sh("systemctl stop bramble; tar -xzf bramble-pi-aarch64.tar.gz");
    // Exit status 3: the figures are not valid.
    board.sh("bramble-pi-aarch64/run.sh /var/lib/bramble --quick || test $? = 3");

    let report: Value =
        serde_json::from_str(&board.sh("cat bramble-pi-aarch64/report-*/report.json")).expect("JSON");
    assert_eq!(report["figures_are_of"], "emulation");

    let workloads = report["workloads"].as_array().expect("workloads");
    for rival in [Rival::Bramble, Rival::Etcd, Rival::Kine] {
        let has_rate =
            |run: &Value| run["who"] == rival.json_name() && run["figures"]["per s"].as_f64() > Some(0.0);
        assert!(workloads.iter().any(has_rate), "{} was not measured", rival.name());
    }
}
