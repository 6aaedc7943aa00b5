//! The power fails while `bramblectl` restores, imports or saves onto a card. Afterwards there is either the
//! whole old state or the whole new one, and the same command succeeds when the power is back. The same holds
//! for a card that fails or is full.
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use bramble_bench::cardsim::{CUTS, Call, Card, CardOptions, Errno, Fault};
use bramble_core::data_dir::DataDirError;
use bramble_core::snapshot::Export;
use bramble_core::snapshot::etcd::EtcdExport;
use bramble_core::snapshot::image::{ImageExport, Label, open_image};
use bramble_store::{Embedded, EmbeddedError, EmbeddedOptions};
use bramble_test_cards as cards;
use bramble_tests::process::Setup;
use bramble_tests::rng::Rng;
use bramble_tests::{child, tools};
use tempfile::TempDir;

use crate::{cuts_wanted, seed};

/// The number of keys in a state. Each value has the state's number and some bytes that do not compress.
const KEYS: u64 = 300;
/// The last calls, which give directories their names, fail more often than the others.
const LAST_CALLS: u64 = 24;

/// A card, and another place for the files that are put on it.
struct Bench {
    card: Card,
    elsewhere: TempDir,
    rng: Rng,
}

/// The content of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Nothing: a server would start with an empty store.
    Nothing,
    /// An incomplete store, which no server opens.
    Part,
    /// The complete state with this number.
    Whole(u64),
}

impl Bench {
    fn new() -> Option<Bench> {
        let card = cards::card(CardOptions::ext4())?;
        let elsewhere = tempfile::tempdir_in(cards::within()).expect("a temporary directory");
        let bench = Bench { card, elsewhere, rng: Rng::from_seed(seed()) };
        for number in [0, 1] {
            bench.make(number);
        }
        Some(bench)
    }

    /// Makes a store with the state of this number, as a Bramble snapshot and as an etcd snapshot.
    fn make(&self, number: u64) {
        let source = self.elsewhere.path().join("source");
        let store = Embedded::open(&source, EmbeddedOptions::default()).expect("a new directory");
        let mut rng = Rng::from_seed(number);
        for key in 0..KEYS {
            let noise: String = (0..40).map(|_| format!("{:016x}", rng.next_u64())).collect();
            store.write(format!("key/{key}"), format!("{number} {noise}")).expect("the disk works");
        }

        let mut image = std::fs::File::create(self.image(number)).expect("made");
        ImageExport::of(store.pinned_view(), Label::default()).write_to(&mut image).expect("readable");
        let mut snapshot = std::fs::File::create(self.snapshot(number)).expect("made");
        EtcdExport::of(store.pinned_view()).write_to(&mut snapshot).expect("readable");
        drop(store);
        std::fs::remove_dir_all(source).expect("removed");
    }

    fn image(&self, number: u64) -> PathBuf {
        self.elsewhere.path().join(format!("{number}.image"))
    }

    fn snapshot(&self, number: u64) -> PathBuf {
        self.elsewhere.path().join(format!("{number}.db"))
    }

    fn data(&self) -> PathBuf {
        self.card.files().join("data")
    }

    fn restore(&self, number: u64) -> Command {
        bramblectl(&["snapshot", "restore"], &self.image(number), &self.data())
    }

    fn import(&self, number: u64) -> Command {
        bramblectl(&["import"], &self.snapshot(number), &self.data())
    }

    /// Returns the state of a directory. It opens a copy, since opening a store marks it as used.
    fn state(&self, dir: &Path) -> State {
        let copy = self.elsewhere.path().join("copy");
        if !dir.exists() {
            return State::Nothing;
        }

        let copied = child::command("cp").args(["-a", "--sparse=always"]).arg(dir).arg(&copy).status();
        assert!(copied.is_ok_and(|status| status.success()), "cp is a part of coreutils");
        let found = match Embedded::open(&copy, EmbeddedOptions::default()) {
            Ok(store) => state_of(&store),
            Err(EmbeddedError::DataDir(error)) if matches!(*error, DataDirError::Unimported { .. }) => {
                State::Part
            }
            Err(error) => panic!("{}: {error}", dir.display()),
        };
        std::fs::remove_dir_all(copy).expect("removed");
        found
    }

    /// Returns the number of disk calls that a command takes.
    fn calls(&self, command: &mut Command) -> u64 {
        let calls = || self.card.counts().writes + self.card.counts().flushes;
        let before = calls();
        done(command);
        calls() - before
    }

    /// Cuts the power at some point while the command runs, and restores it. Returns whether the command had
    /// reported success.
    fn cut_during(&mut self, command: &mut Command, calls: u64) -> bool {
        let after = if self.rng.percent(60) {
            calls.saturating_sub(self.rng.below(LAST_CALLS as usize) as u64)
        } else {
            self.rng.below(calls as usize) as u64
        };
        self.card.cut_at(after, *self.rng.pick(&CUTS), self.rng.next_u64());

        let output = command.output().expect("it runs");
        if self.card.powered() {
            self.card.cut(*self.rng.pick(&CUTS), self.rng.next_u64()).expect("the image can be written");
        }

        self.card.power_on().unwrap_or_else(|error| panic!("after call {after}: {error}"));
        assert!(output.status.success() || one_error(&output), "{output:?}");
        output.status.success()
    }

    /// Returns the names on the card other than the data directory.
    fn beside(&self) -> Vec<String> {
        let entries = std::fs::read_dir(self.card.files()).expect("the card is mounted");
        let names = entries.map(|entry| entry.expect("a name").file_name().to_string_lossy().into_owned());
        let mut names: Vec<String> = names.filter(|name| name != "lost+found" && name != "data").collect();
        names.sort();
        names
    }

    /// Removes a directory and syncs that, since a power failure would undo an unsynced removal.
    fn remove(&self, dir: &Path) {
        std::fs::remove_dir_all(dir).expect("removed");
        std::fs::File::open(self.card.files()).and_then(|files| files.sync_all()).expect("synced");
    }

    /// Removes the stores that restores have set aside, and returns their states. There must be nothing else.
    fn take_kept(&self) -> Vec<State> {
        let kept = self.beside().into_iter().map(|name| {
            assert!(name.starts_with("data.old-"), "{name}");
            let dir = self.card.files().join(name);
            let state = self.state(&dir);
            self.remove(&dir);
            state
        });
        kept.collect()
    }
}

fn state_of(store: &Embedded) -> State {
    let value = |key: u64| store.read(format!("key/{key}")).expect("readable").map(|kv| kv.value);
    let number =
        |value: &[u8]| String::from_utf8_lossy(value).split(' ').next().and_then(|it| it.parse().ok());
    let Some(first) = value(0) else {
        assert!((1..KEYS).all(|key| value(key).is_none()), "a mixture");
        return State::Nothing;
    };

    let found: u64 = number(&first).expect("a number");
    let same = |key: u64| value(key).is_some_and(|value| number(&value) == Some(found));
    assert!((0..KEYS).all(same), "a mixture");
    State::Whole(found)
}

fn bramblectl(words: &[&str], file: &Path, data: &Path) -> Command {
    let mut command = child::command(tools::bramblectl());
    command.args(words).arg(file).arg("--data-dir").arg(data);
    command
}

fn done(command: &mut Command) -> Output {
    let output = command.output().expect("it runs");
    assert!(output.status.success(), "{command:?}: {output:?}");
    output
}

/// Whether the command reported its failure in one line.
fn one_error(output: &Output) -> bool {
    let message = String::from_utf8_lossy(&output.stderr);
    let lines: Vec<_> = message.lines().skip_while(|line| line.starts_with("Using ")).collect();
    output.status.code() == Some(1) && matches!(lines[..], [error] if error.starts_with("Error: "))
}

#[test]
fn a_cut_restore_leaves_the_old_store_or_the_new_one() {
    let Some(mut bench) = Bench::new() else { return };
    done(&mut bench.restore(0));
    let calls = bench.calls(&mut bench.restore(0));
    bench.take_kept();

    let cuts = cuts_wanted(40);
    let mut replaced = 0;
    for cut in 1..=cuts {
        let old = State::Whole((cut + 1) % 2);
        let new = State::Whole(cut % 2);
        if bench.rng.percent(50) {
            // Opening the store marks it as used.
            drop(Embedded::open(bench.data(), EmbeddedOptions::default()).expect("it is whole"));
        }

        let said_done = bench.cut_during(&mut bench.restore(cut % 2), calls);
        let found = bench.state(&bench.data());
        assert!(found == new || (found == old && !said_done), "cut {cut}: {found:?}, done: {said_done}");
        replaced += u64::from(found == new);
        done(&mut bench.restore(cut % 2));
        assert_eq!(bench.state(&bench.data()), new, "cut {cut}");

        let kept = bench.take_kept();
        let wanted = if found == new { vec![old, new] } else { vec![old] };
        assert_eq!(kept, wanted, "cut {cut}: what was replaced is kept");
    }
    println!("{cuts} cuts of restores with {calls} calls: {replaced} had replaced the store");
}

#[test]
fn an_interrupted_import_starts_again() {
    let Some(mut bench) = Bench::new() else { return };
    let calls = bench.calls(&mut bench.import(0));
    let cuts = cuts_wanted(20);
    let mut parts = 0;

    for cut in 1..=cuts {
        bench.remove(&bench.data());
        let said_done = bench.cut_during(&mut bench.import(cut % 2), calls);
        let found = bench.state(&bench.data());
        let whole = State::Whole(cut % 2);
        assert!(found == whole || !said_done, "cut {cut}: {found:?}");
        parts += u64::from(found == State::Part);
        if found != whole {
            done(&mut bench.import(cut % 2));
        }
        assert_eq!(bench.state(&bench.data()), whole, "cut {cut}");
    }
    println!("{cuts} cuts of imports with {calls} calls: {parts} left a part, which is known as one");
}

/// A restored `member/` lies beside a store, and the power fails while the server imports it.
#[test]
fn a_cut_start_on_etcds_files_keeps_both_states() {
    let (Some(mut bench), Some(etcdutl)) = (Bench::new(), tools::etcdutl()) else { return };
    let restored = bench.elsewhere.path().join("etcd");
    let data = bench.data();
    let mut restore = child::command(etcdutl);
    done(restore.args(["snapshot", "restore"]).arg(bench.snapshot(1)).arg("--data-dir").arg(&restored));

    let prepare = |bench: &Bench| {
        done(&mut bench.restore(0));
        // etcd's files are only read, and its preallocated log would fill the card.
        std::os::unix::fs::symlink(restored.join("member"), data.join("member")).expect("linked");
        std::fs::File::open(&data).and_then(|dir| dir.sync_all()).expect("synced");
        bench.card.counts().writes + bench.card.counts().flushes
    };

    let server = || Setup::bramble().data_dir(&data);
    let before = prepare(&bench);
    drop(server().start());
    let calls = bench.card.counts().writes + bench.card.counts().flushes - before;

    for cut in 1..=cuts_wanted(12) {
        bench.remove(&data);
        prepare(&bench);
        let after = bench.rng.below(calls as usize) as u64;
        bench.card.cut_at(after, *bench.rng.pick(&CUTS), bench.rng.next_u64());

        let mut starting = server().spawn();
        while bench.card.powered() && starting.alive() && !starting.log().contains("ready to serve") {
            std::thread::sleep(Duration::from_millis(5));
        }

        drop(starting);
        if bench.card.powered() {
            bench.card.cut(*bench.rng.pick(&CUTS), bench.rng.next_u64()).expect("the image can be written");
        }

        bench.card.power_on().unwrap_or_else(|error| panic!("after call {after}: {error}"));
        let what = format!("cut {cut}, after call {after} of {calls}");
        let mut again = server().start();
        let mut get = child::command(tools::bramblectl());
        let values =
            done(get.args(["--endpoints", &again.url, "get", "--prefix", "key/", "--print-value-only"]));
        let is_new = |line: &&[u8]| line.starts_with(b"1 ");
        assert!(values.stdout.split(|byte| *byte == b'\n').filter(is_new).count() as u64 >= KEYS, "{what}");

        again.terminate(Duration::from_secs(30)).expect("it stops");
        assert_eq!(bench.state(&data.join("aside-1")), State::Whole(0), "{what}");
        assert!(!data.join("aside-2").exists(), "{what}");
    }
}

#[test]
fn an_interrupted_save_leaves_the_old_or_the_new_snapshot() {
    let Some(mut bench) = Bench::new() else { return };
    done(&mut bramblectl(&["snapshot", "restore"], &bench.image(1), &bench.elsewhere.path().join("member")));
    let member = Setup::bramble().data_dir(&bench.elsewhere.path().join("member")).start();
    let file = bench.card.files().join("backup.image");
    let save = || {
        let mut command = child::command(tools::bramblectl());
        command.args(["--endpoints", &member.url, "snapshot", "save"]).arg(&file);
        command
    };

    let yesterday = std::fs::read(bench.image(0)).expect("made");
    let calls = bench.calls(&mut save());
    let cuts = cuts_wanted(20);
    let mut new = 0;

    for cut in 1..=cuts {
        std::fs::copy(bench.image(0), &file).expect("copied");
        std::fs::File::open(&file).and_then(|file| file.sync_all()).expect("synced");
        let said_done = bench.cut_during(&mut save(), calls);
        let image = open_image(&file).unwrap_or_else(|error| panic!("cut {cut}: {error}"));
        image.verify().unwrap_or_else(|error| panic!("cut {cut}: {error}"));
        let is_new = std::fs::read(&file).expect("readable") != yesterday;
        assert!(is_new || !said_done, "cut {cut}: the command had reported success");
        new += u64::from(is_new);
        done(&mut save());
    }
    println!("{cuts} cuts of saves with {calls} calls: {new} times there is the new image");
}

/// All calls from some number on fail, or one call, or the card is full. The command reports one error, the
/// old store is still there, and afterwards the command succeeds.
#[test]
fn a_card_that_fails_or_is_full_keeps_its_store() {
    let Some(mut bench) = Bench::new() else { return };
    done(&mut bench.restore(0));
    let calls = bench.calls(&mut bench.restore(0));
    bench.take_kept();

    for round in 0..12 {
        let call = if round % 2 == 0 { Call::Write } else { Call::Flush };
        let errno = if round % 4 < 2 { Errno::Eio } else { Errno::Enospc };
        let after = bench.rng.below(calls as usize / 2) as u64;
        bench.card.fail(Some(Fault { call, after, errno, for_ever: round % 3 == 0 }));

        let output = bench.restore(1).output().expect("it runs");
        bench.card.fail(None);
        bench.card.unplug().and_then(|()| bench.card.plug_in()).expect("the file system is whole");
        let found = bench.state(&bench.data());
        assert!(output.status.success() || one_error(&output), "{output:?}");

        // Once the new store is committed, either store may be there after a failure, and the message says so.
        let folder = "cannot finish installing the new store";
        let is_right = match found {
            State::Whole(0) => !output.status.success(),
            State::Whole(1) => {
                output.status.success() || String::from_utf8_lossy(&output.stderr).contains(folder)
            }
            _ => false,
        };

        assert!(is_right, "round {round}: {found:?}, {output:?}");
        done(&mut bench.restore(0));
        assert_eq!(bench.state(&bench.data()), State::Whole(0));
        bench.take_kept();
    }
    full(&bench);
}

fn full(bench: &Bench) {
    let filler = bench.card.files().join("filler");
    let mut written = std::fs::File::create(&filler).expect("made");
    let error = std::io::copy(&mut std::io::repeat(7), &mut written).expect_err("it is full");
    assert_eq!(error.kind(), std::io::ErrorKind::StorageFull);

    drop(written);
    let output = bench.restore(1).output().expect("it runs");
    let message = String::from_utf8_lossy(&output.stderr).to_lowercase();
    assert!(one_error(&output) && message.contains("no space left"), "{output:?}");

    std::fs::remove_file(filler).expect("removed");
    // ext4 frees the space with the next journal entry.
    std::fs::File::open(bench.card.files()).and_then(|dir| dir.sync_all()).expect("synced");
    assert_eq!(bench.state(&bench.data()), State::Whole(0));
    assert_eq!(bench.beside(), Vec::<String>::new(), "nothing is left of what did not fit");
    done(&mut bench.restore(1));
    assert_eq!(bench.state(&bench.data()), State::Whole(1));
}
