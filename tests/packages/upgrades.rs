//! A board that was set up with the last release's package and manual gets this package, and no other step.
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use bramble_tests::tools::{self, Release};

use crate::backup_setup::HAS_BACKUPS;
use crate::machine::Machine;
use crate::recovery::printed;
use crate::{pack_release, package, prepared, processor};

const INSTALL_EARLIER: &str = "dpkg --install /packages/bramble.deb";
const INSTALL_THIS: &str = "dpkg --install /packages/this.deb 2>&1";

/// Boots a board without a package. It also has the stand-in for k3s.
fn boot() -> Option<Machine> {
    static FILES: OnceLock<Option<PathBuf>> = OnceLock::new();
    let (debian, packages) = prepared()?;
    let files = FILES.get_or_init(|| gather_files(packages)).as_ref()?;

    let board = Machine::boot(&debian, files);
    board.add_address("10.9.0.1/24");
    Some(board)
}

fn gather_files(packages: &Path) -> Option<PathBuf> {
    let folder = tools::profile_folder().join("packages-upgrade");
    let _ = fs::remove_dir_all(&folder);
    let earlier = tempfile::tempdir().expect("a folder");
    pack_release(Release::LAST, earlier.path())?;

    let deb = |dir: &Path| dir.join(package(dir, &format!("_{}.deb", processor())).expect("a package"));
    fs::create_dir(&folder).expect("a folder");
    for (from, name) in
        [(deb(earlier.path()), "bramble.deb"), (deb(packages), "this.deb"), (tools::kine()?, "kine")]
    {
        fs::copy(from, folder.join(name)).expect("a copy");
    }
    for script in fs::read_dir(tools::workspace().join("tests/packages/node")).expect("the scripts").flatten()
    {
        fs::copy(script.path(), folder.join(script.file_name())).expect("a copy");
    }
    Some(folder)
}

/// Returns whether the service runs the program that is installed.
fn runs_installed_server(board: &Machine) -> bool {
    let compare = "cmp -s /usr/bin/bramble /proc/$(systemctl show --property=MainPID --value bramble)/exe";
    board.run(&["/bin/sh", "-c", compare]).status.success()
}

/// Installs a package while a client writes.
fn install(board: &Machine, command: &str) {
    let output = board.sh(command);
    assert!(runs_installed_server(board) && !output.contains("bramble: "), "{output}");
    board.sh("/packages/load progress");
}

#[test]
fn a_board_from_init_keeps_its_clients_and_backups_there_and_back() {
    let Some(board) = boot() else { return };
    board.sh(INSTALL_EARLIER);
    board.sh("bramble init --service --initial-advertise-peer-urls=https://10.9.0.1:2380");
    let issued = board.sh("bramblectl cert issue app --dir /app");
    let client = format!("bramblectl {}", printed(&issued, "--endpoints="));
    let passphrase = "BRAMBLE_BACKUP_PASSPHRASE=plum";
    board.sh(&format!("{passphrase} bramblectl backup setup /var/backups/bramble/sent"));
    board.until(HAS_BACKUPS);
    let settings = board.sh("cat /etc/default/bramble");
    board.sh(&format!("/packages/load start {client} put && /packages/load progress"));

    for (command, value) in [(INSTALL_THIS, "upgraded"), (INSTALL_EARLIER, "back")] {
        board.sh(&format!("{client} put before {value}"));
        install(&board, command);
        assert_eq!(board.sh(&format!("{client} get before --print-value-only")), value);
        assert_eq!(board.sh("cat /etc/default/bramble"), settings);

        board.sh(&format!("{client} put after {value}"));
        board.until(&format!(
            "{passphrase} bramblectl cat file:///var/backups/bramble/sent after | grep {value}"
        ));
        board.until(HAS_BACKUPS);
    }
    board.sh(&format!("/packages/load verify {client} get"));
}

#[test]
fn k3s_keeps_its_datastore_and_its_way_back() {
    let Some(board) = boot() else { return };
    board.sh("touch /no-api; echo 1 >/uid; /packages/prepare k3s");
    board.until("test -s /run/store && k3s create-key /test/sqlite v");
    board.sh("bramblectl migrate k3s");
    board.until("grep bramble /run/store && k3s create-key /test/earlier v");
    board.sh("/packages/load start k3s create-key && /packages/load progress");

    for (command, key) in [(INSTALL_THIS, "upgraded"), (INSTALL_EARLIER, "back"), (INSTALL_THIS, "again")] {
        install(&board, command);
        board.until(&format!(
            "systemctl is-active k3s && grep bramble /run/store && k3s create-key /test/{key} v"
        ));
        board.sh("bramblectl migrate k3s | grep 'nothing to do'");
        board.until("bramblectl status");
    }
    board.sh("/packages/load verify k3s get-key");

    board.sh("bramblectl migrate k3s --back");
    for key in ["sqlite", "earlier", "upgraded", "back", "again"] {
        board.until(&format!("grep kine /run/store && k3s get-key /test/{key} | grep -x v"));
    }
}

#[test]
fn the_service_is_not_restarted_into_a_refusal() {
    for (setting, reason) in [
        ("ETCD_ROOT_PASSWORD=plum", "the store has no authentication"),
        ("ETCD_ROOT_PASSWORD=", "ETCD_ROOT_PASSWORD is empty"),
    ] {
        let Some(board) = boot() else { return };
        board.sh(&format!("{INSTALL_EARLIER} && systemctl enable --now bramble && bramblectl put lamp on"));
        board.sh(&format!("echo {setting} >>/etc/default/bramble && systemctl restart bramble"));

        let output = board.sh(INSTALL_THIS);
        assert!(output.contains(reason) && !runs_installed_server(&board), "{output}");
        let read = "bramblectl --endpoints=127.0.0.1:2379 get lamp";
        assert_eq!(board.sh(read), "lamp\non");

        board.sh("sed -i /^ETCD_ROOT_PASSWORD/d /etc/default/bramble && bramble --check-config");
        board.sh(printed(&output, "systemctl restart"));
        assert!(runs_installed_server(&board));
        assert_eq!(board.sh(read), "lamp\non");
    }
}
