//! A disk call fails: the server must end with a message that names the reason and the file, and work again
//! after the fault.
use std::time::{Duration, Instant};

use bramble_bench::cardsim::{Call, CardOptions, Errno, Fault};
use bramble_test_cards as cards;
use bramble_tests::child;
use bramble_tests::process::Server;
use bramble_tests::times;

use crate::lab::{END_WITHIN, Lab};
use crate::ledger::Findings;

/// The time within which a server with a failed disk ends.
const FAIL_STOP: Duration = Duration::from_secs(1);
/// The fault may hit the kernel's own writes instead, so the test tries this often.
const TRIES: usize = 10;

/// Returns how long a server with a failed disk may run on.
fn fail_stop() -> Duration {
    times::promised(FAIL_STOP)
}

/// Checks that the log gives a reason for the end, in a line with all these words.
fn log_names(server: &Server, words: &[&str]) {
    let log = server.log();
    assert!(!log.contains("panicked"), "{log}");
    let line = log.lines().find(|line| words.iter().all(|word| line.contains(word)));
    println!("{}", line.unwrap_or_else(|| panic!("no line says {words:?}:\n{log}")));
}

/// Repairs the card, starts the server, and checks that all data are there.
async fn clean_again(lab: &mut Lab) {
    lab.card.fail(None);
    lab.card.unplug().expect("the card is not in use");
    lab.card.plug_in().expect("the file system is whole");
    let (mut server, findings) = lab.start_and_check().await.unwrap_or_else(|wrong| panic!("{wrong}"));
    assert_eq!(findings, Findings::default());
    lab.load.write_once(&server.url).await.expect("the disk is well");
    assert!(server.terminate(END_WITHIN).is_some(), "it does not stop:\n{}", server.log());
}

/// Writes everything that the kernel has buffered for the disk.
fn sync(lab: &Lab) {
    let synced = child::command("sync").arg("--file-system").arg(lab.card.files()).status();
    assert!(synced.is_ok_and(|status| status.success()), "sync is a part of coreutils");
}

/// Makes the next such call of a server fail while it has one write to do.
async fn strike(lab: &mut Lab, fault: Fault) -> Server {
    for _ in 0..TRIES {
        let mut server = lab.start().unwrap_or_else(|log| panic!("{log}"));
        for _ in 0..3 {
            lab.load.write_once(&server.url).await.expect("the disk is well");
        }

        sync(lab);
        lab.card.fail(Some(fault));
        let begun = Instant::now();
        let answer = lab.load.write_once(&server.url).await;
        let within = if answer.is_ok() { FAIL_STOP } else { fail_stop() };
        if server.wait_exit(within.saturating_sub(begun.elapsed())).is_some() {
            let error = answer.expect_err("a write that failed must not be acknowledged");
            println!(
                "{fault:?}: the client got '{}', the server ended after {:?}",
                error.message(),
                begun.elapsed()
            );
            return server;
        }

        // The fault hit a write of the kernel, or the server continues after a failed write of the log; the
        // same test shows which.
        answer.expect("the server lives, so it must have written");
        drop(server);
        clean_again(lab).await;
    }
    panic!("{fault:?} never struck the server");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_write_that_fails_ends_the_server_which_names_the_file() {
    let Some(card) = cards::card(CardOptions::ext4()) else { return };
    let mut lab = Lab::new(card, 1);
    let cases = [(Call::Write, Errno::Eio), (Call::Flush, Errno::Eio), (Call::Write, Errno::Enospc)];
    for (call, errno) in cases {
        let server = strike(&mut lab, Fault { call, after: 0, errno, for_ever: false }).await;
        // The kernel says "Input/output error" whatever the reason was if it had split the write and a part succeeded.
        let reason = if server.log().contains("No space left on device") && errno == Errno::Enospc {
            "No space left on device"
        } else {
            "Input/output error"
        };
        log_names(&server, &["fatal error, stopping this member", "data/log/", reason]);
        drop(server);
        clean_again(&mut lab).await;
    }
}

/// All disk calls from number N on fail, whatever the server is doing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_that_goes_at_call_n_ends_the_server() {
    let Some(card) = cards::card(CardOptions::ext4()) else { return };
    let mut lab = Lab::new(card, super::seed());
    for round in 0..8 {
        let call = if round % 2 == 0 { Call::Write } else { Call::Flush };
        let after = lab.rng.below(400) as u64;
        let (mut server, findings) = lab.start_and_check().await.unwrap_or_else(|wrong| panic!("{wrong}"));
        assert_eq!(findings, Findings::default());

        let tasks = lab.load.begin(&server.url).await;
        let before = lab.card.counts().faults;
        lab.card.fail(Some(Fault { call, after, errno: Errno::Eio, for_ever: true }));
        let struck = struck(&lab, before).await;
        let ended = server.wait_exit(fail_stop().saturating_sub(struck.elapsed()));
        assert!(ended.is_some(), "it lives on without a disk:\n{}", server.log());

        println!("{call:?} fails from the {after}th on: the end came after {:?}", struck.elapsed());
        // The log names its segment; the engine names its file, or itself.
        let part = if server.log().contains("this member: engine: ") {
            "this member: engine: "
        } else {
            "data/log/"
        };

        log_names(&server, &["fatal error, stopping this member", part]);
        lab.load.end(tasks).await;
        drop(server);
        clean_again(&mut lab).await;
    }
}

/// Waits until the card has had more faults than `before`.
async fn struck(lab: &Lab, before: u64) -> Instant {
    let deadline = Instant::now() + Duration::from_secs(30);
    while lab.card.counts().faults == before {
        assert!(Instant::now() < deadline, "the disk was not used");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Instant::now()
}

/// ext4 finds its journal damaged while the server runs, and becomes read-only.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_system_that_turns_read_only_ends_the_server() {
    let options = CardOptions { mount_options: "errors=remount-ro".into(), ..CardOptions::ext4() };
    let Some(card) = cards::card(options) else { return };
    let mut lab = Lab::new(card, 2);
    let (mut server, _) = lab.start_and_check().await.unwrap_or_else(|wrong| panic!("{wrong}"));
    lab.load.write_once(&server.url).await.expect("the disk is well");

    // A new server fills its log with zeros, and the fault must not hit one of those writes.
    server.pause();
    sync(&lab);

    // The file system also writes by itself, so the fault may hit something other than the journal.
    let strikes = |number| {
        lab.card.fail(Some(Fault { call: Call::Write, after: 0, errno: Errno::Eio, for_ever: false }));
        let path = lab.card.files().join(format!("another-{number}"));
        std::fs::File::create(path).and_then(|file| file.sync_all()).is_err()
    };
    assert!((0..20).any(strikes), "its journal can be written");

    server.resume();
    let begun = Instant::now();
    lab.load.write_once(&server.url).await.expect_err("nothing can be written");
    let ended = server.wait_exit(fail_stop().saturating_sub(begun.elapsed()));
    assert!(ended.is_some(), "it lives on on a read-only disk:\n{}", server.log());

    log_names(&server, &["fatal error, stopping this member", "data/log/", "Read-only file system"]);
    drop(server);
    clean_again(&mut lab).await;
}
