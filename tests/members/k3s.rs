//! k3s on the service, from its first datastore through the events of its life. The scripts in `k3s/` stand in for k3s, its
//! installer and systemd; `tests/packages` has the real systemd.
use std::fs;
use std::path::Path;

use bramble_tests::cluster::Cluster;
use bramble_tests::daemon::Daemon;
use bramble_tests::wait::retry;
use bramble_tests::{k3s_tokens, tools};

use crate::service_settings::{BACKUPS, RESTORE, install_service};

pub const INSTALL: &str =
    "curl -sfL https://get.k3s.io | sh -s - server --disable traefik --secrets-encryption";
pub const UNINSTALL: &str = "k3s-uninstall.sh";
pub const CONNECT: &str = "bramblectl connect k3s";
pub const TOKEN: &str = "/var/lib/rancher/k3s/server/token";
pub const DATABASE: &str = "/var/lib/rancher/k3s/server/db/state.db";
pub const NEW_CLUSTER: &str = "/var/lib/new-cluster.db";
const DROP_INS: &str = "cat /etc/rancher/k3s/config.yaml.d/* /etc/systemd/system/k3s.service.d/*";
pub const DOCTOR: &str = "bramblectl doctor --data-dir /var/lib/bramble --time 0s || true";

pub struct Boards {
    machines: Cluster,
    count: usize,
}

impl Boards {
    /// The first board has encrypted backups.
    pub fn new(count: usize) -> Option<Boards> {
        tools::openssl()?;
        let mut machines = Cluster::machines(count)?;
        machines.environment = vec!["PATH=/var/lib/bin:/usr/bin:/bin".into()];

        for at in 0..count {
            install_service(&mut machines, at, if at == 0 { BACKUPS } else { "" });
            fs::create_dir(machines.home(at).join("run")).expect("a directory");
            for name in ["curl", "k3s", "k3s-bootstrap", "k3s-uninstall.sh", "sudo", "systemctl"] {
                let script = tools::workspace().join("tests/members/k3s").join(name);
                fs::copy(script, machines.home(at).join("lib/bin").join(name)).expect("copied");
            }
        }
        Some(Boards { machines, count })
    }

    /// Like [`Boards::new`], with k3s on the first. Its SQLite has the Secret `plum`; that of a later installation has `sloe`.
    pub fn with_sqlite(count: usize) -> Option<Boards> {
        let mut boards = Boards::new(count)?;
        boards.machines.found("--data-dir=seed");
        boards.sh(
            0,
            "mkdir -p /var/lib/rancher/k3s/server/db; bramblectl put $(k3s key first) $(k3s value first)",
        );

        for (secret, file) in [("plum", DATABASE), ("sloe", NEW_CLUSTER)] {
            boards.sh(0, &format!("bramblectl put /registry/secrets/a {secret}"));
            boards.sh(0, &format!("bramblectl snapshot save {secret}.image"));
            boards.sh(0, &format!("bramblectl export {secret}.image --to {file} --format kine"));
        }
        boards.machines.kill(0);

        boards.sh(0, &format!("rm -r seed; export K3S_TOKEN=first; {INSTALL}"));
        Some(boards)
    }

    pub fn attempt(&self, at: usize, script: &str) -> Result<String, String> {
        fs::write(self.machines.home(at).join("script"), script).expect("written");
        self.machines.run(at, "bash".as_ref(), "-e script")
    }

    #[track_caller]
    pub fn sh(&self, at: usize, script: &str) -> String {
        self.attempt(at, script).unwrap_or_else(|printed| panic!("`{script}` failed: {printed}"))
    }

    /// Starts a program in the background.
    pub fn spawn(&self, at: usize, program: &Path, words: &str) -> Daemon {
        Daemon::spawn(
            &mut self.machines.command(at, program, words),
            &self.machines.home(at).join("daemon.log"),
        )
    }

    #[track_caller]
    pub fn refuses(&self, at: usize, script: &str, why: &str) -> String {
        let printed = self.attempt(at, script).expect_err("it is refused");
        assert!(printed.contains(why), "{printed}");
        printed
    }

    /// Checks that k3s has its data, and that an ordinary account does not get it.
    #[track_caller]
    pub fn serves_only_k3s(&self, at: usize) {
        assert!(self.sh(at, "systemctl is-active k3s && k3s ctl get /registry/secrets/a").contains("plum"));

        for endpoint in
            ["http://127.0.0.1:2379", "https://127.0.0.1:2379", "unix:///run/bramble/bramble.sock"]
        {
            let stranger =
                "setpriv --reuid=1235 --regid=1235 --clear-groups bramblectl --insecure-skip-tls-verify";
            let read =
                format!("{stranger} --command-timeout=1s --endpoints={endpoint} get /registry/secrets/a");
            assert!(self.attempt(at, &read).is_err(), "{endpoint}");
        }
    }

    /// Saves, waits for this many tokens at the URL, and returns the backup's revision.
    pub fn back_up(&self, tokens: usize) -> String {
        self.sh(0, "bramblectl snapshot save file:///var/lib/backups");
        retry("the tokens", || self.attempt(0, &k3s_tokens::are_saved("/var/lib/backups", tokens)));
        self.sh(0, r#"bramblectl get a -w json | sed 's/.*"revision":\([0-9]*\).*/\1/'"#).trim().to_owned()
    }

    /// Gives the first board a blank card with the package.
    pub fn blank_card(&self) {
        self.sh(0, &format!("systemctl stop bramble; {UNINSTALL}; : >/etc/default/bramble"));
        self.sh(
            0,
            "rm -rf /var/lib/bramble /etc/bramble /etc/rancher /etc/systemd/system/*.d /etc/systemd/system/*.enabled",
        );
    }

    pub fn restore(&self, choice: &str) {
        self.sh(0, &format!("BRAMBLE_BACKUP_PASSPHRASE=plum bramblectl {RESTORE} {choice}"));
    }

    /// Follows the manual on a blank card for the first board, and returns k3s's new unit.
    fn new_card(&self, choice: &str) -> String {
        self.blank_card();
        self.restore(choice);
        self.sh(0, "systemctl enable --now bramble");
        self.sh(0, printed(&self.sh(0, CONNECT), "curl "));
        self.sh(0, "cat /etc/systemd/system/k3s.service")
    }
}

impl Drop for Boards {
    fn drop(&mut self) {
        for at in 0..self.count {
            let _ = self.attempt(at, "systemctl stop bramble");
        }
    }
}

#[track_caller]
pub fn printed<'a>(output: &'a str, start: &str) -> &'a str {
    let at = output.find(start).unwrap_or_else(|| panic!("no `{start}` in {output}"));
    output[at..].split(['`', '\n']).next().unwrap_or_default()
}

#[test]
fn a_migrated_board_keeps_its_socket_through_a_reinstallation_and_a_new_card() {
    let Some(boards) = Boards::with_sqlite(1) else { return };
    boards.sh(0, "bramblectl migrate k3s");
    boards.serves_only_k3s(0);
    assert!(boards.sh(0, CONNECT).contains("nothing to do"));
    let drop_ins = boards.sh(0, DROP_INS);

    boards.sh(0, UNINSTALL);
    boards.sh(0, printed(&boards.sh(0, CONNECT), "curl "));
    boards.serves_only_k3s(0);

    boards.back_up(1);
    let unit = boards.new_card("");
    boards.serves_only_k3s(0);
    assert!(unit.contains("server --disable=traefik --secrets-encryption=true"), "{unit}");
    assert_eq!(boards.sh(0, DROP_INS), drop_ins);

    boards.sh(0, &format!("bramble init --service; {CONNECT}; systemctl restart k3s"));
    boards.back_up(1);
    retry("the CAs", || boards.attempt(0, "bramblectl snapshot list | grep 'with the CAs'"));
    boards.new_card("");
    boards.serves_only_k3s(0);
}

/// Such a backup lists the member with a peer URL that has no TLS.
#[test]
fn a_backup_from_before_init_starts_with_tls_on_a_new_card() {
    let save = "bramblectl snapshot save file:///var/lib/backups";
    for is_init_on_old_card in [true, false] {
        let Some(boards) = Boards::new(1) else { return };
        boards.sh(0, &format!("systemctl enable --now bramble; bramblectl put lamp before; {save}"));
        if is_init_on_old_card {
            boards.sh(0, "systemctl stop bramble; bramble init --service");
            boards.sh(0, &format!("bramblectl put lamp after; {save}"));
            retry("the CAs", || boards.attempt(0, "bramblectl snapshot list | grep 'with the CAs'"));
        }

        boards.sh(0, "systemctl stop bramble; : >/etc/default/bramble; rm -r /var/lib/bramble");
        boards.restore("--revision 2");
        let start = if is_init_on_old_card { "systemctl start bramble" } else { "bramble init --service" };
        boards.sh(0, start);

        assert!(boards.sh(0, "bramblectl get lamp").contains("before"), "{start}");
        retry("a peer URL with TLS", || boards.attempt(0, "bramblectl member list | grep 'https://.*:2380'"));
    }
}

#[test]
fn a_migrated_board_grows_to_three_with_printed_commands() {
    let Some(boards) = Boards::with_sqlite(3) else { return };
    let migrated = boards.sh(0, "bramblectl migrate k3s");
    let founded = boards.sh(0, printed(&migrated, "bramble init"));
    boards.serves_only_k3s(0);

    for at in 1..3 {
        boards.sh(at, printed(&founded, "bramble join"));
    }
    boards.refuses(0, "bramblectl migrate k3s --back", "one of 3 members");

    let connected = boards.sh(0, printed(&founded, "bramblectl connect"));
    boards.sh(0, printed(&connected, "systemctl restart"));
    let drop_ins = boards.sh(0, DROP_INS);
    assert!(!drop_ins.contains("leader-elect") && !drop_ins.contains("CATTLE"), "{drop_ins}");

    let install = printed(&connected, "curl ")
        .replace("=TOKEN", &format!("={}", boards.sh(0, &format!("cat {TOKEN}")).trim()));
    assert!(
        install.contains("INSTALL_K3S_VERSION=v1.35.3+k3s1") && install.contains("--disable=traefik"),
        "{install}"
    );
    for at in 1..3 {
        let notes = boards.sh(at, CONNECT);
        assert!(notes.contains("this board lacks its token") && !notes.contains("node password"), "{notes}");
        boards.sh(at, &install);
    }

    // A board without a record of k3s may only share its name with a node that runs.
    let notes =
        boards.sh(2, &format!("{UNINSTALL}; rm /var/lib/bramble/fixtures/k3s-installation.json; {CONNECT}"));
    assert!(notes.contains("delete secret b2.node-password.k3s"), "{notes}");
    boards.sh(2, &format!("bramblectl get /registry/secrets/kube-system/b2. --prefix | grep .; {install}"));

    boards.sh(0, "systemctl stop bramble");
    for at in 1..3 {
        retry("a quorum", || boards.attempt(at, "k3s ctl put lamp on"));
        boards.serves_only_k3s(at);
    }
}

#[test]
fn a_migration_never_takes_a_board_out_of_its_cluster() {
    let Some(boards) = Boards::with_sqlite(2) else { return };
    let founded = boards.sh(0, "bramble init --service");
    let authority = boards.sh(0, "cat /var/lib/bramble/fixtures/pki/ca.crt");
    boards.sh(1, printed(&founded, "bramble join"));
    boards.refuses(0, "bramblectl migrate k3s", "one of 2 members");

    boards.sh(1, "bramblectl put lamp on");
    boards.sh(0, "bramblectl member remove $(bramblectl member list | grep b1 | cut -d , -f 1)");
    boards.refuses(0, "bramblectl migrate k3s", "has keys");

    boards.sh(0, "bramblectl del lamp && bramblectl migrate k3s");
    boards.serves_only_k3s(0);
    assert_eq!(boards.sh(0, "cat /var/lib/bramble/fixtures/pki/ca.crt"), authority);

    boards.sh(1, "systemctl stop bramble && bramblectl set-aside --data-dir /var/lib/bramble");
    boards.sh(1, printed(&boards.sh(0, "bramblectl member invite"), "bramble join"));
    assert!(boards.sh(1, "bramblectl get /registry/secrets/a").contains("plum"));
}

#[test]
fn with_authentication_connect_prints_the_user_that_k3s_needs() {
    let Some(boards) = Boards::new(1) else { return };
    boards.sh(0, "bramble init --service");
    for words in ["user add root --no-password", "user grant-role root root", "auth enable"] {
        boards.sh(0, &format!("bramblectl {words}"));
    }

    let connected = boards.sh(0, &format!("{CONNECT} 2>&1"));
    boards.sh(0, printed(&connected, "bramblectl user add"));
    boards.sh(0, printed(&connected, "bramblectl user grant-role"));
    boards.sh(0, &format!("{INSTALL}; k3s ctl put /registry/secrets/a plum"));
    boards.serves_only_k3s(0);
}

#[test]
fn the_data_chooses_the_token() {
    let Some(boards) = Boards::new(1) else { return };
    boards.sh(
        0,
        &format!("bramble init --service; {CONNECT}; {INSTALL}; k3s ctl put /registry/secrets/a plum"),
    );
    let before_rotation = format!("--revision {}", boards.back_up(1));

    // The backups cannot have a token that k3s has not started with.
    boards.sh(0, "k3s rotate second && bramblectl snapshot save file:///var/lib/backups");
    boards.refuses(0, "bramblectl backup check", "lacks the token");
    boards.sh(0, "systemctl restart k3s");
    boards.back_up(2);
    boards.sh(0, "bramblectl backup check");

    boards.sh(0, &format!("{UNINSTALL}; {INSTALL}"));
    boards.refuses(0, CONNECT, "there are two datastores");
    let foreign = boards.sh(0, &format!("rm -r /var/lib/rancher/k3s/server/db; cat {TOKEN}"));
    boards.sh(0, printed(&boards.sh(0, CONNECT), "systemctl restart"));
    boards.sh(0, &format!("grep second {TOKEN}"));
    assert_eq!(
        boards.sh(0, "cd /var/lib/rancher/k3s/server/aside-1; test -e cred/passwd; cat token"),
        foreign
    );

    let rollback = format!("bramblectl {RESTORE} {before_rotation} --data-dir /var/lib/bramble");
    let restored = boards.sh(0, &format!("systemctl stop bramble; {rollback}; systemctl start bramble"));
    boards.refuses(0, "systemctl restart k3s", "another token");
    assert!(boards.sh(0, DOCTOR).contains("does not open the member's data"));

    boards.sh(0, "echo 'token: second' >/etc/rancher/k3s/config.yaml");
    boards.refuses(0, CONNECT, "the token in k3s's settings");
    boards.sh(0, "rm /etc/rancher/k3s/config.yaml");
    boards.sh(0, printed(&boards.sh(0, printed(&restored, "bramblectl connect")), "systemctl start"));
    boards.serves_only_k3s(0);

    boards.new_card(&before_rotation);
    boards.serves_only_k3s(0);
}

/// The token stays the same, and only the value of the bootstrap key changes.
#[test]
fn k3s_starts_after_a_rollback_across_a_rotation_of_its_keys_or_cas() {
    const FAULT: &str = "fault: k3s on this machine cannot start again";
    const CREDENTIALS: &str = "cd /var/lib/rancher/k3s/server; cat cred/* tls/*";
    let Some(boards) = Boards::new(1) else { return };
    let status = || boards.sh(0, "bramblectl status || true");
    boards.sh(0, &format!("bramble init --service; {CONNECT}; {INSTALL}"));
    boards.sh(0, "k3s ctl put /registry/secrets/a plum; bramblectl snapshot save good.image");
    let before = boards.sh(0, CREDENTIALS);

    let roll_back = "systemctl stop k3s; systemctl stop bramble
        bramblectl snapshot restore good.image --data-dir /var/lib/bramble --yes
        systemctl start bramble";
    let rotations = [("rotate-keys", "cred/encryption-config.json"), ("rotate-ca", "tls/server-ca.crt")];

    for (number, (rotation, file)) in (1..).zip(rotations) {
        // A rotation alone is no fault, also while the files are older than the data.
        boards.sh(0, &format!("k3s {rotation} rotated"));
        assert!(!status().contains(FAULT) && boards.sh(0, CONNECT).contains("nothing to do"), "{rotation}");
        boards.sh(0, "systemctl restart k3s");

        let restored = boards.sh(0, roll_back);
        boards.refuses(0, "systemctl start k3s", "newer than datastore");
        for report in [status(), boards.sh(0, DOCTOR)] {
            assert!(report.contains("cannot start again") && report.contains(file), "{report}");
        }

        // systemd keeps restarting a k3s that exits.
        let refusal = boards.refuses(0, &format!("touch /run/k3s.runs; {CONNECT}"), "Nothing was changed");
        assert!(status().contains(FAULT));
        boards.sh(0, printed(&refusal, "sudo systemctl stop"));

        let connected = boards.sh(0, printed(&restored, "sudo bramblectl connect"));
        boards.sh(0, printed(&connected, "sudo systemctl start"));
        boards.sh(0, "k3s ctl get /registry/secrets/a | grep plum");
        assert_eq!(boards.sh(0, CREDENTIALS), before);
        boards.sh(0, &format!("grep rotated /var/lib/rancher/k3s/server/aside-{number}/{file}"));
        assert!(!status().contains(FAULT));
    }

    // A rollback across no rotation leaves the files where they are.
    let connected = boards.sh(0, printed(&boards.sh(0, roll_back), "sudo bramblectl connect"));
    assert!(connected.contains("nothing to do"), "{connected}");
}

#[test]
fn drop_ins_that_start_a_stopped_member_are_reported_and_repaired() {
    let Some(boards) = Boards::new(1) else { return };
    boards.sh(0, "bramble init --service");

    for (distribution, unit) in [("k3s", "k3s"), ("microk8s", "snap.microk8s.daemon-kubelite")] {
        let drop_in = format!("/etc/systemd/system/{unit}.service.d/bramble.conf");
        let released = r"[Unit]\nWants=bramble.service\nAfter=bramble.service\n";
        boards.sh(
            0,
            &format!(
                "printf '{released}' | install -D /dev/stdin {drop_in}; rm /etc/systemd/system/*.enabled"
            ),
        );

        assert!(boards.sh(0, DOCTOR).contains(&format!("each restart of {distribution}")));
        boards.sh(
            0,
            &format!(
                "bramblectl connect {distribution}; systemctl is-enabled bramble; grep After= {drop_in}"
            ),
        );
        assert!(!boards.sh(0, DOCTOR).contains("each restart"));
    }
}

#[test]
fn a_store_is_not_replaced_beneath_running_controllers() {
    let Some(boards) = Boards::with_sqlite(1) else { return };
    boards.sh(0, "bramblectl migrate k3s; k3s ctl put /registry/namespaces/kube-system '{}'");
    boards.sh(0, "bramblectl snapshot save good.image; k3s ctl put /registry/secrets/a bad");

    // The stand-in for k3s leaves no process.
    let lives =
        "for _ in $(seq 1200); do [ -e /run/k3s.runs ] && sleep 0.1 || break; done; touch /run/k3s.ended";
    boards.sh(
        0,
        &format!("(exec -a 'k3s server' bash -c '{lives}; exit') >/dev/null 2>&1 &\nsystemctl stop bramble"),
    );
    let restore = "bramblectl snapshot restore good.image --data-dir /var/lib/bramble";
    let refusal = boards.refuses(0, restore, "the controllers of k3s are running");
    boards.sh(0, "bramblectl snapshot restore good.image --data-dir /var/lib/copy");

    boards.sh(0, printed(&refusal, "sudo systemctl stop"));
    boards.sh(0, "until [ -e /run/k3s.ended ]; do sleep 0.1; done");
    let restored = retry("the restore", || boards.attempt(0, restore));
    assert!(restored.contains("Stop Kubernetes' controllers on every board"), "{restored}");
    boards.sh(0, &format!("systemctl start bramble; {}", printed(&refusal, "sudo systemctl start")));
    boards.serves_only_k3s(0);
}
