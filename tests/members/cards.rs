//! Members, each on a simulated card of its own. The power fails for one of them, for each in turn, or for
//! all at once; a card stalls, or is full.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bramble_bench::cardsim::{CUTS, Card, CardOptions};
use bramble_test_cards as cards;
use bramble_tests::cluster::Cluster;
use bramble_tests::process::Setup;
use bramble_tests::rng::Rng;
use bramble_tests::wire::Wire;

use super::doctor::{doctor, value};
use super::failover::{has_all, write};
use super::{agree, eventually, here, put, status};

/// The default number of power failures; `BRAMBLE_POWERCUT_CUTS` sets another one.
const CUTS_USUAL: usize = 9;

/// After a failure, each card keeps a random part of what was not flushed. Together the members still have
/// every acknowledged write.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_acknowledged_is_lost_when_the_power_goes() {
    let cuts = std::env::var("BRAMBLE_POWERCUT_CUTS").ok().and_then(|cuts| cuts.parse().ok());
    let Some(mut cluster_on_cards) = CardCluster::build() else { return };
    let urls = cluster_on_cards.cluster.all_endpoints();
    let mut acknowledged = BTreeMap::new();

    for round in 0..cuts.unwrap_or(CUTS_USUAL) {
        let end = Arc::new(AtomicBool::new(false));
        // Each round uses new keys, since the writes that a failure interrupts may or may not have happened.
        let writers = 4 * round..4 * (round + 1);
        let writers: Vec<_> =
            writers.map(|writer| tokio::spawn(write(urls.clone(), writer, end.clone()))).collect();
        cluster_on_cards.pause(700).await;
        match round % 3 {
            0 => cluster_on_cards.cut_one(round).await,
            1 => cluster_on_cards.cut_all(false).await,
            _ => cluster_on_cards.cut_all(true).await,
        }

        end.store(true, Ordering::Relaxed);
        for writer in writers {
            acknowledged.extend(writer.await.expect("no panic"));
        }
        agree(&urls).await;
        has_all(&urls[round % 3], &acknowledged).await;
    }

    let dirty: u64 = cluster_on_cards.cards.iter().map(|card| card.counts().dirty_cuts).sum();
    println!(
        "{} keys were acknowledged; {dirty} cuts found something that was not flushed",
        acknowledged.len()
    );
}

/// Two members with a write are enough, whichever leads. A leader whose card stalls for long loses its
/// leadership.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_others_go_on_while_a_card_stands_still() {
    let Some(cluster_on_cards) = CardCluster::build() else { return };
    let urls = cluster_on_cards.cluster.all_endpoints();
    let leads = cluster_on_cards.cluster.leader().await;
    let before = status(&urls[leads]).await.expect("it answers").leader;

    for (whose, at) in [((leads + 1) % 3, leads), (leads, (leads + 2) % 3)] {
        let begun = Instant::now();
        let end = cluster_on_cards.cards[whose].stall(Duration::from_secs(15));
        let wire = Wire::connect_later(&urls[at]);
        let key = format!("while {whose} waits");
        eventually("a write while a card stalls", async || wire.kv().put(put(&key, "done")).await.ok()).await;
        assert!(Instant::now() < end, "a write finished before the card worked again");

        println!(
            "{} card stalls: written after {:?}",
            ["a follower's", "the leader's"][usize::from(whose == leads)],
            begun.elapsed()
        );

        if whose == leads {
            eventually("another leader", async || {
                status(&urls[at]).await.filter(|now| now.leader != 0 && now.leader != before)
            })
            .await;
            println!("another one leads after {:?}", begun.elapsed());
            assert!(Instant::now() < end, "it led until its card worked again");
        }
        tokio::time::sleep_until(end.into()).await;
        agree(&urls).await;
    }
}

/// The doctor names the card that lags, and not the members that wait for it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_doctor_names_a_slow_card() {
    let Some(cluster_on_cards) = CardCluster::build() else { return };
    let urls = cluster_on_cards.cluster.all_endpoints();
    let leads = cluster_on_cards.cluster.leader().await;
    let slow = (leads + 1) % 3;
    let wire = Wire::connect_later(&urls[leads]);

    // A follower keeps applying entries until 3 MiB of them wait for its card.
    cluster_on_cards.cards[slow].stall(Duration::from_secs(15));
    for _ in 0..40 {
        wire.kv().put(put("large", &"v".repeat(100_000))).await.expect("the others are a quorum");
    }

    let lag = eventually("a lag with its cause", async || {
        cluster_on_cards.cards[slow].stall(Duration::from_secs(15));
        for number in 0..20 {
            wire.kv().put(put(&format!("while it stalls/{number}"), "done")).await.ok()?;
        }
        let facts = doctor(&urls[leads]);
        // On a busy machine, it may find late timers or a slow network first.
        value(&facts, "the cluster", "lag", "bad")
            .filter(|lag| lag.ends_with(" is slow") || lag.contains(" is slow (for"))
    })
    .await;
    assert!(lag.starts_with(&format!("n{} is ", slow + 1)), "{lag}");
    agree(&urls).await;
}

/// Writes are refused only when no quorum has space.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_wait_while_most_cards_are_full() {
    let Some(cluster_on_cards) = CardCluster::build() else { return };
    let urls = cluster_on_cards.cluster.all_endpoints();
    let leader = cluster_on_cards.cluster.leader().await;
    let client = Wire::connect_later(&urls[leader]);
    client.kv().put(put("before", "1")).await.expect("there is space");

    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    let photos = followers.map(|follower| fill(&cluster_on_cards.cards[follower]));
    let refused = async || {
        let refusal = client.kv().put(put("refused", "2")).await.err();
        refusal.filter(|refusal| refusal.message() == "etcdserver: mvcc: database space exceeded")
    };
    eventually("a put that is refused", refused).await;
    assert_eq!(here(&urls[leader], "before").await.as_deref(), Some(&b"1"[..]), "reads still work");

    for file in photos {
        std::fs::remove_file(file).expect("it is there");
    }
    eventually("a put once there is space", async || client.kv().put(put("after", "3")).await.ok()).await;
    agree(&urls).await;
}

/// Leaves less than the reserve on a card, and returns the file that takes the rest.
fn fill(card: &Card) -> std::path::PathBuf {
    let photos = card.files().join("photos");
    let free = rustix::fs::statvfs(card.files()).expect("a file system");
    let file = std::fs::File::create(&photos).expect("a file");
    let bytes = free.f_bavail * free.f_frsize - (40 << 20);
    rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, bytes).expect("there is space");
    photos
}

struct CardCluster {
    /// Declared before the cards, so that the members end before them.
    cluster: Cluster,
    cards: Vec<Card>,
    rng: Rng,
}

impl CardCluster {
    /// Starts three members. Returns `None` if this machine cannot make cards.
    fn build() -> Option<CardCluster> {
        let seed = Rng::first_seed();
        let cards = (0..3).map(|_| cards::card(CardOptions::ext4())).collect::<Option<Vec<_>>>()?;
        let dirs: Vec<_> = cards.iter().map(|card| card.files().join("data")).collect();
        let cluster = Cluster::start_in(&Setup::bramble().probing_device(), &dirs);
        Some(CardCluster { cluster, cards, rng: Rng::from_seed(seed) })
    }

    async fn pause(&mut self, ms_max: i64) {
        tokio::time::sleep(Duration::from_millis(self.rng.between(0, ms_max) as u64)).await;
    }

    /// Cuts the power of these members in place of one of their next writes or flushes, or soon if there are
    /// none.
    async fn cut(&mut self, whose: &[usize]) {
        let cuts: Vec<_> = whose.iter().map(|_| (*self.rng.pick(&CUTS), self.rng.next_u64())).collect();
        for (at, (cut, seed)) in whose.iter().zip(&cuts) {
            self.cards[*at].cut_at(self.rng.below(20) as u64, *cut, *seed);
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
        for (at, (cut, seed)) in whose.iter().zip(&cuts).filter(|(at, _)| self.cards[**at].powered()) {
            self.cards[*at].cut(*cut, *seed).expect("the image can be written");
        }
    }

    /// Restores the power and starts the member with its usual flags.
    fn power_on(&mut self, at: usize) {
        self.cards[at].power_on().unwrap_or_else(|error| panic!("{error}"));
        self.cluster.restart(at);
    }

    /// Cuts one member's power while the others go on.
    async fn cut_one(&mut self, round: usize) {
        let at = self.rng.below(3);
        self.cut(&[at]).await;
        self.cluster.kill(at);
        let other = Wire::connect_later(&self.cluster.all_endpoints()[(at + 1) % 3]);
        let key = format!("round/{round}");
        eventually("a write without one", async || other.kv().put(put(&key, "done")).await.ok()).await;
        self.power_on(at);
        self.cluster.wait_all();
    }

    /// Cuts all members' power, in turn or at once, and starts them again one by one.
    async fn cut_all(&mut self, at_once: bool) {
        if at_once {
            self.cut(&[0, 1, 2]).await
        } else {
            for at in 0..3 {
                self.cut(&[at]).await;
                self.pause(400).await;
            }
        }

        (0..3).for_each(|at| self.cluster.kill(at));
        for at in 0..3 {
            self.power_on(at);
            self.pause(400).await;
        }
        self.cluster.wait_all();
    }
}
