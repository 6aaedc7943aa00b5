//! Runs `three-boards.md` as it is written. The first board has a real API server behind the stand-in for k3s.
use std::fs;
use std::path::Path;

use bramble_tests::tools;

use crate::machine::Machine;
use crate::pages::{blocks, files};
use crate::prepared;
use crate::recovery::printed;

pub(crate) const URL: &str = "file:///var/backups/bramble";
pub(crate) const BACKUPS: &str = "printf '%s\\n' ETCD_BACKUP_SCHEDULE=@daily ETCD_BACKUP_TO=file:///var/backups/bramble \
    ETCD_BACKUP_ENCRYPT_TO=passphrase BRAMBLE_BACKUP_PASSPHRASE=plum >>/etc/default/bramble";
/// The owner types the passphrase when the restore asks for it.
pub(crate) const SHELL: &str =
    "set -e; curl() { cat /packages/install-k3s; }; sudo() { BRAMBLE_BACKUP_PASSPHRASE=plum \"$@\"; }";
pub(crate) const TOKEN: &str = "/var/lib/rancher/k3s/server/token";
const DROP_IN: &str = "/etc/rancher/k3s/config.yaml.d/zz-bramble.yaml";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ApiServer {
    Real,
    Absent,
}

/// Returns a board with the package.
pub(crate) fn board(debian: &Path, files: &Path, switch: &Machine, number: usize, api: ApiServer) -> Machine {
    let board = Machine::boot(debian, files);
    board.plug_into(switch, &format!("10.0.0.{number}/24"));
    if api == ApiServer::Absent {
        board.sh("touch /no-api; echo 1 >/uid");
    }
    board.sh(&format!("hostname pi{number} && /packages/prepare nothing"));
    board
}

/// Runs the block with this number under a heading.
pub(crate) fn follow(board: &Machine, heading: &str, number: usize) -> String {
    let page = fs::read_to_string(tools::workspace().join("server/docs/three-boards.md")).expect("a page");
    let block = blocks(&page, heading)[number].replace("URL", URL);
    board.sh(&format!("{SHELL}\n{block}"))
}

fn token_check(board: &Machine) -> String {
    board.sh("bramblectl doctor --data-dir /var/lib/bramble --time 0s | grep -A 3 'k3s token'")
}

#[test]
fn four_commands_lead_to_k3s_and_a_new_card_gets_its_token_back() {
    let Some((debian, packages)) = prepared() else { return };
    let Some(files) = files(packages) else { return };
    let switch = Machine::boot(&debian, files.path());
    switch.become_switch("10.0.0.9/24");
    let mut boards = vec![board(&debian, files.path(), &switch, 1, ApiServer::Real)];
    boards.extend((2..=3).map(|number| board(&debian, files.path(), &switch, number, ApiServer::Absent)));

    boards[0].sh(BACKUPS);
    let initialized = follow(&boards[0], "Start Bramble", 1);
    boards[1].sh(printed(&initialized, "bramble join"));
    follow(&boards[1], "Point k3s to Bramble", 0);
    boards[2].sh(printed(&initialized, "bramble join"));

    let planned =
        boards[2].sh("bramblectl connect k3s --dry-run && test ! -e /etc/bramble -a ! -e /etc/rancher");
    assert!(planned.contains("Issue a certificate") && planned.contains("NOTIFY_INTERVAL=5s"), "{planned}");
    let database = "/var/lib/rancher/k3s/server/db/state.db";
    let refusal = boards[2].sh(&format!("install -D /dev/null {database} && ! bramblectl connect k3s 2>&1"));
    assert!(refusal.contains("bramblectl migrate k3s"), "{refusal}");
    boards[2].sh(&format!("rm {database}"));

    for board in &boards {
        follow(board, "Point k3s to Bramble", 0);
        board.sh(&format!("grep -q ',https://10.0.0.2:2379,https://10.0.0.3:2379$' {DROP_IN}"));
        board.sh("bramblectl connect k3s | grep 'nothing to do' && systemctl is-enabled bramble");
        follow(board, "Install k3s", 0);
    }
    boards[0].until("kubectl get configmap before || kubectl create configmap before");

    assert!(token_check(&boards[0]).contains("encrypted backups"));
    assert!(token_check(&boards[1]).contains("in no backup"));
    boards[1].sh(&format!("echo wrong >{TOKEN}"));
    assert!(token_check(&boards[1]).contains("does not open"));

    boards[0].until("ls /var/backups/bramble/*/k3s-*.age");
    let token = boards[0].sh(&format!("cat {TOKEN}"));
    let backups = boards[0].sh("tar -C / -cz var/backups/bramble | base64");
    drop(boards.remove(0));

    let new = board(&debian, files.path(), &switch, 1, ApiServer::Real);
    new.sh(&format!("echo '{backups}' | base64 -d | tar -C / -xz"));
    let connected = follow(&new, "A new card", 0);
    new.sh(&format!("{SHELL}\n{}", printed(&connected, "curl -sfL")));
    assert_eq!(new.sh(&format!("cat {TOKEN}")), token);
    new.until("kubectl get configmap before");
}
