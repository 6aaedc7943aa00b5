//! A member whose disk somebody else fills.
use bramble_tests::small_disk::SmallDisk;
use bramble_tests::tools;

use crate::driver::Browser;
use crate::patient;

#[test]
fn a_full_disk_is_named() {
    if !tools::require_root("mounting a file system") {
        return;
    }

    // Enough for the log, for a little data and for the reserve.
    let disk = SmallDisk::mount(256 << 20);
    let server = patient().data_dir(&disk.path().join("data")).start();
    let Some(browser) = Browser::start() else { return };
    browser.open(&server.url);
    browser.until(&["The disk of n1 is nearly full"]);

    let photos = disk.fill(32 << 20);
    // The member looks every ten seconds.
    let text = browser.until(&["The disk of n1 is full, so puts are refused", "n1 ran out of space"]);
    assert!(text.contains("The alarm clears automatically"), "{text}");

    browser.look("full");
    std::fs::remove_file(photos).expect("removed");
    browser.until(&["n1 has space again"]);
    drop(server);
}
