//! Runs the rule against a model of a log, which flushes all that it has been given, one batch after the other.
use std::collections::{BTreeSet, VecDeque};

use super::*;

const FLUSH: Duration = Duration::from_millis(200);
const STEP: Duration = Duration::from_millis(1);
const FLUSHES: u32 = 100;
const SMALL_BYTES: usize = 500;

#[derive(Clone, Copy, Debug)]
enum Clients {
    /// Each writes again this long after its answer. They begin one after the other.
    Returning {
        count: u32,
        after: Duration,
    },
    FixedRate {
        every: Duration,
    },
}

#[derive(Debug, Default)]
struct Outcome {
    committed: u32,
    /// The longest time for which the log was idle although a write was held.
    longest_pause: Duration,
}

/// A write that is due. The number keeps those of one moment apart.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Due {
    at: Instant,
    number: u32,
}

struct Flush {
    writes: u32,
    ends_at: Instant,
}

fn run(clients: Clients, bytes: usize) -> Outcome {
    let begun = Instant::now();
    let end = begun + FLUSH * FLUSHES;
    let (count, spacing) = match clients {
        Clients::Returning { count, .. } => (count, STEP * 3),
        Clients::FixedRate { every } => ((end - begun).div_duration_f64(every) as u32, every),
    };
    let mut due = BTreeSet::from_iter((0..count).map(|number| Due { at: begun + spacing * number, number }));

    let mut gathering = Gathering::default();
    let mut outcome = Outcome::default();
    let mut flush: Option<Flush> = None;
    let mut held = 0;
    let mut queued = 0;
    let mut released = VecDeque::new();
    let mut pause = Duration::ZERO;

    for now in (0..).map(|step| begun + STEP * step).take_while(|now| *now < end) {
        for _ in 0..flush.take_if(|flush| flush.ends_at <= now).map_or(0, |flush| flush.writes) {
            gathering.note_answer(
                AnsweredWrite { bytes, released_at: released.pop_front().expect("released"), at: now },
                FLUSH,
            );
            outcome.committed += 1;
            if let Clients::Returning { after, .. } = clients {
                due.insert(Due { at: now + after, number: count + outcome.committed });
            }
        }

        for _ in due.extract_if(.., |write| write.at <= now) {
            gathering.note_arrival(bytes, now);
            held += 1;
        }
        if gathering.release_at(FLUSH).is_some_and(|at| at <= now) {
            gathering.note_release();
            released.extend((0..held).map(|_| now));
            queued += std::mem::take(&mut held);
        }

        if flush.is_none() && queued > 0 {
            flush = Some(Flush { writes: std::mem::take(&mut queued), ends_at: now + FLUSH });
        }
        pause = if flush.is_none() && held > 0 { pause + STEP } else { Duration::ZERO };
        outcome.longest_pause = outcome.longest_pause.max(pause);
    }
    outcome
}

#[test]
fn writers_that_return_within_a_tenth_of_a_flush_share_each_flush() {
    for after_ms in [1, 10, 19] {
        let outcome = run(Clients::Returning { count: 24, after: STEP * after_ms }, SMALL_BYTES);
        let share_of_limit = f64::from(outcome.committed) / f64::from(24 * FLUSHES);

        assert!(share_of_limit > 0.85, "after {after_ms} ms: {outcome:?}");
        assert!(outcome.longest_pause <= STEP * after_ms, "after {after_ms} ms: {outcome:?}");
    }
}

#[test]
fn the_log_never_pauses_where_that_would_bring_nobody() {
    for (clients, bytes) in [
        (Clients::Returning { count: 1, after: STEP }, SMALL_BYTES),
        (Clients::Returning { count: 24, after: STEP * 100 }, SMALL_BYTES),
        (Clients::Returning { count: 24, after: STEP }, 200_000),
        (Clients::FixedRate { every: STEP * 7 }, SMALL_BYTES),
        (Clients::FixedRate { every: STEP * 130 }, SMALL_BYTES),
    ] {
        let outcome = run(clients, bytes);
        assert!(outcome.committed >= FLUSHES - 1, "{clients:?}: {outcome:?}");
        assert_eq!(outcome.longest_pause, Duration::ZERO, "{clients:?}, {bytes} bytes");
    }
}

fn answer_two(gathering: &mut Gathering, released_at: Instant, commit_time: Duration) -> Instant {
    let write = AnsweredWrite { bytes: SMALL_BYTES, released_at, at: released_at + commit_time };
    gathering.note_answer(write, FLUSH);
    gathering.note_answer(write, FLUSH);
    write.at
}

/// Returns the rule after two writers have returned several times, and the time at which their last batch was released.
fn with_two_writers_in_flight(commit_time: Duration) -> (Gathering, Instant) {
    let mut gathering = Gathering::default();
    let mut now = Instant::now();
    for round in 0..5 {
        if round > 0 {
            now = answer_two(&mut gathering, now, commit_time);
        }
        gathering.note_arrival(SMALL_BYTES, now);
        gathering.note_arrival(SMALL_BYTES, now);
        gathering.note_release();
    }
    (gathering, now)
}

#[test]
fn a_writer_that_has_left_is_awaited_for_a_tenth_of_the_flush_that_a_commit_needs() {
    for (case, commit_time, wait) in [
        ("a commit is a flush and a round trip", FLUSH * 3 / 2, FLUSH / 10),
        ("the quorum has quicker disks", FLUSH / 4, FLUSH / 40),
        ("the quorum has fast disks", STEP, Duration::ZERO),
        ("bytes or the link take most of the time", FLUSH * 5, Duration::ZERO),
    ] {
        let (mut gathering, released_at) = with_two_writers_in_flight(commit_time);
        let committed_at = answer_two(&mut gathering, released_at, commit_time);

        gathering.note_arrival(SMALL_BYTES, committed_at);
        assert_eq!(gathering.release_at(FLUSH), Some(committed_at + wait), "{case}");
    }
}

#[test]
fn a_batch_that_is_never_committed_holds_the_next_for_four_flushes() {
    let (mut gathering, released_at) = with_two_writers_in_flight(FLUSH);
    let arrived_at = released_at + FLUSH / 2;

    gathering.note_arrival(SMALL_BYTES, arrived_at);
    gathering.note_arrival(SMALL_BYTES, arrived_at + FLUSH);
    assert_eq!(gathering.release_at(FLUSH), Some(arrived_at + FLUSH * 4));
}
