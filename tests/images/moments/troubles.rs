//! A moment beside a crash, a clock that was set back, a save by hand, a damaged file or another passphrase. Each test runs
//! the commands that it is given.
use bramble_tests::process::Setup;
use bramble_tests::tools;
use bramble_tests::wait::until;

use super::{Desk, PATIENCE, RARELY, confirmed, says, status};

/// Returns the commands that a refusal prints.
fn commands(refusal: &str) -> Vec<&str> {
    refusal.lines().filter(|line| line.starts_with("  bramblectl ")).map(str::trim).collect()
}

/// Returns what a client without a login gets from the store in a directory.
fn anonymous_read(desk: &Desk, dir: &str, key: &str) -> Result<String, String> {
    let server = Setup::bramble().data_dir(&desk.path(dir)).start();
    desk.try_run(&format!("ETCDCTL_ENDPOINTS={} bramblectl get {key} --print-value-only", server.url))
}

/// `changes` also asks the member, which has stopped.
const NO_MEMBER: &str = "ETCDCTL_DIAL_TIMEOUT=1s ETCDCTL_COMMAND_TIMEOUT=1s";
const CLOSE: &str = "bramblectl user add root:secret; bramblectl auth enable";

#[test]
fn a_slip_before_a_crash_or_the_first_backup_comes_back_from_the_next_backup() {
    for has_backup_before in [true, false] {
        let mut desk = Desk::new();
        let server = if has_backup_before {
            desk.start("a", RARELY)
        } else {
            Setup::bramble().data_dir(&desk.path("a")).start()
        };
        desk.endpoint.clone_from(&server.url);
        desk.run(
            "for value in old new; do for key in $(seq 10); do bramblectl put app/$key $value; done; done",
        );
        desk.run("bramblectl del app/ --prefix");
        drop(server);

        let _server = desk.start("a", RARELY);
        says(&desk.run(&confirmed(&desk.run("bramblectl changes $URL"))), "10 keys written");
        assert_eq!(desk.value("app/10"), "new");

        desk.run("bramblectl snapshot save image");
        for source in ["$URL", "image"] {
            assert_eq!(desk.run(&format!("bramblectl cat {source} app/1 --revision 5")), "old");
            let refusal = desk
                .try_run(&format!("bramblectl cat {source} app/1 --revision 99"))
                .expect_err("it is too high");
            says(&refusal, "no state with revision 99");
            assert_eq!(commands(&refusal).len(), 1, "{refusal}");
        }
    }
}

#[test]
fn a_revision_that_only_the_member_has_is_restored_exactly_or_refused() {
    let mut desk = Desk::new();
    let _server = desk.start("a", RARELY);
    desk.run("for value in stale good bad; do bramblectl put lamp $value; done");

    let restore = "bramblectl snapshot restore $URL --live --prefix lamp --overwrite --revision";
    desk.run(&format!("{restore} 3"));
    assert_eq!(desk.value("lamp"), "good");
    says(&desk.try_run(&format!("{restore} 99")).expect_err("nobody has it"), "no state with revision 99");
}

#[test]
fn a_damaged_file_hides_nothing_that_another_source_has() {
    let mut desk = Desk::new();
    let mut server = desk.start("a", "200ms");
    for key in ["one", "two", "three"] {
        desk.put(key, "v");
        desk.until_saved(&server);
    }
    desk.run("bramblectl snapshot save $URL");
    desk.put("four", "v");
    desk.until_saved(&server);
    server.terminate(PATIENCE).expect("it stops");

    desk.run("truncate -s 40 there/*/changes/*.000002.*");
    assert_eq!(desk.run("bramblectl keys $URL"), "four\none\nthree\ntwo\n");
    says(&desk.run("bramblectl keys $URL --revision 3"), "one\ntwo\n");
    says(&desk.run(&format!("{NO_MEMBER} bramblectl changes $URL")), "4 changes");

    desk.run("rm there/*/*-4.json");
    let refusal = desk.try_run("bramblectl keys $URL").expect_err("the newest state is lost");
    says(&refusal, "reach only revision 2");
    assert_eq!(desk.run(commands(&refusal)[0]), "one\n");
}

#[test]
fn changes_outlive_the_manifest_of_their_backup() {
    for (loss, cause) in [("rm", "is missing"), ("truncate -s 40", "is damaged")] {
        let mut desk = Desk::new();
        let mut server = desk.start("a", RARELY);
        desk.run("bramblectl put lamp saved; bramblectl snapshot save $URL; bramblectl put lamp shipped");
        server.terminate(PATIENCE).expect("it stops");

        desk.run(&format!("{loss} there/*/*-1.json"));
        says(&desk.run("bramblectl cat $URL lamp"), "shipped");
        says(&desk.run("bramblectl snapshot list $URL"), &format!("-1.json {cause}"));
    }
}

#[test]
fn a_member_whose_chain_is_damaged_saves_again() {
    let file = "there/*/changes/*.000001.*";
    let overwrite =
        format!("printf XXXX | dd of=$(ls {file}) bs=1 seek=40 conv=notrunc; ! bramblectl backup check $URL");

    for damage in [format!("truncate -s 40 {file}"), format!("rm {file}"), overwrite] {
        let mut desk = Desk::new();
        let server = desk.start("a", "200ms");
        desk.put("one", "v");
        desk.until_saved(&server);

        desk.run(&damage);
        desk.put("two", "v");
        desk.until_saved(&server);

        // The member's own check of its first backup may find the damage before the next upload does.
        let gap = status(&server)["gap"].to_string();
        assert!(
            gap.contains("missing or damaged") || gap.contains("a check of the backups has failed"),
            "{gap}"
        );
        assert_eq!(desk.run("bramblectl keys $URL"), "one\ntwo\n", "{damage}");
    }
}

#[test]
fn a_check_advises_a_command_that_has_the_flag_for_an_earlier_state() {
    let mut desk = Desk::new();
    let mut server = desk.start("a", "200ms");
    for key in ["one", "two"] {
        desk.put(key, "v");
        desk.until_saved(&server);
    }
    server.terminate(PATIENCE).expect("it stops");
    desk.run("truncate -s 40 there/*/changes/*");

    let refusal = desk.try_run("bramblectl backup check $URL").expect_err("the newest state is lost");
    let quoted: Vec<_> = refusal.split('`').skip(1).step_by(2).collect();
    let [flags, command] = quoted[..] else { panic!("{refusal}") };
    desk.run(&format!("{} {flags}", command.replace("URL", "$URL")));
    desk.run("bramblectl backup check FILE");
}

#[test]
fn a_damaged_file_in_a_folder_hides_no_other() {
    let server = Setup::bramble().in_memory().start();
    let desk = Desk { endpoint: server.url.clone(), ..Desk::new() };
    let year = desk.run("mkdir saved; date -d 'next year' +%Y").trim().to_owned();
    for day in 1..=3 {
        desk.run(&format!(
            "bramblectl put stock day{day}; bramblectl snapshot save saved/shop-{year}010{day}.image"
        ));
    }

    desk.run("cp -r saved older; mv older/shop-*01.image older/shop-20200101.image; truncate -s 100 older/shop-20200101.image");
    assert_eq!(desk.run("bramblectl cat older stock"), "day3");
    assert_eq!(desk.run("bramblectl cat older stock --revision 2"), "day1");

    desk.run("truncate -s 100 saved/shop-*03.image");
    says(
        &desk.try_run("bramblectl cat saved stock").expect_err("the newest is lost"),
        "02.image; name that file",
    );
    says(&desk.run("bramblectl cat saved stock --accept-loss"), "day2");
    let refusal = desk.try_run("bramblectl backup check saved").expect_err("the newest is lost");
    assert!(refusal.contains("name that file") && !refusal.contains("--accept-loss"), "{refusal}");

    // A damaged file is listed as such, also without an intact one beside it.
    desk.run("mkdir alone; cp saved/shop-*03.image alone");
    for folder in ["saved", "alone"] {
        let listed = desk.run(&format!("bramblectl snapshot list {folder}"));
        says(&listed, "03.image  unreadable: it is damaged or incomplete");
        assert_eq!(listed.matches("unreadable").count(), 1, "{listed}");
        says(&desk.run(&format!("bramblectl snapshot list {folder} -o json")), r#""readable":false"#);
    }
}

#[test]
fn a_revision_that_was_written_with_a_login_needs_one() {
    let mut desk = Desk::new();
    let mut server = desk.start("a", RARELY);
    desk.run(&format!("{CLOSE}; sleep 1; export ETCDCTL_USER=root:secret; bramblectl put lamp secret; bramblectl auth disable"));
    server.terminate(PATIENCE).expect("it stops");

    desk.run("bramblectl snapshot restore $URL --revision 2 --data-dir b");
    says(&anonymous_read(&desk, "b", "lamp").expect_err("it is closed"), "user name is empty");
}

#[test]
fn a_state_is_no_more_open_than_the_store_was() {
    let mut desk = Desk::new();
    let mut server = desk.start("a", "200ms");
    desk.put("lamp", "public");
    desk.until_saved(&server);
    desk.run("bramblectl snapshot save $URL");

    // While the destination is down, the store is closed, gets a secret, and is opened again.
    desk.run("cd there/*; mv changes away; touch changes");
    desk.put("other", "v");
    until("the failure is shown", || status(&server)["error"].is_string());
    desk.run(CLOSE);
    desk.user = Some("root:secret");
    desk.put("lamp", "secret");
    let revision = desk.revision();
    let moment = desk.run("sleep 1; date +%T; sleep 1").trim().to_owned();
    desk.run("bramblectl del lamp; bramblectl auth disable");
    desk.user = None;
    desk.run("cd there/*; mv changes file; mv away changes; bramblectl snapshot save ../../late.image");
    desk.until_saved(&server);
    server.terminate(PATIENCE).expect("it stops");

    for (dir, choice) in [("b", format!("--at {moment}")), ("c", format!("--revision {revision}"))] {
        desk.run(&format!("bramblectl snapshot restore $URL {choice} --data-dir {dir}"));
        assert_eq!(desk.run(&format!("bramblectl cat {dir} lamp")), "secret");
        says(&anonymous_read(&desk, dir, "lamp").expect_err("it is closed"), "user name is empty");
    }

    // A later backup has the keys of that revision, but not its users.
    let restore = format!("bramblectl snapshot restore late.image --revision {revision} --data-dir d");
    says(&desk.try_run(&restore).expect_err("it would be open"), "--later-users");
    desk.run(&format!("{restore} --later-users"));
    assert_eq!(anonymous_read(&desk, "d", "lamp").as_deref(), Ok("secret\n"));
}

#[test]
fn a_nearest_state_without_its_users_is_advised_with_the_flag_that_it_needs() {
    let mut desk = Desk::new();
    let server = Setup::bramble().data_dir(&desk.path("a")).start();
    desk.endpoint.clone_from(&server.url);
    desk.run(&format!("bramblectl put lamp 2; bramblectl snapshot save $URL; {CLOSE}"));
    desk.user = Some("root:secret");
    desk.run("for value in 3 4 5; do bramblectl put lamp $value; done; bramblectl compaction 4");
    desk.run("bramblectl snapshot save $URL; bramblectl snapshot save image");
    drop(server);
    desk.user = None;

    for (source, expected) in [("$URL", &["2", "4"][..]), ("image", &["4"])] {
        let restore = format!("bramblectl snapshot restore {source} --revision 3 --data-dir b");
        let refusal = desk.try_run(&restore).expect_err("it is compacted");
        says(&refusal, "The users and roles of `--revision 4` are not saved");

        let restored =
            |command: &str| desk.run(&format!("rm -rf b; {command} >report 2>&1; bramblectl cat b lamp"));
        assert_eq!(Vec::from_iter(commands(&refusal).into_iter().map(restored)), expected, "{refusal}");
    }
}

#[test]
fn the_rest_of_a_backup_is_neither_open_nor_worse_than_an_intact_one() {
    let mut desk = Desk::new();
    let server = Setup::bramble().data_dir(&desk.path("a")).start();
    desk.endpoint.clone_from(&server.url);
    desk.run(&format!("bramblectl put lamp first; {CLOSE}"));
    desk.user = Some("root:secret");
    desk.run("bramblectl snapshot save $URL; cp -r there first");
    desk.run("bramblectl put lamp second; bramblectl snapshot save $URL; cp -r there both");
    drop(server);
    desk.user = None;

    desk.run("for piece in there/*/pieces/*; do test -e first/${piece#there/} || rm $piece; done");
    assert_eq!(desk.run("bramblectl cat $URL lamp --accept-loss 2>warnings"), "first");

    let restore = "bramblectl snapshot restore $URL --accept-loss --data-dir b";
    let mut refusals = 0;
    for piece in desk.run("cd both; ls */pieces/*").lines() {
        desk.run(&format!("rm -rf there b; cp -r both there; rm there/{piece}"));
        match desk.try_run(&format!("{restore} -o json")) {
            Ok(report) => says(&report, r#""auth_enabled":true"#),
            Err(refusal) => {
                says(&refusal, "add --later-users");
                says(&desk.run(&format!("{restore} --later-users -o json")), r#""auth_enabled":false"#);
                refusals += 1;
            }
        }
    }
    assert!(refusals > 0, "a piece has the users");
}

#[test]
fn a_save_by_hand_hides_no_later_change_of_users() {
    let mut desk = Desk::new();
    let mut server = desk.start("a", RARELY);
    desk.put("lamp", "secret");
    desk.run(&format!("bramblectl snapshot save $URL; {CLOSE}"));
    server.terminate(PATIENCE).expect("it stops");

    desk.run("bramblectl snapshot restore $URL --data-dir b");
    says(&anonymous_read(&desk, "b", "lamp").expect_err("it is closed"), "user name is empty");
}

#[test]
fn a_time_that_the_clock_has_shown_twice_names_both_states() {
    let Some(library) = tools::faketime() else { return };
    let mut desk = Desk::new();
    let mut server = desk.start("a", RARELY);
    desk.put("lamp", "good");
    let moment = desk.run("sleep 1; date +%T; sleep 1").trim().to_owned();
    desk.put("lamp", "bad");
    server.terminate(PATIENCE).expect("it stops");

    let behind = desk.setup(RARELY).data_dir(&desk.path("a")).env("LD_PRELOAD", library.to_string_lossy());
    let mut server = behind.env("FAKETIME", "-20m").env("FAKETIME_DONT_FAKE_MONOTONIC", "1").start();
    desk.endpoint.clone_from(&server.url);
    desk.until_saved(&server);
    desk.put("lamp", "worse");
    server.terminate(PATIENCE).expect("it stops");

    let refusal =
        desk.try_run(&format!("bramblectl cat $URL lamp --at {moment}")).expect_err("it is ambiguous");
    let values: Vec<_> = commands(&refusal).into_iter().map(|command| desk.run(command)).collect();
    assert!(values[0] == "good" && values[values.len() - 1] == "worse", "{values:?}: {refusal}");
    says(&desk.run(&format!("{NO_MEMBER} bramblectl changes $URL --since 10m")), "3 changes");
}

#[test]
fn a_backup_under_another_passphrase_hides_no_later_one() {
    let mut desk = Desk { is_encrypted: true, ..Desk::new() };
    let earlier = desk.setup(RARELY).env("BRAMBLE_BACKUP_PASSPHRASE", "the earlier made-up passphrase");
    let mut server = earlier.data_dir(&desk.path("a")).start();
    desk.endpoint.clone_from(&server.url);
    desk.until_saved(&server);
    desk.run("for key in $(seq 10); do bramblectl put app/$key v; done");
    server.terminate(PATIENCE).expect("it stops");

    let _server = desk.start("a", RARELY);
    desk.run("bramblectl del app/ --prefix");
    let listed = desk.run("bramblectl changes $URL");
    says(&listed, "may be missing");
    says(&desk.run(&confirmed(&listed)), "10 keys written");
    says(&desk.run("bramblectl keys $URL --revision 3"), "app/1\napp/2\n");
}

#[test]
fn a_copied_folder_of_etcds_snapshots_keeps_its_order() {
    let Some(etcd) = Setup::plain_etcd() else { return };
    let server = etcd.start();
    let desk = Desk { endpoint: server.url.clone(), ..Desk::new() };
    desk.run("mkdir saved plain packed");
    for day in 1..=3 {
        desk.put("stock", format!("day {day}"));
        desk.run(&format!("bramblectl snapshot save saved/etcd-2026-03-0{day}T020000.db"));
    }

    for (folder, copy) in [("plain", "cp $file plain"), ("packed", "gzip <$file >packed/${file#*/}.gz")] {
        desk.run(&format!("for file in $(ls -r saved/*); do {copy}; sleep 1; done"));
        says(&desk.run(&format!("bramblectl cat {folder} stock")), "day 3");
        says(&desk.run(&format!("bramblectl cat {folder} stock --at 2026-03-02T12:00Z")), "day 2");
    }
    says(&desk.run("bramblectl cat plain stock --revision 2"), "day 1");
}

#[test]
fn the_last_release_restores_a_repository_that_this_version_has_written_to() {
    let Some(released) = tools::Release::LAST.bramblectl() else { return };
    let mut desk = Desk { is_encrypted: true, ..Desk::new() };
    let mut server = desk.start("a", RARELY);
    desk.put("lamp", "saved");
    desk.run("bramblectl snapshot save $URL; bramblectl put lamp shipped; bramblectl user add app:secret");
    server.terminate(PATIENCE).expect("it stops");

    assert_eq!(desk.run(&format!("{} cat $URL lamp --revision 2", released.display())), "saved");
    assert_eq!(desk.run(&format!("{} cat $URL lamp", released.display())), "shipped");
}

#[test]
fn the_changes_of_the_last_release_are_restored() {
    restores_the_changes_of(tools::Release::LAST);
}

pub(super) fn restores_the_changes_of(release: tools::Release) {
    let Some(released) = release.server() else { return };
    let mut desk = Desk::new();
    let flags =
        ["--backup-schedule=@yearly", "--backup-changes-every=1h", &format!("--backup-to={}", desk.url())];
    let mut server = flags.iter().fold(Setup::bramble_at(&released), |setup, flag| setup.arg(*flag)).start();
    desk.endpoint.clone_from(&server.url);
    desk.until_saved(&server);
    desk.run(&format!("for value in first second third; do bramblectl put lamp $value; done; {CLOSE}"));
    server.terminate(PATIENCE).expect("it stops");

    assert_eq!(desk.run("bramblectl cat $URL lamp --revision 3"), "second");
    desk.run("bramblectl snapshot restore $URL --data-dir b");
    says(&anonymous_read(&desk, "b", "lamp").expect_err("it is closed"), "user name is empty");
}
