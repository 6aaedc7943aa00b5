//! A member starts on a blank card, or on a damaged one, and never hides that.
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use bramble_tests::child;
use bramble_tests::process::{Server, Setup};
use bramble_tests::wait::until;
use bramble_tests::witness::{bramblectl, until_status_says};
use bramble_tests::{http_get, tools};

use crate::backup_checks::on_board;
use crate::backups::{backups_when, status};

const PATIENCE: Duration = Duration::from_secs(60);

fn refusal(setup: Setup) -> String {
    let mut server = setup.spawn();
    assert_eq!(server.wait_exit(PATIENCE).and_then(|status| status.code()), Some(1), "{}", server.log());
    server.log()
}

fn offline(words: &str, data_dir: &Path) -> Result<String, String> {
    bramblectl("http://127.0.0.1:1", &format!("{words} --data-dir {}", data_dir.display()))
}

#[test]
fn a_blank_member_looks_for_its_backups() {
    for flag in ["--backup-dir=", "--backup-to=file://"] {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let [dir, stick, unplugged] = ["data", "stick", "unplugged"].map(|name| scratch.path().join(name));
        let destination = format!("{flag}{}/backups", stick.display());
        let plain = Setup::bramble().data_dir(&dir);
        let member = |if_blank: &str| {
            plain
                .clone()
                .arg("--backup-schedule=@hourly")
                .arg(&destination)
                .arg(format!("--if-blank={if_blank}"))
        };
        let lose_card = || fs::remove_dir_all(&dir).expect("removed");

        fs::create_dir(&stick).expect("made");
        bramblectl(&member("refuse").start().url, "put lamp on").expect("without backups, it starts");
        fs::remove_dir_all(stick.join("backups")).expect("removed");
        backups_when(&member("refuse").start(), |all| {
            all["last"].is_object() || all["remote"]["last"].is_object()
        });

        lose_card();
        refusal(plain.clone().arg(&destination).arg("--backup-schedule=off"));
        let said = refusal(plain.clone().arg(&destination));
        assert!(said.contains("(1 key), run `bramblectl snapshot restore "), "{said}");
        let mut check = child::command(tools::bramble());
        check.args([
            "--check-config",
            "--backup-schedule=@hourly",
            &destination,
            "--if-blank=refuse",
            "--data-dir",
        ]);
        let checked = check.arg(&dir).output().expect("it runs");
        assert!(String::from_utf8_lossy(&checked.stderr).contains("would refuse to start"), "{checked:?}");

        for _restart in 0..2 {
            until_status_says(&member("warn").start().url, "earlier backups that it did not restore");
        }
        let reporting = member("warn").start();
        until_status_says(&reporting.url, "run `bramblectl keep --data-dir DIR`");
        offline("keep", &dir).expect("kept");
        until("the finding ends", || !status(&reporting, &[]).contains("earlier backups"));
        drop(reporting);

        lose_card();
        assert!(!status(&member("new").start(), &[]).contains("earlier backups"));

        lose_card();
        fs::rename(&stick, &unplugged).expect("moved");
        let checked = check.output().expect("it runs");
        let said = String::from_utf8_lossy(&checked.stderr);
        assert!(!checked.status.success() && said.contains("stick"), "{checked:?}");
        let server = member("restore").spawn();
        until("it waits", || server.log().contains("cannot look for its backups"));
        fs::rename(&unplugged, &stick).expect("moved");
        until("it restores", || bramblectl(&server.url, "get lamp").as_deref() == Ok("lamp\non\n"));
        until("an event", || {
            http_get::page(server.address(), "/status.json").to_lowercase().contains("restored")
        });
    }
}

#[test]
fn damage_is_reported_until_the_store_is_replaced() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let dir = scratch.path().join("data");
    let image = scratch.path().join("image").display().to_string();
    let member = Setup::bramble().data_dir(&dir);

    let server = member.clone().start();
    for key in 0..120_u32 {
        let value: String = (0..4000_u32)
            .map(|at| format!("{:08x}", (at + key * 4000).wrapping_mul(2_654_435_761)))
            .collect();
        bramblectl(&server.url, &format!("put {key} {value}")).expect("written");
    }
    bramblectl(&server.url, &format!("snapshot save {image}")).expect("saved");
    drop(server);

    // A restore puts all keys into table files.
    let restore = format!("snapshot restore {image}");
    offline(&restore, &dir).expect("restored");
    let files = fs::read_dir(dir.join("engine")).expect("an engine").flatten();
    let largest = files.max_by_key(|file| file.metadata().expect("a file").len()).expect("a table").path();
    fs::File::options()
        .write(true)
        .open(largest)
        .and_then(|file| file.write_all_at(&[0, 1, 2, 3], 440_000))
        .expect("written");

    assert!(refusal(member.clone().arg("--scrub-interval=1s")).contains("bramblectl repair"));
    let doctor = child::command(tools::bramblectl())
        .args(["doctor", "--time=0s", "--data-dir"])
        .arg(&dir)
        .output()
        .expect("bramblectl runs");
    assert!(!doctor.status.success(), "{doctor:?}");
    assert!(String::from_utf8_lossy(&doctor.stdout).contains("is damaged"), "{doctor:?}");

    until_status_says(&member.clone().start().url, "is damaged");

    offline(&restore, &dir).expect("restored");
    assert!(!status(&member.start(), &[]).contains("is damaged"));
}

/// With the same settings, all stores have the same cluster ID.
fn board(dir: &Path) -> Setup {
    board_with(&tools::bramble(), dir)
}

fn board_with(server: &Path, dir: &Path) -> Setup {
    Setup::bramble_at(server).data_dir(dir).arg("--initial-advertise-peer-urls=http://127.0.0.1:2380")
}

/// Writes a key, and starts the member again with a schedule until that state is saved.
fn saved_with(value: &str, dir: &Path, destination: &str) -> Server {
    let member = board(dir);
    let server = member.clone().start();
    bramblectl(&server.url, &format!("put owner {value}")).expect("written");
    drop(server);

    let server = member.arg("--backup-schedule=@hourly").arg(destination).start();
    backups_when(&server, |all| all["last"].is_object() || all["remote"]["last"].is_object());
    server
}

#[test]
fn a_folder_that_two_stores_share_is_listed_and_not_chosen_from() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let path = |name: &str| scratch.path().join(name);
    let stick = path("stick").display().to_string();
    let restore = format!("snapshot restore {stick}");

    let server = saved_with("shop", &path("shop"), &format!("--backup-dir={stick}"));
    until_status_says(&server.url, &format!("the newest in {stick}"));
    offline(&restore, &path("first")).expect("one store is no choice");

    saved_with("home", &path("home"), &format!("--backup-dir={stick}"));
    let refusal = offline(&restore, &path("second")).expect_err("two stores");
    let list = bramblectl(&server.url, &format!("snapshot list {stick}")).expect("a list");
    for file in fs::read_dir(&stick).expect("a folder").flatten() {
        let name = file.file_name().to_string_lossy().into_owned();
        assert!(refusal.contains(&name) && list.contains(&name), "{name}\n{refusal}\n{list}");
    }
}

/// Gives the images in a folder another date, as a wrong clock would have.
fn date_images(folder: &Path, year: u32) {
    for file in fs::read_dir(folder).expect("a folder").flatten() {
        let name = file.file_name().to_string_lossy().into_owned();
        if let Some((stem, _)) = name.rsplit_once('-').filter(|_| name.ends_with(".image")) {
            fs::rename(file.path(), folder.join(format!("{stem}-{year}0101T000000Z.image")))
                .expect("renamed");
        }
    }
}

#[test]
fn a_blank_member_with_two_destinations_restores_the_later_state_whatever_the_dates() {
    for is_folder_ahead in [false, true] {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let path = |name: &str| scratch.path().join(name);
        let folder = format!("--backup-dir={}", path("stick").display());
        let url = format!("--backup-to=file://{}", path("nas").display());

        let (earlier, later) = if is_folder_ahead { (&url, &folder) } else { (&folder, &url) };
        saved_with("earlier", &path("card"), earlier);
        saved_with("later", &path("card"), later);
        date_images(&path("stick"), if is_folder_ahead { 2025 } else { 2099 });

        let server = board(&path("blank")).arg("--if-blank=restore").arg(&folder).arg(&url).start();
        assert_eq!(bramblectl(&server.url, "get owner").as_deref(), Ok("owner\nlater\n"));
    }
}

#[test]
fn a_restored_store_supersedes_the_files_of_the_lost_one_whatever_the_dates() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let path = |name: &str| scratch.path().join(name);
    let destination = format!("--backup-dir={}", path("stick").display());

    saved_with("good", &path("lost"), &destination);
    date_images(&path("stick"), 2025);
    let server = saved_with("slip", &path("lost"), &destination);
    backups_when(&server, |all| all["last"]["revision"] == 3);
    drop(server);
    date_images(&path("stick"), 2099);

    offline(&format!("snapshot restore {} --revision 2", path("stick").display()), &path("new"))
        .expect("restored");
    saved_with("restored", &path("new"), &destination);

    let server = board(&path("blank")).arg("--if-blank=restore").arg(&destination).start();
    assert_eq!(bramblectl(&server.url, "get owner").as_deref(), Ok("owner\nrestored\n"));
}

#[test]
fn a_recovered_store_records_where_it_has_left_the_former_one() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let path = |name: &str| scratch.path().join(name);
    let destination = format!("--backup-dir={}", path("stick").display());
    let restore = format!("snapshot restore {}", path("stick").display());

    bramblectl(&board(&path("former")).start().url, "put owner both").expect("written");
    let copied = child::command("cp").args(["-a", "former", "stale"]).current_dir(scratch.path()).status();
    assert!(copied.expect("cp runs").success());
    saved_with("former", &path("former"), &destination);

    // Its own writes take it beyond the revision of the write that it lacks.
    drop(board(&path("stale")).arg("--force-new-cluster").start());
    saved_with("stale", &path("stale"), &destination);
    let refusal = offline(&restore, &path("blank")).expect_err("two histories");
    assert!(refusal.contains("several clusters or histories"), "{refusal}");
}

#[test]
fn a_drill_is_not_taken_for_the_continuation_of_a_running_store() {
    drill_beside(&tools::bramble());
}

#[test]
fn the_last_release_marks_a_drill_so_that_this_one_knows_it() {
    let Some(released) = tools::Release::LAST.server() else { return };
    drill_beside(&released);
}

#[test]
fn earlier_releases_mark_a_drill_so_that_this_one_knows_it() {
    for release in [
        tools::Release::FIFTH,
        tools::Release::SIXTH,
        tools::Release::SEVENTH,
        tools::Release::EIGHTH,
        tools::Release::NINTH,
        tools::Release::TENTH,
    ] {
        let Some(released) = release.server() else { return };
        drill_beside(&released);
    }
}

/// Restores a spare from a store's backups, and then runs the original store again with this server.
fn drill_beside(original_server: &Path) {
    for (flag, scheme) in [("--backup-dir", ""), ("--backup-to", "file://")] {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let path = |name: &str| scratch.path().join(name);
        let source = format!("{scheme}{}", path("nas").display());
        let destination = format!("{flag}={source}");
        let member = |server: &Path, dir: &str| {
            let setup = board_with(server, &path(dir)).arg("--if-blank=restore");
            setup.arg("--backup-schedule=@hourly").arg(&destination)
        };

        saved_with("original", &path("original"), &destination);
        offline(&format!("snapshot restore {source}"), &path("spare")).expect("restored");
        saved_with("spare", &path("spare"), &destination);
        offline(&format!("snapshot restore {source}"), &path("third"))
            .expect("so far, the spare is the continuation");

        let original = member(original_server, "original").start();
        until_status_says(&original.url, "if that was a drill");

        drop(original);
        let said = refusal(member(&tools::bramble(), "blank"));
        assert!(said.matches("snapshot restore").count() >= 2, "{said}");

        // Only a member of this version tells `bramblectl` its flags.
        if !scheme.is_empty() {
            let _upgraded = member(&tools::bramble(), "original").start();
            let checked = on_board(&path("original"), "", "backup check").expect("it knows its own");
            assert!(checked.contains("revision 2,"), "{checked}");
        }
    }
}
