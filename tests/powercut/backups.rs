//! The power fails while a member makes a backup on the same card. Afterwards there are the old backups, or
//! also the new one, and every file with a backup's name is complete.
use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use bramble_bench::cardsim::{CUTS, Card, CardOptions};
use bramble_core::snapshot::image::open_image;
use bramble_proto::etcdserverpb as pb;
use bramble_server::testing::BackupName;
use bramble_test_cards as cards;
use bramble_tests::process::{Server, Setup};
use bramble_tests::rng::Rng;
use bramble_tests::tools;
use bramble_tests::wire::Wire;

use crate::{cuts_wanted, seed};

const KEPT: usize = 3;
/// The time to make a backup of a few MB at 4 MiB/s and to verify it.
const WITHIN: Duration = Duration::from_secs(60);
/// The approximate number of disk calls for a backup.
const CALLS: usize = 800;

fn without_backups(card: &Card) -> Setup {
    Setup::bramble().data_dir(&card.files().join("data")).arg("--media=sd-basic")
}

/// Returns a server whose clock is ahead by so many minutes, so that a backup is due immediately.
fn server(card: &Card, minutes: u64) -> Option<Setup> {
    let setup = without_backups(card)
        .arg("--backup-schedule=* * * * *")
        .arg(format!("--backup-dir={}", card.files().join("backups").display()))
        .arg(format!("--backup-keep={KEPT}"))
        .env("LD_PRELOAD", tools::faketime()?.display().to_string())
        .env("FAKETIME", format!("+{minutes}m"))
        .env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    Some(setup)
}

/// Puts 100 kB that do not compress.
async fn put(wire: &Wire, key: u64) -> bool {
    let mut rng = Rng::from_seed(key);
    let value: Vec<u8> = (0..12_500).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
    let put =
        pb::PutRequest { key: key.to_be_bytes().to_vec().into(), value: value.into(), ..Default::default() };
    wire.kv().put(put).await.is_ok()
}

/// Makes revisions that no backup has. A member skips its backup if the newest one is up to date.
async fn put_before_backup(card: &Card, keys: impl IntoIterator<Item = u64>) {
    let mut member = without_backups(card).start();
    let wire = Wire::connect(&member.url).await;
    for key in keys {
        assert!(put(&wire, key).await, "it is written");
    }
    member.terminate(WITHIN).expect("it stops");
}

/// Waits until `so` holds.
fn until(what: &str, server: &Server, so: impl Fn() -> bool) {
    let deadline = Instant::now() + WITHIN;
    while !so() {
        assert!(Instant::now() < deadline, "not within {WITHIN:?}: {what}\n{}", server.log());
        std::thread::sleep(Duration::from_millis(2));
    }
}

fn made(server: &Server) -> bool {
    server.log().contains("a backup was made and verified")
}

/// Returns all files with a backup's name, each of which must be complete.
fn whole(folder: &Path) -> BTreeSet<String> {
    let entries = std::fs::read_dir(folder).expect("the folder is there");
    let names = entries.map(|entry| entry.expect("an entry").file_name().to_string_lossy().into_owned());
    let names: BTreeSet<String> = names.filter(|name| BackupName::parse(name).is_some()).collect();
    for name in &names {
        let image = open_image(&folder.join(name)).unwrap_or_else(|error| panic!("after a cut: {error}"));
        let walked = image.verify();
        walked.unwrap_or_else(|error| panic!("after a cut: {name}: {error}"));
    }
    names
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_leaves_whole_backups() {
    let Some(mut card) = cards::card(CardOptions::ext4()) else { return };
    let mut rng = Rng::from_seed(seed());
    let folder = card.files().join("backups");
    let Some(setup) = server(&card, 0) else { return };

    put_before_backup(&card, 0..40).await;
    let mut first = setup.start();
    until("the first backup", &first, || made(&first));
    first.terminate(Duration::from_secs(10)).expect("it stops");

    let mut before = whole(&folder);
    let mut begun = 0;
    let mut new = 0;
    let cuts = cuts_wanted(8);
    for cut in 1..=cuts {
        put_before_backup(&card, [cut]).await;
        let mut member = server(&card, 2 * cut).expect("as before").start();
        let wire = Wire::connect(&member.url).await;
        card.cut_at(rng.below(CALLS) as u64, *rng.pick(&CUTS), rng.next_u64());

        // The log is written beside the backup.
        put(&wire, 100 + cut).await;
        until("a cut, or a backup", &member, || !card.powered() || made(&member));
        member.kill();
        if card.powered() {
            card.cut(*rng.pick(&CUTS), rng.next_u64()).expect("the image can be written");
        }

        card.power_on().unwrap_or_else(|error| panic!("after cut {cut}: {error}"));
        let after = whole(&folder);
        let parts = std::fs::read_dir(&folder).expect("the folder is there").count() - after.len();
        begun += parts;
        new += after.difference(&before).count();
        assert!(after.len() >= before.len().min(KEPT), "cut {cut}: of {before:?} there are {after:?}");
        before = after;
    }

    println!("{cuts} cuts: {begun} backups were left half-made, {new} were made");
    put_before_backup(&card, [0]).await;
    let last = server(&card, 2 * cuts + 2).expect("as before").start();
    until("the last backup", &last, || made(&last));
    assert_eq!(whole(&folder).len(), before.len().saturating_add(1).min(KEPT));
    assert_eq!(std::fs::read_dir(&folder).expect("the folder is there").count(), whole(&folder).len());
}
