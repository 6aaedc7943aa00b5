//! Each backup command, the status and the doctor, on each kind of machine.
use bramble_tests::tools;

use crate::backup_months::{PING, pings, start_monitor};
use crate::backup_setup::{PLUG_IN, Site, add_kubeadms_certificates, copy, refused, start_etcd};
use crate::machine::{Machine, wait};

const URL: &str = "file:///mnt/stick";
const ETCD_FLAGS: &str = "--endpoints https://127.0.0.1:2379 --cacert /pki/ca.crt --cert /pki/healthcheck-client.crt \
                          --key /pki/healthcheck-client.key";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Service,
    ByHand,
    /// Has the image's variable and working directory. `docker` tests the image itself.
    Image,
    EtcdWithTimer,
}

fn member_variables() -> String {
    format!(
        "ETCD_BACKUP_SCHEDULE=@daily ETCD_BACKUP_TO={URL} ETCD_BACKUP_ENCRYPT_TO=passphrase ETCD_BACKUP_CHECK_EVERY=7d \
         BRAMBLE_BACKUP_PASSPHRASE=plum BRAMBLE_BACKUP_PING='{PING}'"
    )
}

impl Kind {
    /// Returns a command line as the owner's shell runs it. `docker exec` has the container's variables.
    fn line(self, command: &str) -> String {
        let variables = match self {
            Kind::Image => format!(
                "export BRAMBLE_IMAGE_VOLUME=/srv ALLOW_NONE_AUTHENTICATION=yes {};",
                member_variables()
            ),
            _ => String::new(),
        };
        format!("cd /srv; {variables} {{ {command}\n}} 2>&1")
    }

    fn start_member(self, board: &Machine) {
        board.sh(&self.line(&format!("{} bramble >/log 2>&1 & echo $! >/pid", member_variables())));
        board.until(&self.line("bramblectl get lamp"));
    }

    /// Starts the server, and schedules its backups.
    fn set_up(self, board: &Machine) -> Option<()> {
        let setup = format!(
            "BRAMBLE_BACKUP_PASSPHRASE=plum NO_PROXY=nas.lan bramblectl backup setup {URL} --ping '{PING}'"
        );
        match self {
            Kind::ByHand | Kind::Image => self.start_member(board),
            Kind::Service => {
                board.sh(&format!("systemctl start bramble && {setup} && grep nas.lan /etc/default/bramble"));
            }
            Kind::EtcdWithTimer => {
                start_etcd_with_own_certificates(board)?;
                let refusal = refused(board, &setup);
                assert!(refusal.contains("--cacert") && !refusal.contains("sudo"), "{refusal}");
                assert!(refused(board, "bramblectl snapshot list").contains("no backup settings"));

                let report = board
                    .sh(&format!("{setup} {ETCD_FLAGS} && grep nas.lan /etc/default/bramble-etcd-backup"));
                assert!(report.contains(&format!("backup setup {URL} {ETCD_FLAGS}")), "{report}");
            }
        }
        Some(())
    }
}

/// etcd reads its certificate for each connection, so only the client's are moved.
fn start_etcd_with_own_certificates(board: &Machine) -> Option<()> {
    copy(&tools::etcd()?, board, "usr/bin/etcd");
    add_kubeadms_certificates(board);
    board.sh("echo 127.0.0.1 localhost >/etc/hosts");
    start_etcd(board, "/var/lib/etcd");
    board.sh("cd /etc/kubernetes/pki/etcd && mkdir /pki && cp ca.crt /pki && mv healthcheck-client.* /pki");
    Some(())
}

#[test]
fn each_command_knows_each_kind_of_machine() {
    let Some(site) = Site::new() else { return };
    for kind in [Kind::Service, Kind::ByHand, Kind::Image, Kind::EtcdWithTimer] {
        let board = site.blank_board(1);
        board.sh(&format!("{PLUG_IN} && ln -s stick /mnt/link"));
        start_monitor(&board);
        let Some(()) = kind.set_up(&board) else { return };

        let says = |command: &str, expected: &str| {
            let output = board.sh(&kind.line(command));
            assert!(
                output.contains(expected) && !output.contains("secret-uuid"),
                "{kind:?}: {command}: {output}"
            );
        };
        // `backup setup` tries the ping itself.
        let scheduled_pings = if matches!(kind, Kind::ByHand | Kind::Image) { 1 } else { 2 };
        wait("the scheduled run's ping", || pings(&board) >= scheduled_pings);

        let flags = if kind == Kind::EtcdWithTimer { ETCD_FLAGS } else { "" };
        says(&format!("bramblectl {flags} put lamp saved"), "OK");
        says(&format!("bramblectl snapshot save {URL} -o json"), r#""encrypted":true"#);
        says("! bramblectl snapshot save file:///mnt/link", "would not be encrypted");
        says("bramblectl snapshot list", "The last scheduled check passed");
        says("bramblectl backup check", "was restored");
        says(&format!("bramblectl cat {URL} lamp"), "saved");
        says("bramblectl status", &format!("Backups: the newest in {URL}"));
        says("bramblectl doctor --time 0s -o json || true", &format!("the newest in {URL}"));

        match kind {
            Kind::Service => {
                says("bramblectl backup off && bramblectl status", "none are scheduled");
                says("bramblectl backup check && bramblectl backup setup", "on the schedule @hourly");
            }
            Kind::ByHand => says("bramblectl backup off && bramblectl status", "none are scheduled"),
            Kind::Image => {
                assert_eq!(pings(&board), 1, "a save by hand is no scheduled run");
                says(&format!("bramblectl backup setup {URL}"), "a test restore of it has succeeded");
                says(
                    "! bramblectl doctor --time 0s -o json | grep 'none yet' && bramblectl put lamp later",
                    "OK",
                );

                board.sh("kill $(cat /pid)");
                board.until("! kill -0 $(cat /pid)");
                says(&format!("bramblectl snapshot restore {URL}"), "/srv: restored");
                kind.start_member(&board);
                // The stop has shipped the last write, and the restore has raised the revision by a billion.
                says("bramblectl get lamp", "later");
                says("bramblectl get lamp -w json", r#""revision":1000000"#);
                says(
                    &format!("ln -s /usr/bin/bramblectl /etcdutl && /etcdutl snapshot restore {URL} && ls"),
                    "default.etcd",
                );
            }
            Kind::EtcdWithTimer => {
                says("bramblectl backup off && ! systemctl is-enabled bramble-etcd-backup.timer", "disabled");
                says(
                    "! bramblectl status | grep ^fault && bramblectl backup setup",
                    "sends encrypted backups",
                );
                says(&format!("bramblectl snapshot restore {URL}"), "Another server has port 2379");
            }
        }
    }
}

#[test]
fn a_failed_check_withholds_the_ping_until_a_check_by_hand_has_passed() {
    let Some(site) = Site::new() else { return };
    let board = site.blank_board(1);
    start_monitor(&board);

    let block_scratch = "install -d -o bramble backup-check && touch backup-check/scratch";
    board.sh(&format!("systemctl start bramble && cd /var/lib/bramble && {block_scratch} && {PLUG_IN} && chown bramble /stick"));
    board.sh(&format!(
        "printf '%s\\n' {} >/etc/default/bramble && systemctl restart bramble",
        member_variables()
    ));
    board.until("bramblectl status | grep '^fault: .*failed verification'");
    assert_eq!(pings(&board), 0);

    board.sh("rm /var/lib/bramble/backup-check/scratch && bramblectl backup check");
    wait("the ping", || pings(&board) == 1);
    board.sh("! bramblectl status | grep '^fault: .*backup'");
}
