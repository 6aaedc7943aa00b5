//! A member whose disk somebody else fills.
use std::path::Path;
use std::process::Command;

use bramble_tests::process::Setup;
use bramble_tests::tools;

use crate::driver::Browser;

/// Enough for the log, for a little data and for the reserve.
const DISK: &str = "size=256m";

/// A file system of its own, in memory.
struct Disk(tempfile::TempDir);

impl Disk {
    fn mount() -> Disk {
        let disk = Disk(tempfile::tempdir().expect("a directory"));
        run(Command::new("mount").args(["-t", "tmpfs", "-o", DISK, "tmpfs"]).arg(disk.0.path()));
        disk
    }

    fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        run(Command::new("umount").arg("--lazy").arg(self.0.path()));
    }
}

fn run(command: &mut Command) {
    let status = command.status().expect("the program starts");
    assert!(status.success(), "{command:?}: {status}");
}

#[test]
fn a_full_disk_is_named() {
    if !tools::is_root() {
        return tools::skip("only root can mount a disk to fill");
    }
    let disk = Disk::mount();
    let server = Setup::bramble().data_dir(&disk.path().join("data")).start();
    let Some(browser) = Browser::start() else { return };
    browser.open(&server.url);
    browser.until(&["The disk of n1 has only "]);
    let free = rustix::fs::statvfs(disk.path()).map(|fs| fs.f_bavail * fs.f_frsize).expect("a file system");
    let others = std::fs::File::create(disk.path().join("photos")).expect("a file");
    rustix::fs::fallocate(&others, rustix::fs::FallocateFlags::empty(), 0, free - (32 << 20))
        .expect("there is space");
    // The member looks every ten seconds.
    let text = browser.until(&["The disk of n1 is full, so puts are refused.", "n1 ran out of space"]);
    assert!(text.contains("Puts are accepted again by themselves"), "{text}");
    browser.look("full");
    drop(others);
    std::fs::remove_file(disk.path().join("photos")).expect("removed");
    browser.until(&["n1 has space again"]);
    drop(server);
}
