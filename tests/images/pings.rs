//! A ping says that a restore from the URL brings back the current data, and nothing less.
use std::net::TcpListener;
use std::time::Duration;

use bramble_setup::backups::backup_call::Job;
use bramble_tests::monitor::{Monitor, PING, Refusal};
use bramble_tests::process::{Server, Setup};
use bramble_tests::wait::until;
use bramble_tests::{child, tools};

use crate::remote::Remote;
use crate::tools::{EXAMPLE_RECIPIENT, done};

/// Three times the interval at which a member looks for a new backup.
const PINGS_WITHIN: Duration = Duration::from_secs(3);

fn put(server: &Server) {
    done(child::command(tools::bramblectl()).args(["--endpoints", &server.url, "put", "lamp", "on"]));
}

#[test]
fn a_save_pings_only_if_a_restore_from_its_url_would_use_it() {
    let backups = tempfile::tempdir().expect("a temporary directory");
    let url = format!("file://{}", backups.path().display());
    let pings = |server: &Server, flags: &[&str]| {
        put(server);
        let monitor = Monitor::start();
        let mut save = child::command(tools::bramblectl());
        done(
            save.env(PING, &monitor.url)
                .args(["--endpoints", &server.url, "snapshot", "save", &url])
                .args(flags),
        );
        monitor.pings() > 0
    };

    let server = Setup::bramble().start();
    let encrypted = ["--encrypt-to", EXAMPLE_RECIPIENT];
    assert!(pings(&server, &encrypted));
    assert!(!pings(&server, &["--encrypt-to", "none"]), "a restore ignores an unencrypted backup");
    assert!(pings(&server, &encrypted));
    assert!(!pings(&Setup::bramble().start(), &encrypted), "the URL has two clusters");
}

#[test]
fn a_ping_that_the_monitor_drops_has_failed_whatever_its_status() {
    let monitor = Monitor::start();
    let mut worker = Remote::at(String::new());
    worker.env = vec![(PING, monitor.url.clone())];
    let ping = || worker.try_work::<()>(Job::Ping, &[]);

    for (refusal, why) in [
        (Refusal::BadGateway, "it answered 502"),
        (Refusal::UnknownCheck, "it knows no such check"),
        (Refusal::RateLimited, "gets too many"),
    ] {
        monitor.refuse_once(refusal);
        let lost = ping().expect_err(why);
        assert!(lost.text.contains(why), "{lost}");
    }
    ping().expect("it arrives");
    assert_eq!(monitor.pings(), 1);
}

#[test]
fn a_member_does_not_ping_for_its_folder_while_its_upload_hangs() {
    let home = tempfile::tempdir().expect("a temporary directory");
    let member = || Setup::bramble().data_dir(&home.path().join("data"));
    put(&member().start());

    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let hanging = format!("--backup-to=webdav://{}/a", silent.local_addr().expect("an address"));
    let working = format!("--backup-to=file://{}/sent", home.path().display());
    for (upload, pings) in [(None, true), (Some(working), true), (Some(hanging), false)] {
        let monitor = Monitor::start();
        let folder = tempfile::tempdir().expect("a temporary directory");
        let setup = member().env(PING, &monitor.url).arg("--backup-schedule=@daily");
        let setup = setup.arg(format!("--backup-dir={}", folder.path().display()));
        let server = upload.into_iter().fold(setup, Setup::arg).start();

        until("the backup in the folder", || {
            let mut files = folder.path().read_dir().expect("a directory").flatten();
            files.any(|file| file.path().extension().is_some_and(|extension| extension == "image"))
        });
        if pings {
            until("a ping", || monitor.pings() > 0);
        } else {
            std::thread::sleep(PINGS_WITHIN);
            assert_eq!(monitor.pings(), 0, "{}", server.log());
        }
    }
}
