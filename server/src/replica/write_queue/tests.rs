//! Clients write through the queue to a disk that commits in batches at a fixed rate, in simulated time.
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::*;

const SECOND: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(9);
const WINDOW_MAX: usize = 4 << 20;
const FOREVER: Duration = Duration::from_secs(1 << 20);

struct Write {
    slot: Arc<Slot>,
    done: oneshot::Sender<()>,
}

#[derive(Clone, Copy, Debug)]
struct Speed {
    bytes_per_s: f64,
    flush: Duration,
}

const CARD: Speed = Speed { bytes_per_s: 1e6, flush: Duration::from_millis(20) };
const SSD: Speed = Speed { bytes_per_s: 300e6, flush: Duration::from_millis(2) };

#[derive(Clone)]
struct Member {
    queue: Arc<WriteQueue>,
    log: mpsc::UnboundedSender<Write>,
    speed: Arc<Mutex<Speed>>,
    shortage: Arc<Mutex<Option<RoomShortage>>>,
}

/// What a group of clients has seen.
#[derive(Debug, Default)]
struct Tally {
    succeeded: usize,
    failed: usize,
    slowest: Duration,
}

fn short_of_room(bytes_per_s: f64, admitted_bytes_max: u64) -> Option<RoomShortage> {
    Some(RoomShortage { bytes_per_s, admitted_bytes_max })
}

impl Member {
    fn start(speed: Speed) -> Member {
        let (log, writes) = mpsc::unbounded_channel();
        let queue = WriteQueue::new(WINDOW_MAX, REQUEST_TIMEOUT);
        let member = Member { queue, log, speed: Arc::new(Mutex::new(speed)), shortage: Arc::default() };
        tokio::spawn(member.clone().flush(writes));
        tokio::spawn(member.clone().review());
        member
    }

    async fn flush(self, mut writes: mpsc::UnboundedReceiver<Write>) {
        let mut batch = Vec::new();
        while writes.recv_many(&mut batch, usize::MAX).await > 0 {
            let Speed { bytes_per_s, flush } = *self.speed.lock();
            let bytes: usize = batch.iter().map(|write| write.slot.bytes).sum();
            sleep(flush + Duration::from_secs_f64(bytes as f64 / bytes_per_s)).await;

            for write in batch.drain(..) {
                write.slot.committed();
                let _ = write.done.send(());
            }
        }
    }

    async fn review(self) {
        loop {
            self.queue.review_is_due().await;
            self.queue.review(*self.shortage.lock());
            sleep(Duration::from_millis(50)).await;
        }
    }

    async fn write(&self, source: WriteSource, bytes: usize) {
        let slot = Arc::new(self.queue.admit(source, bytes).await);
        let _awaited = AwaitedSlot(slot.clone());
        let (done, committed) = oneshot::channel();
        assert!(self.log.send(Write { slot, done }).is_ok());
        committed.await.expect("the disk runs");
    }

    /// Lets clients write one value after the other for a minute. They give up after `patience`, and try again.
    async fn load(&self, source: WriteSource, clients: usize, bytes: usize, patience: Duration) -> Tally {
        let tally = Arc::new(Mutex::new(Tally::default()));
        let mut tasks = JoinSet::new();
        for _ in 0..clients {
            let member = self.clone();
            let tally = tally.clone();
            tasks.spawn(async move {
                loop {
                    let begun = Instant::now();
                    let outcome = timeout(patience, member.write(source, bytes)).await;
                    let mut tally = tally.lock();
                    tally.slowest = tally.slowest.max(begun.elapsed());
                    match outcome {
                        Ok(()) => tally.succeeded += 1,
                        Err(_) => tally.failed += 1,
                    }
                }
            });
        }

        sleep(60 * SECOND).await;
        tasks.shutdown().await;
        std::mem::take(&mut tally.lock())
    }

    async fn renewals(&self) -> Tally {
        self.load(WriteSource::Local, 1, 200, 10 * SECOND).await
    }
}

#[tokio::test(start_paused = true)]
async fn small_writes_pass_a_flood_of_any_larger_size() {
    for (clients, bytes) in [(2000, 3_000), (200, 20_000), (20, 200_000), (20, 1_500_000)] {
        let member = Member::start(CARD);
        let (flood, small) =
            tokio::join!(member.load(WriteSource::Local, clients, bytes, FOREVER), member.renewals());

        let bound = SECOND + Duration::from_secs_f64(2.0 * bytes as f64 / CARD.bytes_per_s);
        assert!(small.failed == 0 && small.slowest < bound, "beside {bytes} bytes: {small:?}");
        assert!(flood.succeeded * bytes > 50_000_000, "the card takes 60 MB, in {bytes} bytes: {flood:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn neither_small_nor_forwarded_writes_starve_the_largest() {
    let member = Member::start(CARD);
    let (_, forwarded, largest) = tokio::join!(
        member.load(WriteSource::Local, 5000, 500, FOREVER),
        member.load(WriteSource::Forwarded, 20, 1_500_000, FOREVER),
        member.load(WriteSource::Local, 1, 1_500_000, REQUEST_TIMEOUT),
    );
    assert!(largest.failed == 0 && largest.succeeded >= 8, "{largest:?}");
    assert!(forwarded.succeeded >= 8, "{forwarded:?}");
}

#[tokio::test(start_paused = true)]
async fn the_disk_does_not_work_for_clients_that_give_up() {
    for patience_s in [2, 5, 10] {
        let member = Member::start(CARD);
        let (impatient, patient) = tokio::join!(
            member.load(WriteSource::Local, 100, 200_000, patience_s * SECOND),
            member.load(WriteSource::Local, 1, 200_000, FOREVER),
        );

        assert!(impatient.succeeded + patient.succeeded > 220, "of 272, with {patience_s} s: {impatient:?}");
        assert!(patient.succeeded >= 4, "{patient:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_window_follows_the_disk_in_both_directions() {
    let member = Member::start(SSD);
    let first_window = member.queue.usage().window_bytes;
    let window_after = async |seconds: u32| {
        sleep(seconds * SECOND).await;
        member.queue.usage().window_bytes
    };
    let changes = async {
        assert_eq!(window_after(1).await, WINDOW_MAX);
        *member.speed.lock() = CARD;
        assert!(window_after(10).await < 1_000_000);
        *member.speed.lock() = SSD;
        assert_eq!(window_after(2).await, WINDOW_MAX);
    };
    tokio::join!(member.load(WriteSource::Local, 100, 200_000, FOREVER), changes);

    assert!(window_after(20).await < first_window * 11 / 10, "an old measurement counts for nothing");
    let usage = member.queue.usage();
    assert_eq!((usage.in_flight_bytes, usage.waiting), (0, 0));
}

/// The load never pauses, so the window alone must find out what has changed.
#[tokio::test(start_paused = true)]
async fn the_window_converges_from_any_disk_to_any_other() {
    let worn = Speed { bytes_per_s: 3e6, flush: SECOND / 2 };
    let worst = Speed { flush: SECOND, ..CARD };
    let quick = Speed { bytes_per_s: 5e6, ..CARD };
    let speeds = [CARD, quick, worn, worst];

    for (before, after) in speeds.into_iter().flat_map(|before| speeds.map(|after| (before, after))) {
        for bytes in [30_000, 200_000] {
            let member = Member::start(before);
            let clients = WINDOW_MAX / bytes;
            let load = async {
                member.load(WriteSource::Local, clients, bytes, FOREVER).await;
                *member.speed.lock() = after;
                tokio::join!(member.load(WriteSource::Local, clients, bytes, FOREVER), member.renewals());
                tokio::join!(member.load(WriteSource::Local, clients, bytes, FOREVER), member.renewals())
            };
            let (large, small) = load.await;

            let case = format!("{bytes} bytes, from {before:?} to {after:?}: {large:?}, {small:?}");
            assert!((large.succeeded * bytes) as f64 > 60.0 * after.bytes_per_s / 3.0, "{case}");
            assert!(small.slowest < 2 * SECOND + 4 * after.flush, "{case}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_rate_of_an_engine_flush_ends_with_it_unless_the_disk_stays_slow() {
    let worn = Speed { bytes_per_s: 5e6, flush: SECOND / 2 };
    let shared = Speed { bytes_per_s: 0.5e6, ..worn };

    for (after, seconds, is_open) in [(worn, 1, true), (worn, 3, true), (shared, 15, false)] {
        let member = Member::start(worn);
        member.renewals().await;
        let is_window_open = || member.queue.usage().window_bytes > 2_000_000;

        let engine_flush = async {
            sleep(10 * SECOND).await;
            member.queue.note_engine(true);
            *member.speed.lock() = shared;
            sleep(15 * SECOND).await;
            assert!(!is_window_open());

            member.queue.note_engine(false);
            *member.speed.lock() = after;
            sleep(seconds * SECOND).await;
            assert_eq!(is_window_open(), is_open, "{seconds} s of {after:?}");
        };
        tokio::join!(member.load(WriteSource::Local, 20, 200_000, FOREVER), engine_flush);
    }
}

#[tokio::test(start_paused = true)]
async fn the_end_of_an_engine_flush_brings_back_no_guess() {
    let member = Member::start(Speed { bytes_per_s: 32e3, ..CARD });
    member.queue.note_engine(true);
    member.load(WriteSource::Local, 20, 20_000, FOREVER).await;

    member.queue.note_engine(false);
    assert!(member.queue.usage().window_bytes < 100_000);
}

#[tokio::test(start_paused = true)]
async fn a_burst_on_a_slow_card_takes_few_flushes() {
    let member = Member::start(CARD);
    member.write(WriteSource::Local, 200).await;

    let begun = Instant::now();
    futures_util::future::join_all((0..150).map(|_| member.write(WriteSource::Local, 16_000))).await;
    let for_bytes = Duration::from_secs_f64(member.queue.usage().admitted_bytes as f64 / CARD.bytes_per_s);
    assert!(begun.elapsed() < for_bytes + 6 * CARD.flush, "{:?}", begun.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_fixed_time_that_commits_confirm_is_not_probed() {
    let member = Member::start(Speed { bytes_per_s: 5e6, flush: SECOND / 2 });
    member.renewals().await;

    let small_writes = async {
        for _ in 0..500 {
            let writer = member.clone();
            tokio::spawn(async move { writer.write(WriteSource::Local, 200).await });
            sleep(SECOND / 10).await;
            assert!(member.queue.usage().window_bytes > 1_000_000);
        }
    };
    tokio::join!(member.load(WriteSource::Local, 10, 200_000, FOREVER), small_writes);
}

#[tokio::test(start_paused = true)]
async fn a_long_round_trip_is_not_taken_for_a_low_rate() {
    let member = Member::start(Speed { flush: Duration::from_millis(500), ..SSD });
    member.renewals().await;
    let large = member.load(WriteSource::Local, 20, 200_000, FOREVER).await;
    assert!(large.succeeded > 1000, "one for each round trip would be 120: {large:?}");
}

#[tokio::test(start_paused = true)]
async fn a_shortage_slows_large_writes_but_stops_none() {
    let own = short_of_room(100e3, u64::MAX);
    let without_room = short_of_room(0.0, 0);

    for (shortage, expected) in [(own, 27..=32), (without_room, 8..=11)] {
        let member = Member::start(CARD);
        *member.shortage.lock() = shortage;
        member.queue.review(shortage);
        let (large, small) =
            tokio::join!(member.load(WriteSource::Local, 20, 200_000, FOREVER), member.renewals());

        assert!(expected.contains(&large.succeeded), "{shortage:?}: {large:?}");
        assert!(small.slowest < SECOND && small.succeeded > 1000, "{shortage:?}: {small:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_largest_write_leaves_the_last_room_to_small_ones_but_not_for_ever() {
    let member = Member::start(CARD);
    *member.shortage.lock() = short_of_room(0.0, 0);
    member.queue.review(*member.shortage.lock());

    let mut largest = std::pin::pin!(member.write(WriteSource::Local, 1_500_000));
    timeout(30 * SECOND, &mut largest).await.expect_err("it outlasts a flush on a slow card");
    assert!(member.queue.is_pausing());
    timeout(30 * SECOND, largest).await.expect("it is admitted in the end");
}

#[tokio::test(start_paused = true)]
async fn only_many_bytes_on_a_working_disk_are_saturation() {
    let slow = Speed { flush: SECOND, ..CARD };
    let hung = Speed { flush: FOREVER, ..CARD };
    for (speed, bytes, is_saturated) in
        [(CARD, 200_000, true), (SSD, 200_000, false), (slow, 500, false), (hung, 200_000, false)]
    {
        let member = Member::start(speed);
        member.load(WriteSource::Local, 20, bytes, FOREVER).await;
        let episode = member.queue.saturation();
        assert_eq!(
            episode.is_some_and(|it| it.ended_ago.is_none()),
            is_saturated,
            "{bytes} bytes: {episode:?}"
        );

        sleep(7 * SECOND).await;
        assert!(member.queue.saturation().is_none_or(|it| it.ended_ago.is_some()));
    }
}

#[tokio::test(start_paused = true)]
async fn large_writes_end_with_the_room_whatever_the_rate() {
    let member = Member::start(SSD);
    let shortage = short_of_room(20e6, 1 << 20);
    *member.shortage.lock() = shortage;
    member.queue.review(shortage);

    let mut writers = JoinSet::new();
    for _ in 0..20 {
        let member = member.clone();
        writers.spawn(async move { member.write(WriteSource::Local, 200_000).await });
    }
    sleep(SECOND).await;
    assert_eq!(member.queue.usage().waiting, 15);

    timeout(SECOND / 10, member.write(WriteSource::Local, 200)).await.expect("a small write passes");
}
