//! A busy log grows into its spare segments, because it keeps its entries for a member that is absent.
use std::path::Path;
use std::sync::Arc;

use bramble_core::command::{Entry, Payload};
use bramble_core::disk::sim::{Fault, Rng, SimDisk};
use bramble_core::error::Fatal;
use bramble_core::log::{Log, LogOptions};
use bramble_core::types::LogId;
use bytes::Bytes;

const SEGMENT_BYTES: u64 = 1 << 20;
const RING_SEGMENTS: u32 = 2;
const SPARE_SEGMENTS: u32 = 2;
const ALL_SEGMENTS: u32 = RING_SEGMENTS + SPARE_SEGMENTS;

fn open(disk: &SimDisk) -> Log {
    open_with(disk, SEGMENT_BYTES)
}

fn open_with(disk: &SimDisk, segment_bytes: u64) -> Log {
    let options = LogOptions {
        segment_bytes,
        ring_segments: RING_SEGMENTS,
        spare_segments: SPARE_SEGMENTS,
        keep_free_bytes: SEGMENT_BYTES,
        ..LogOptions::default()
    };
    Log::open(Arc::new(disk.clone()), Path::new("/log"), options).expect("it is whole").0
}

fn fill(log: &mut Log) {
    while log.fill_ahead(SEGMENT_BYTES).expect("the disk works") {}
}

fn noise(bytes: usize) -> Bytes {
    let mut rng = Rng::new(1);
    (0..bytes / 8).flat_map(|_| rng.number().to_le_bytes()).collect()
}

fn write(log: &mut Log, value: &Bytes) -> Result<LogId, Fatal> {
    let id = LogId { term: 1, index: log.last().map_or(0, |last| last.index + 1) };
    log.append(&[Entry { id, payload: Payload::Command(value.clone()) }])?;
    log.flush().map(|_| id)
}

/// Writes an entry that the engine flushes, but nobody purges.
fn write_and_keep(log: &mut Log, value: &Bytes) -> Result<LogId, Fatal> {
    write(log, value).inspect(|id| log.note_durable(*id))
}

/// Returns a log that has just begun the last segment of its ring.
fn nearly_full(disk: &SimDisk, value: &Bytes) -> Log {
    let mut log = open(disk);
    fill(&mut log);
    while log.usage().epoch < RING_SEGMENTS {
        write_and_keep(&mut log, value).expect("the disk works");
    }
    log
}

#[test]
fn a_spare_segment_costs_the_same_few_syncs_for_any_batches() {
    for batch_bytes in [1000, 30_000, 100_000] {
        let disk = SimDisk::new(1);
        let value = noise(batch_bytes);
        let mut log = nearly_full(&disk, &value);

        let before = disk.counts().syncs;
        let mut batches = 0;
        while log.usage().used_bytes < u64::from(ALL_SEGMENTS) * SEGMENT_BYTES - SEGMENT_BYTES / 4 {
            write_and_keep(&mut log, &value).expect("the disk works");
            batches += 1;
        }

        // The zeros and the header.
        let extra_syncs = disk.counts().syncs - before - batches;
        assert_eq!(extra_syncs, 2 * u64::from(SPARE_SEGMENTS), "{batches} batches of {batch_bytes} bytes");
        assert_eq!(log.usage().segments, ALL_SEGMENTS, "{batch_bytes}");
    }
}

#[test]
fn no_spare_is_prepared_without_a_need_or_without_space() {
    type Prepare = fn(&SimDisk, &mut Log, LogId);
    let cases: [(&str, Prepare, u32); 4] = [
        ("a member lags", |_, log, last| log.note_durable(last), RING_SEGMENTS + 1),
        ("the engine lags", |_, _, _| {}, RING_SEGMENTS),
        (
            "nothing lags",
            |_, log, last| {
                log.note_durable(last);
                log.purge(last);
            },
            RING_SEGMENTS,
        ),
        (
            "the disk is nearly full",
            |disk, log, last| {
                log.note_durable(last);
                disk.set_free_bytes(SEGMENT_BYTES - 1);
            },
            RING_SEGMENTS,
        ),
    ];

    let value = noise(100_000);
    for (case, prepare, segments) in cases {
        let disk = SimDisk::new(1);
        let mut log = open(&disk);
        fill(&mut log);
        while log.usage().used_bytes < SEGMENT_BYTES * 3 / 2 && log.usage().epoch <= RING_SEGMENTS {
            let last = write(&mut log, &value).expect("the disk works");
            prepare(&disk, &mut log, last);
        }
        assert_eq!(log.usage().segments, segments, "{case}");
    }
}

#[test]
fn a_spare_stops_growing_when_the_member_is_back() {
    let disk = SimDisk::new(1);
    let value = noise(30_000);
    let mut log = nearly_full(&disk, &value);
    write_and_keep(&mut log, &value).expect("the disk works");
    let files = disk.files();
    assert!(files.iter().any(|(_, bytes)| (1..SEGMENT_BYTES).contains(bytes)), "{files:?}");

    while log.usage().epoch < 2 * ALL_SEGMENTS {
        log.purge(log.last().expect("it has entries"));
        write_and_keep(&mut log, &value).expect("the disk works");
        fill(&mut log);
    }
    assert_eq!(disk.files(), files);
}

#[test]
fn a_batch_is_written_although_its_spare_finds_no_space() {
    // The creation of the file, the sync of the directory, and the first zeros.
    for call in 1..=3 {
        let disk = SimDisk::new(1);
        let value = noise(30_000);
        let mut log = nearly_full(&disk, &value);

        disk.fail_at_call(disk.calls() + call, Fault::Full);
        while log.usage().epoch <= RING_SEGMENTS {
            write_and_keep(&mut log, &value).unwrap_or_else(|fatal| panic!("call {call}: {fatal}"));
        }
        assert_eq!(open(&disk.survivor()).last(), log.last(), "call {call}");
    }
}

#[test]
fn a_power_cut_at_any_call_of_the_growth_loses_nothing() {
    // The largest batch switches to a spare that is not complete.
    for sizes in [&[200_000][..], &[30_000, 900_000]] {
        let values: Vec<Bytes> = sizes.iter().map(|bytes| noise(*bytes)).collect();
        for call in 1..40 {
            let disk = SimDisk::new(call);
            let mut log = nearly_full(&disk, &values[0]);
            let mut acknowledged = log.last();

            disk.cut_at_call(Some(disk.calls() + call));
            for value in values.iter().cycle() {
                let Ok(id) = write_and_keep(&mut log, value) else { break };
                acknowledged = Some(id);
            }

            disk.power_on();
            let mut log = open(&disk);
            assert!(log.last() >= acknowledged, "{sizes:?}, call {call}");

            let epoch = log.usage().epoch;
            while log.usage().epoch == epoch {
                write_and_keep(&mut log, &values[0]).expect("the disk works");
            }
            assert_eq!(open(&disk.survivor()).last(), log.last(), "{sizes:?}, call {call}");
        }
    }
}

/// Returns a log whose spare segments are all written, and whose last one is the current one.
fn grown(disk: &SimDisk, value: &Bytes) -> Log {
    let mut log = nearly_full(disk, value);
    while log.usage().epoch < ALL_SEGMENTS {
        write_and_keep(&mut log, value).expect("the disk works");
    }
    log
}

fn log_bytes(disk: &SimDisk) -> u64 {
    disk.files().iter().map(|(_, bytes)| bytes).sum()
}

/// Purges all entries, and then leaves the log idle.
fn purge_and_rest(log: &mut Log) -> Result<(), Fatal> {
    log.purge(log.last().expect("it has entries"));
    log.flush()?;
    while log.fill_ahead(SEGMENT_BYTES)? {}
    Ok(())
}

#[test]
fn spares_are_given_back_only_as_far_as_the_disk_needs_them_and_nobody_else_does() {
    let value = noise(100_000);
    for (case, missing_segments, is_purged, kept_spares) in [
        ("there is room", 0, true, 2),
        ("one is too many", 1, true, 1),
        ("both are", 2, true, 0),
        ("a member still needs their entries", 2, false, 2),
    ] {
        let disk = SimDisk::new(1);
        let mut log = grown(&disk, &value);
        disk.set_free_bytes(10 * SEGMENT_BYTES);
        log.set_spare_reserve(move || (10 + missing_segments) * SEGMENT_BYTES);
        assert_eq!(
            log.usage().allowed_bytes,
            (u64::from(ALL_SEGMENTS) - missing_segments) * SEGMENT_BYTES,
            "{case}"
        );

        for _ in 0..3 {
            // The simulated disk does not count what is freed.
            disk.set_free_bytes(u64::from(10 + ALL_SEGMENTS) * SEGMENT_BYTES - log_bytes(&disk));
            if is_purged {
                write_and_keep(&mut log, &noise(8)).expect("the disk works");
                purge_and_rest(&mut log).expect("the disk works");
            } else {
                fill(&mut log);
            }
        }
        assert_eq!(log_bytes(&disk), (u64::from(RING_SEGMENTS) + kept_spares) * SEGMENT_BYTES, "{case}");
        assert_eq!(open(&disk.survivor()).last(), log.last(), "{case}");
    }
}

#[test]
fn spares_are_given_back_wherever_the_ring_stands_and_whatever_their_size() {
    let value = noise(200_000);
    for (turns, segment_bytes) in
        (0..ALL_SEGMENTS).flat_map(|turns| [(turns, SEGMENT_BYTES), (turns, SEGMENT_BYTES / 2)])
    {
        let case = format!("{turns} turns, {segment_bytes} bytes");
        let disk = SimDisk::new(1);
        let mut log = grown(&disk, &value);

        // All segments stay in use, while the oldest one moves through the ring.
        for _ in 0..turns {
            let epoch = log.usage().epoch;
            log.purge(
                log.purge_needed_for(u64::from(ALL_SEGMENTS - 2) * SEGMENT_BYTES).expect("a full segment"),
            );
            while log.usage().epoch == epoch {
                write_and_keep(&mut log, &value).expect("the disk works");
            }
        }

        drop(log);
        let mut log = open_with(&disk, segment_bytes);
        log.note_durable(log.last().expect("it has entries"));
        log.set_spare_reserve(|| u64::from(10 + SPARE_SEGMENTS) * SEGMENT_BYTES - SEGMENT_BYTES / 2);
        for _ in 0..4 {
            disk.set_free_bytes(u64::from(10 + ALL_SEGMENTS) * SEGMENT_BYTES - log_bytes(&disk));
            write_and_keep(&mut log, &noise(8)).expect("the disk works");
            purge_and_rest(&mut log).expect("the disk works");
        }

        // There is room for half of a large segment.
        assert!(log_bytes(&disk) <= u64::from(RING_SEGMENTS) * SEGMENT_BYTES + SEGMENT_BYTES / 2, "{case}");
        assert_eq!(open(&disk.survivor()).last(), log.last(), "{case}");
    }
}

#[test]
fn a_power_cut_at_any_call_of_the_shrinking_or_the_next_growth_loses_nothing() {
    let value = noise(200_000);
    let shrink_and_grow = |log: &mut Log, acknowledged: &mut Option<LogId>| -> Result<(), Fatal> {
        log.set_spare_reserve(|| u64::MAX);
        for _ in 0..2 {
            purge_and_rest(log)?;
            *acknowledged = Some(write_and_keep(log, &value)?);
        }

        log.set_spare_reserve(|| 0);
        let epoch = log.usage().epoch;
        while log.usage().epoch < epoch + ALL_SEGMENTS - 1 {
            *acknowledged = Some(write_and_keep(log, &value)?);
        }
        Ok(())
    };

    for call in 1.. {
        let disk = SimDisk::new(call);
        let mut log = grown(&disk, &value);
        let mut acknowledged = log.last();

        disk.cut_at_call(Some(disk.calls() + call));
        if shrink_and_grow(&mut log, &mut acknowledged).is_ok() {
            return assert!(call > 40, "only {call} calls");
        }

        disk.power_on();
        let mut log = open(&disk);
        assert!(log.last() >= acknowledged, "call {call}");
        log.note_durable(log.last().expect("it has entries"));
        shrink_and_grow(&mut log, &mut acknowledged).expect("the disk works");
        assert_eq!(open(&disk.survivor()).last(), log.last(), "call {call}");
    }
}
