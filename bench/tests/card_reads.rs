//! Checks that the model of a simulated card gets the reads that the kernel sends to its loop device.
use std::fs::File;
use std::os::unix::fs::MetadataExt;

use bramble_bench::cardsim::cost::{Preset, ReadClass};
use bramble_bench::cardsim::{Card, CardOptions};
use rustix::fs::{Advice, fadvise, major, minor};

/// FUSE splits no request up to this size.
const FILE_BYTES: usize = 1 << 20;

#[derive(Debug, PartialEq)]
struct Reads {
    requests: u64,
    bytes: u64,
}

impl Reads {
    fn since(&self, before: &Reads) -> Reads {
        Reads { requests: self.requests - before.requests, bytes: self.bytes - before.bytes }
    }
}

/// The reads so far, as each side has counted them.
struct Counts {
    model: Reads,
    kernel: Reads,
}

#[test]
fn the_model_gets_each_read_of_the_block_device_once() {
    if crate::cardsim::is_skipped() {
        return;
    }
    let preset = Preset::named("a1").map(|a1| Preset { reads: Some(ReadClass::A1), ..a1 });
    let card = Card::make(CardOptions { preset, ..CardOptions::ext4() }).expect("a card");
    let path = card.files().join("file");
    std::fs::write(&path, vec![7; FILE_BYTES]).expect("written");
    let file = File::open(&path).expect("opened");
    file.sync_all().expect("synced");

    // A cache below the loop device would hide the second pass, if not the first.
    for pass in 1..=2 {
        fadvise(&file, 0, None, Advice::DontNeed).expect("evicted");
        let before = counts(&card);
        std::fs::read(&path).expect("read");
        let after = counts(&card);

        let charged = after.model.since(&before.model);
        assert_eq!(charged, after.kernel.since(&before.kernel), "pass {pass}");
        assert!(charged.bytes >= FILE_BYTES as u64, "pass {pass}: {charged:?}");
    }
}

/// Waits for a moment without a request in flight: ext4 and udev also read in the background.
fn counts(card: &Card) -> Counts {
    let device = card.files().metadata().expect("the mount point").dev();
    let stat = format!("/sys/dev/block/{}:{}/stat", major(device), minor(device));

    loop {
        let model = model_reads(card);
        let text = std::fs::read_to_string(&stat).expect("the kernel's counts");
        let fields: Vec<u64> =
            text.split_whitespace().map(|field| field.parse().expect("a number")).collect();
        let [requests, _, sectors, _, _, _, _, _, in_flight, ..] = fields[..] else {
            panic!("{stat}: {text}")
        };

        if in_flight == 0 && model == model_reads(card) {
            return Counts { model, kernel: Reads { requests, bytes: sectors * 512 } };
        }
        std::thread::yield_now();
    }
}

fn model_reads(card: &Card) -> Reads {
    let report = card.account().expect("there is no trace to write").expect("a model");
    Reads { requests: report.reads, bytes: report.read_bytes }
}
