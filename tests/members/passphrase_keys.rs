//! Saves that overlap in a new directory each make a key for the passphrase. Each backup is complete all the same.
use bramble_tests::wait::retry;
use serde_json::json;

use crate::k3s::Boards;

const CAS_RESTORED: &str = "The CAs and revocations are restored";

/// Returns a board whose first scheduled backup is complete.
fn board_with_backup() -> Option<Boards> {
    let boards = Boards::new(1)?;
    boards.sh(0, "bramble init --service; bramblectl put lamp on");
    retry("the CAs", || boards.attempt(0, "bramblectl snapshot list | grep 'with the CAs'"));
    Some(boards)
}

fn restore_copy(boards: &Boards, url: &str) -> String {
    boards.sh(
        0,
        &format!("BRAMBLE_BACKUP_PASSPHRASE=plum bramblectl snapshot restore {url} --data-dir copy 2>&1"),
    )
}

#[test]
fn a_save_keeps_its_key_when_the_directory_gets_another() {
    let Some(boards) = board_with_backup() else { return };

    // This is the request of a scheduled save. Its image arrives after its key has gone.
    let store = boards
        .sh(0, "bramblectl snapshot save an.image >/dev/null 2>&1; cd /var/lib/backups; echo bramble-*");
    let mut ids = store.trim().split('-').skip(1).map(|id| u64::from_str_radix(id, 16).expect("an ID"));
    let save = json!({
        "url": "file:///var/lib/user",
        "encrypt_to": ["passphrase"],
        "store": { "cluster": ids.next(), "incarnation": ids.next() },
        "data_dir": "/var/lib/bramble",
        "has_authorities": true,
    });
    let request = json!({ "variables": { "BRAMBLE_BACKUP_PASSPHRASE": "plum" }, "job": { "save": save } });
    boards.sh(
        0,
        &format!(
            "{{ echo '{request}'
               timeout 60 sh -c 'until rm /var/lib/user/*/key.age 2>/dev/null; do sleep 0.1; done; cat an.image'
             }} | bramblectl backup worker"
        ),
    );

    let printed = restore_copy(&boards, "file:///var/lib/user");
    assert!(printed.contains(CAS_RESTORED), "{printed}");
}

#[test]
fn a_save_by_hand_does_not_count_on_the_members_key_for_the_cas() {
    let Some(boards) = board_with_backup() else { return };

    // A save that overlaps the member's first one finds the directory as empty.
    boards.sh(0, "rm -r /var/lib/backups/*/*; bramblectl snapshot save file:///var/lib/backups");

    let printed = restore_copy(&boards, "file:///var/lib/backups");
    assert!(printed.contains(CAS_RESTORED), "{printed}");

    // Its manifest lists them, so the check notices their loss.
    boards.sh(0, "rm /var/lib/backups/*/credentials-*");
    boards.refuses(0, "bramblectl backup check", "would lack the cluster's CAs");
}
