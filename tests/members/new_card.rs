//! A dead card costs one command: `snapshot restore URL`, whether one card died or all.
use std::fs;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use bramble_core::snapshot::image::open_image;
use bramble_tests::cluster::Cluster;
use bramble_tests::process::Setup;
use bramble_tests::tools::Release;
use bramble_tests::wait::{retry, until};
use serde_json::json;

use crate::plain_backups::{Nas, says};

const BACKUPS: &str = "--backup-schedule=@hourly --backup-encrypt-to=passphrase";

/// Returns the flags of scheduled backups.
fn backups(boards: &Cluster) -> String {
    format!("{BACKUPS} --backup-to={}", url(boards))
}

pub fn url(boards: &Cluster) -> String {
    format!("file://{}", boards.home(0).with_file_name("nas").display())
}

/// Returns three boards with backups and a client, and a fourth machine. The only backup was made by the first board
/// alone.
pub fn three_boards() -> Option<Cluster> {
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

pub fn lose_card(boards: &mut Cluster, at: usize) {
    boards.kill(at);
    fs::remove_dir_all(boards.home(at).join("data")).expect("removed");
}

fn restore(boards: &Cluster, at: usize, expected: &str) -> String {
    let printed = boards.ctl(at, &format!("snapshot restore {}", url(boards))).expect("restored");
    assert!(printed.contains(expected), "{printed}");
    printed
}

/// Restores a card while no other board answers. That needs the consent for which the refusal asks.
fn restore_without_others(boards: &Cluster, at: usize, expected: &str) {
    let words = format!("snapshot restore {}", url(boards));
    let refusal = boards.ctl(at, &words).expect_err("nobody has consented");
    assert!(refusal.contains(expected), "{refusal}");

    let flag = refusal.trim_end().rsplit('`').nth(1).expect(&refusal);
    boards.ctl(at, &format!("{words} {flag}")).expect("restored");
}

fn as_client(boards: &Cluster, at: usize, words: &str) -> Result<String, String> {
    let login = "--cacert=../app/ca.crt --cert=../app/client.crt --key=../app/client.key";
    boards.ctl(3, &format!("--endpoints=https://{}:2379 {login} {words}", boards.networks().host(at)))
}

/// The client's old certificate works on all three, and they have one store and their names.
pub fn assert_one_cluster(boards: &Cluster) {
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
    assert!(drill.contains("cellar (https://10.77.0.3:2380) does not answer"), "{drill}");
    boards.start_typed(3, "");
    boards.serves(&[3]);
    assert_eq!(boards.ctl(3, "get later"), Ok(String::new()));

    let is_called_copy = || boards.ctl_output(3, "status").contains("serves a copy of the backup of");
    until("the status names the backup", is_called_copy);
    boards.ctl(3, "keep --data-dir data").expect("kept");
    until("the copy is accepted", || !is_called_copy());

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
fn a_script_overrules_no_board_that_is_only_off() {
    let Some(mut boards) = three_boards() else { return };
    boards.ctl(1, "put later yes").expect("written");
    (0..3).for_each(|at| boards.kill(at));
    lose_card(&mut boards, 0);

    let refusal = boards.ctl(0, &format!("snapshot restore {}", url(&boards))).expect_err("no terminal");
    assert!(refusal.contains("start it first, and repeat this command"), "{refusal}");
    assert!(!boards.home(0).join("data/IDENTITY").exists());

    [1, 2].into_iter().for_each(|at| boards.start_typed(at, ""));
    boards.serves(&[1, 2]);
    restore(&boards, 0, "rejoins as the same member");
    boards.start_typed(0, "");
    assert_one_cluster(&boards);
    assert_eq!(boards.ctl(0, "get later --print-value-only"), Ok("yes\n".to_owned()));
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

    restore_without_others(&boards, 0, "Warning: no answer from");
    restore(&boards, 1, "The new card kitchen (https://10.77.0.1:2380) was restored first");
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
fn a_card_waits_for_the_holder_until_keep_takes_over() {
    let Some(mut boards) = three_boards() else { return };
    (0..3).for_each(|at| lose_card(&mut boards, at));

    // A repeated restore replaces its own reservation.
    restore_without_others(&boards, 0, "Warning: no answer from");
    restore_without_others(&boards, 0, "Warning: no answer from");
    for at in [1, 2] {
        restore(&boards, at, "was restored first");
        boards.start_typed(at, "");
        until("the card waits", || boards.log(at).contains("If it is gone for good"));
    }

    boards.ctl(2, "keep --data-dir data").expect("kept");
    boards.serves(&[1, 2]);
    boards.start_typed(0, "");
    assert_one_cluster(&boards);
}

#[test]
fn a_later_restore_finds_the_card_that_was_kept_at_a_new_address() {
    let Some(mut boards) = three_boards() else { return };
    (0..3).for_each(|at| lose_card(&mut boards, at));
    restore_without_others(&boards, 0, "Warning: no answer from");
    restore(&boards, 3, "was restored first");

    lose_card(&mut boards, 0);
    boards.ctl(3, "keep --data-dir data").expect("kept");
    boards.start_typed(3, "");
    retry("a write", || boards.ctl(3, "put from spare"));

    boards.kill(3);
    restore_without_others(&boards, 0, "(https://10.77.0.4:2380). If such a board still has its data");

    boards.start_typed(3, "");
    boards.serves(&[3]);
    for at in [1, 0] {
        restore(&boards, at, "The cluster still serves");
        boards.start_typed(at, "");
        assert_eq!(retry("a read", || boards.ctl(at, "get from --print-value-only")), "spare\n");
    }
}

fn reservation_file(boards: &Cluster) -> Option<PathBuf> {
    let folder = fs::read_dir(boards.home(0).with_file_name("nas")).expect("listed").flatten().next();
    let mut files = fs::read_dir(folder.expect("a cluster").path()).expect("listed").flatten();
    Some(files.find(|file| file.file_name().to_string_lossy().starts_with("claim-"))?.path())
}

fn age_reservation(boards: &Cluster, hours: u64) {
    let reservation = fs::File::open(reservation_file(boards).expect("a reservation")).expect("opened");
    reservation.set_modified(SystemTime::now() - Duration::from_secs(hours * 3600)).expect("changed");
}

/// Returns the boards after the fourth machine was restored while the others were off.
fn reserved_by_spare() -> Option<Cluster> {
    let mut boards = three_boards()?;
    (0..3).for_each(|at| boards.kill(at));
    restore_without_others(&boards, 3, "Warning: no answer from");
    Some(boards)
}

fn start_old_cluster(boards: &mut Cluster, flags: &str) {
    (0..3).for_each(|at| boards.start_typed(at, flags));
    boards.serves(&[0, 1, 2]);
}

/// Saves one more backup of the old cluster by hand, before all its cards die.
fn save_once_more(boards: &mut Cluster) {
    retry("a write", || boards.ctl(0, "put later yes"));
    retry("a backup", || boards.ctl(0, &format!("snapshot save {} --encrypt-to=passphrase", url(boards))));
    (0..3).for_each(|at| lose_card(boards, at));
}

#[test]
fn a_later_card_waits_for_the_holder_despite_a_last_upload_of_the_old_cluster() {
    let Some(mut boards) = reserved_by_spare() else { return };
    age_reservation(&boards, 23);
    let flags = backups(&boards);
    start_old_cluster(&mut boards, &flags);
    until("the scheduled save", || boards.ctl_output(0, "status").contains("the newest in"));
    save_once_more(&mut boards);

    let printed = restore(&boards, 0, "(https://10.77.0.4:2380) was restored first");
    assert!(printed.contains("repeat the restore on that board"), "{printed}");
    boards.start_typed(0, "");
    until("the card waits", || boards.log(0).contains("If it is gone for good"));

    restore_without_others(&boards, 3, "Warning: no answer from");
    let printed = restore(&boards, 1, "was restored first");
    assert!(!printed.contains("a newer backup"), "{printed}");
    boards.start_typed(1, "");
    boards.start_typed(3, "");

    boards.serves(&[0, 1, 3]);
    retry("a write", || boards.ctl(3, "put from spare"));
    for at in [0, 1] {
        assert_eq!(retry("a read", || boards.ctl(at, "get from --print-value-only")), "spare\n");
        assert_eq!(retry("a read", || boards.ctl(at, "get later --print-value-only")), "yes\n");
    }
}

#[test]
fn a_reservation_ends_when_the_old_cluster_saves_a_day_later() {
    let Some(mut boards) = reserved_by_spare() else { return };
    age_reservation(&boards, 25);

    (0..3).for_each(|at| boards.start_typed(at, &backups(&boards)));
    until("the reservation ends", || reservation_file(&boards).is_none());
}

#[test]
fn no_card_waits_for_a_reservation_that_is_a_day_older_than_a_manual_backup() {
    let Some(mut boards) = reserved_by_spare() else { return };
    age_reservation(&boards, 25);
    // The boards that have joined remember their schedule.
    start_old_cluster(&mut boards, "--backup-schedule=off");
    save_once_more(&mut boards);

    assert!(reservation_file(&boards).is_some(), "only a scheduled save removes it");
    restore_without_others(&boards, 0, "Warning: no answer from");
}

#[test]
fn a_card_that_starts_beside_a_survivor_waits_through_its_recovery() {
    let Some(mut boards) = three_boards() else { return };
    boards.ctl(1, "put later yes").expect("written");
    boards.kill(1);
    lose_card(&mut boards, 0);
    lose_card(&mut boards, 2);
    restore_without_others(&boards, 0, "Warning: no answer from");

    boards.start_typed(1, "");
    until("the survivor runs", || boards.ctl(1, "get later --consistency=s").is_ok());
    boards.start_typed(0, "");
    until("the card waits", || boards.log(0).contains("has newer data than the backup"));

    boards.kill(1);
    boards.start_typed(0, "");
    until("it still waits", || boards.log(0).contains("has found its cluster at"));

    boards.ctl(1, "recover --data-dir data --single --yes").expect("recovered");
    boards.start_typed(1, &backups(&boards));
    boards.serves(&[0, 1]);
    assert_eq!(boards.ctl(0, "get later --print-value-only"), Ok("yes\n".to_owned()));

    until("the recovered cluster's backup", || boards.ctl_output(1, "status").contains("the newest in"));
    restore(&boards, 2, "joins as a new member");
    boards.start_typed(2, "");
    assert_one_cluster(&boards);
}

#[test]
fn two_continuations_at_new_addresses_find_each_other_through_their_backups() {
    let Some(mut boards) = three_boards() else { return };
    for at in 0..3 {
        lose_card(&mut boards, at);
        boards.networks().readdress(at, Ipv4Addr::new(10, 77, 0, 101 + at as u8).into());
    }

    // An image has no CAs and leaves no reservation, so the owner gives both cards the CAs of a restore from the URL.
    boards.ctl(3, &format!("snapshot fetch {} ../image", url(&boards))).expect("fetched");
    restore_without_others(&boards, 3, "Warning: no answer from");
    for at in [0, 1] {
        let printed = boards.ctl(at, "snapshot restore ../image --yes").expect("restored");
        assert!(printed.contains("The other new cards cannot learn"), "{printed}");
        fs::copy(boards.home(3).join("data/TRUST"), boards.home(at).join("data/TRUST")).expect("copied");
        boards.start_typed(at, &backups(&boards));
    }

    for at in [0, 1] {
        until("the report", || boards.ctl_output(at, "status").contains("Two clusters accept writes"));
    }
}

/// Restarts the boards with their destination and their key, but without a schedule.
fn end_schedule(boards: &mut Cluster) {
    for at in 0..3 {
        let flags =
            format!("--backup-schedule=off --backup-encrypt-to=passphrase --backup-to={}", url(boards));
        boards.start_typed(at, &flags);
    }
    boards.serves(&[0, 1, 2]);
}

#[test]
fn the_key_of_every_backup_opens_the_cas_and_the_members() {
    let Some(mut boards) = three_boards() else { return };
    let old_passphrase = boards.environment[1].clone();

    // With a schedule, the leader uploads with the old key whenever it learns more about the members.
    end_schedule(&mut boards);
    boards.ctl(0, "put later yes").expect("written");

    // From another machine, a save with a new key cannot be complete.
    boards.environment[1] = "BRAMBLE_BACKUP_PASSPHRASE=another".to_owned();
    let printed = as_client(&boards, 0, &format!("snapshot save {} --encrypt-to=passphrase", url(&boards)));
    assert!(
        printed.as_ref().is_ok_and(|printed| printed.contains("would lack the cluster's CAs")),
        "{printed:?}"
    );
    let check = format!("backup check {}", url(&boards));
    assert!(boards.ctl(3, &check).is_err_and(|printed| printed.contains("would lack the cluster's CAs")));

    boards.ctl(0, &format!("snapshot save {}", url(&boards))).expect("saved on a member");
    boards.ctl(3, &check).expect("complete");

    // The earlier passphrase alone would bring back what was withdrawn since.
    let earlier = "--data-dir earlier --revision 2";
    let current = std::mem::replace(&mut boards.environment[1], old_passphrase.clone());
    let refusal =
        boards.ctl(3, &format!("snapshot restore {} {earlier}", url(&boards))).expect_err("refused");
    says(&refusal, "BRAMBLE_BACKUP_FORMER_PASSPHRASES");

    boards.environment[1] = current;
    boards.environment.push(old_passphrase.replace("PASSPHRASE", "FORMER_PASSPHRASES"));
    for flags in ["--data-dir newest", earlier] {
        let words = format!("snapshot restore {} {flags}", url(&boards));
        let printed = boards.ctl(3, &words).expect("restored");
        assert!(
            printed.contains("The CAs and revocations are restored") && printed.contains("still serves"),
            "{printed}"
        );
    }
}

#[test]
fn a_store_that_yields_shows_the_time_of_its_last_write() {
    let Some(mut boards) = three_boards() else { return };
    boards.ctl(2, "put later yes").expect("written");
    std::thread::sleep(Duration::from_secs(2));
    let after_write = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
    std::thread::sleep(Duration::from_secs(2));

    lose_card(&mut boards, 0);
    lose_card(&mut boards, 1);
    boards.ctl_on_terminal(0, &format!("snapshot restore {}", url(&boards)), "y").expect("restored");
    boards.start_typed(0, "");
    until("the survivor yields", || boards.home(2).join("data/YIELDED").exists());

    boards.start_typed(2, "");
    until("it describes its store", || boards.log(2).contains("last written on "));
    let log = boards.log(2);
    let shown = &log.split("last written on ").nth(1).expect("a time")[..after_write.len()];
    assert!(*shown <= *after_write, "{shown} is after {after_write}");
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

/// Returns a directory with `older.image` and `newer.image` of one store, which have the revisions 2 and 3.
fn with_two_images() -> Nas {
    let nas = Nas::new();
    let server = Setup::bramble().start();
    let ctl = format!("bramblectl --endpoints={}", server.url);
    for lamp in ["older", "newer"] {
        nas.run(&format!("{ctl} put lamp {lamp}; {ctl} snapshot save {lamp}.image")).expect("saved");
    }
    nas
}

#[test]
fn the_command_that_is_printed_for_an_older_image_restores_that_image() {
    let nas = with_two_images();
    let save =
        |image: &str| nas.run(&format!("bramblectl snapshot save $URL --from {image}")).expect("saved");
    assert!(!save("newer.image").contains("--revision"));

    let printed = save("older.image");
    let restore = printed.lines().find_map(|line| line.strip_prefix("Restore it: ")).expect("a command");
    says(&nas.run(restore).expect("restored"), "revision 2");
}

#[test]
fn a_save_that_another_has_overtaken_sees_no_other_history() {
    let nas = with_two_images();

    let save = |image: &str, timeline: &str| {
        let store = json!({ "cluster": 1, "incarnation": 1 });
        nas.work(&json!({ "save": { "url": nas.url(), "store": store, "history": timeline } }), image)
    };
    save("newer.image", "start-00000000000000aa");

    let overtaken = save("older.image", "start-00000000000000aa");
    assert!(overtaken.contains(r#""warnings":[]"#) && overtaken.contains(r#"/nas""#), "{overtaken}");
    says(&save("older.image", "start-00000000000000bb"), "the backups of another cluster or history");
}

#[test]
fn the_last_release_restores_the_new_backups() {
    let Some(released) = Release::LAST.bramblectl() else { return };
    let Some(boards) = three_boards() else { return };

    for (source, dir) in [(url(&boards), "from-url"), ("image".to_owned(), "from-file")] {
        let printed = boards.run(3, &released, &format!("snapshot restore {source} --data-dir {dir}"));
        // After a minute, the changes have brought a second key.
        let printed = printed.expect("restored");
        assert!(["  1 key ", "  2 keys "].iter().any(|keys| printed.contains(keys)), "{printed}");
    }
}
