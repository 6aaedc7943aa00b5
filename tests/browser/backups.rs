//! Destinations of backups that work, fail, hang and come back.
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use bramble_tests::cluster::Cluster;
use bramble_tests::daemon::Daemon;
use bramble_tests::process::{Server, Setup, free_port};
use bramble_tests::wait::{retry, retry_for, until};
use bramble_tests::witness::bramblectl;
use bramble_tests::{child, tools};
use rustix::process::Signal;

use crate::driver::Browser;
use crate::patient;

/// Without an error, unsaved changes are reported only after two minutes.
const BEFORE_OVERDUE: Duration = Duration::from_secs(100);

/// With these flags, the storage refuses the members, which have no login.
const LOCKED: &[&str] = &["--user=pi", "--pass=new"];

fn saving_to(url: &str) -> Setup {
    patient()
        .arg(format!("--backup-to={url}"))
        .arg("--backup-encrypt-to=none")
        .arg("--backup-schedule=@yearly")
}

/// Serves a folder by WebDAV.
fn storage(program: &Path, folder: &Path, port: u16, flags: &[&str]) -> Daemon {
    let mut command = child::command(program);
    command.args(["serve", "webdav", "--config=/dev/null", &format!("--addr=127.0.0.1:{port}")]).args(flags);
    let daemon = Daemon::spawn(command.arg(folder), &folder.join("log"));
    until("it listens", || TcpStream::connect(("127.0.0.1", port)).is_ok());
    daemon
}

#[test]
fn each_destination_has_its_newest_and_its_next_backup() {
    let Some(browser) = Browser::start() else { return };
    let stick = tempfile::tempdir().expect("a directory");
    let folder = format!("{}/a-folder-with-a-long-name", stick.path().display());
    let url = format!("file://{}/another-folder-with-a-long-name", stick.path().display());
    let server = saving_to(&url).arg(format!("--backup-dir={folder}")).start();

    browser.open(&server.url);
    browser.until(&["changes are saved up to now"]);
    browser.look("backups");

    let destinations = browser.texts("#saved li");
    assert_eq!(destinations.len(), 2, "{destinations:?}");
    for (destination, place) in destinations.iter().zip([format!("{folder} on n1"), url]) {
        assert!(destination.starts_with(&place), "{destination}");
        assert!(destination.contains("Newest") && destination.contains("Check"), "{destination}");
    }
    retry("both have a next backup", || {
        let text = browser.text();
        // The browser's time zone may be behind the schedule's.
        let count = |day: &str| text.matches(&format!("Next backup\n{day}")).count();
        if count("1 Jan") + count("31 Dec") == 2 { Ok(()) } else { Err(text) }
    });
    assert_eq!(browser.complaints(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failure_ends_with_the_next_leaders_backup() {
    let Some(rclone) = tools::rclone() else { return };
    let Some(browser) = Browser::start() else { return };
    let folder = tempfile::tempdir().expect("a directory");
    let port = free_port();
    let nas = storage(&rclone, folder.path(), port, LOCKED);
    let setup = saving_to(&format!("webdav://127.0.0.1:{port}/backups")).arg("--if-blank=new");
    let cluster = Cluster::start(&setup, 3);
    let first = cluster.leader().await;
    let urls = cluster.all_endpoints();

    browser.open(&urls[first]);
    browser.until(&[&format!("The last backup of n{} failed", first + 1)]);

    bramblectl(&urls[first], &format!("move-leader n{}", (first + 1) % 3 + 1)).expect("it hands over");
    drop(nas);
    let _nas = storage(&rclone, folder.path(), port, &[]);
    browser.until(&["changes are saved up to now"]);
    retry("the fault ends", || {
        let text = browser.text();
        if text.contains("failed") { Err(text) } else { Ok(()) }
    });
}

/// Writes a key, and waits until the destination's row and the headline say that it is not saved. Only the finding has
/// the error.
fn assert_reported(browser: &Browser, server: &Server, error: &str) {
    bramblectl(&server.url, "put lamp on").expect("written");
    retry_for(BEFORE_OVERDUE, "the finding has the error", || {
        let findings = browser.texts("#others").concat();
        if findings.contains(error) { Ok(()) } else { Err(findings) }
    });
    let row = browser.texts("#saved li").concat();
    assert!(row.contains("does not succeed") && !row.contains(error), "{row}");
    assert!(browser.title().starts_with("n1 has not saved the changes"), "{}", browser.title());
}

#[test]
fn changes_that_hang_or_are_refused_are_reported_early() {
    let Some(rclone) = tools::rclone() else { return };
    let Some(browser) = Browser::start() else { return };
    let folder = tempfile::tempdir().expect("a directory");
    let port = free_port();
    let nas = storage(&rclone, folder.path(), port, &[]);
    let server = saving_to(&format!("webdav://127.0.0.1:{port}/backups")).arg("--backup-changes-every=1s");
    let server = server.arg("--backup-check-every=0s").start();
    browser.open(&server.url);
    browser.until(&["changes are saved up to now"]);

    nas.signal(Signal::STOP);
    assert_reported(&browser, &server, "an upload has not ended after");
    browser.look("hanging-changes");
    nas.signal(Signal::CONT);
    browser.until(&["changes are saved up to now"]);

    drop(nas);
    let _nas = storage(&rclone, folder.path(), port, LOCKED);
    assert_reported(&browser, &server, "401 Unauthorized");
    browser.look("refused-changes");
}
