//! A dead card costs one command: `snapshot restore URL`, whether one card died or all.
use std::fs;

use bramble_store::snapshot::image::open_image;
use bramble_tests::cluster::Cluster;
use bramble_tests::tools::Release;
use bramble_tests::wait::{retry, until};

const BACKUPS: &str = "--backup-schedule=@hourly --backup-encrypt-to=passphrase";

/// Returns the flags of scheduled backups.
fn backups(boards: &Cluster) -> String {
    format!("{BACKUPS} --backup-to={}", url(boards))
}

fn url(boards: &Cluster) -> String {
    format!("file://{}", boards.home(0).with_file_name("nas").display())
}

/// Returns three boards with backups and a client, and a fourth machine. The only backup was made by the first board
/// alone.
fn three_boards() -> Option<Cluster> {
    let mut boards = Cluster::machines(4)?;
    boards.environment = vec!["ETCD_DATA_DIR=data".into(), "BRAMBLE_BACKUP_PASSPHRASE=on paper".into()];
    boards.found("init --name=kitchen");
    boards.ctl(0, "cert issue app --dir ../app").expect("a certificate");
    boards.start_typed(0, &backups(&boards));
    until("the backup", || {
        boards.ctl_output(3, &format!("snapshot list {}", url(&boards))).contains("with the CAs")
    });

    for (at, name) in [(1, "hall"), (2, "cellar")] {
        boards.start_typed(at, &format!("{} --name={name} {}", boards.invitation(0), backups(&boards)));
        boards.serves(&[at]);
    }

    // The schedule is not due, so the leader must upload the new members by itself.
    until("the backup lists all members", || {
        let _ = fs::remove_file(boards.home(3).join("image"));
        boards.ctl(3, &format!("snapshot fetch {} image", url(&boards))).is_ok() && {
            let roster = open_image(&boards.home(3).join("image")).expect("an image").roster();
            roster.members.iter().filter(|member| !member.client_urls.is_empty()).count() == 3
        }
    });
    Some(boards)
}

fn lose_card(boards: &mut Cluster, at: usize) {
    boards.kill(at);
    fs::remove_dir_all(boards.home(at).join("data")).expect("removed");
}

fn restore(boards: &Cluster, at: usize, expected: &str) -> String {
    let printed = boards.ctl(at, &format!("snapshot restore {}", url(boards))).expect("restored");
    assert!(printed.contains(expected), "{printed}");
    printed
}

fn as_client(boards: &Cluster, at: usize, words: &str) -> Result<String, String> {
    let login = "--cacert=../app/ca.crt --cert=../app/client.crt --key=../app/client.key";
    boards.ctl(3, &format!("--endpoints=https://{}:2379 {login} {words}", boards.networks().host(at)))
}

/// The client's old certificate works on all three, and they have one store and their names.
fn assert_one_cluster(boards: &Cluster) {
    boards.serves(&[0, 1, 2]);
    retry("a write", || as_client(boards, 2, "put from cellar"));
    for at in [0, 1] {
        assert_eq!(retry("a read", || as_client(boards, at, "get from --print-value-only")), "cellar\n");
    }

    retry("three names", || {
        let list = boards.ctl(0, "member list")?;
        let has_names = ["kitchen", "hall", "cellar"].iter().all(|name| list.contains(name));
        if has_names && list.lines().count() == 3 { Ok(list) } else { Err(list) }
    });
}

#[test]
fn one_new_card_rejoins_also_if_it_starts_first_after_a_power_cut() {
    let Some(mut boards) = three_boards() else { return };
    let members = boards.ctl(0, "member list").expect("listed");
    lose_card(&mut boards, 2);
    retry("a write after the backup", || boards.ctl(0, "put later yes"));

    let drill = restore(&boards, 3, "this is a drill");
    assert!(drill.contains("To take the place of cellar"), "{drill}");
    boards.start_typed(3, "");
    boards.serves(&[3]);
    assert_eq!(boards.ctl(3, "get later"), Ok(String::new()));

    restore(&boards, 2, "rejoins as the same member");
    boards.kill(0);
    boards.kill(1);
    boards.start_typed(2, "");
    until("the new card waits", || boards.log(2).contains("was restored while its cluster served"));

    boards.start_typed(0, "");
    boards.start_typed(1, "");
    assert_one_cluster(&boards);
    assert_eq!(boards.ctl(2, "get later --print-value-only"), Ok("yes\n".to_owned()));
    retry("the same members", || {
        let list = boards.ctl(0, "member list")?;
        if list == members { Ok(()) } else { Err(list) }
    });
}

#[test]
fn a_survivor_with_newer_data_is_named_and_joined_after_its_recovery() {
    let Some(mut boards) = three_boards() else { return };
    boards.ctl(1, "put later yes").expect("written");
    lose_card(&mut boards, 0);
    lose_card(&mut boards, 2);

    let printed = restore(&boards, 0, "hall (https://");
    let recover =
        printed.split('`').find_map(|part| part.strip_prefix("bramblectl recover")).expect("a command");
    assert!(printed.contains("has newer data than this backup"), "{printed}");
    boards.kill(1);
    boards.ctl(1, &format!("recover {recover} --yes")).expect("recovered");
    boards.start_typed(1, "");
    boards.serves(&[1]);

    for at in [0, 2] {
        restore(&boards, at, "The cluster still serves");
        boards.start_typed(at, "");
        boards.serves(&[at]);
    }
    assert_one_cluster(&boards);
    assert_eq!(boards.ctl(0, "get later --print-value-only"), Ok("yes\n".to_owned()));
}

#[test]
fn three_new_cards_form_one_cluster_also_from_the_backups_of_the_first_two() {
    let Some(mut boards) = three_boards() else { return };
    (0..3).for_each(|at| lose_card(&mut boards, at));

    restore(&boards, 0, "Warning: no answer from");
    restore(&boards, 1, "Warning: no answer from");
    boards.start_typed(0, &backups(&boards));
    boards.start_typed(1, &backups(&boards));
    boards.serves(&[0, 1]);

    until("a backup of the new cluster", || {
        boards.ctl(3, &format!("snapshot list {}", url(&boards))).is_ok_and(|list| {
            list.lines().any(|line| line.contains("revision 10000000") && line.contains("with the CAs"))
        })
    });
    restore(&boards, 2, "The cluster still serves");
    boards.start_typed(2, "");
    assert_one_cluster(&boards);
}

#[test]
fn a_new_card_without_the_cas_waits_for_an_invitation() {
    let Some(mut boards) = three_boards() else { return };
    boards.ctl(0, "snapshot save ../plain.image").expect("saved");
    lose_card(&mut boards, 2);

    let printed = boards.ctl(2, "snapshot restore ../plain.image").expect("restored");
    assert!(printed.contains("member invite"), "{printed}");
    boards.start_typed(2, "");
    until("the new card waits", || boards.log(2).contains("its backup does not have their CAs"));

    boards.invite(0, 2);
    assert_one_cluster(&boards);

    // The way back to the store that was set aside.
    assert_eq!(boards.ctl(2, "keys data/aside-1"), Ok("k\nl\n".to_owned()));
    (0..3).for_each(|at| boards.kill(at));
    boards.ctl(2, "snapshot restore data/aside-1").expect("restored");
    boards.start_typed(2, "");
    boards.serves(&[2]);
    assert_eq!(boards.ctl(2, "get from"), Ok(String::new()));
}

#[test]
fn a_member_names_the_url_that_selects_its_backups_once_another_cluster_saves_there() {
    let Some(mut boards) = Cluster::machines(2) else { return };
    let flags = format!("--backup-schedule=@hourly --backup-to={} --if-blank=new", url(&boards));
    boards.found(&flags);
    until("the backup", || boards.ctl_output(0, "status").contains("is up to date"));
    assert!(!boards.ctl_output(0, "status").contains("a restore needs"));

    boards.start_typed(1, &format!("--name=other {flags}"));
    until("the warning", || {
        boards.ctl_output(1, "status").contains(&format!("a restore needs {}/bramble-", url(&boards)))
    });
}

#[test]
fn the_last_release_restores_the_new_backups() {
    let Some(released) = Release::LAST.bramblectl() else { return };
    let Some(boards) = three_boards() else { return };

    for (source, dir) in [(url(&boards), "from-url"), ("image".to_owned(), "from-file")] {
        let printed = boards.run(3, &released, &format!("snapshot restore {source} --data-dir {dir}"));
        assert!(printed.as_ref().is_ok_and(|printed| printed.contains("1 key ")), "{printed:?}");
    }
}
