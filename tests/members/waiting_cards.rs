//! A board that waits says why in every place where its owner looks, and the commands that it prints work.
use std::fs;
use std::os::unix::net::UnixDatagram;

use bramble_tests::cluster::Cluster;
use bramble_tests::process::Setup;
use bramble_tests::tools;
use bramble_tests::wait::{retry, until};

use crate::new_card::{assert_one_cluster, lose_card, three_boards, url};
use crate::service_settings::install_service;

const CANNOT_ASK: &str = "but it cannot ask them";
const RESTORE: &str = "bramblectl snapshot restore ../plain.image";
const DOCTOR: &str = "bramblectl doctor --time 0s";
const KEEP: &str = "bramblectl keep --data-dir /var/lib/bramble";

/// Three boards, of which the last has a blank card with the service. A script stands in for `systemctl`.
struct ServiceCard {
    boards: Cluster,
}

impl ServiceCard {
    fn new() -> Option<ServiceCard> {
        let mut boards = three_boards()?;
        boards.ctl(0, "snapshot save ../plain.image").expect("saved");
        lose_card(&mut boards, 2);

        install_service(&mut boards, 2, "");
        boards.set_setup(&Setup::bramble());
        fs::create_dir(boards.home(2).join("run")).expect("a directory");
        let systemctl = tools::workspace().join("tests/members/k3s/systemctl");
        fs::copy(systemctl, boards.home(2).join("lib/bin/systemctl")).expect("copied");
        Some(ServiceCard { boards })
    }

    /// Runs a line as root on the new card.
    fn sh(&self, line: &str) -> Result<String, String> {
        let shell = r#"unset ETCD_DATA_DIR; PATH=/var/lib/bin:/usr/bin:/bin; sudo() { "$@"; }"#;
        fs::write(self.boards.home(2).join("script"), format!("{shell}\n{line}")).expect("written");
        self.boards.run(2, "bash".as_ref(), "script")
    }

    fn on_terminal(&self, line: &str, answer: &str) -> Result<String, String> {
        self.sh(&format!("echo {answer} | script -qec '{line}' /dev/null"))
    }

    #[track_caller]
    fn start_as_printed(&self, restored: &str) {
        let command = restored.lines().find_map(|line| line.strip_prefix("Start the server: "));
        self.sh(command.expect("a command")).expect("it returns");
    }

    /// Returns what a command prints, once that has this phrase.
    fn until_it_says(&self, line: &str, phrase: &str) -> String {
        retry(&format!("`{line}` says {phrase}"), || {
            let printed = self.sh(line).unwrap_or_else(|printed| printed);
            if printed.contains(phrase) { Ok(printed) } else { Err(printed) }
        })
    }
}

impl Drop for ServiceCard {
    fn drop(&mut self) {
        let _ = self.sh("systemctl stop bramble");
    }
}

#[test]
fn a_card_without_the_cas_says_why_it_waits_and_joins_beside_its_service() {
    let Some(card) = ServiceCard::new() else { return };

    let refusal = card.on_terminal(RESTORE, "y").expect_err("the backup is of no use");
    assert!(refusal.contains("member invite") && refusal.contains("needs --service"), "{refusal}");
    assert!(!card.boards.home(2).join("lib/bramble/FORMAT").exists());

    let restored = card.sh(RESTORE).expect("a script restores");
    assert!(restored.contains("cannot rejoin by itself"), "{restored}");
    card.until_it_says(DOCTOR, CANNOT_ASK);

    card.start_as_printed(&restored);
    for command in ["bramblectl status", DOCTOR, "bramble --check-config", "bramblectl get k"] {
        let printed = card.until_it_says(command, CANNOT_ASK);
        assert!(printed.contains("member invite") && !printed.contains("  fault    endpoint"), "{printed}");
    }
    assert!(card.sh("bramblectl status -o json").is_err_and(|printed| printed.contains(r#""waiting":"#)));
    card.sh("bramble --check-config; [ $? = 3 ]").expect("a wait is no success");

    let refusal = card.sh(KEEP).expect_err("the cluster runs");
    assert!(refusal.contains("hall (https://10.77.0.2:2380) runs, but cannot be asked"), "{refusal}");
    let question = card.on_terminal(KEEP, "n").expect_err("declined");
    assert!(question.contains("Continue?"), "{question}");

    card.sh(&format!("sudo bramble {} --name=cellar", card.boards.invitation(0))).expect("joined");
    card.sh("systemctl is-active bramble && systemctl is-enabled bramble").expect("the service runs");
    card.until_it_says("bramblectl get k", "before");
    assert!(!card.until_it_says("bramblectl status", "kitchen").contains("does not serve yet"));
}

#[test]
fn a_card_without_the_cas_still_waits_while_a_late_survivor_is_stopped_for_its_recovery() {
    let Some(mut boards) = three_boards() else { return };
    boards.ctl(0, "snapshot save ../plain.image").expect("saved");
    boards.kill(0);
    lose_card(&mut boards, 1);
    lose_card(&mut boards, 2);
    boards.ctl(2, "snapshot restore ../plain.image --yes").expect("restored");

    boards.start_typed(0, "");
    until("the survivor runs", || boards.ctl_output(0, "status").contains("No quorum"));
    boards.start_typed(2, "");
    until("the advice", || boards.log(2).contains("bramblectl recover"));

    boards.kill(0);
    until("the card waits on", || boards.log(2).contains("but that no longer answers"));
    boards.ctl(2, "keep --data-dir data").expect("the owner gives the survivor up");
    boards.serves(&[2]);
}

#[test]
fn a_command_that_is_pasted_with_the_start_waits_for_the_members_certificates() {
    let Some(card) = ServiceCard::new() else { return };
    card.sh(&format!("bramblectl snapshot restore {}", url(&card.boards))).expect("restored");
    let failure = card.sh("bramblectl --command-timeout=1s get k").expect_err("the member was not started");

    let slow_start = "(sleep 1; systemctl start --no-block bramble) &";
    let read = card.sh(&format!("{slow_start} bramblectl --command-timeout=60s get k"));
    assert_eq!(read.as_deref(), Ok("k\nbefore\n"));
    assert!(failure.contains("had not begun to serve"), "{failure}");
}

#[test]
fn a_better_backup_ends_the_wait_of_a_running_service() {
    let Some(card) = ServiceCard::new() else { return };
    card.start_as_printed(&card.sh(RESTORE).expect("restored"));
    card.until_it_says("bramblectl status", "It waits");

    let restored = card.sh(&format!("bramblectl snapshot restore {}", url(&card.boards))).expect("restored");
    card.start_as_printed(&restored);
    card.until_it_says("bramblectl put l v && bramblectl get k", "before");
}

#[test]
fn the_doctor_and_keep_find_the_cluster_that_the_start_joins() {
    let Some(mut boards) = three_boards() else { return };
    lose_card(&mut boards, 2);
    retry("a leader", || boards.ctl(0, "put later yes"));
    boards.ctl(2, &format!("snapshot restore {}", url(&boards))).expect("restored");

    let printed = boards.ctl_output(2, "doctor --time 0s");
    assert!(printed.contains("would join the cluster at https://10.77.0."), "{printed}");
    let refusal = boards.ctl(2, "keep --data-dir data").expect_err("the cluster serves");
    assert!(refusal.contains("This board joins it"), "{refusal}");

    boards.start_typed(2, "");
    assert_one_cluster(&boards);
}

#[test]
fn a_card_that_was_kept_beside_its_cluster_reports_that_and_can_return() {
    let Some(mut boards) = three_boards() else { return };
    boards.ctl(0, "snapshot save ../plain.image").expect("saved");
    lose_card(&mut boards, 2);
    boards.ctl(2, "snapshot restore ../plain.image").expect("restored");

    let socket = boards.home(2).join("notify");
    let systemd = UnixDatagram::bind(&socket).expect("bound");
    systemd.set_nonblocking(true).expect("set");
    let next_message = || {
        let mut message = [0; 4096];
        let length = systemd.recv(&mut message).unwrap_or(0);
        String::from_utf8_lossy(&message[..length]).into_owned()
    };
    boards.environment.push(format!("NOTIFY_SOCKET={}", socket.display()));
    boards.start_typed(2, "");
    boards.environment.pop();
    until("systemd learns why", || next_message().starts_with("STATUS=waiting: this board's former peers"));

    boards.ctl_on_terminal(2, "keep --data-dir data", "y").expect("confirmed");
    until("the reason is withdrawn", || next_message() == "STATUS=\n");
    until("it serves", || next_message() == "READY=1\n");
    until("the warning", || boards.ctl_output(2, "status").contains("A second cluster may serve at"));

    boards.kill(2);
    boards.ctl(2, "set-aside --data-dir data").expect("set aside");
    boards.invite(0, 2);
    assert_one_cluster(&boards);
}

#[test]
fn later_cards_without_the_cas_are_invited_by_the_first() {
    let Some(mut boards) = Cluster::machines(2) else { return };
    boards.environment = vec!["ETCD_DATA_DIR=data".into()];
    boards.found("init");
    boards.invite(0, 1);
    boards.ctl(0, &format!("snapshot save {}", url(&boards))).expect("saved");
    (0..2).for_each(|at| lose_card(&mut boards, at));

    let restore = format!("snapshot restore {}", url(&boards));
    boards.ctl(0, &format!("{restore} --yes")).expect("restored");
    let printed = boards.ctl(1, &restore).expect("restored");
    assert!(printed.contains("member invite") && !printed.contains("Start the server"), "{printed}");

    boards.start_typed(0, "");
    boards.serves(&[0]);
    boards.invite(0, 1);
    until("no finding", || {
        let printed = boards.ctl_output(0, "status");
        printed.contains("b1") && !printed.contains("second cluster")
    });
}

#[test]
fn an_empty_store_uploads_nothing_beside_backups_that_were_not_restored() {
    let Some(mut board) = Cluster::machines(1) else { return };
    board.environment = vec!["ETCD_DATA_DIR=data".into()];
    let flags = format!("--backup-to={} --if-blank=warn", url(&board));
    let has_uploaded = |board: &Cluster| board.log(0).contains("a backup was sent");

    // Without other backups, even an empty store is saved.
    board.start_typed(0, &flags);
    until("the first backup", || has_uploaded(&board));
    board.ctl(0, "put k before").expect("written");
    board.ctl(0, &format!("snapshot save {}", url(&board))).expect("saved");
    lose_card(&mut board, 0);

    board.start_typed(0, &flags);
    until("the warning", || board.log(0).contains("no backup is uploaded"));
    until("the finding", || board.ctl_output(0, "status").contains("that it did not restore"));
    assert_eq!(fs::read_dir(board.home(0).with_file_name("nas")).expect("listed").count(), 1);

    board.ctl(0, "put new data").expect("written");
    until("a backup of the new data", || has_uploaded(&board));
}
