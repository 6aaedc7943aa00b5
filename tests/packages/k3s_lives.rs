//! k3s begins in each of three ways, and then goes through the events of its life under the real systemd. The owner runs
//! only the manual's and the printed commands. k3s is the stand-in `node/k3s`, here without an API server.
use std::path::PathBuf;

use bramble_tests::k3s_tokens;
use tempfile::TempDir;

use crate::machine::Machine;
use crate::pages::files;
use crate::prepared;
use crate::recovery::printed;
use crate::three_boards::{ApiServer, BACKUPS, SHELL, TOKEN, URL, board, follow};

const INSTALL: &str = "curl -sfL https://get.k3s.io | K3S_TOKEN=first sh -s - server --disable traefik";
const CONNECT: &str = "sudo bramblectl connect k3s";
const SECRET: &str = "/registry/secrets/default/pantry";
const STRANGER: &str = "setpriv --reuid=1235 --regid=1235 --clear-groups";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Beginning {
    New,
    Sqlite,
    EmbeddedEtcd,
}

struct Site {
    first: Machine,
    switch: Machine,
    debian: PathBuf,
    files: TempDir,
    /// What `migrate` has printed.
    migration: Option<String>,
}

fn run(board: &Machine, commands: &str) -> String {
    board.sh(&format!("{SHELL}\n{commands}"))
}

/// Checks that k3s runs on its data, and that an ordinary account does not get it.
fn serves_only_k3s(board: &Machine) {
    board.until(&format!("systemctl is-active k3s && k3s get-key {SECRET} | grep quince"));

    for endpoint in ["http://127.0.0.1:2379", "https://127.0.0.1:2379", "unix:///run/bramble/bramble.sock"] {
        let flags = format!("--insecure-skip-tls-verify --command-timeout=1s --endpoints={endpoint}");
        board.sh(&format!("! {STRANGER} bramblectl {flags} get {SECRET}"));
    }
    board
        .sh(&format!("! {STRANGER} grep -rsq -e quince -e 'PRIVATE KEY' /var/lib /var/backups /etc/bramble"));
}

impl Site {
    fn begin(beginning: Beginning) -> Option<Site> {
        let (debian, packages) = prepared()?;
        let files = files(packages)?;
        let switch = Machine::boot(&debian, files.path());
        switch.become_switch("10.0.0.9/24");
        let first = board(&debian, files.path(), &switch, 1, ApiServer::Absent);
        first.sh(BACKUPS);

        match beginning {
            Beginning::New => {
                follow(&first, "Start Bramble", 1);
                follow(&first, "Point k3s to Bramble", 0);
            }
            Beginning::Sqlite => {}
            Beginning::EmbeddedEtcd => {
                first.sh("echo 'cluster-init: true' | install -D /dev/stdin /etc/rancher/k3s/config.yaml");
            }
        }
        run(&first, INSTALL);
        first.until(&format!("test -s /run/store && k3s create-key {SECRET} quince"));

        let migration = (beginning != Beginning::New).then(|| run(&first, "sudo bramblectl migrate k3s"));
        serves_only_k3s(&first);
        Some(Site { first, switch, debian, files, migration })
    }

    fn blank_board(&self, number: usize) -> Machine {
        board(&self.debian, self.files.path(), &self.switch, number, ApiServer::Absent)
    }

    /// Saves, waits for this many tokens at the URL, and returns the backup's revision.
    fn back_up(&self, tokens: usize) -> String {
        self.first.until(&format!("bramblectl snapshot save {URL}"));
        self.first.until(&k3s_tokens::are_saved("/var/backups/bramble", tokens));
        self.first.sh(r#"bramblectl get a -w json | sed 's/.*"revision":\([0-9]*\).*/\1/'"#)
    }

    fn reinstall(&self) {
        self.first.sh("k3s-uninstall.sh");
        run(&self.first, printed(&run(&self.first, CONNECT), "curl "));
        serves_only_k3s(&self.first);
    }

    fn roll_back_across_a_rotation(&self) {
        let before_rotation = self.back_up(1);
        self.first.sh("k3s token rotate --new-token second && systemctl restart k3s");
        self.back_up(2);

        // k3s exits without its datastore, and none of its starts brings the member back.
        self.first.sh("systemctl stop bramble");
        self.first.until("[ $(systemctl show --value --property=NRestarts k3s) -ge 2 ]");
        self.first.sh("! systemctl is-active bramble");

        let restore =
            format!("snapshot restore {URL} --revision {before_rotation} --data-dir /var/lib/bramble");
        let restored =
            run(&self.first, &format!("sudo bramblectl {restore} 2>&1; sudo systemctl start bramble"));
        self.first.until("journalctl --unit=k3s | grep 'different token'");

        // systemd keeps starting k3s.
        run(&self.first, printed(&restored, "bramblectl connect"));
        serves_only_k3s(&self.first);
        self.first.sh(&format!("grep first {TOKEN}"));
    }

    fn replace_card(self) -> Site {
        self.first.until("bramblectl backup check");
        let backups = self.first.sh("tar -C / -cz var/backups/bramble | base64");
        let Site { first, switch, debian, files, migration } = self;
        drop(first);

        let first = board(&debian, files.path(), &switch, 1, ApiServer::Absent);
        first.sh(&format!("echo '{backups}' | base64 -d | tar -C / -xz"));
        run(&first, printed(&follow(&first, "A new card", 0), "curl "));
        serves_only_k3s(&first);
        first.sh("grep -e --disable=traefik /etc/systemd/system/k3s.service");
        Site { first, switch, debian, files, migration }
    }

    fn grow_to_three(&self) {
        if let Some(migration) = &self.migration {
            run(&self.first, printed(migration, "bramble init"));
        }
        let others = [2, 3].map(|number| self.blank_board(number));
        for other in &others {
            let invited = run(&self.first, "sudo bramblectl member invite");
            run(other, printed(&invited, "bramble join"));
        }

        let connected = run(&self.first, CONNECT);
        run(&self.first, printed(&connected, "systemctl restart"));
        let token = self.first.sh(&format!("cat {TOKEN}"));
        let install = printed(&connected, "curl ").replace("=TOKEN", &format!("={token}"));
        for other in &others {
            run(other, &format!("{CONNECT}\n{install}"));
        }

        self.first.sh("! grep -r -e leader-elect -e CATTLE /etc/rancher /etc/systemd/system/k3s.service.d");
        self.first.until("bramblectl status | grep 'tolerates 1'");
        self.first.sh("systemctl stop bramble");
        others.iter().chain([&self.first]).for_each(serves_only_k3s);
    }
}

fn live(beginning: Beginning) {
    let Some(site) = Site::begin(beginning) else { return };
    site.reinstall();
    site.roll_back_across_a_rotation();
    site.replace_card().grow_to_three();
}

#[test]
fn a_new_cluster_keeps_its_data_through_each_event() {
    live(Beginning::New);
}

#[test]
fn a_cluster_from_sqlite_keeps_its_data_through_each_event() {
    live(Beginning::Sqlite);
}

#[test]
fn a_cluster_from_embedded_etcd_keeps_its_data_through_each_event() {
    live(Beginning::EmbeddedEtcd);
}
