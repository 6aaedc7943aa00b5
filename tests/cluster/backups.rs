//! Scheduled backups by a real server, to a USB stick that is full and then gets space again.
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use bramble_bench::cardsim::CardOptions;
use bramble_core::snapshot::image::open_image;
use bramble_test_cards as cards;
use bramble_tests::process::{Server, Setup};
use bramble_tests::wait::until;
use bramble_tests::wire::Wire;
use bramble_tests::{child, tools};
use serde_json::Value;

use crate::clock::WallClock;
use crate::data_dir::{Mount, noise};

/// How long a server may take to notice that a backup is due, and to make a small one.
const WITHIN: Duration = Duration::from_secs(60);

/// The magic numbers of tmpfs and overlayfs.
const NO_DISKS: [u32; 2] = [0x0102_1994, 0x794c_7630];

/// Returns the output of `bramblectl status`.
pub fn status(server: &Server, arguments: &[&str]) -> String {
    let mut asked = child::command(tools::bramblectl());
    asked.args(["status", "--endpoints", &server.url]).args(arguments);
    String::from_utf8(asked.output().expect("bramblectl runs").stdout).expect("text")
}

/// Waits until so many backups have had this outcome, and returns their entry in the status.
fn ended(server: &Server, outcome: &str, count: u64) -> Value {
    backups_when(server, |backups| backups["outcomes"][outcome] == count)
}

/// Waits until the status of the backups is as wanted, and returns it.
#[track_caller]
pub fn backups_when(server: &Server, is_wanted: impl Fn(&Value) -> bool) -> Value {
    let deadline = Instant::now() + WITHIN;
    loop {
        let mut all: Value = serde_json::from_str(&status(server, &["-o", "json"])).expect("JSON");
        let backups = all["backups"].take();
        if is_wanted(&backups) {
            return backups;
        }
        assert!(Instant::now() < deadline, "{backups:#}\n{}", server.log());
        std::thread::sleep(Duration::from_millis(100));
    }
}

fn names(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).expect("it is there");
    entries.map(|entry| entry.expect("an entry").file_name().to_string_lossy().into_owned()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_stick_is_reported_once_and_used_when_it_has_space() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let stick = dir.path().join("stick");
    fs::create_dir(&stick).expect("made");
    let Some(mounted) = Mount::tmpfs(&stick, "size=1m") else { return };
    let Some(clock) = WallClock::at(dir.path(), "+0") else { return };
    let folder = stick.join("bramble");
    // Only the jumps of the clock are to make a backup due, and real minutes pass during the test.
    let flags = ["--backup-schedule=0 0 * * *".to_owned(), format!("--backup-dir={}", folder.display())];
    let server = clock.give_to(flags.into_iter().fold(Setup::bramble(), Setup::arg)).start();
    let first = ended(&server, "made", 1);
    let wire = Wire::connect(&server.url).await;
    for n in 0..20 {
        wire.kv().put(noise(n)).await.expect("written");
    }

    clock.set("+48h");
    let failed = ended(&server, "failed", 1);
    assert!(
        failed["error"].as_str().is_some_and(|why| why.contains("no space for another backup")),
        "{failed:#}"
    );
    assert_eq!(failed["last"]["file"], first["last"]["file"]);

    clock.set("+96h");
    ended(&server, "failed", 2);
    assert_eq!(names(&folder).len(), 1, "the old one, and nothing that was begun: {:?}", names(&folder));
    wire.kv().put(noise(20)).await.expect("the member continues");
    assert_eq!(server.log().matches("backup failed; retrying").count(), 1, "{}", server.log());
    let text = status(&server, &[]);
    assert!(text.contains("\n  last backup ") && text.contains("\n  backup failed: "), "{text}");
    assert_eq!(text.matches("no space for another backup").count(), 1, "{text}");

    mounted.resize(64 << 20);
    clock.set("+144h");
    let made = ended(&server, "made", 2);
    assert!(made["error"].is_null() && !status(&server, &[]).contains("failed"), "{made:#}");
    let image = open_image(&folder.join(made["last"]["file"].as_str().expect("a name"))).expect("it opens");
    image.verify().expect("it is whole");
    assert_eq!(image.ended().totals.keys, 21);
}

/// A mounted file system that accepts no writes until it is dropped.
struct FrozenStick<'a>(&'a Path);

impl Drop for FrozenStick<'_> {
    fn drop(&mut self) {
        child::command("fsfreeze").arg("--unfreeze").arg(self.0).status().ok();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_starts_although_its_stick_hangs() {
    let Some(stick) = cards::card(CardOptions::ext4()) else { return };
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mount_point = stick.files();
    let folder = mount_point.join("bramble");
    fs::create_dir(&folder).expect("made");
    let setup = Setup::bramble().data_dir(&dir.path().join("data")).arg("--backup-schedule=0 0 * * *");
    let setup = setup.arg(format!("--backup-dir={}", folder.display()));

    // Declared first, because a process that waits for the stick cannot be killed.
    let server;
    let frozen = FrozenStick(&mount_point);
    assert!(child::command("fsfreeze").arg("--freeze").arg(frozen.0).status().expect("it runs").success());
    server = setup.spawn();
    until("it serves", || server.log().contains("ready to serve"));
    Wire::connect(&server.url).await.kv().put(noise(0)).await.expect("written");
    assert!(server.log().contains("the backup directory does not respond"), "{}", server.log());

    drop(frozen);
    ended(&server, "made", 1);
}

#[test]
fn backups_in_memory_are_a_fault_unless_the_store_is_a_throwaway() {
    let disk = tempfile::tempdir().expect("a temporary directory");
    let memory = disk.path().join("memory");
    fs::create_dir(&memory).expect("made");
    if rustix::fs::statfs(disk.path()).is_ok_and(|it| NO_DISKS.contains(&(it.f_type as u32))) {
        return tools::skip("the temporary directory is not on a disk", "set TMPDIR");
    }
    let Some(_memory) = Mount::tmpfs(&memory, "size=400m") else { return };

    // This is how raspi-config mounts a stick.
    let [lower, stick] = ["lower", "stick"].map(|name| disk.path().join(name));
    let [upper, work] = ["upper", "work"].map(|name| memory.join(name));
    [&lower, &stick, &upper, &work].into_iter().try_for_each(fs::create_dir).expect("made");
    let layers =
        format!("lowerdir={},upperdir={},workdir={}", lower.display(), upper.display(), work.display());
    let Some(_stick) = Mount::new("overlay", &stick, &layers) else { return };

    let rows = [
        (disk.path(), "--backup-dir=", &lower, false),
        (disk.path(), "--backup-dir=", &stick, true),
        (disk.path(), "--backup-to=file://", &stick, true),
        (disk.path(), "--backup-to=file://", &memory, true),
        (&memory, "--backup-dir=", &stick, true),
        (&memory, "--backup-dir=", &memory, false),
    ];
    for (row, (data, flag, backups, is_fault)) in rows.into_iter().enumerate() {
        let setup =
            Setup::bramble().data_dir(&data.join(format!("data{row}"))).arg("--backup-schedule=@daily");
        let server = setup.arg(format!("{flag}{}/backups{row}", backups.display())).start();
        backups_when(&server, |all| all["last"].is_object() || all["remote"]["last"].is_object());

        let text = status(&server, &[]);
        assert_eq!(text.contains("fault: A reboot loses the backups"), is_fault, "row {row}: {text}");
    }
}
