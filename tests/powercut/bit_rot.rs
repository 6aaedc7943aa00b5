//! Bits of the card flip while the power is off. Then the server must either refuse to start or to answer,
//! and name the file, or return exactly the old data.
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bramble_bench::cardsim::CardOptions;
use bramble_test_cards as cards;
use bramble_tests::child;
use bramble_tests::rng::Rng;

use crate::lab::{END_WITHIN, Lab};
use crate::ledger::Findings;

/// The number of flipped bits for each kind of file.
const FLIPS_PER_KIND: usize = 3;

/// A position on the card, and the file that it belongs to.
struct Flip {
    file: PathBuf,
    within_file: u64,
    on_medium: u64,
    bit: u8,
}

/// The effect of a flipped bit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    /// The server did not start.
    Refused,
    /// The server started, and ended when it read the damaged data.
    Ended,
    /// All data are as before.
    Harmless,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flipped_bits_are_refused_by_name_or_harmless() {
    let Some(card) = cards::card(CardOptions { bytes: 128 << 20, ..CardOptions::ext4() }) else { return };
    let mut lab = Lab::new(card, super::seed());
    fill(&mut lab).await;
    let flips = choose(&lab.data(), &mut lab.rng);
    lab.card.unplug().expect("the card is not in use");

    let sound = std::fs::read(lab.card.image()).expect("the image");
    let promised = lab.load.copy();
    let mut outcomes: BTreeMap<(String, Outcome), u64> = BTreeMap::new();
    for flip in flips {
        // Overwrites the image in place, since the simulated disk has it open.
        std::fs::write(lab.card.image(), &sound).expect("the image");
        lab.load = promised.copy();
        lab.card.flip(flip.on_medium, flip.bit).expect("the image");
        lab.card.plug_in().expect("no flip is in the file system's own blocks");
        let outcome = after(&mut lab, &flip).await;
        *outcomes.entry((kind(&flip.file), outcome)).or_default() += 1;
        lab.card.unplug().expect("the card is not in use");
    }

    for ((kind, outcome), count) in &outcomes {
        println!("{kind:>12} {count:>3} {outcome:?}");
    }
    let refused = |kind: &str| outcomes.contains_key(&(kind.to_owned(), Outcome::Refused));
    assert!(refused("log"), "no damage to the log was noticed");
}

/// Makes data in the log and in the engine's files, and stops the server cleanly.
async fn fill(lab: &mut Lab) {
    let mut server = lab.start().unwrap_or_else(|log| panic!("{log}"));
    let tasks = lab.load.begin(&server.url).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    lab.load.await_acknowledged(100).await;
    assert!(server.terminate(END_WITHIN).is_some(), "it does not stop:\n{}", server.log());
    lab.load.end(tasks).await;
}

async fn after(lab: &mut Lab, flip: &Flip) -> Outcome {
    let name = flip.file.file_name().expect("a file has a name").to_string_lossy().into_owned();
    let place = format!("byte {} of {}", flip.within_file, flip.file.display());
    let named = |log: &str| {
        assert!(!log.contains("panicked"), "{place}:\n{log}");
        // Damage to the name in CURRENT may turn it into that of another list, which does not exist.
        let named = log.contains(&name) || (name == "CURRENT" && log.contains("MANIFEST-"));
        assert!(named, "{place} is damaged, and the server does not name it:\n{log}");
    };

    let mut server = match lab.start() {
        Ok(server) => server,
        Err(log) => {
            named(&log);
            return Outcome::Refused;
        }
    };

    match lab.load.check(&server.url).await {
        Ok(findings) => {
            assert_eq!(findings, Findings::default(), "{place} is damaged, and the server returns it");
            Outcome::Harmless
        }
        Err(_) => {
            assert!(server.wait_exit(END_WITHIN).is_some(), "{place} is damaged, and the server runs on");
            named(&server.log());
            Outcome::Ended
        }
    }
}

/// Returns the kind of a file.
fn kind(file: &Path) -> String {
    let name = file.file_name().expect("a file has a name").to_string_lossy().into_owned();
    let folder = file.parent().and_then(Path::file_name).map(|folder| folder.to_string_lossy().into_owned());
    match (folder.as_deref(), file.extension()) {
        (Some("log"), _) => "log".to_owned(),
        (_, Some(extension)) => extension.to_string_lossy().into_owned(),
        (_, None) => name.split('-').next().unwrap_or(&name).to_owned(),
    }
}

/// Chooses positions in files of every kind, in pages that are not empty.
fn choose(data: &Path, rng: &mut Rng) -> Vec<Flip> {
    let mut kinds: BTreeMap<String, Vec<PathBuf>> = BTreeMap::new();
    for file in files(data) {
        kinds.entry(kind(&file)).or_default().push(file);
    }

    println!("kinds of files: {:?}", kinds.keys());
    let mut flips = Vec::new();
    for files in kinds.values() {
        let pages: Vec<_> = files.iter().flat_map(|file| pages(file)).collect();
        if pages.is_empty() {
            continue;
        }
        for _ in 0..FLIPS_PER_KIND {
            let (file, page, on_medium, len) = rng.pick(&pages).clone();
            let at = rng.below(len) as u64;
            let bit = rng.below(8) as u8;
            flips.push(Flip { file, within_file: page * PAGE + at, on_medium: on_medium + at, bit });
        }
    }
    flips
}

/// The size of a file system block.
const PAGE: u64 = 4096;

fn files(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).expect("the data directory");
    let paths = entries.map(|entry| entry.expect("an entry").path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

/// Returns the pages of a file that are not empty: the file, the offset in it, the offset on the card, and
/// the number of used bytes.
fn pages(file: &Path) -> Vec<(PathBuf, u64, u64, usize)> {
    let bytes = std::fs::read(file).expect("a file of the server");
    let extents = extents(file);
    let mut pages = Vec::new();
    for (page, bytes) in (0..).zip(bytes.chunks(PAGE as usize)) {
        let extent = extents.iter().find(|(first, _, count)| (*first..first + count).contains(&page));
        let empty = bytes.iter().all(|byte| *byte == 0);
        if let Some((first, on_medium, _)) = extent.filter(|_| !empty) {
            pages.push((file.to_owned(), page, (on_medium + page - first) * PAGE, bytes.len()));
        }
    }
    pages
}

/// Returns where a file is stored: first page in the file, first page on the card, number of pages.
fn extents(file: &Path) -> Vec<(u64, u64, u64)> {
    let output = child::command("filefrag").args(["-s", "-v", &format!("-b{PAGE}")]).arg(file).output();
    let output = output.expect("filefrag comes with ext4's tools");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();

    // The format is "   0:        0..     255:      34816..     35071:    256:             last,eof".
    let extent = |line: &str| {
        let numbers: Vec<u64> = line.split([':', '.', ' ']).filter_map(|word| word.parse().ok()).collect();
        match numbers.as_slice() {
            [_, first, last, on_medium, ..] => Some((*first, *on_medium, last + 1 - first)),
            _ => None,
        }
    };
    text.lines().filter(|line| line.contains("..")).filter_map(extent).collect()
}
