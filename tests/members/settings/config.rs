//! `bramblectl config`.
use std::fs;

use bramble_tests::tools;
use bramble_tests::wait::retry;

use super::{boards, join, listed, revision, until_listed, until_status};
use crate::plain_backups::says;

const QUOTA: &str = "quota-backend-bytes";

#[test]
fn a_value_applies_on_every_board_without_a_restart() {
    let Some(mut boards) = boards(3) else { return };
    assert!(listed(&boards, 0, QUOTA).ends_with("default"));

    // One board is off, and another joins later.
    boards.kill(2);
    says(&boards.ctl(1, &format!("config set {QUOTA} 4GiB")).expect("set"), "No answer came from b2");
    boards.start_typed(2, "");
    boards.serves(&[2]);
    join(&mut boards, 2, 3, "");
    until_listed(&boards, 3, QUOTA, "4GiB the cluster");
    for at in 0..4 {
        says(&boards.ctl(at, "du -o json").expect("a report"), r#""quota_bytes":4294967296"#);
    }

    let before = revision(&boards, 0);
    boards.ctl(2, "put k before").expect("written");
    boards.ctl(2, "config set auto-compaction-retention 1s").expect("set");
    retry("the compaction", || match boards.ctl(0, &format!("get k --rev {before}")) {
        Err(refusal) if refusal.contains("compacted") => Ok(()),
        other => Err(format!("{other:?}")),
    });

    boards.ctl(3, &format!("config unset {QUOTA}")).expect("removed");
    assert!(listed(&boards, 0, QUOTA).ends_with("default"), "{}", listed(&boards, 0, QUOTA));
}

#[test]
fn a_boards_own_value_wins_there_and_the_status_names_it() {
    let Some(mut boards) = boards(1) else { return };
    join(&mut boards, 0, 1, &format!("--{QUOTA}=3000000000"));
    until_status(&boards, 0, &format!("The members differ in {QUOTA}"));

    says(&boards.ctl(0, &format!("config set {QUOTA} 4GiB")).expect("set"), "own value still applies on b1");
    until_listed(&boards, 0, QUOTA, "4GiB the cluster, on b0; 3GB own settings of b1");
    until_status(&boards, 0, &format!("b1 overrides the cluster's settings with its own {QUOTA}"));
}

#[test]
fn a_change_that_cannot_be_honoured_changes_nothing() {
    let Some(mut boards) = boards(2) else { return };
    let before = boards.ctl(0, "config").expect("listed");

    for (words, why) in [
        ("quota-backend-bytes plenty", "No setting was changed"),
        ("quota-backend-bytes 4", "would stop all writes"),
        ("quota-backend-byte 4GiB", "did you mean quota-backend-bytes?"),
        ("backup-keep dayly=7", "No setting was changed"),
        ("backup-schedule @sometimes", "No setting was changed"),
        ("backup-to s3://bucket", "bramblectl backup setup"),
        ("heartbeat-interval 200", "ETCD_HEARTBEAT_INTERVAL"),
    ] {
        says(&boards.ctl(1, &format!("config set {words}")).expect_err(words), why);
    }

    boards.kill(0);
    says(&boards.ctl(1, "config set backup-keep 3").expect_err("no majority"), "no setting was changed");
    boards.start_typed(0, "");
    boards.serves(&[0, 1]);
    assert_eq!(retry("the listing", || boards.ctl(0, "config")), before);
}

#[test]
fn changes_at_the_same_time_are_all_made() {
    const CHANGES: [(&str, &str); 3] =
        [("backup-keep", "7"), ("backup-rate", "500KB"), ("backup-check-every", "30d")];
    let Some(boards) = boards(3) else { return };

    let commands = CHANGES.iter().enumerate().map(|(at, (name, value))| {
        boards
            .command(at, &tools::bramblectl(), &format!("config set {name} {value}"))
            .spawn()
            .expect("it runs")
    });
    for mut command in commands.collect::<Vec<_>>() {
        assert!(command.wait().expect("it ends").success());
    }
    for (name, value) in CHANGES {
        until_listed(&boards, 0, name, &format!("{value} the cluster"));
    }
}

#[test]
fn a_client_of_the_store_changes_no_setting() {
    let Some(boards) = boards(1) else { return };
    boards.ctl(0, "cert issue app --dir lib/app").expect("a certificate");
    fs::copy(tools::bramblectl(), boards.home(0).join("lib/bramblectl")).expect("copied");
    boards.run(0, "chown".as_ref(), "-R 1235 lib/app").expect("this is root");

    let as_client = |words: &str| {
        let login = "--endpoints=https://127.0.0.1:2379 --cacert=ca.crt --cert=client.crt --key=client.key";
        let user = "--reuid=1235 --regid=1235 --clear-groups env --chdir=/var/lib/app";
        boards.run(0, "setpriv".as_ref(), &format!("{user} /var/lib/bramblectl {login} {words}"))
    };
    as_client("put k before").expect("it may write");
    says(&as_client("config set backup-keep 1").expect_err("refused"), "only root");
    assert!(!listed(&boards, 0, "backup-keep").contains("the cluster"));
}
