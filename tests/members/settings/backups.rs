//! One `backup setup` serves the cluster, whoever leads and whoever joins.
use std::fs;

use bramble_tests::cluster::Cluster;
use bramble_tests::daemon::Daemon;
use bramble_tests::wait::{retry, until};

use super::{
    NAMES, PASSPHRASE, boards, change_passphrase, ctl_with, is_saved, join, lead, listed,
    schedule_every_second, set_up_backups, until_listed, until_status,
};
use crate::new_card::url;
use crate::plain_backups::says;

fn starts(boards: &Cluster, at: usize) -> usize {
    boards.log(at).matches("ready to serve").count()
}

/// Restarts a board with backups in its own variables, as version 0.2.0 had them.
fn give_own_backups(boards: &mut Cluster, at: usize) {
    boards.members[at].environment = vec![
        format!("BRAMBLE_BACKUP_PASSPHRASE={PASSPHRASE}"),
        format!("ETCD_BACKUP_TO={}", url(boards)),
        "ETCD_BACKUP_CHANGES_EVERY=1s".to_owned(),
    ];
    boards.start_typed(at, "");
    boards.serves(&[at]);
}

#[test]
fn backups_outlast_every_board_that_they_were_set_up_on() {
    let Some(mut boards) = boards(3) else { return };
    set_up_backups(&boards, 1);

    for at in 0..3 {
        lead(&boards, at);
        is_saved(&boards, at, PASSPHRASE, &format!("led-by-{at}"));
        assert_eq!(starts(&boards, at), 1);
    }

    join(&mut boards, 0, 3, "");
    for name in &NAMES[..3] {
        retry("the removal", || boards.ctl(3, &format!("member remove {name}")));
    }
    is_saved(&boards, 3, PASSPHRASE, "alone");

    // No command needs the URL or the passphrase here.
    boards.ctl(3, "put by-hand written").expect("written");
    boards.ctl(3, "backup now").expect("saved");
    says(&boards.ctl(3, "backup list").expect("listed"), "with the CAs");
    for words in ["cat by-hand", "history by-hand --values"] {
        says(&boards.ctl(3, words).expect(words), "written");
    }
    boards.ctl(3, "backup check").expect("checked");
}

#[test]
fn a_follower_saves_the_changes_while_the_leader_has_no_destination() {
    let Some(mut boards) = boards(3) else { return };
    give_own_backups(&mut boards, 1);

    lead(&boards, 0);
    is_saved(&boards, 0, PASSPHRASE, "first");
    is_saved(&boards, 0, PASSPHRASE, "second");
    says(&boards.ctl(0, "member remove b1").expect_err("the backups would end"), "backup setup");

    // The board's own settings become the cluster's, and do not hold it back afterwards.
    boards.ctl(1, "backup setup").expect("moved");
    boards.ctl(0, "config set backup-changes-every 2s").expect("set");
    until_listed(&boards, 0, "backup-changes-every", "2s the cluster");
    boards.ctl(0, "member remove b1").expect("removed");
    is_saved(&boards, 0, PASSPHRASE, "third");
}

#[test]
fn a_cluster_that_has_lost_its_backups_reports_a_fault_until_they_are_turned_off() {
    const ENDED: &str = "fault: This cluster had scheduled backups";
    let Some(mut boards) = boards(2) else { return };
    give_own_backups(&mut boards, 1);
    is_saved(&boards, 1, PASSPHRASE, "first");
    until("the other board knows of them", || {
        let file = fs::read_to_string(boards.home(0).join("data/fixtures/shared-settings"));
        file.is_ok_and(|text| text.contains(r#""had_backups":true"#))
    });

    boards.members[1].environment.clear();
    boards.start_typed(1, "");
    says(&until_status(&boards, 0, ENDED), "bramblectl backup off");

    boards.ctl(0, "backup off").expect("turned off");
    until("the end of the fault", || boards.ctl(1, "status").is_ok_and(|status| !status.contains(ENDED)));
}

#[test]
fn backup_off_and_the_next_setup_reach_every_board() {
    let Some(boards) = boards(2) else { return };
    set_up_backups(&boards, 0);
    boards.ctl(0, "config set backup-schedule @daily").expect("set");

    boards.ctl(1, "backup off").expect("turned off");
    until_status(&boards, 0, "none are scheduled");

    boards.ctl(0, "backup setup").expect("resumed without a question");
    assert_eq!(listed(&boards, 1, "backup-schedule"), "@daily the cluster");
    lead(&boards, 1);
    is_saved(&boards, 1, PASSPHRASE, "resumed");
}

#[test]
fn secrets_stay_on_each_board_where_peers_are_not_authenticated() {
    let Some(mut boards) = Cluster::invited(2, "http", "--data-dir=data") else { return };
    boards.environment = vec!["ETCD_DATA_DIR=data".into()];

    says(&set_up_backups(&boards, 0), "do not authenticate each other");
    let record = fs::read_to_string(boards.home(1).join("data/fixtures/shared-settings")).expect("read");
    assert!(record.contains(&url(&boards)) && !record.contains(PASSPHRASE));
    until_status(&boards, 0, "b1 makes no backups");

    // The board without them saves nothing, so nothing is in plaintext.
    boards.ctl(0, "move-leader b1").expect("moved");
    is_saved(&boards, 1, PASSPHRASE, "first");
    let listing = boards.ctl(0, "backup list").expect("listed");
    assert!(!listing.contains("not encrypted"), "{listing}");

    ctl_with(&boards, 1, PASSPHRASE, "backup setup").expect("set up");
    retry("the end of the warning", || {
        let status = boards.ctl_output(0, "status");
        if status.contains("makes no backups") { Err(status) } else { Ok(()) }
    });
}

#[test]
fn a_boards_own_rule_never_replaces_the_clusters() {
    let Some(mut boards) = boards(1) else { return };
    join(&mut boards, 0, 1, "--backup-keep=2");
    set_up_backups(&boards, 0);
    boards.ctl(0, "config set backup-keep daily=60").expect("set");

    change_passphrase(&boards, 1, "quince-harbour-thimble").expect("changed");
    boards.ctl(1, "backup setup").expect("repeated");
    assert_eq!(listed(&boards, 0, "backup-keep"), "daily=60 the cluster, on b0; 2 own settings of b1");
}

#[test]
fn images_in_a_directory_follow_the_clusters_schedule_and_rule() {
    let Some(mut boards) = boards(1) else { return };
    let images = |boards: &Cluster| {
        let names = fs::read_dir(boards.home(0).join("images")).expect("listed").flatten();
        names.filter(|entry| entry.path().extension().is_some_and(|it| it == "image")).count()
    };
    boards.start_typed(0, "--backup-dir=images");
    boards.serves(&[0]);

    boards.ctl(0, "config set backup-keep 7").expect("set");
    schedule_every_second(&boards);
    until("more images than the default keeps", || {
        boards.ctl(0, "put k before").is_ok() && images(&boards) >= 7
    });
    boards.ctl(0, "config set backup-keep 2").expect("set");
    until("the prune", || boards.ctl(0, "put k before").is_ok() && images(&boards) == 2);
}

#[test]
fn a_member_with_a_port_of_its_own_gets_no_other_servers_data() {
    let Some(mut boards) = Cluster::machines(1) else { return };
    boards.found("--data-dir=other");
    let ports = "--listen-client-urls=http://127.0.0.1:2479 --advertise-client-urls=http://127.0.0.1:2479";
    let mut member = boards.command(0, &bramble_tests::tools::bramble(), &format!("--data-dir=data {ports}"));
    let _member = Daemon::spawn(&mut member, &boards.home(0).join("member.log"));
    retry("the member", || boards.ctl(0, "--endpoints=127.0.0.1:2479 put own written"));

    boards.environment = vec!["ETCD_DATA_DIR=data".into()];
    ctl_with(&boards, 0, PASSPHRASE, &format!("backup setup {} --yes", url(&boards))).expect("set up");
    boards.ctl(0, "backup now").expect("saved");
    says(&boards.ctl(0, "cat own").expect("read"), "written");
}
