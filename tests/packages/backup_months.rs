//! The months after `backup setup`. After each event, either what the owner has kept restores the newest write and the monitor
//! gets its pings, or the status reports a fault and the pings have stopped.
use std::fs;
use std::process::Command;

use bramble_tests::tools::{self, Release};

use crate::backup_setup::{HAS_BACKUPS, PLUG_IN, Site, add_kubeadms_certificates, copy, refused, start_etcd};
use crate::machine::{Machine, wait};
use crate::recovery::printed;
use crate::{processor, succeeds};

pub const PING: &str = "http://127.0.0.1:8000/secret-uuid?status=up";
const URL: &str = "file:///mnt/stick";
/// Writes the first line of each request to `/pings`.
const MONITOR: &str = r#"use IO::Socket::INET;
    my $listener = IO::Socket::INET->new(LocalAddr => "127.0.0.1:8000", Listen => 9, ReuseAddr => 1) or die;
    open my $log, ">>", "/pings" or die;
    while (my $client = $listener->accept) {
        syswrite $log, scalar <$client>;
        while (<$client>) { last if /^\r$/ }
        print $client "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";
    }"#;
/// Gives today's package, unpacked in `/earlier`, the conffile, the scripts and the units in `/packaging.tar`.
const INSTALL_EARLIER: &str = r"set -e; mkdir /packaging; tar -xf /packaging.tar -C /packaging; cd /earlier
    rm -r DEBIAN/pre* DEBIAN/post* DEBIAN/md5sums usr/lib/systemd/system/* usr/share/bramble
    install /packaging/pre* /packaging/post* DEBIAN; install -m 644 /packaging/bramble* usr/lib/systemd/system
    install -D -m 644 /packaging/default etc/default/bramble
    echo /etc/default/bramble >DEBIAN/conffiles; sed -i 's/^Version: .*/Version: 0.0.1/' DEBIAN/control
    cd /; dpkg-deb -Znone --build earlier earlier.deb; dpkg --install earlier.deb; rm -r earlier earlier.deb";
const SUDO: &str = r#"sudo() { "$@"; }"#;

pub fn start_monitor(board: &Machine) {
    fs::write(board.root().join("monitor.pl"), MONITOR).expect("written");
    board.sh("systemd-run --unit=monitor perl /monitor.pl");
    board.until("test -e /pings");
}

pub fn pings(board: &Machine) -> usize {
    let requests = board.sh("cat /pings");
    assert!(requests.lines().all(|line| line.trim() == "GET /secret-uuid?status=up HTTP/1.1"), "{requests}");
    requests.lines().count()
}

fn package_file() -> String {
    format!("/packages/bramble_*_{}.deb", processor())
}

fn board_with(site: &Site, release: Release) -> Option<Machine> {
    if !tools::debian()?.ends_with("debian-trixie") {
        tools::skip("the earlier server needs a newer C library", "unset BRAMBLE_DEBIAN");
        return None;
    }

    let board = site.board_without_package(1);
    board.sh(&format!("dpkg-deb --raw-extract {} /earlier && {PLUG_IN}", package_file()));
    copy(&release.server()?, &board, "earlier/usr/bin/bramble");
    copy(&release.bramblectl()?, &board, "earlier/usr/bin/bramblectl");

    let mut archive = Command::new(tools::git()?);
    archive.current_dir(tools::workspace()).args([
        "archive",
        &format!("{}:server/package", release.commit),
        "--output",
    ]);
    succeeds(archive.arg(board.root().join("packaging.tar")));
    board.sh(INSTALL_EARLIER);
    Some(board)
}

#[derive(Clone, Copy, PartialEq)]
enum Scheduler {
    Member,
    Timer,
}

struct Owner {
    board: Machine,
    scheduler: Scheduler,
    passphrase: &'static str,
}

impl Owner {
    /// Starts the server of a board, and returns its owner.
    fn of(board: Machine, scheduler: Scheduler) -> Option<Owner> {
        start_monitor(&board);

        if scheduler == Scheduler::Member {
            board.sh(
                "bramble init --service && echo 'ETCD_BACKUP_SCHEDULE=\"* * * * *\"' >>/etc/default/bramble",
            );
        } else {
            copy(&tools::etcd()?, &board, "usr/bin/etcd");
            copy(&tools::etcdutl()?, &board, "usr/bin/etcdutl");
            add_kubeadms_certificates(&board);
            board.sh("echo 127.0.0.1 localhost >/etc/hosts");
            start_etcd(&board, "/var/lib/etcd");
        }
        Some(Owner { board, scheduler, passphrase: "first" })
    }

    fn with_passphrase(&self, line: &str) -> String {
        format!("BRAMBLE_BACKUP_PASSPHRASE={} {line} 2>&1", self.passphrase)
    }

    fn set_up(&self, arguments: &str) -> String {
        self.board.sh(&self.with_passphrase(&format!("bramblectl backup setup {arguments}")))
    }

    /// A member's schedule runs by itself.
    fn let_an_hour_pass(&self) {
        if self.scheduler == Scheduler::Timer {
            self.board.sh("systemctl reset-failed; systemctl start bramble-etcd-backup || true");
        }
    }

    fn is_safe_after(&self, event: &str) {
        let before = pings(&self.board);
        self.board.sh(&format!("bramblectl put event {event}"));
        self.let_an_hour_pass();
        wait("a ping", || pings(&self.board) > before);

        let read = self.with_passphrase(&format!("BRAMBLE_BACKUP_SERVICE=off bramblectl cat {URL} event"));
        self.board.until(&format!("{read} | grep -x {event} || ! sleep 5"));
        let status = self.board.sh("bramblectl status");
        assert!(!status.contains("fault:") && status.contains(&format!("the newest in {URL}")), "{status}");
    }

    fn is_warned_of(&self, cause: &str) {
        self.let_an_hour_pass();
        self.board
            .until(&format!("bramblectl status | tee /dev/stderr | grep '^fault: .*{cause}' || ! sleep 3"));

        let before = pings(&self.board);
        self.let_an_hour_pass();
        if self.scheduler == Scheduler::Member {
            self.board.until(r#"bramblectl status -o json | grep '"failed":[2-9]' || ! sleep 3"#);
        }
        assert_eq!(pings(&self.board), before, "{cause}");
    }

    fn lose_data_and_restore(&self, kept: &str, newest: &str) {
        let board = &self.board;
        if self.scheduler == Scheduler::Member {
            board.sh("systemctl stop bramble && find /var/lib/bramble -mindepth 1 -delete && : >/etc/default/bramble");
            let restored = board.sh(&self.with_passphrase(printed(kept, "bramblectl snapshot restore")));
            board.sh(printed(&restored, "systemctl "));
        } else {
            board.sh("systemctl stop etcd && rm -r /var/lib/etcd");
            let exported = board.sh(&self.with_passphrase(printed(kept, "bramblectl export")));
            board.sh(&printed(&exported, "etcdutl snapshot restore").replace("DIR", "/var/lib/etcd"));
            start_etcd(board, "/var/lib/etcd");
        }
        assert_eq!(board.sh("bramblectl get event --print-value-only"), newest);
    }
}

fn live_through_the_months(scheduler: Scheduler, file: &str, typo: &str) {
    let Some(site) = Site::new() else { return };
    let Some(board) = board_with(&site, Release::LAST) else { return };
    let Some(mut owner) = Owner::of(board, scheduler) else { return };
    let install = format!("dpkg --install {} 2>&1", package_file());
    owner.board.sh("bramblectl put event setup");
    owner.set_up("/mnt/stick");

    // No upgrade restarts into a typo, and the setup shares none. Without a terminal, a question would fail dpkg.
    let settings = owner.board.sh(&format!("echo {typo}=daily >>{file} && cat {file}"));
    owner.board.sh(&format!("{install} && bramblectl put event typo"));
    assert!(refused(&owner.board, "bramblectl backup setup").contains(typo));
    assert!(owner.board.sh("! bramblectl doctor --time 0s").contains(typo));
    assert_eq!(owner.board.sh(&format!("bramblectl get event >/dev/null && cat {file}")), settings);

    owner.board.sh(&format!("sed -i '$d' {file}"));
    assert!(!owner.set_up(&format!("--ping '{PING}'")).contains("secret-uuid"));
    owner.is_safe_after("upgrade");

    owner.passphrase = "second";
    let kept = owner.set_up("");
    owner.board.sh(&format!("dpkg --remove bramble && {install}"));
    owner.is_safe_after("passphrase");

    owner.board.sh("umount --lazy /mnt/stick");
    owner.is_warned_of("mount");
    assert!(refused(&owner.board, "bramblectl backup decline").contains("backup off"));
    owner.board.sh(PLUG_IN);
    owner.is_safe_after("stick");

    let pinned = format!("{URL}/{}", owner.board.sh("ls /mnt/stick"));
    for (newest, next) in [("stick", "restore"), ("restore", "another")] {
        owner.lose_data_and_restore(&kept, newest);
        owner.is_safe_after(next);
    }
    let old = owner.board.sh(&format!("bramblectl cat {pinned} event 2>&1"));
    let names_newer = old.contains("newer data exists") && old.contains(&format!("use the URL {URL}\n"));
    assert_ne!(old.ends_with("\nanother"), names_newer, "{old}");

    owner.board.sh("! journalctl | grep secret-uuid");
    owner.board.sh("dpkg --purge bramble && grep -q second /var/backups/*.settings");
    assert_eq!(owner.board.sh("stat -c %a /var/backups/*.settings"), "600");
}

#[test]
fn a_member_lives_through_the_months() {
    live_through_the_months(Scheduler::Member, "/etc/default/bramble", "ETCD_BACKUP_SCHEDULE");
}

#[test]
fn the_timer_lives_through_the_months() {
    live_through_the_months(Scheduler::Timer, "/etc/default/bramble-etcd-backup", "ETCD_BACKUP_KEEP");
}

#[test]
fn an_upgrade_from_0_1_4_asks_nothing_and_keeps_the_backups_going() {
    let Some(site) = Site::new() else { return };
    let Some(board) = board_with(&site, Release::SEVENTH) else { return };
    start_monitor(&board);

    // That release had no `backup setup`, and another template.
    let settings = board.sh(&format!(
        "printf '%s\\n' 'ETCD_BACKUP_SCHEDULE=\"* * * * *\"' ETCD_BACKUP_TO={URL} ETCD_BACKUP_ENCRYPT_TO=passphrase \
         BRAMBLE_BACKUP_PASSPHRASE=first 'BRAMBLE_BACKUP_PING={PING}' >>/etc/default/bramble; cat /etc/default/bramble"
    ));
    board.sh("chmod 600 /etc/default/bramble && chown bramble /mnt/stick && bramble init --service");
    board.sh("bramblectl put event setup");
    board.until("bramblectl snapshot list | grep 'with the CAs'");

    // Without a terminal, a question would fail dpkg. Only the new server pings.
    board.sh(&format!("dpkg --install {}", package_file()));
    assert_eq!(board.sh("cat /etc/default/bramble"), settings);
    Owner { board, scheduler: Scheduler::Member, passphrase: "first" }.is_safe_after("upgrade");
}

#[test]
fn the_timer_reports_another_passphrase_a_failed_check_and_its_own_stop() {
    let Some(site) = Site::new() else { return };
    let Some(owner) = Owner::of(site.blank_board(1), Scheduler::Timer) else { return };
    let board = &owner.board;
    board.sh(&format!("{PLUG_IN} && bramblectl put event setup"));
    owner.set_up(&format!("/mnt/stick --ping '{PING}'"));

    let before = pings(board);
    board.sh(&format!("BRAMBLE_BACKUP_PASSPHRASE=other bramblectl snapshot save {URL}"));
    owner.let_an_hour_pass();
    board.sh("bramblectl status | grep '^fault: .*another passphrase'");
    assert_eq!(pings(board), before);
    owner.is_safe_after("passphrase");

    board.sh("printf 'ETCD_BACKUP_CHECK_EVERY=1ms\nBRAMBLE_BACKUP_IDENTITY=/lost\n' >>/etc/default/bramble-etcd-backup");
    owner.is_warned_of("did not pass its check");
    board.sh("sed -i '/CHECK_EVERY/d; /IDENTITY/d' /etc/default/bramble-etcd-backup");
    owner.is_safe_after("check");

    let status = board.sh("systemctl stop bramble-etcd-backup.timer && bramblectl status");
    board.sh(printed(&status, "systemctl enable"));
    board.sh("systemctl stop monitor && systemctl reset-failed && systemctl start bramble-etcd-backup");
    board.sh("! bramblectl status | grep ^fault");
    board.until("journalctl | grep 'the ping to 127.0.0.1 failed'");
}

#[test]
fn the_timer_repeats_a_run_until_its_ping_has_arrived() {
    const RETRY: &str = "bramble-etcd-backup-retry.timer";
    let Some(site) = Site::new() else { return };
    let Some(owner) = Owner::of(site.blank_board(1), Scheduler::Timer) else { return };
    let board = &owner.board;
    let override_timer = |timer: &str, lines: &str| {
        let dir = format!("/etc/systemd/system/{timer}.d");
        board.sh(&format!(
            "mkdir {dir} && printf '[Timer]\n{lines}\n' >{dir}/test.conf && systemctl daemon-reload"
        ));
    };
    let is_retried = |before: usize| {
        wait("a ping", || pings(board) > before);
        board.until(&format!("! systemctl is-active {RETRY}"));
        board.sh("! bramblectl status | grep -E '^fault|ping'");
    };

    override_timer("bramble-etcd-backup.timer", "OnCalendar=\nOnCalendar=yearly");
    board.sh(&format!("{PLUG_IN} && bramblectl put event setup"));
    owner.set_up(&format!("/mnt/stick --ping '{PING}'"));
    board.until(&format!("! systemctl is-active {RETRY}"));

    // The run fails, and the board is switched off before the first retry.
    board.sh("umount --lazy /mnt/stick");
    owner.is_warned_of("mount");
    board.sh(&format!("systemctl is-active {RETRY} && systemctl stop bramble-etcd-backup.timer"));
    board.until(&format!("! systemctl is-active {RETRY}"));

    override_timer(RETRY, "AccuracySec=1s\nOnActiveSec=1s\nOnUnitInactiveSec=10s");
    let before = pings(board);
    board.sh(&format!("{PLUG_IN} && systemctl start bramble-etcd-backup.timer"));
    is_retried(before);

    // The backup succeeds while the monitor is down.
    let before = pings(board);
    board.sh("systemctl stop monitor && systemctl start bramble-etcd-backup");
    board.sh("bramblectl status | grep 'the ping to 127.0.0.1 failed'");
    start_monitor(board);
    is_retried(before);
}

#[test]
fn a_member_that_does_not_start_gets_its_former_settings_back() {
    let Some(site) = Site::new() else { return };
    let (board, _) = site.first_board();
    start_monitor(&board);

    // The server's check does not look at ports.
    board.sh("echo ETCD_LISTEN_METRICS_URLS=http://127.0.0.1:8000 >>/etc/default/bramble");
    let refusal = refused(&board, "bramblectl connect k3s");
    assert!(refusal.contains("(ETCD_LISTEN_METRICS_URLS). The member serves again"), "{refusal}");
    board.sh("bramblectl put door shut");
}

#[test]
fn boards_with_different_passphrases_report_a_fault_and_do_not_ping() {
    const FAULT: &str = "bramblectl status | grep '^fault: .*same passphrase.*pi1 versus pi2'";
    let Some(site) = Site::new() else { return };
    let (first, initialized) = site.first_board();
    let second = site.blank_board(2);
    second.sh(printed(&initialized, "bramble join"));

    let set_up = |board: &Machine, passphrase: &str| {
        board.sh(&format!("BRAMBLE_BACKUP_PASSPHRASE={passphrase} bramblectl backup setup /mnt/stick"))
    };
    for board in [&first, &second] {
        board.sh(PLUG_IN);
        start_monitor(board);
    }
    set_up(&first, "first");
    copy(&first.root().join("stick"), &second, "stick");
    second.sh("echo BRAMBLE_BACKUP_PASSPHRASE=second >>/etc/default/bramble && systemctl restart bramble");
    for board in [&first, &second] {
        board.until(FAULT);
        board.sh(&format!(
            "echo 'BRAMBLE_BACKUP_PING={PING}' >>/etc/default/bramble && systemctl restart bramble"
        ));
    }
    let has_withheld = |board: &Machine| board.sh("sleep 1; journalctl -u bramble").contains("is withheld");
    wait("the leader's run", || has_withheld(&first) || has_withheld(&second));
    assert_eq!(pings(&first) + pings(&second), 0);

    set_up(&second, "first");
    first.until(&format!("! {FAULT}"));
}

#[test]
fn the_printed_commands_give_the_service_a_desktops_stick_also_on_a_new_card() {
    let Some(site) = Site::new() else { return };
    let (board, _) = site.first_board();
    let run = |line: &str| board.sh(&format!("{SUDO}; export BRAMBLE_BACKUP_PASSPHRASE=plum; {line} 2>&1"));

    run("mkdir -m 750 /media/pi && mkdir '/media/pi/MY STICK' && mount -t tmpfs stick '/media/pi/MY STICK'");
    let refusal = run("! bramblectl backup setup '/media/pi/MY STICK/bramble'");
    run(printed(&refusal, "sudo umount"));
    let kept = run(printed(&refusal, "sudo bramblectl backup setup"));
    assert!(!kept.contains("fstab"), "{kept}");

    // The former card's service had another user ID.
    run("systemctl stop bramble; find /var/lib/bramble -mindepth 1 -delete; : >/etc/default/bramble");
    run("chown -R 1234 /mnt/*/bramble");
    let restored = run(printed(&kept, "bramblectl snapshot restore"));
    run(printed(&restored, "sudo chown"));
    run(printed(&restored, "systemctl "));
    board.until(HAS_BACKUPS);

    // Rights are not the cause on a full stick.
    run("mount -t tmpfs -o size=4k full /mnt/stick && echo photo >/mnt/stick/photo");
    let refusal = run("! bramblectl backup setup /mnt/stick");
    assert!(refusal.contains("no space left") && !refusal.contains("sudo"), "{refusal}");
}
