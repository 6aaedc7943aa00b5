//! What a switch to the next segment costs. All writers wait for it, and a sync can take a second on a worn card.
use std::path::Path;
use std::sync::Arc;

use bramble_core::command::{Entry, Payload};
use bramble_core::disk::Disk;
use bramble_core::disk::sim::{Rng, SimDisk};
use bramble_core::error::Fatal;
use bramble_core::log::salvage::Salvage;
use bramble_core::log::{Flushed, Log, LogOptions, Recovered};
use bramble_core::types::LogId;

const SEGMENT_BYTES: u64 = 64 * 4096;
const RING_SEGMENTS: u32 = 3;

fn open(disk: &SimDisk) -> (Log, Recovered) {
    let options = LogOptions {
        segment_bytes: SEGMENT_BYTES,
        ring_segments: RING_SEGMENTS,
        frame_bytes_max: 4096,
        ..LogOptions::default()
    };
    Log::open(Arc::new(disk.clone()), Path::new("/log"), options).expect("it is whole")
}

fn filled(disk: &SimDisk) -> Log {
    let (mut log, _) = open(disk);
    while log.fill_ahead(SEGMENT_BYTES).expect("the disk works") {}
    log.save_note("kept".into());
    log
}

fn write(log: &mut Log, entries: usize) -> Result<Flushed, Fatal> {
    append(log, entries)?;
    log.flush()
}

/// Adds a batch with one block for each entry, and purges all earlier ones.
fn append(log: &mut Log, entries: usize) -> Result<(), Fatal> {
    if let Some(last) = log.last() {
        log.note_durable(last);
        log.purge(last);
    }

    for _ in 0..entries {
        let id = LogId { term: 1, index: log.last().map_or(0, |last| last.index + 1) };
        let mut rng = Rng::new(id.index);
        let noise = (0..400).flat_map(|_| rng.number().to_le_bytes()).collect();
        log.append(&[Entry { id, payload: Payload::Command(noise) }])?;
    }
    Ok(())
}

#[test]
fn a_batch_does_not_wait_for_the_header_that_follows_it() {
    let disk = SimDisk::new(1);
    let mut log = filled(&disk);

    while log.usage().epoch <= 8 {
        append(&mut log, 7).expect("the disk works");
        let before = disk.counts().syncs;
        let mut syncs_when_answered = None;
        log.flush_with(|| syncs_when_answered = Some(disk.counts().syncs)).expect("the disk works");
        assert_eq!(syncs_when_answered.unwrap_or(disk.counts().syncs) - before, 1);
    }
}

#[test]
fn a_switch_costs_few_syncs_and_little_room() {
    // The sizes of the batches, and the most syncs for one of them. Nothing announces the large batch of the last two.
    let cases: [(&[usize], u64); 5] =
        [(&[1], 2), (&[7], 2), (&[1, 14], 2), (&[1, 1, 1, 14], 3), (&[1, 1, 1, 40], 4)];

    for (sizes, syncs_max) in cases {
        let disk = SimDisk::new(1);
        let mut log = filled(&disk);
        let mut written_bytes = 0;

        for entries in sizes.iter().cycle() {
            let before = disk.counts().syncs;
            written_bytes += write(&mut log, *entries).expect("the disk works").bytes;
            assert!(disk.counts().syncs - before <= syncs_max, "{sizes:?}");
            if log.usage().epoch > 8 {
                break;
            }
        }

        assert!(written_bytes >= 6 * SEGMENT_BYTES, "{sizes:?}: {written_bytes} bytes in 8 segments");
        assert_eq!(log.usage().segments, RING_SEGMENTS, "{sizes:?}");
    }
}

#[test]
fn a_power_cut_at_any_call_of_a_switch_loses_nothing() {
    for call in 1..90 {
        let disk = SimDisk::new(call);
        let mut log = filled(&disk);
        let mut acknowledged = write(&mut log, 7).expect("the disk works").last;

        disk.cut_at_call(Some(disk.calls() + call));
        loop {
            append(&mut log, 7).expect("it needs no disk");
            let last = log.last();
            let Ok(flushed) = log.flush_with(|| acknowledged = last) else { break };
            acknowledged = flushed.last;
        }

        disk.power_on();
        let (mut log, recovered) = open(&disk);
        assert!(recovered.last >= acknowledged, "call {call}");
        assert_eq!(recovered.note, Some("kept".into()), "call {call}");

        let last = write(&mut log, 7).expect("the disk works").last;
        assert_eq!(open(&disk.survivor()).1.last, last, "call {call}");
    }
}

#[test]
fn a_repair_knows_the_end_of_a_log_that_has_just_switched() {
    // An old frame, the new header, and the place of the next frame.
    for (file, byte, ends_whole) in [(0, 5000, true), (1, 20, false), (1, 4100, false)] {
        let disk = SimDisk::new(1);
        let mut log = filled(&disk);
        while write(&mut log, 7).expect("the disk works").rotations == 0 {}
        disk.flip_bit(Path::new(&format!("/log/{file:08}.seg")), byte, 0).expect("it exists");

        let disk: Arc<dyn Disk> = Arc::new(disk);
        let salvage = Salvage::read(&disk, Path::new("/log")).expect("the disk works");
        assert_eq!(salvage.ends_whole(), ends_whole, "byte {byte} of segment {file}");
    }
}
