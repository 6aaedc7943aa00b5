//! The disk with a member's data is in `/etc/fstab`, and is not mounted when the member starts.
use bramble_tests::wait::until;

use crate::board::Board;

const DATA: &str = "--data-dir=@/mnt/ssd/data";
/// Lists all that is below the mount point, with the time of its last change.
const LIST: &str = "find @/mnt/ssd -printf '%p %T+\\n' | sort";

/// Returns a board whose disk has the stock `new`. Its card has the stock `old` below the mount point, and in `old.image`.
fn with_old_copy() -> Option<Board> {
    let board = Board::new()?;
    board.sh("mkdir -p disk mnt/ssd; mount -t tmpfs ssd disk");

    let member = board.start(DATA);
    board.ctl("put stock old");
    board.ctl("snapshot save old.image");
    drop(member);

    board.sh("cp -a mnt/ssd/data disk");
    let _member = board.start("--data-dir=disk/data");
    board.ctl("put stock new");

    board.set_fstab("UUID=0000-0000 @/mnt/ssd ext4 nofail 0 2\n");
    Some(board)
}

#[test]
fn a_member_waits_for_its_disk_and_continues_when_it_arrives() {
    let Some(board) = with_old_copy() else { return };
    board.sh("ln -s mnt/ssd/data link; mkdir mnt/ssd/blank; ln -s data disk/blank; ln -s data disk/absent");
    board.sh("ln -s mnt/ssd/absent dangling");
    let before = board.sh(LIST);

    for (writable, flags) in [
        (None, DATA),
        (None, "--data-dir=link"),
        (None, "--data-dir=dangling"),
        (None, "--data-dir=mnt/ssd/blank --if-blank=new --wait-for-all-members=false"),
        (None, "--data-dir=mnt/ssd/data --log-outputs=stderr,mnt/ssd/member.log"),
        (Some("@/mnt"), DATA),
        (Some("@/mnt/ssd"), DATA),
        (Some("@/mnt/ssd/data"), DATA),
    ] {
        let member = match writable {
            Some(writable) => board.start_in_sandbox(writable, flags),
            None => board.start(flags),
        };
        assert!(board.printed("mount ").ends_with("/mnt/ssd"), "{writable:?} {flags}");

        board.sh("mount --bind disk mnt/ssd");
        assert_eq!(board.stock(), "new", "{writable:?} {flags}");

        drop(member);
        board.sh("umount -l mnt/ssd");
        assert_eq!(board.sh(LIST), before, "{writable:?} {flags}");
    }
}

#[test]
fn the_printed_mount_ends_the_wait_and_so_does_the_removal_of_the_entry() {
    let Some(board) = with_old_copy() else { return };
    board.set_fstab("@/disk @/mnt/ssd none bind,noauto 0 0\n");
    let member = board.start(DATA);
    board.sh(&board.printed("mount "));
    assert_eq!(board.stock(), "new");

    drop(member);
    board.sh("umount -l mnt/ssd");
    let _member = board.start(DATA);
    board.printed("mount ");
    board.set_fstab("");
    assert_eq!(board.stock(), "old");
}

#[test]
fn a_disk_that_goes_while_the_member_waits_for_its_backups_is_waited_for() {
    let Some(board) = with_old_copy() else { return };
    board.sh("mount --bind disk mnt/ssd");
    let _member = board.start("--data-dir=mnt/ssd/blank --backup-dir=stick/backups");
    board.printed("new-store");

    board.sh("umount mnt/ssd; mkdir stick");
    board.printed("mount ");
    assert!(!board.on_card("mnt/ssd/blank").exists());

    board.sh("mount --bind disk mnt/ssd");
    until("it serves", || board.log().contains("ready to serve"));
}

#[test]
fn no_command_changes_a_directory_without_its_disk_and_each_says_why() {
    let Some(board) = with_old_copy() else { return };
    let before = board.sh(LIST);

    for dir in ["mnt/ssd/data", "mnt/ssd/blank"] {
        for command in [
            "bramblectl snapshot restore old.image",
            "bramblectl import old.image",
            "bramblectl recover --single --yes",
            "bramblectl repair --accept-loss",
            "bramblectl set-aside",
            "bramblectl keep",
            "bramblectl new-store --despite-backups",
            "bramblectl doctor",
            "bramblectl status",
            "bramble --check-config",
        ] {
            let said = board.attempt(&format!("ETCD_DATA_DIR={dir} {command}")).expect_err(command);
            assert!(said.contains("sudo mount "), "{command}: {said}");
        }
    }
    assert_eq!(board.sh(LIST), before);
}
