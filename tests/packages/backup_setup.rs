//! `bramblectl backup setup` under systemd, for each kind of destination. Then the card dies, and the owner has only what the
//! command has printed.
use std::fs;
use std::path::Path;
use std::process::Command;

use bramble_tests::certs::Certs;
use bramble_tests::tools;

use crate::machine::Machine;
use crate::recovery::{START_NAS, printed};
use crate::{package, prepared, processor, succeeds};

const AWKWARD: &str = r#" it's "$HOME" `id` \n # 100% "#;
/// A terminal, and mounts that reach the services, as on a real machine.
const COMPLETE_MACHINE: &str = "set -e; mount --make-rshared /
    mkdir -p /dev/pts && mount -t devpts -o newinstance,ptmxmode=666 devpts /dev/pts
    ln -sf pts/ptmx /dev/ptmx; test -e /dev/tty || mknod -m 666 /dev/tty c 5 0
    mkdir /stick /mnt/stick && mount -t tmpfs -o mode=755 stick /stick";
pub const PLUG_IN: &str = "mount --bind /stick /mnt/stick";
pub const HAS_BACKUPS: &str =
    "bramblectl status | tee /dev/stderr | grep 'the newest in .*, encrypted.*with the CAs'";

pub struct Site {
    debian: std::path::PathBuf,
    packages: &'static Path,
    /// The switch, and the server for the backups.
    nas: Machine,
}

impl Site {
    pub fn new() -> Option<Site> {
        let (debian, packages) = prepared()?;
        let nas = Machine::boot(&debian, packages);
        nas.become_switch("10.9.0.9/24");
        Some(Site { debian, packages, nas })
    }

    pub fn board_without_package(&self, number: usize) -> Machine {
        let board = Machine::boot(&self.debian, self.packages);
        board.plug_into(&self.nas, &format!("10.9.0.{number}/24"));
        board.sh(COMPLETE_MACHINE);
        board
    }

    pub fn blank_board(&self, number: usize) -> Machine {
        let board = self.board_without_package(number);
        let package = package(self.packages, &format!("_{}.deb", processor())).expect("a package");
        board.sh(&format!("hostname pi{number} && dpkg --install /packages/{package}"));
        board
    }

    /// Returns the board, and what `init` has printed.
    pub fn first_board(&self) -> (Machine, String) {
        let board = self.blank_board(1);
        let initialized = board.sh("bramble init --service && bramblectl put lamp on");
        assert!(initialized.contains("sudo bramblectl backup setup URL"), "{initialized}");
        (board, initialized)
    }
}

/// Runs a command line on a terminal, types these lines, and returns what the terminal shows.
pub fn typed(board: &Machine, line: &str, answers: &[&str]) -> String {
    fs::write(board.root().join("command"), line).expect("written");
    fs::write(board.root().join("answers"), answers.join("\n") + "\n").expect("written");
    board
        .sh("script --quiet --return --echo never --command 'sh /command' /dev/null </answers")
        .replace('\r', "")
}

pub fn refused(board: &Machine, line: &str) -> String {
    board.sh(&format!("! {line} 2>&1"))
}

pub fn copy(from: &Path, to: &Machine, path: &str) {
    succeeds(Command::new("cp").arg("-aHT").arg(from).arg(to.root().join(path)));
}

fn generated_passphrase(report: &str) -> &str {
    printed(report, "  the passphrase: ").trim_start_matches("  the passphrase: ")
}

/// Follows the printed commands, and checks that the backups go on.
fn restore_as_printed(board: &Machine, report: &str, answers: &[&str]) {
    let restored = typed(board, printed(report, "bramblectl snapshot restore"), answers);
    board.sh(printed(&restored, "systemctl "));
    assert_eq!(board.sh("bramblectl get lamp"), "lamp\non");
    board.until(HAS_BACKUPS);
}

#[test]
fn a_stick_may_be_missing_after_a_reboot_and_brings_a_new_card_back() {
    let Some(site) = Site::new() else { return };
    let (board, _) = site.first_board();
    let template = board.sh("cat /etc/default/bramble");

    let setup = "BRAMBLE_BACKUP_PASSPHRASE=plum bramblectl backup setup";
    assert!(
        refused(&board, &format!("{setup} /opt/backups --yes")).contains("may write only under /media, /mnt")
    );
    assert!(refused(&board, &format!("{setup} /tmp/backups")).contains("temporary files"));
    board.sh("echo '/stick /mnt/stick none bind,nofail 0 0' >/etc/fstab");
    let refusal = refused(&board, &format!("{setup} /mnt/stick"));
    board.sh(&format!("{} && rm /etc/fstab && test ! -e /opt/backups", printed(&refusal, "mount /")));
    assert_eq!(board.sh("cat /etc/default/bramble"), template);

    let report = typed(&board, "bramblectl backup setup /mnt/stick", &[""]);
    assert!(report.contains("is not in /etc/fstab") && !report.contains("same device"), "{report}");
    assert_eq!(board.sh("stat -c %a /etc/default/bramble"), "600");
    board.until(HAS_BACKUPS);

    let process = || board.sh("systemctl show --property=MainPID bramble");
    let before = process();
    typed(&board, "bramblectl backup setup /mnt/stick", &[""]);
    assert_eq!(process(), before, "nothing has changed");

    board.sh("umount /mnt/stick && systemctl restart bramble && bramblectl put door shut");
    board.until("bramblectl status | grep 'fault: The last backup'");
    assert_eq!(board.sh("ls -A /mnt/stick"), "", "nothing goes to the card");
    board.sh(PLUG_IN);
    board.until("bramblectl status | grep 'is up to date'");

    copy(&board.root().join("stick"), &site.nas, "stick");
    drop(board);
    let board = site.blank_board(1);
    copy(&site.nas.root().join("stick"), &board, "stick");
    board.sh(PLUG_IN);
    restore_as_printed(&board, &report, &[generated_passphrase(&report), "y"]);
}

#[test]
fn one_setup_sends_three_boards_to_s3_without_a_restart() {
    let Some((rclone, site)) = tools::rclone().zip(Site::new()) else { return };
    copy(&rclone, &site.nas, "rclone");
    site.nas.sh(
        "mkdir -p /s3/bucket && systemd-run /rclone serve s3 --addr 10.9.0.9:9000 --auth-key key,secret /s3",
    );
    site.nas.until("bash -c ': </dev/tcp/10.9.0.9/9000'");

    let (first, initialized) = site.first_board();
    let mut boards = vec![first];
    for number in [2, 3] {
        boards.push(site.blank_board(number));
        boards[number - 1].sh(printed(&initialized, "bramble join"));
    }
    boards[0].until("bramblectl status | grep 'tolerates 1 failure'");

    let setup = "bramblectl backup setup 's3://bucket/home?endpoint=http://10.9.0.9:9000'";
    let process = |board: &Machine| board.sh("systemctl show --property=MainPID bramble");
    let before: Vec<_> = boards.iter().map(process).collect();
    let report = typed(&boards[0], setup, &["key", "a typo", "y", "key", "secret", AWKWARD, AWKWARD]);
    assert!(report.contains("Failed: ") && !report.contains("backup setup"), "{report}");
    assert_eq!(Vec::from_iter(boards.iter().map(process)), before);

    boards[0].sh("systemctl stop bramble");
    boards[2].until("bramblectl put door shut");
    boards[2].until("bramblectl cat door | grep shut || ! sleep 5");

    boards.clear();
    let board = site.blank_board(1);
    restore_as_printed(&board, &report, &["key", "secret", AWKWARD, "y"]);
    assert_eq!(board.sh("bramblectl get door"), "door\nshut");
}

#[test]
fn sftp_gets_a_key_for_the_service_which_a_new_card_gets_back() {
    let Some(site) = Site::new() else { return };
    site.nas.sh(START_NAS);
    site.nas.until("bash -c ': </dev/tcp/10.9.0.9/22'");
    let admit = |key: &str| site.nas.sh(&format!("echo '{key}' >>/srv/nas/.ssh/authorized_keys"));
    let (board, _) = site.first_board();

    let setup = "bramblectl backup setup nas@10.9.0.9:/srv/nas/backups";
    assert!(
        refused(&board, "bramblectl backup setup nas@10.9.0.9:backups").contains("sftp://nas@10.9.0.9/PATH")
    );
    let refusal = typed(&board, &format!("! {setup}"), &["y", "n"]);
    assert!(refusal.contains("SHA256:") && refusal.contains("authorized_keys of the user nas"), "{refusal}");
    assert!(!refusal.contains("Failed"), "{refusal}");
    let refusal = refused(&board, &format!("BRAMBLE_BACKUP_PASSPHRASE=plum {setup}"));
    assert!(refusal.contains("login was refused") && !refusal.contains("ssh-copy-id"), "{refusal}");
    admit(printed(&refusal, "ssh-ed25519 "));

    let refusal =
        refused(&board, "BRAMBLE_BACKUP_PASSPHRASE=plum bramblectl backup setup sftp://nas@10.9.0.9/backups");
    assert!(refusal.contains("is absolute") && !refusal.contains("authorized_keys"), "{refusal}");
    let report = typed(&board, setup, &[""]);
    board.until(HAS_BACKUPS);

    drop(board);
    let board = site.blank_board(1);
    admit(&board.sh("ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519 && cat ~/.ssh/id_ed25519.pub"));
    board.sh(&format!("{} -o StrictHostKeyChecking=accept-new true", printed(&report, "ssh nas@")));
    restore_as_printed(&board, &report, &[generated_passphrase(&report), "y"]);
    board.sh("rm -r ~/.ssh && bramblectl backup check");
}

#[test]
fn a_timer_saves_kubeadms_etcd_and_a_failed_run_shows() {
    const FAILED: &str =
        "! systemctl start bramble-etcd-backup && systemctl --failed | grep bramble-etcd-backup";
    let Some(((etcd, etcdutl), site)) = tools::etcd().zip(tools::etcdutl()).zip(Site::new()) else { return };
    let node = site.blank_board(1);
    copy(&etcd, &node, "usr/bin/etcd");
    copy(&etcdutl, &node, "usr/bin/etcdutl");
    add_kubeadms_certificates(&node);
    node.sh("echo 127.0.0.1 localhost >/etc/hosts");

    assert!(refused(&node, "bramblectl backup setup /mnt/stick").contains("nothing to back up"));
    start_etcd(&node, "/var/lib/etcd");
    node.sh(&format!("bramblectl put lamp on && {PLUG_IN}"));
    let report = typed(&node, "bramblectl backup setup /mnt/stick", &[AWKWARD, AWKWARD]);
    assert!(report.contains("a test restore of it has succeeded"), "{report}");
    node.sh(
        "systemctl is-enabled bramble-etcd-backup.timer && systemctl is-active bramble-etcd-backup.timer",
    );
    assert_eq!(node.sh("stat -c %a /etc/default/bramble-etcd-backup"), "600");

    node.sh(&format!("umount /mnt/stick && {FAILED} && test -z \"$(ls /mnt/stick)\""));
    node.sh(&format!("{PLUG_IN} && bramblectl put door shut && systemctl start bramble-etcd-backup"));
    node.sh(&format!("systemctl stop etcd && rm -r /var/lib/etcd && {FAILED}"));

    let steps = typed(&node, printed(&report, "bramblectl export"), &[AWKWARD]);
    node.sh(&printed(&steps, "etcdutl snapshot restore").replace("DIR", "/var/lib/restored"));
    start_etcd(&node, "/var/lib/restored");
    assert_eq!(node.sh("bramblectl get door"), "door\nshut");

    node.sh("dpkg --purge bramble && test ! -e /etc/default/bramble-etcd-backup");
    node.sh("! systemctl is-active bramble-etcd-backup.timer");
}

pub fn add_kubeadms_certificates(node: &Machine) {
    let scratch = tempfile::tempdir().expect("a folder");
    let certs = Certs::make(scratch.path());
    node.sh("mkdir -p /etc/kubernetes/pki/etcd");
    for (file, name) in [
        (&certs.authority, "ca.crt"),
        (&certs.server_cert, "server.crt"),
        (&certs.server_key, "server.key"),
        (&certs.client_cert, "healthcheck-client.crt"),
        (&certs.client_key, "healthcheck-client.key"),
    ] {
        copy(file, node, &format!("etc/kubernetes/pki/etcd/{name}"));
    }
    node.sh("chmod 600 /etc/kubernetes/pki/etcd/*.key");
}

pub fn start_etcd(node: &Machine, data_dir: &str) {
    node.sh(&format!(
        "systemd-run --collect --unit=etcd --working-directory=/etc/kubernetes/pki/etcd etcd --data-dir={data_dir} \
         --listen-client-urls=https://127.0.0.1:2379 --advertise-client-urls=https://127.0.0.1:2379 \
         --cert-file=server.crt --key-file=server.key --trusted-ca-file=ca.crt --client-cert-auth"
    ));
    node.until("bramblectl get lamp");
}
