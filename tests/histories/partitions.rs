//! Members in networks of their own that lose their connections, and the checkers' result for what clients
//! saw.
use std::panic::resume_unwind;
use std::time::{Duration, Instant};

use bramble_tests::cluster::Cluster;
use bramble_tests::history::{Op, Outcome, Property, Put, Range, Request, Span};
use bramble_tests::networks::Networks;
use bramble_tests::process::Setup;
use bramble_tests::rng::Rng;
use bramble_tests::tools;
use bramble_tests::wire::Wire;
use bramble_tests::witness::{Witness, until_protected};
use futures_util::future::join_all;

use crate::killed::{CLIENTS, check_history, record_history};
use crate::run::Run;

/// The lost directions between three members, of which 0 leads. Member 2 always keeps a connection to another
/// one in both directions.
const SHAPES: [(&str, &[(usize, usize)]); 5] = [
    ("the leader is alone", &[(0, 1), (0, 2), (1, 0), (2, 0)]),
    ("the leader's messages are lost", &[(0, 1), (0, 2)]),
    ("messages to the leader are lost", &[(1, 0), (2, 0)]),
    ("a follower is alone", &[(1, 0), (1, 2), (0, 1), (2, 1)]),
    ("the leader and a follower have lost each other", &[(0, 1), (1, 0)]),
];
/// The time within which the majority accepts a write, and every member after the connections are back.
const WRITTEN_WITHIN: Duration = Duration::from_secs(60);

#[test]
fn histories_with_network_partitions_are_linearizable() {
    if !tools::require_namespaces() {
        return;
    }

    let setup = Setup::bramble();
    let seed = Rng::first_seed();
    // Threads inherit the network namespace, so everything starts in this one.
    let apart = std::thread::spawn(move || {
        let cluster = Cluster::start_in_networks(&setup, 3);
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
        runtime.expect("a runtime").block_on(async {
            let urls = cluster.all_endpoints();
            let history = record_history(urls, seed, async |run, _| disturb(cluster, run, seed).await).await;
            // A member that receives nothing learns of no compaction, and keeps sending older events.
            check_history(&history, 0, Some(Property::CompactedWatch));
        });
    });
    apart.join().unwrap_or_else(|panic| resume_unwind(panic));
}

/// Cuts connections in every shape, and at last pauses the leader.
async fn disturb(mut cluster: Cluster, run: &Run, seed: u64) -> Cluster {
    let mut rng = Rng::from_seed(seed);
    let mut round = Writes { run, urls: cluster.all_endpoints(), puts: 0 };
    let mut pause = async || tokio::time::sleep(Duration::from_millis(300 + rng.next_u64() % 1000)).await;
    for (what, lost) in SHAPES {
        pause().await;
        let leads = cluster.leader().await;
        let seat = |who: usize| (leads + who) % 3;
        for (from, to) in lost {
            cluster.networks().drop_packets(seat(*from), seat(*to));
        }
        round.goes_on(what, seat(2)).await;
        pause().await;
        round.end_fault(seat(2), || cluster.networks().heal()).await;
        round.is_whole(what).await;
    }

    let leads = cluster.leader().await;
    cluster.server(leads).pause();
    round.goes_on("the leader is paused", (leads + 1) % 3).await;
    round.end_fault((leads + 1) % 3, || cluster.server(leads).resume()).await;
    round.is_whole("the leader is paused").await;
    cluster
}

/// The directions between a leader (0), its follower (1) and their witness (2). A partition is a subset, as bits.
const DIRECTIONS: [(usize, usize); 6] = [(0, 1), (0, 2), (1, 2), (1, 0), (2, 0), (2, 1)];
/// The number of partitions in one history.
const PARTITIONS_PER_HISTORY: usize = 8;

/// The leader can send, but receives nothing.
const DEAF_LEADER: u32 = 0b011_000;

/// Cuts every subset of the three links, and makes the leader deaf. With `BRAMBLE_PARTITIONS=all`, also every subset of their six directions.
#[test]
fn histories_of_two_members_and_a_witness_are_linearizable() {
    if !tools::require_namespaces() {
        return;
    }

    let is_all = std::env::var("BRAMBLE_PARTITIONS").is_ok_and(|which| which == "all");
    let partitions: Vec<u32> =
        (1..64).filter(|bits| is_all || bits >> 3 == bits & 7 || *bits == DEAF_LEADER).collect();
    for (partitions, seed) in partitions.chunks(PARTITIONS_PER_HISTORY).zip(Rng::first_seed()..) {
        let setup = Setup::bramble();
        let partitions = partitions.to_vec();
        let apart = std::thread::spawn(move || {
            let cluster = Cluster::start_in_first_networks(&setup, 2, Networks::create(3));
            let urls = cluster.all_endpoints();
            let witness = Witness::start_in(cluster.networks(), 2);
            witness.add_to(&urls[0]);
            let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
            runtime.expect("a runtime").block_on(async {
                let history =
                    record_history(urls, seed, async |run, _| split(cluster, run, &partitions).await).await;
                check_history(&history, 0, Some(Property::CompactedWatch));
            });
        });
        apart.join().unwrap_or_else(|panic| resume_unwind(panic));
    }
}

/// Lets each partition last for longer than an election. A member must take writes unless no two machines are linked.
async fn split(cluster: Cluster, run: &Run, partitions: &[u32]) -> Cluster {
    let mut round = Writes { run, urls: cluster.all_endpoints(), puts: 0 };
    for bits in partitions {
        let leads = cluster.leader().await;
        let lost: Vec<_> = (0..6).filter(|at| bits >> at & 1 == 1).map(|at| DIRECTIONS[at]).collect();
        let what = format!("{lost:?} are lost");
        let machine = [leads, 1 - leads, 2];
        let has_quorum = (bits | bits >> 3) & 7 != 7;

        let cut_at = run.now();
        lost.iter().for_each(|(from, to)| cluster.networks().drop_packets(machine[*from], machine[*to]));
        tokio::time::sleep(Duration::from_secs(3)).await;
        let serving = if has_quorum { round.one_goes_on(&what).await } else { leads };

        let heal = || {
            cluster.networks().heal();
            if !has_quorum {
                println!("{what}: no quorum for {:?}", Duration::from_nanos(run.now() - cut_at));
                run.write(|history| history.outages.push(cut_at..run.now()));
            }
        };
        round.end_fault(serving, heal).await;
        round.is_whole(&what).await;
        let url = round.urls[0].clone();
        tokio::task::spawn_blocking(move || until_protected(&url)).await.expect("no panic");
    }
    cluster
}

/// The writes of this function, which are part of the history.
struct Writes<'a> {
    run: &'a Run,
    urls: Vec<String>,
    puts: u64,
}

impl Writes<'_> {
    /// Waits until a member accepts a write, whichever others do not.
    async fn goes_on(&mut self, what: &str, at: usize) {
        let took = self.written(what, at).await;
        println!("{what}: the next write is acknowledged after {took:?}");
        self.led();
    }

    /// Waits until one of two members accepts a write, and returns which.
    async fn one_goes_on(&mut self, what: &str) -> usize {
        let begun = Instant::now();
        loop {
            self.puts += 1;
            let outcomes = join_all([self.put(0), self.put(1)]).await;
            if let Some(serving) = outcomes.iter().position(|outcome| matches!(outcome, Outcome::Answered(_)))
            {
                self.led();
                return serving;
            }
            assert!(begun.elapsed() < WRITTEN_WITHIN, "{what}: no member takes a write");
        }
    }

    /// Grants a lease through a member that has just written, and calls `end` while a read of that write and a renewal
    /// are on their way to every member.
    async fn end_fault(&self, serving: usize, end: impl FnOnce()) {
        let members: Vec<_> = self.urls.iter().map(|url| Wire::connect_later(url)).collect();
        let lease = self.run.new_lease();
        self.run.ask(&members[serving], CLIENTS + 1, Request::Grant { lease, ttl_s: 3 }).await;

        let keys = Span::Key(format!("y{serving}").into());
        let read = Request::Op(Op::Range(Range { keys, revision: 0, limit: 0, serializable: false }));
        let requests = members.iter().flat_map(|wire| {
            [read.clone(), Request::KeepAlive(lease)].map(|request| self.run.ask(wire, CLIENTS + 1, request))
        });
        let ended = async {
            tokio::time::sleep(Duration::from_millis(20)).await;
            end();
        };
        tokio::join!(join_all(requests), ended);
    }

    async fn put(&self, at: usize) -> Outcome {
        let key = format!("y{at}");
        let value = format!("{}-{}-{at}", CLIENTS + 1, self.puts);
        let put = Put { key: key.into(), value: value.into(), lease: 0, prev_kv: false };
        self.run.ask(&Wire::connect_later(&self.urls[at]), CLIENTS + 1, Request::Op(Op::Put(put))).await
    }

    async fn is_whole(&mut self, what: &str) {
        let begun = Instant::now();
        for at in 0..self.urls.len() {
            self.written(what, at).await;
        }
        println!("{what}, and no longer: all take writes after {:?}", begun.elapsed());
        self.led();
    }

    async fn written(&mut self, what: &str, at: usize) -> Duration {
        let begun = Instant::now();
        loop {
            self.puts += 1;
            let outcome = self.put(at).await;
            if matches!(outcome, Outcome::Answered(_)) {
                return begun.elapsed();
            }
            assert!(begun.elapsed() < WRITTEN_WITHIN, "{what}: member {at} takes no write: {outcome:?}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Records that a member may have begun to lead just now, and restarted the time to live of all leases.
    fn led(&self) {
        self.run.write(|history| history.led.push(self.run.now()));
    }
}
