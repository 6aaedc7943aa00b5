//! A member that is started without a data directory of its own, where something suggests that it has had one.
use std::fs;
use std::path::{Path, PathBuf};

use bramble_tests::daemon::Daemon;
use bramble_tests::process::{Setup, free_port};
use bramble_tests::wait::{retry, until};
use bramble_tests::witness::{bramblectl, until_status_says};
use bramble_tests::{child, tools};

use crate::data_dir::Mount;

/// A working directory, and optionally an `/etc/fstab` of its own.
struct Machine {
    home: tempfile::TempDir,
}

struct Member {
    _process: Daemon,
    url: String,
}

impl Member {
    fn ctl(&self, words: &str) -> String {
        bramblectl(&self.url, words).expect(words)
    }

    fn stock(&self) -> String {
        self.ctl("get stock --print-value-only").trim().to_owned()
    }
}

impl Machine {
    fn new() -> Machine {
        Machine { home: tempfile::tempdir().expect("a temporary directory") }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn command(&self, program: &Path, words: &str) -> std::process::Command {
        let mut command = child::command(program);
        if self.path("fstab").exists() {
            command = child::command("unshare");
            command
                .args(["--mount", "sh", "-c", r#"mount --bind fstab /etc/fstab && exec "$0" "$@""#])
                .arg(program);
        }
        command.current_dir(self.home.path()).args(words.split_whitespace());
        command
    }

    fn ctl(&self, words: &str) -> Result<(), String> {
        let output = self.command(&tools::bramblectl(), words).output().expect("it runs");
        if output.status.success() {
            Ok(())
        } else {
            Err(String::from_utf8_lossy(&output.stderr).into_owned())
        }
    }

    /// Returns the member once it serves, or its log once it has exited.
    fn start(&self, flags: &str) -> Result<Member, String> {
        let url = format!("http://127.0.0.1:{}", free_port());
        let words = format!("--media=ssd --listen-client-urls={url} --advertise-client-urls={url} {flags}");
        let checked =
            self.command(&tools::bramble(), &format!("{words} --check-config")).output().expect("it runs");
        let mut process = Daemon::spawn(&mut self.command(&tools::bramble(), &words), &self.path("log"));

        let serves = retry("it serves or exits", || match process.log() {
            log if log.contains("ready to serve") => Ok(true),
            _ if process.exit_status().is_some() => Ok(false),
            log => Err(log),
        });
        assert_eq!(checked.status.success(), serves, "the check must foresee the start: {checked:?}");
        if serves { Ok(Member { _process: process, url }) } else { Err(process.log()) }
    }

    fn serves(&self, flags: &str) -> Member {
        self.start(flags).unwrap_or_else(|log| panic!("{log}"))
    }

    /// Returns the flags and commands that the refusal prints.
    fn refuses(&self, flags: &str) -> Vec<String> {
        let log = self.start(flags).err().expect("it does not serve");
        log.lines().last().unwrap_or_default().split('`').skip(1).step_by(2).map(str::to_owned).collect()
    }

    /// Writes the file `backup`, in which the stock is `saved`.
    fn save_backup(&self) {
        let member = self.serves("--data-dir=original");
        member.ctl("put stock saved");
        member.ctl(&format!("snapshot save {}", self.path("backup").display()));
    }
}

#[test]
fn a_member_with_etcds_flags_creates_no_store_beside_etcds_data() {
    let Some(etcd) = Setup::plain_etcd() else { return };
    let machine = Machine::new();
    let etcd = etcd.data_dir(&machine.path("shop.etcd")).start();
    retry("a write", || bramblectl(&etcd.url, "put stock etcds"));
    drop(etcd);

    let ways_out = machine.refuses("--name=shop");
    assert!(!machine.path("shop.bramble").exists());
    assert_eq!(machine.serves("--name=other").stock(), "", "another member is not meant");

    // Once Bramble has run there, the directory needs no flag.
    assert_eq!(machine.serves(&format!("--name=shop {}", ways_out[0])).stock(), "etcds");
    assert_eq!(machine.serves("--name=shop").stock(), "etcds");

    assert_eq!(machine.serves(&format!("--name=shop {}", ways_out[1])).stock(), "");
    assert_eq!(machine.serves("--name=shop").stock(), "", "a member keeps its own store");
}

#[test]
fn a_start_without_flags_serves_what_a_restore_without_flags_has_made() {
    for (name, has_run_before) in [("", false), ("", true), ("--name=shop", false), ("--name=shop", true)] {
        let machine = Machine::new();
        machine.save_backup();
        if has_run_before {
            machine.serves(name).ctl("put stock earlier");
        }

        for _ in 0..2 {
            machine.ctl(&format!("snapshot restore backup {name}")).expect("restored");
            let member = machine.serves(name);
            assert_eq!(member.stock(), "saved", "{name:?} {has_run_before}");
            member.ctl("put stock later");
        }
        assert_eq!(machine.serves(name).stock(), "later");
    }
}

#[test]
fn a_restore_under_another_name_stops_a_new_member_but_a_copy_replaces_nothing() {
    let machine = Machine::new();
    machine.save_backup();
    machine.serves("").ctl("put stock own");
    machine.ctl("snapshot restore backup --keep-revisions").expect("restored");
    assert_eq!(machine.serves("").stock(), "own");

    let ways_out = machine.refuses("--name=shop");
    assert_eq!(machine.serves(&format!("--name=shop {}", ways_out[0])).stock(), "saved");
}

#[test]
fn the_advised_consent_to_an_empty_store_acts_once() {
    for is_by_flag in [false, true] {
        let machine = Machine::new();
        machine.serves("--data-dir=other").ctl("put stock others");
        let other = machine.serves("--data-dir=other --backup-dir=backups");
        until("a backup", || {
            machine.path("backups").read_dir().into_iter().flatten().flatten().any(is_image)
        });
        drop(other);

        let mut flags = "--name=shop --data-dir=data --backup-dir=backups".to_owned();
        let refusal = machine.start(&flags).err().expect("there are backups");
        if is_by_flag {
            let advised = refusal.split([' ', '"']).find(|word| word.starts_with("--if-blank"));
            flags += &format!(" {}", advised.expect(&refusal));
        } else {
            let command = refusal.split('`').find_map(|part| part.strip_prefix("bramblectl new-store"));
            let words = format!("new-store {}", command.expect(&refusal));
            machine.ctl(&words.replace("backups ", "silent-members ")).expect("recorded");
            machine.refuses(&flags);
            machine.ctl(&words).expect("recorded");
        }
        machine.serves(&flags).ctl("put stock own");
        assert_eq!(machine.serves(&flags).stock(), "own");
        machine.ctl("new-store --despite-backups --data-dir=data").expect_err("it has a store");

        // The store goes first, and then the whole directory. A service starts again after each refusal.
        for name in ["IDENTITY", "FORMAT", "LOGGED", "log", "engine", ""] {
            let path = machine.path("data").join(name);
            fs::remove_dir_all(&path).or_else(|_| fs::remove_file(&path)).expect(name);
            if ["engine", ""].contains(&name) {
                assert!(machine.refuses(&flags).concat().contains("new-store"));
                assert!(machine.refuses(&flags).concat().contains("new-store"));
            }
        }
    }
}

fn is_image(entry: fs::DirEntry) -> bool {
    entry.path().extension().is_some_and(|end| end == "image")
}

#[test]
fn a_flag_that_would_give_an_empty_store_is_warned_of_once_there_is_data() {
    let machine = Machine::new();
    for warnings in [0, 2] {
        let _member = machine.serves("--data-dir=data --if-blank=new --wait-for-all-members=false");
        let log = fs::read_to_string(machine.path("log")).expect("a log");
        assert_eq!(log.matches("is still set").count(), warnings, "{log}");
    }
}

#[test]
fn a_backup_disk_that_is_not_mounted_is_not_taken_for_an_empty_one() {
    let machine = Machine::new();
    let [disk, point] = ["disk", "mnt"].map(|name| machine.path(name));
    [&disk, &point].into_iter().try_for_each(fs::create_dir).expect("created");
    let Some(_disk) = Mount::tmpfs(&disk, "size=10m") else { return };
    machine.save_backup();
    let entry = format!("{} {} none bind,nofail 0 0\n", disk.display(), point.display());
    fs::write(machine.path("fstab"), entry).expect("written");

    let url = format!("file://{}/backups", point.display());
    let mount = format!("sudo mount {}", point.display());
    let refusal = machine.ctl(&format!("snapshot save {url} --from=backup")).expect_err("not mounted");
    assert!(refusal.contains(&mount), "{refusal}");

    for destination in [format!("--backup-to={url}"), format!("--backup-dir={}/backups", point.display())] {
        let own = format!("http://127.0.0.1:{}", free_port());
        let words = format!(
            "--listen-client-urls={own} --advertise-client-urls={own} --data-dir=blank {destination}"
        );
        let blank =
            Daemon::spawn(&mut machine.command(&tools::bramble(), &words), &machine.path("blank.log"));
        let log =
            retry("it waits", || Some(blank.log()).filter(|log| log.contains(&mount)).ok_or(blank.log()));
        assert!(!log.contains("ready to serve"), "{log}");

        // A member that has its data serves, and saves nothing on its card.
        let member = machine.serves(&format!("--data-dir=original {destination}"));
        assert_eq!(member.stock(), "saved");
        retry("the fault", || {
            let log = fs::read_to_string(machine.path("log")).expect("a log");
            if log.contains(&mount) { Ok(()) } else { Err(log) }
        });
        assert!(!point.join("backups").exists());
    }
}

#[test]
fn no_write_is_acknowledged_on_an_overlay_in_ram_unless_that_is_allowed() {
    let machine = Machine::new();
    let [card, memory, root] = ["card", "memory", "root"].map(|name| machine.path(name));
    [&card, &memory, &root].into_iter().try_for_each(fs::create_dir).expect("created");
    let Some(_memory) = Mount::tmpfs(&memory, "size=600m") else { return };
    machine.serves("--data-dir=card/data").ctl("put stock lasting");

    let [upper, work] = ["upper", "work"].map(|name| memory.join(name));
    [&upper, &work].into_iter().try_for_each(fs::create_dir).expect("created");
    let layers =
        format!("lowerdir={},upperdir={},workdir={}", card.display(), upper.display(), work.display());
    let Some(_root) = Mount::new("overlay", &root, &layers) else { return };

    for (dir, stock) in [("root/data", "lasting"), ("root/new/data", "")] {
        let ways_out = machine.refuses(&format!("--data-dir={dir}"));
        assert_eq!(machine.serves(&format!("--data-dir={dir} {}", ways_out[0])).stock(), stock);
    }

    // A tmpfs was chosen on purpose.
    let member = machine.serves("--data-dir=memory/data");
    assert!(!until_status_says(&member.url, "is in RAM (tmpfs)").contains("No problem found"));
}
