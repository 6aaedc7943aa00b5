//! A share whose server is off stops no member that has its data.
use bramble_tests::daemon::Signal;

use crate::board::Board;

const FOLDER: &str = "--backup-dir=@/share/backups";
const URL: &str = "--backup-to=file://@/share/backups";

/// Returns a board with the stock `kept` in `data`, and in `kept.image`.
fn with_data() -> Option<Board> {
    let board = Board::new()?;
    board.sh("mkdir share");

    let _member = board.start("--data-dir=data");
    board.ctl("put stock kept");
    board.ctl("snapshot save kept.image");
    Some(board)
}

#[test]
fn a_member_with_data_serves_reports_and_stops() {
    let Some(board) = with_data() else { return };
    board.sh("bramblectl snapshot restore kept.image --data-dir=restored");
    board.set_fstab("nas:/ @/share nfs4 hard 0 0\nUUID=1 @/share/below ext4 nofail 0 0\n");
    let Some(_share) = board.hang("share") else { return };

    for (variables, flags) in [
        ("", "--data-dir=data".to_owned()),
        ("", format!("--data-dir=data {FOLDER} {URL}")),
        ("", "--data-dir=data --backup-to=file://@/stick --backup-encrypt-to=@/share/keys".to_owned()),
        ("", format!("--data-dir=restored {FOLDER}")),
        ("BRAMBLE_IMAGE_VOLUME=@/data", format!("--data-dir=data {FOLDER}")),
    ] {
        let line = format!("env {variables} {}", board.server(&flags));
        board.sh(&format!("timeout 60 {line} --check-config"));

        let mut member = board.spawn(&format!("exec {line}"));
        assert_eq!(board.stock(), "kept", "{flags}");
        // Only a member that has measured itself knows its free space.
        let facts = board.ctl("doctor --all -o json || true");
        assert!(facts.contains("free space"), "{flags}: {facts}");
        member.stop(Signal::TERM);
    }
}

#[test]
fn a_blank_member_says_that_it_waits_and_takes_the_consent() {
    let Some(board) = Board::new() else { return };
    board.sh("mkdir share");
    let Some(_share) = board.hang("share") else { return };

    let _member = board.start(&format!("--data-dir=data {FOLDER} {URL}"));
    board.sh(&board.printed("new-store"));
    assert_eq!(board.stock(), "");
}
