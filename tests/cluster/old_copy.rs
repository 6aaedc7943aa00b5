//! A single member starts from an old copy of its card, beside a clone of it, or after an ordinary reboot, and looks at its
//! backups first.
use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::time::Duration;

use bramble_tests::process::{Server, Setup};
use bramble_tests::wait::{retry, until};
use bramble_tests::witness::{bramblectl, until_status_says};
use bramble_tests::{child, tools};
use tempfile::TempDir;

use crate::backups::{backups_when, status};

const PATIENCE: Duration = Duration::from_secs(60);
const OLDER: &str = "is older than its own backup";
const PUBLIC_KEY: &str = "age1zvkyg2lqzraa2lnjvqej32nkuu0ues2s82hzrye869xeexvn73equnujwj";

const FOLDER: &str = "--backup-dir=PLACE";
const PASSPHRASE: &str = "--backup-to=file://PLACE";
const KEY: &str = "--backup-to=file://PLACE --backup-encrypt-to=KEY";
const PLAIN: &str = "--backup-to=file://PLACE --backup-encrypt-to=none";

/// A board whose backups are on a disk that can be unplugged.
struct Board {
    home: TempDir,
    /// On another device than the data.
    disk: TempDir,
    flags: String,
}

impl Board {
    fn new(flags: &str) -> Board {
        let home = tempfile::tempdir().expect("a temporary directory");
        let disk = tempfile::tempdir_in("/dev/shm").expect("a temporary directory");
        let place = home.path().join("mount/backups").display().to_string();
        let flags = flags.replace("KEY", PUBLIC_KEY).replace("PLACE", &place);

        let board = Board { home, disk, flags };
        board.plug_in();
        board
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn is_folder(&self) -> bool {
        self.flags.contains("--backup-dir")
    }

    fn plug_in(&self) {
        symlink(self.disk.path(), self.path("mount")).expect("linked");
    }

    fn unplug(&self) {
        fs::remove_file(self.path("mount")).expect("removed");
    }

    fn member(&self) -> Setup {
        self.member_on("data")
    }

    fn member_on(&self, card: &str) -> Setup {
        let member = Setup::bramble().data_dir(&self.path(card)).env("BRAMBLE_BACKUP_PASSPHRASE", "plum");
        self.flags.split(' ').fold(member.arg("--backup-check-every=0s"), Setup::arg)
    }

    /// Runs a line of a shell in the board's directory.
    fn run(&self, line: &str) {
        let mut shell = child::command("sh");
        shell.args(["-ec", &line.replace("bramblectl ", "\"$0\" ")]).arg(tools::bramblectl());
        shell.current_dir(self.home.path()).env("BRAMBLE_BACKUP_PASSPHRASE", "plum");
        shell.env("BRAMBLE_BACKUP_IDENTITY", tools::workspace().join("tools/tests/golden/repository.key"));
        if !self.flags.contains(PUBLIC_KEY) {
            shell.env_remove("BRAMBLE_BACKUP_IDENTITY");
        }

        let output = shell.output().expect("it runs");
        assert!(output.status.success(), "{line}: {output:?}");
    }

    /// Leaves a card with the value `old` at revision 2, and backups with `new` at revision 3. At a URL, only the shipped
    /// changes have that.
    fn roll_back(&self) {
        let mut server = self.member().start();
        until_saved(&server, 1);
        put(&server, "old");
        server.terminate(PATIENCE).expect("it stops");
        self.run("cp -a data image");

        let mut server = self.member().start();
        if !self.is_folder() {
            until_saved(&server, 2);
        }
        put(&server, "new");
        server.terminate(PATIENCE).expect("it stops");
        if self.is_folder() {
            // The next backup is due at once if the folder has none.
            self.run("rm mount/backups/*.image");
            until_saved(&self.member().start(), 3);
        }
        self.run("rm -r data && mv image data");
    }
}

fn until_saved(server: &Server, revision: i64) {
    backups_when(server, |all| {
        all["last"]["revision"] == revision || all["remote"]["last"]["revision"] == revision
    });
}

fn put(server: &Server, value: &str) {
    bramblectl(&server.url, &format!("put stock {value}")).expect("written");
}

fn stock(server: &Server) -> Result<String, String> {
    bramblectl(&server.url, "get stock --print-value-only --consistency=s --command-timeout=1s")
}

/// Waits until the member waits, and returns the command with this verb that it prints.
fn printed(server: &Server, verb: &str) -> String {
    retry("the wait", || {
        let log = server.log();
        let line = log.lines().find(|line| line.contains("waiting: ") && line.contains(OLDER));
        let command =
            line.and_then(|line| line.split('`').find(|part| part.contains(&format!("bramblectl {verb} "))));
        command.map(|command| command.trim_start_matches("sudo ").to_owned()).ok_or(log.clone())
    })
}

fn until_stock_is(server: &Server, value: &str) {
    until(value, || stock(server).is_ok_and(|read| read.trim() == value));
}

#[test]
fn an_old_copy_waits_until_the_owner_has_chosen() {
    for (flags, verb, value) in [
        (FOLDER, "snapshot restore", "new"),
        (FOLDER, "keep", "old"),
        (PASSPHRASE, "snapshot restore", "new"),
        (KEY, "keep", "old"),
        (PLAIN, "snapshot restore", "new"),
    ] {
        let board = Board::new(flags);
        board.roll_back();
        printed(&board.member().spawn(), verb);

        // Neither a restart nor a missing disk settles it.
        board.unplug();
        let server = board.member().spawn();
        let command = printed(&server, verb);
        assert!(stock(&server).is_err(), "{flags}");

        board.plug_in();
        board.run(&command);
        until_stock_is(&server, value);
        drop(server);

        let server = board.member().start();
        until_stock_is(&server, value);
        assert!(!status(&server, &[]).contains(OLDER), "{flags}");
    }
}

#[test]
fn a_member_that_learns_it_late_stops_if_no_client_has_written() {
    let board = Board::new(PLAIN);
    board.roll_back();
    board.unplug();
    let server = board.member().start();
    until_stock_is(&server, "old");

    board.plug_in();
    board.run(&printed(&server, "snapshot restore"));
    until_stock_is(&server, "new");
}

#[test]
fn a_start_without_the_backup_settings_does_not_hide_an_old_copy() {
    for flags in [FOLDER, PLAIN] {
        let board = Board::new(flags);
        board.roll_back();
        until_stock_is(&Setup::bramble().data_dir(&board.path("data")).start(), "old");

        printed(&board.member().spawn(), "snapshot restore");
    }
}

#[test]
fn a_start_with_only_the_other_kind_of_destination_does_not_hide_an_old_copy() {
    let board = Board::new(PLAIN);
    board.roll_back();
    let folder = format!("--backup-dir={}", board.path("on-the-card").display());
    until_stock_is(&Setup::bramble().data_dir(&board.path("data")).arg(folder).start(), "old");

    printed(&board.member().spawn(), "snapshot restore");
}

#[test]
fn an_old_copy_that_only_waits_leaves_the_folder_to_the_restored_store() {
    let board = Board::new(FOLDER);
    board.roll_back();
    board.run("bramblectl snapshot restore mount/backups --data-dir restored --yes");
    let mut restored = board.member_on("restored").start();
    backups_when(&restored, |all| all["last"]["revision"].as_i64() > Some(1_000_000_000));
    restored.terminate(PATIENCE).expect("it stops");

    printed(&board.member().spawn(), "snapshot restore");
    board.run("bramblectl cat mount/backups stock");
}

#[test]
fn writes_beyond_the_backup_and_a_reboot_do_not_hide_the_fault() {
    for flags in [FOLDER, PASSPHRASE] {
        let board = Board::new(flags);
        board.roll_back();
        board.unplug();
        let server = board.member().start();
        ["one", "two", "three"].iter().for_each(|value| put(&server, value));
        drop(server);

        board.plug_in();
        let server = board.member().start();
        until_status_says(&server.url, "it was at revision 2, and the backup has revision 3");
        until_stock_is(&server, "three");
    }
}

#[test]
fn a_reboot_is_no_rollback() {
    let board = Board::new(&format!("{PLAIN} --backup-changes-every=1s"));
    let server = board.member().start();
    until_saved(&server, 1);

    // After a power cut, only the log has what was shipped.
    put(&server, "shipped");
    let url = format!("file://{}", board.disk.path().join("backups").display());
    until("the changes", || bramblectl(&server.url, &format!("cat {url} stock")).is_ok());
    drop(server);
    until_stock_is(&board.member().start(), "shipped");

    // The owner saves by hand while the member cannot reach its backups.
    board.unplug();
    let server = board.member().start();
    put(&server, "by-hand");
    bramblectl(&server.url, &format!("snapshot save {url}")).expect("saved");
    drop(server);

    board.plug_in();
    let server = board.member().start();
    until_saved(&server, 3);
    assert!(!status(&server, &[]).contains(OLDER) && !server.log().contains(OLDER), "{}", server.log());
}

/// Makes the next backup to a folder due at once.
fn age_images(board: &Board) {
    if board.is_folder() {
        board.run("cd mount/backups; for file in *.image; do mv $file aged; mv aged ${file%-*}-20250101T000000Z.image; done");
    }
}

/// Starts from a card, and stops when its present state is saved. Returns the status.
fn save_card(board: &Board, card: &str, revision: i64) -> String {
    age_images(board);
    let mut server = board.member_on(card).arg("--backup-keep=1").start();
    until_saved(&server, revision);

    let said = status(&server, &[]);
    assert!(!said.contains(OLDER) && !server.log().contains(OLDER), "{said}\n{}", server.log());
    server.terminate(PATIENCE).expect("it stops");
    said
}

#[test]
fn a_clone_in_another_shop_stops_neither_board() {
    for (flags, is_cloned_while_running) in
        [(FOLDER, false), (PASSPHRASE, false), (FOLDER, true), (PLAIN, true)]
    {
        let board = Board::new(&format!("{flags} --backup-schedule=@hourly"));
        let mut first = board.member().start();
        until_saved(&first, 1);
        put(&first, "both");
        if is_cloned_while_running {
            first.pause();
            board.run("cp -a data clone");
        } else {
            first.terminate(PATIENCE).expect("it stops");
            board.run("cp -a data clone");
            first = board.member().start();
        }

        // The first board sells something, and is switched off for the night.
        let mut second = board.member_on("clone").start();
        if is_cloned_while_running {
            first.resume();
        }
        put(&first, "first");
        first.terminate(PATIENCE).expect("it stops");
        ["one", "two", "second"].iter().for_each(|value| put(&second, value));
        second.terminate(PATIENCE).expect("it stops");
        save_card(&board, "clone", 5);

        let said = save_card(&board, "data", 3);
        assert!(
            said.contains(if board.is_folder() {
                "a copy of this data"
            } else {
                "another cluster or history"
            }),
            "{said}"
        );

        // The second board is off while the first overtakes it.
        let mut first = board.member().start();
        until_stock_is(&first, "first");
        ["one", "two", "first"].iter().for_each(|value| put(&first, value));
        first.terminate(PATIENCE).expect("it stops");
        save_card(&board, "data", 6);
        if board.is_folder() {
            board.run("ls mount/backups/*-5-*.image");
        }
        save_card(&board, "clone", 5);
    }
}

#[test]
fn keep_settles_it_for_an_original_that_has_not_run_since_it_was_cloned() {
    let board = Board::new(PLAIN);
    let mut first = board.member().start();
    until_saved(&first, 1);
    put(&first, "first");
    first.terminate(PATIENCE).expect("it stops");
    board.run("cp -a data clone");

    let sell = |value, revision| {
        let mut second = board.member_on("clone").start();
        put(&second, value);
        second.terminate(PATIENCE).expect("it stops");
        save_card(&board, "clone", revision);
    };
    sell("second", 3);
    let first = board.member().spawn();
    let keep = printed(&first, "keep");

    sell("more", 4);
    board.run(&keep);
    until_stock_is(&first, "first");
}

#[test]
fn a_destination_that_hangs_does_not_stop_a_member_with_data() {
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let board = Board::new(&format!("--backup-to=webdav://{}/a", silent.local_addr().expect("an address")));
    put(&Setup::bramble().data_dir(&board.path("data")).start(), "kept");

    let server = board.member().start();
    until_stock_is(&server, "kept");
    assert!(server.log().contains("has not answered yet"), "{}", server.log());
}

#[test]
fn whoever_can_write_to_the_storage_cannot_stop_a_member() {
    let forge_backup = "for file in 0*.json; do cp $file ${file%-*}-99.json; done";
    let forge_changes = "cd changes; for file in *.000001.2.*; do cp $file $(echo $file | sed s/.000001.2./.000002.99./); done";

    for (flags, forge) in [(PASSPHRASE, forge_backup), (KEY, forge_changes)] {
        let board = Board::new(flags);
        let mut server = board.member().start();
        until_saved(&server, 1);
        put(&server, "real");
        server.terminate(PATIENCE).expect("it stops");

        board.run(&format!("cd mount/backups/bramble-*; {forge}"));
        let server = board.member().start();
        until_status_says(&server.url, "the backup has revision 99");
        until_stock_is(&server, "real");
    }
}
