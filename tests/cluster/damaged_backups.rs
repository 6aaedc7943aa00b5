//! A damaged backup is never listed as intact or recommended, and a destination that has lost its manifests is not empty.
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bramble_tests::process::Setup;
use bramble_tests::rng::Rng;
use bramble_tests::wait::until;
use bramble_tests::witness::bramblectl;

const PATIENCE: Duration = Duration::from_secs(60);

fn offline(words: &str) -> Result<String, String> {
    bramblectl("http://127.0.0.1:1", words)
}

/// Returns the files of a folder whose names end like this, in the order of their names.
fn files_in(folder: &Path, ending: &str) -> Vec<PathBuf> {
    let mut files: Vec<_> =
        fs::read_dir(folder).into_iter().flatten().flatten().map(|file| file.path()).collect();
    files.retain(|file| file.to_string_lossy().ends_with(ending));
    files.sort();
    files
}

/// Returns a value that does not compress, so that it fills the middle of a backup.
fn noise() -> String {
    let mut rng = Rng::from_seed(1);
    (0..4000).map(|_| format!("{:016x}", rng.next_u64())).collect()
}

fn damage_middle(file: &Path) {
    let file = fs::File::options().write(true).open(file).expect("a backup");
    let middle = file.metadata().expect("its length").len() / 2;
    file.write_all_at(b"damage", middle).expect("written");
}

fn refusal(setup: Setup) -> String {
    let mut server = setup.spawn();
    assert_eq!(server.wait_exit(PATIENCE).and_then(|status| status.code()), Some(1), "{}", server.log());
    server.log().lines().last().unwrap_or_default().to_owned()
}

fn printed<'a>(message: &'a str, words: &str) -> Option<&'a str> {
    let mut commands = message.split('`').filter_map(|part| part.strip_prefix("bramblectl "));
    commands.find(|command| command.starts_with(words))
}

/// Makes one scheduled image after each of three writes, and returns them, the oldest first.
fn scheduled_images(member: &Setup, folder: &Path) -> Vec<PathBuf> {
    let server = member
        .clone()
        .arg(format!("--backup-dir={}", folder.display()))
        .arg("--backup-schedule=@every 1s")
        .start();
    let mut images = Vec::new();
    for (revision, write) in
        [(2, format!("put noise {}", noise())), (3, "put lamp on".into()), (4, "put lamp off".into())]
    {
        bramblectl(&server.url, &write).expect("written");
        let find = || {
            files_in(folder, ".image")
                .into_iter()
                .find(|file| file.to_string_lossy().contains(&format!("-{revision}-2")))
        };
        until("an image", || find().is_some());
        images.extend(find());
    }
    images
}

#[test]
fn a_scheduled_image_that_is_damaged_in_its_middle_hides_no_intact_one() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let [dir, folder, other] = ["data", "stick", "other"].map(|name| scratch.path().join(name));
    let member = Setup::bramble().data_dir(&dir);
    let images = scheduled_images(&member, &folder);
    let blank = member.clone().arg(format!("--backup-dir={}", folder.display())).arg("--if-blank=restore");
    let unreadable = || {
        offline(&format!("snapshot list {}", folder.display())).expect("a list").matches("unreadable").count()
    };
    assert_eq!(unreadable(), 0);

    for (damaged, lamp) in [(2, "lamp\non\n"), (1, "")] {
        damage_middle(&images[damaged]);
        let intact = images[damaged - 1].display().to_string();
        assert_eq!(unreadable(), images.len() - damaged);

        let restore =
            format!("snapshot restore {} --data-dir {}{damaged}", folder.display(), other.display());
        let question = offline(&restore).expect_err("writes would be lost");
        assert!(question.contains(&intact), "{question}");
        offline(&format!("{restore} --accept-loss")).expect("the intact image is restored");

        fs::remove_dir_all(&dir).expect("the card is lost");
        let said = refusal(blank.clone());
        let command = printed(&said, "snapshot restore").expect(&said);
        assert!(said.contains("is damaged") && command.contains(&intact), "{said}");
        offline(command).expect("restored");
        assert_eq!(bramblectl(&member.clone().start().url, "get lamp").as_deref(), Ok(lamp));
    }

    damage_middle(&images[0]);
    fs::remove_dir_all(&dir).expect("the card is lost");
    let said = refusal(blank);
    assert!(said.contains("no intact backup") && printed(&said, "snapshot restore").is_none(), "{said}");
}

#[test]
fn an_idle_member_replaces_a_damaged_newest_image() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let [dir, folder] = ["data", "stick"].map(|name| scratch.path().join(name));
    let member = Setup::bramble().data_dir(&dir);
    let images = scheduled_images(&member, &folder);
    damage_middle(&images[2]);

    let _server =
        member.arg(format!("--backup-dir={}", folder.display())).arg("--backup-schedule=@every 1s").start();
    until("the newest state can be read again", || {
        offline(&format!("cat {} lamp", folder.display())).is_ok_and(|value| value.contains("off"))
    });
}

#[test]
fn a_damaged_backup_that_was_saved_by_hand_hides_no_intact_one() {
    for (earlier, later, format) in [
        ("monday.image", "tuesday.image", ""),
        ("etcd-1799000000.db", "etcd-1799003600.db", " --format etcd"),
    ] {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let folder = scratch.path().join("stick");
        fs::create_dir(&folder).expect("made");

        let server = Setup::bramble().start();
        for name in [earlier, later] {
            bramblectl(&server.url, &format!("put {name} {}", noise())).expect("written");
            bramblectl(&server.url, &format!("snapshot save {}{format}", folder.join(name).display()))
                .expect("saved");
        }
        damage_middle(&folder.join(later));

        let list = offline(&format!("snapshot list {}", folder.display())).expect("a list");
        assert!(list.lines().all(|line| line.contains("unreadable") == line.contains(later)), "{list}");
        let question = offline(&format!("keys {}", folder.display())).expect_err("the newest is damaged");
        assert!(question.contains(earlier), "{question}");
    }
}

#[test]
fn a_destination_without_its_manifests_is_not_empty() {
    for (lost, remains) in [("changes", "pieces of backups"), ("pieces", "saved changes")] {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let [dir, nas] = ["data", "nas"].map(|name| scratch.path().join(name));
        let url = format!("file://{}", nas.display());
        let member = Setup::bramble().data_dir(&dir).arg(format!("--backup-to={url}"));

        // The backup of an empty store has no pieces.
        bramblectl(&Setup::bramble().data_dir(&dir).start().url, "put door shut").expect("written");
        let server = member.clone().arg("--backup-changes-every=1s").start();
        until("the first backup", || server.log().contains("a backup was sent"));
        bramblectl(&server.url, "put lamp on").expect("written");
        until("the changes", || offline(&format!("cat {url} lamp")).is_ok());
        drop(server);

        let store = files_in(&nas, "").into_iter().find(|path| path.is_dir()).expect("a directory");
        files_in(&store, ".json").iter().for_each(|manifest| fs::remove_file(manifest).expect("removed"));
        fs::remove_dir_all(store.join(lost)).expect("removed");
        fs::remove_dir_all(&dir).expect("the card is lost");

        let list = offline(&format!("snapshot list {url} -o json")).expect("a list");
        let restore = offline(&format!("snapshot restore {url} --data-dir {}", dir.display()))
            .expect_err("no manifest");
        let said = refusal(member.clone().arg("--if-blank=restore"));
        for text in [&list, &restore, &said] {
            assert!(text.contains(&format!("has {remains}, but no manifest")), "{text}");
        }

        offline(printed(&said, "new-store").expect(&said)).expect("recorded");
        bramblectl(&member.start().url, "put lamp off").expect("the owner has chosen an empty store");
    }
}
