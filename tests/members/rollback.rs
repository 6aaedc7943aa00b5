//! A member that starts from an old copy of its card, and finds its newer backups only after a client has written.
use std::fs;

use bramble_tests::child;
use bramble_tests::cluster::Cluster;
use bramble_tests::wait::{retry, until};

const FAULT: &str = "is older than its own backup: it was at revision 2, and the backup has revision 6";

/// Starts a member whose clock is so many days ahead, which makes a daily backup due.
fn start(board: &mut Cluster, dir: &str, destination: &str, days: u32) -> Option<()> {
    let faketime = bramble_tests::tools::faketime()?;
    board.environment = vec![format!("ETCD_DATA_DIR={dir}")];
    board.members[0].environment = vec![
        format!("LD_PRELOAD={}", faketime.display()),
        format!("FAKETIME=+{days}d"),
        "FAKETIME_DONT_FAKE_MONOTONIC=1".to_owned(),
    ];

    board.start_typed(0, &format!("--backup-schedule=@daily --backup-keep=1 {destination}"));
    retry("the start", || board.ctl(0, "get k"));
    Some(())
}

fn put(board: &Cluster, times: usize) {
    (0..times).for_each(|_| drop(board.ctl(0, "put k changed").expect("written")));
}

fn has_backup(board: &Cluster, place: &str, revision: i64) -> bool {
    board.ctl_output(0, &format!("snapshot list {place}")).contains(&format!("revision {revision} "))
}

/// Returns the board, running from its card, which was at revision 2 and has had one write while the backups' disk was
/// away. The copy on an SSD has saved revision 6.
fn rolled_back(flag: &str, place: impl Fn(&Cluster) -> String) -> Option<(Cluster, String, String)> {
    let mut board = Cluster::machines(1)?;
    let place = place(&board);
    let destination = format!("{flag}={place}");

    let [disk, unplugged] = ["disk", "unplugged"].map(|name| board.home(0).join(name));
    fs::create_dir(&disk).expect("made");

    board.found("--data-dir=card");
    board.kill(0);
    let copied = child::command("cp").args(["-a", "card", "ssd"]).current_dir(board.home(0)).status();
    assert!(copied.expect("cp runs").success());

    start(&mut board, "ssd", "--backup-dir=unused", 0)?;
    put(&board, 4);
    start(&mut board, "ssd", &destination, 2)?;
    until("the backup", || has_backup(&board, &place, 6));
    assert!(!board.ctl_output(0, "status").contains("older than"));

    board.kill(0);
    fs::rename(&disk, &unplugged).expect("moved");
    start(&mut board, "card", &destination, 2)?;
    put(&board, 1);

    fs::rename(&unplugged, &disk).expect("moved");
    start(&mut board, "card", &destination, 2)?;
    until("the fault", || board.ctl_output(0, "status").contains(FAULT));
    Some((board, place, destination))
}

fn printed(board: &Cluster, verb: &str) -> String {
    let status = board.ctl_output(0, "status");
    let command = status.split('`').find(|part| part.starts_with(&format!("bramblectl {verb} ")));
    command.unwrap_or_else(|| panic!("{status}")).trim_start_matches("bramblectl ").replace('\'', "")
}

#[test]
fn the_fault_outlasts_a_higher_revision_and_its_command_restores_the_newer_backup() {
    let url = |board: &Cluster| format!("file://{}", board.home(0).join("disk/nas").display());
    for (flag, place) in
        [("--backup-to", &url as &dyn Fn(&Cluster) -> String), ("--backup-dir", &|_| "disk/stick".into())]
    {
        let Some((mut board, place, destination)) = rolled_back(flag, place) else { return };
        put(&board, 5);
        start(&mut board, "card", &destination, 4);
        until("a backup above the lost one", || has_backup(&board, &place, 8));
        until("the fault", || board.ctl_output(0, "status").contains(FAULT));

        let restore = printed(&board, "snapshot restore");
        board.kill(0);
        assert!(board.ctl_output(0, &restore).contains("revision 6, bumped"));
        start(&mut board, "card", &destination, 4);
        assert!(!board.ctl_output(0, "status").contains("older than"));
    }
}

#[test]
fn an_accepted_rollback_moves_the_newer_backup_out_of_the_way() {
    let Some((mut board, place, destination)) = rolled_back("--backup-dir", |_| "disk/stick".into()) else {
        return;
    };
    board.ctl(0, &printed(&board, "keep")).expect("accepted");
    until("no fault", || !board.ctl_output(0, "status").contains("older than"));

    start(&mut board, "card", &destination, 4);
    until("a backup of the accepted state", || has_backup(&board, &place, 3));
    until("the newer backup is moved", || !has_backup(&board, &place, 6));
    assert!(has_backup(&board, &place, 3) && !board.ctl_output(0, "status").contains("older than"));
    assert_eq!(fs::read_dir(board.home(0).join("disk/stick/rolled-back")).expect("kept").count(), 1);
}
