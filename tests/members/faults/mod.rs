//! The fault matrix. Each row builds a cluster, injects one fault while a client works on every board, and checks what
//! the status page, `bramblectl doctor` and `bramblectl status` report on every surviving board.
//!
//! `BRAMBLE_FAULT=TEXT` runs only the rows whose name contains the text.
mod check;
mod inject;
mod rig;
mod terminal;

use std::sync::Mutex;
use std::time::Duration;

use bramble_tests::tools;

use rig::{Build, Rig};

/// A row mostly waits, but each keeps three members busy.
const ROWS_AT_ONCE: usize = 6;

/// A finding that names a cause.
#[derive(Clone, Copy, Debug)]
struct Cause {
    check: &'static str,
    /// Words in its text. `VICTIM` stands for the name of the member with the fault.
    words: &'static [&'static str],
}

/// What is left of the member with the fault.
#[derive(Clone, Copy, Debug)]
enum Victim {
    /// It reports like the others.
    Reports,
    /// Its page reports, but it refuses `bramblectl`. The doctor gives this word as the reason.
    RefusesClients(&'static str),
    /// It has no page. The doctor gives this word as the reason.
    Gone(&'static str),
}

struct Row {
    name: &'static str,
    build: Build,
    inject: fn(&mut Rig),
    /// `None`: no finding may remain.
    cause: Option<Cause>,
    victim: Victim,
    /// How many more failures the cluster tolerates; `None` if the row does not settle that.
    tolerates: Option<u64>,
    /// Words that no finding or advice may have at any time.
    never: &'static [&'static str],
}

const fn healthy(name: &'static str, build: Build) -> Row {
    Row { name, build, inject: |_| {}, cause: None, victim: Victim::Reports, tolerates: Some(1), never: &[] }
}

const fn fault(
    name: &'static str,
    inject: fn(&mut Rig),
    check: &'static str,
    words: &'static [&'static str],
) -> Row {
    Row { inject, cause: Some(Cause { check, words }), ..healthy(name, Build::Listed(3)) }
}

const fn slow_link(election_timeout_ms: u32) -> Row {
    Row {
        build: Build::SlowLinks { round_trip: Duration::from_millis(600), election_timeout_ms },
        never: &["firewall", "clock"],
        ..fault("a 600 ms link", |_| {}, "round trips", &[])
    }
}

/// The slowest rows come first.
const ROWS: &[Row] = &[
    Row {
        build: Build::ClientTls,
        ..fault("a client without TLS", inject::client_without_tls, "handshakes", &["VICTIM", "127.0.0.1"])
    },
    // On a busy machine, this link's round trip exceeds what the default timing allows.
    slow_link(2000),
    Row { build: Build::OnCard, ..fault("slow card", inject::slow_card, "flush time", &["VICTIM"]) },
    Row {
        build: Build::Invited,
        victim: Victim::Gone("invitation"),
        tolerates: Some(0),
        ..fault("a member waits for an invitation", inject::lost_card, "missing", &["VICTIM", "invitation"])
    },
    Row {
        tolerates: None,
        ..fault("a follower cannot connect to the leader", inject::one_way, "no way to", &["VICTIM"])
    },
    Row {
        tolerates: Some(0),
        ..fault("a voter behind a firewall", inject::firewall, "no way to", &["VICTIM"])
    },
    Row {
        tolerates: Some(0),
        ..fault("a moved address", inject::new_address, "address", &["VICTIM", "10.77.0.53"])
    },
    Row { inject: inject::new_address, ..healthy("a moved address that is followed", Build::Invited) },
    Row {
        build: Build::ClientTls,
        victim: Victim::RefusesClients("expired"),
        ..fault(
            "an expired server certificate",
            inject::expired_certificate,
            "certificate",
            &["VICTIM", "expired"],
        )
    },
    Row {
        build: Build::ClientTls,
        victim: Victim::RefusesClients("clock"),
        ..fault("a clock in 1970 with client TLS", inject::clock_in_1970, "clock", &["VICTIM"])
    },
    Row {
        victim: Victim::Gone("refused"),
        tolerates: Some(0),
        ..fault("a board is off", inject::power_off, "missing", &["VICTIM"])
    },
    Row {
        victim: Victim::RefusesClients("is full"),
        tolerates: Some(0),
        ..fault("the leader's disk is full", inject::full_disk, "disk full", &["VICTIM"])
    },
    Row {
        tolerates: None,
        ..fault("two disks are full", inject::two_full_disks, "alarm", &["disk", "full"])
    },
    Row { inject: inject::disk_was_full, ..healthy("a disk was full", Build::Listed(3)) },
    Row {
        build: Build::SmallQuota,
        tolerates: None,
        ..fault("quota full", inject::full_quota, "alarm", &["quota"])
    },
    fault("failing backups", inject::failing_backups, "backups", &["VICTIM", "failed"]),
    Row { build: Build::Listed(2), tolerates: Some(0), ..fault("two members", |_| {}, "quorum", &[]) },
    healthy("healthy, by invitation", Build::Invited),
    healthy("healthy, by member add", Build::Added),
    healthy("healthy, by --initial-cluster", Build::Listed(3)),
    Row { tolerates: Some(0), ..healthy("healthy, a single member", Build::Single) },
];

#[test]
fn page_and_doctor_name_each_fault() {
    if !tools::require_namespaces() {
        return;
    }

    let _turn = crate::heavy_work();
    let rows = Mutex::new(bramble_tests::rows::selected("BRAMBLE_FAULT", ROWS, |row| row.name).into_iter());
    let next = || rows.lock().expect("no panic").next();
    let failed = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..ROWS_AT_ONCE {
            scope.spawn(|| {
                while let Some(row) = next() {
                    // The name of its thread is in the message of a row that fails.
                    let thread = std::thread::Builder::new().name(row.name.to_owned());
                    if thread.spawn(|| check::run(row)).expect("a thread").join().is_err() {
                        failed.lock().expect("no panic").push(row.name);
                    }
                }
            });
        }
    });
    assert_eq!(failed.into_inner().expect("no panic"), Vec::<&str>::new(), "these rows failed");
}

#[test]
fn a_slow_link_is_named_with_the_default_timing() {
    if tools::require_namespaces() {
        check::run(&slow_link(1000));
    }
}

/// A follower's read takes two round trips, and first waits for the reads before it.
#[test]
fn a_member_whose_reads_succeed_over_a_slow_link_counts_as_serving() {
    let build = Build::SlowLinks { round_trip: Duration::from_millis(900), election_timeout_ms: 5000 };
    let Some(rig) = Rig::start(build) else { return };
    let follower = &rig.terminals[(rig.leader() + 1) % 3];

    for _ in 0..3 {
        std::thread::scope(|scope| {
            let read = scope.spawn(|| follower.ctl("--endpoints=127.0.0.1:2379 --command-timeout=30s get k"));
            std::thread::sleep(Duration::from_millis(300));
            let page = follower.page().expect("a page");

            assert!(read.join().expect("no panic").status.success());
            assert!(!page["problems"].to_string().contains("a linearizable read"), "{:#}", page["problems"]);
        });
        // The page is cached for this long.
        std::thread::sleep(Duration::from_secs(2));
    }
}
