//! The backups and pings of a board that runs from 8 to 18 o'clock, and is off at the time of its nightly schedule.
use std::time::{Duration, UNIX_EPOCH};

use bramble_tests::monitor::{Monitor, PING};
use bramble_tests::process::{Server, Setup};
use bramble_tests::wait::{retry, until};
use bramble_tests::wire::Wire;
use bramble_tests::{child, http_get, tools};
use serde_json::Value;
use tempfile::TempDir;

use crate::backups::status;
use crate::clock::WallClock;

/// 2027-03-26 00:00 in Berlin. Two days later, summer time skips the time of the schedule.
const FIRST_MIDNIGHT: u64 = 1_806_015_600;
const SCHEDULE: &str = "--backup-schedule=30 2 * * * Europe/Berlin";
const HOUR: u64 = 3_600;
const DAY: u64 = 24 * HOUR;

struct Shop {
    home: TempDir,
    clock: WallClock,
    monitor: Monitor,
}

impl Shop {
    fn new() -> Option<Shop> {
        let home = tempfile::tempdir().expect("a temporary directory");
        let clock = WallClock::at(home.path(), "+0")?;
        Some(Shop { home, clock, monitor: Monitor::start() })
    }

    fn url(&self) -> String {
        format!("file://{}/nas", self.home.path().display())
    }

    fn set_clock(&self, at_s: u64) {
        let real_s = UNIX_EPOCH.elapsed().expect("the clock is set").as_secs();
        self.clock.set(&format!("{:+}", at_s as i64 - real_s as i64));
    }

    fn switch_on(&self, at_s: u64) -> Server {
        self.set_clock(at_s);
        let member = Setup::bramble().data_dir(&self.home.path().join("data")).env(PING, &self.monitor.url);
        let member = member.arg(SCHEDULE).arg(format!("--backup-to={}", self.url()));
        // A chain of changes would begin with a backup at each start, whatever the schedule says.
        let member =
            member.arg("--backup-changes-every=0s").arg("--backup-check-every=0s").arg("--backup-keep=5");
        self.clock.give_to(member.arg(format!("--backup-dir={}/stick", self.home.path().display()))).start()
    }
}

/// Waits until both destinations have had a run, and returns their status.
fn after_runs(server: &Server, is_done: impl Fn(&Value) -> bool) -> Value {
    retry("both destinations", || {
        let text = http_get::page(server.address(), "/debug/backups");
        let backups: Value = serde_json::from_str(&text).expect("JSON");
        if is_done(&backups) && is_done(&backups["remote"]) { Ok(backups) } else { Err(text + &server.log()) }
    })
}

/// Returns the revision of the write.
async fn record_sales(server: &Server, day: u64) -> i64 {
    let put = bramble_proto::etcdserverpb::PutRequest {
        key: "sales".into(),
        value: day.to_string().into(),
        ..Default::default()
    };
    let response = Wire::connect(&server.url).await.kv().put(put).await.expect("written");
    response.into_inner().header.expect("a header").revision
}

async fn live_through(days: u64) {
    let Some(shop) = Shop::new() else { return };
    let mut revision = 1;

    for day in 0..days {
        // On every other day, the last backup is less than 24 hours old.
        let midnight_s = FIRST_MIDNIGHT + day * DAY;
        let opening_s = midnight_s + 8 * HOUR + if day % 2 == 0 { 1800 } else { 0 };
        if day % 30 == 2 {
            shop.monitor.refuse(1);
        }

        // A board without a clock starts with the date of its shutdown, and learns the real one later.
        let is_misdated = day % 30 == 3;
        let mut server = shop.switch_on(if is_misdated { midnight_s - 6 * HOUR } else { opening_s });
        if is_misdated {
            let early = after_runs(&server, |place| place["last"].is_object());
            assert!(early["outcomes"]["made"] == 0 && early["remote"]["outcomes"]["made"] == 0, "{early:#}");
            shop.set_clock(opening_s);
        }

        after_runs(&server, |place| place["outcomes"]["made"] == 1 && place["last"]["revision"] == revision);
        until(&format!("the ping of day {day}"), || shop.monitor.pings() as u64 > day);

        shop.set_clock(midnight_s + 18 * HOUR);
        revision = record_sales(&server, day).await;
        server.terminate(Duration::from_secs(60)).expect("it stops");
        assert_eq!(shop.monitor.pings() as u64, day + 1);
    }

    // The last morning has saved the sales of the day before.
    let read =
        child::command(tools::bramblectl()).args(["cat", &shop.url(), "sales"]).output().expect("it runs");
    assert_eq!(String::from_utf8_lossy(&read.stdout).trim(), (days - 2).to_string(), "{read:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_of_four_days_has_a_backup_and_a_ping() {
    live_through(4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_day_of_a_year_has_a_backup_and_a_ping() {
    live_through(365).await;
}

#[test]
fn the_status_shows_a_ping_until_it_stops_failing() {
    let Some(shop) = Shop::new() else { return };
    let warns = |server: &Server| status(server, &[]).contains("cannot ping the monitor");

    shop.monitor.refuse(3);
    let server = shop.switch_on(FIRST_MIDNIGHT + 8 * HOUR);
    until("the first failure", || server.log().contains("its ping has not"));
    assert!(!warns(&server), "one lost ping is no problem");

    until("the warning", || warns(&server));
    until("the fourth attempt", || shop.monitor.pings() == 1);
    until("its end", || !warns(&server));
}

#[test]
fn a_save_in_the_owners_scheduler_repeats_a_lost_ping() {
    let Some(shop) = Shop::new() else { return };
    let server = Setup::bramble().start();

    shop.monitor.refuse(1);
    let mut save = child::command(tools::bramblectl());
    save.env(PING, &shop.monitor.url).args(["--endpoints", &server.url, "snapshot", "save", &shop.url()]);
    let output = save.output().expect("it runs");
    assert_eq!(shop.monitor.pings(), 1, "{output:?}");
}
