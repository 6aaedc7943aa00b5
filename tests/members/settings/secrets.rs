//! A colleague leaves: what they knew opens nothing new, also after a restore.
use std::fs;

use bramble_tests::cluster::Cluster;
use bramble_tests::wait::retry;

use super::{
    PASSPHRASE, boards, change_passphrase, ctl_with, is_saved, lead, read_backup, revision, set_up_backups,
};
use crate::new_card::{lose_card, url};
use crate::plain_backups::says;

const NEW: &str = "quince-harbour-thimble";

#[test]
fn the_new_passphrase_opens_all_backups_and_the_old_one_no_later_one() {
    let Some(mut boards) = boards(3) else { return };
    set_up_backups(&boards, 0);
    is_saved(&boards, 0, PASSPHRASE, "earlier");
    let earlier = revision(&boards, 0);

    // A board misses the change, and then leads.
    boards.kill(2);
    let dialogue = boards.ctl_on_terminal(1, "backup passwd", &format!("{NEW}\n{NEW}")).expect("changed");
    says(&dialogue, "No answer came from b2");
    boards.start_typed(2, "");
    boards.serves(&[2]);
    lead(&boards, 2);

    is_saved(&boards, 2, NEW, "later");
    read_backup(&boards, NEW, &format!("earlier --revision {earlier}")).expect("it opens earlier backups");
    let later = revision(&boards, 2);
    for flags in [String::new(), format!("--revision {later}")] {
        read_backup(&boards, PASSPHRASE, &format!("later {flags}")).expect_err("it opens nothing new");
    }

    for retired in [PASSPHRASE, NEW] {
        change_passphrase(&boards, 0, retired).expect_err("somebody knows it");
    }
}

#[test]
fn a_restore_takes_old_data_but_the_newest_secrets_and_revocations() {
    let Some(mut boards) = boards(1) else { return };
    let colleague = |boards: &Cluster| {
        let login = "--cacert=his/ca.crt --cert=his/client.crt --key=his/client.key --command-timeout=3s";
        boards.ctl(0, &format!("--endpoints=https://127.0.0.1:2379 {login} get k"))
    };
    set_up_backups(&boards, 0);
    boards.ctl(0, "cert issue colleague --dir his").expect("a certificate");
    colleague(&boards).expect("it is valid");
    is_saved(&boards, 0, PASSPHRASE, "earlier");
    let earlier = revision(&boards, 0);

    boards.ctl(0, "put mistake made").expect("written");
    boards.ctl(0, "cert revoke colleague").expect("revoked");
    boards.ctl(0, "config set backup-keep 77").expect("set");
    change_passphrase(&boards, 0, NEW).expect("changed");
    is_saved(&boards, 0, NEW, "later");
    lose_card(&mut boards, 0);

    let restore = format!("snapshot restore {} --revision {earlier} --yes", url(&boards));
    says(&ctl_with(&boards, 0, PASSPHRASE, &restore).expect_err("refused"), "current passphrase");
    ctl_with(&boards, 0, NEW, &restore).expect("restored");
    boards.start_typed(0, "");
    boards.serves(&[0]);

    assert_eq!(boards.ctl(0, "get mistake").as_deref(), Ok(""));
    colleague(&boards).expect_err("it stays revoked");
    assert_eq!(super::listed(&boards, 0, "backup-keep"), "77 the cluster");
    is_saved(&boards, 0, NEW, "restored");
    read_backup(&boards, PASSPHRASE, "restored").expect_err("it stays retired");
}

#[test]
fn the_passphrase_is_in_no_answer_image_log_or_process_list() {
    let Some(boards) = boards(2) else { return };
    let mut seen = vec![set_up_backups(&boards, 0)];
    is_saved(&boards, 0, PASSPHRASE, "first");
    says(
        &fs::read_to_string(boards.home(1).join("data/fixtures/shared-settings")).expect("read"),
        PASSPHRASE,
    );

    let commands =
        ["config", "config -w json", "status", "status -w json", "backup list", "backup setup --dry-run"];
    seen.extend(commands.map(|words| boards.ctl_output(1, words)));
    seen.extend([boards.log(0), boards.log(1)]);
    for (words, file) in
        [("snapshot save an.image", "an.image"), ("export an.image --to all.json", "all.json")]
    {
        boards.ctl(1, words).expect(words);
        seen.push(String::from_utf8_lossy(&fs::read(boards.home(1).join(file)).expect("read")).into_owned());
    }

    // The workers of a member live for a moment only.
    let mut workers = 0;
    retry("a worker", || {
        boards.ctl(0, "put k before")?;
        for _ in 0..200 {
            for process in fs::read_dir("/proc").expect("listed").flatten().map(|entry| entry.path()) {
                let line = fs::read_to_string(process.join("cmdline")).unwrap_or_default();
                if line.contains("backup\0worker") {
                    workers += 1;
                    seen.extend([line, fs::read_to_string(process.join("environ")).unwrap_or_default()]);
                }
            }
        }
        if workers > 0 { Ok(()) } else { Err(String::new()) }
    });

    for text in seen {
        assert!(!text.contains(PASSPHRASE), "{text}");
    }
}

#[test]
fn a_save_by_hand_never_uses_a_retired_passphrase() {
    let Some(mut boards) = boards(3) else { return };
    set_up_backups(&boards, 0);
    boards.kill(2);
    change_passphrase(&boards, 0, NEW).expect("changed");

    // An old script, or a container, still has it in its environment.
    boards.ctl(0, "put by-script written").expect("written");
    ctl_with(&boards, 0, PASSPHRASE, "backup now").expect("saved");
    read_backup(&boards, PASSPHRASE, "by-script").expect_err("it stays retired");

    // The board that was off returns alone.
    boards.kill(0);
    boards.kill(1);
    boards.start_typed(2, "");
    retry("its start", || boards.ctl(2, "get k --consistency=s"));
    says(&boards.ctl(2, "backup now").expect_err("refused"), "may have missed its change");
}

#[test]
fn a_damaged_record_brings_no_retired_passphrase_back() {
    let Some(mut boards) = boards(2) else { return };
    set_up_backups(&boards, 0);
    change_passphrase(&boards, 0, NEW).expect("changed");
    let damage = |boards: &mut Cluster| {
        boards.kill(0);
        fs::write(boards.home(0).join("data/fixtures/shared-settings"), "{}\n").expect("written");
        boards.members[0].environment = vec![
            format!("BRAMBLE_BACKUP_PASSPHRASE={PASSPHRASE}"),
            format!("ETCD_BACKUP_TO={}", url(boards)),
        ];
        boards.start_typed(0, "");
        boards.serves(&[0]);
    };

    damage(&mut boards);
    lead(&boards, 0);
    is_saved(&boards, 0, NEW, "repaired");
    assert!(!boards.ctl_output(0, "status").contains("fault:"));

    // Nobody can replace the file of a single member.
    boards.ctl(0, "member remove b1").expect("removed");
    damage(&mut boards);
    super::until_status(&boards, 0, "fault: b0 cannot use the cluster's settings");
    assert!(!boards.ctl_output(0, "status").contains("the newest in"));
    assert_eq!(
        fs::read_to_string(boards.home(0).join("data/fixtures/shared-settings")).expect("read"),
        "{}\n"
    );
}
