//! Kills servers with SIGKILL while eight clients write, and checks their history.
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bramble_tests::cluster::Cluster;
use bramble_tests::history::lease::{self, Bounds};
use bramble_tests::history::{
    Answer, Body, History, Op, OpAnswer, Outcome, Property, Put, Range, Request, Span, Violation, replay,
    search, search_key, watch,
};
use bramble_tests::process::{Server, Setup};
use bramble_tests::rng::Rng;
use bramble_tests::wait::eventually;
use bramble_tests::wire::Wire;
use tokio::task::JoinSet;

use crate::run::Run;
use crate::watches::{WATCHES, follow};

pub const CLIENTS: u32 = 8;
/// The default number of kills; `BRAMBLE_KILLS` sets another one.
const KILLS: u64 = 5;
/// The default number of killed leaders. Each one costs an election.
const LEADER_KILLS: u64 = 3;
/// The server looks for expired leases every half second; the rest is for a busy machine.
const LATE: Bounds = Bounds { late: 5_000_000_000 };
/// Long enough for many leases of two and three seconds to expire.
const LEASES_END: Duration = Duration::from_millis(4500);
/// About a third of the calls make a revision.
const CALLS_MIN: usize = 500;
/// The number of leases that expire at the end of a run.
const LEFT: usize = 5;
/// The time within which all watches have all events.
const DRAINED_WITHIN: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn histories_with_kills_are_linearizable() {
    let (seed, kills) = rng(KILLS);
    let dir = tempfile::tempdir().expect("a temporary directory");
    let setup = Setup::bramble().data_dir(&dir.path().join("data"));
    let server = setup.clone().start();
    let urls = vec![server.url.clone()];
    let history =
        record_history(urls, seed, async |run, tell| kill(server, &setup, run, tell, kills, seed).await);
    check_history(&history.await, kills, None);
}

/// The same with three members, of which the leader is killed each time, and clients of all members.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn histories_of_a_cluster_with_killed_leaders_are_linearizable() {
    let (seed, kills) = rng(LEADER_KILLS);
    let cluster = Cluster::start(&Setup::bramble(), 3);
    let history = record_history(cluster.all_endpoints(), seed, async |run, _| {
        kill_leaders(cluster, run, kills, seed).await
    });
    check_history(&history.await, kills, None);
}

/// Returns the seed and the number of kills.
fn rng(kills: u64) -> (u64, u64) {
    let seed = Rng::first_seed();
    let kills = Rng::number("BRAMBLE_KILLS").unwrap_or(kills);
    println!("BRAMBLE_KILLS={kills}");
    (seed, kills)
}

/// Records what clients and watches see while `disturb` runs. `disturb` returns the servers, which run until
/// every watch has all events.
pub async fn record_history<S>(
    urls: Vec<String>,
    seed: u64,
    disturb: impl AsyncFnOnce(&Run, &tokio::sync::watch::Sender<bool>) -> S,
) -> History {
    let (tell, up) = tokio::sync::watch::channel(true);
    let members = urls.len();
    let run = Arc::new(Run::new(urls, up));
    run.write(|history| history.led.push(0));

    let mut terms = JoinSet::new();
    for member in 0..members {
        let run = run.clone();
        terms.spawn(async move { run.follow_terms(member).await });
    }

    let mut clients = JoinSet::new();
    for client in 0..CLIENTS {
        let run = run.clone();
        clients.spawn(async move { run.client(client, seed).await });
    }

    let mut watches = JoinSet::new();
    for index in 0..WATCHES {
        let run = run.clone();
        watches.spawn(async move { follow(&run, index, seed).await });
    }

    let _servers = disturb(&run, &tell).await;
    run.ending.store(true, Ordering::Relaxed);
    while let Some(client) = clients.join_next().await {
        client.expect("a client does not panic");
    }

    finish(&run).await;
    let drained = async { while watches.join_next().await.is_some_and(|watch| watch.is_ok()) {} };
    tokio::time::timeout(DRAINED_WITHIN, drained).await.expect("all watches are sent everything in time");
    assert!(watches.is_empty(), "a watch panicked");
    run.write(std::mem::take)
}

/// Kills the leader, and starts it again when another one leads.
async fn kill_leaders(mut cluster: Cluster, run: &Run, kills: u64, seed: u64) -> Cluster {
    let mut rng = Rng::from_seed(seed);
    for _ in 0..kills {
        tokio::time::sleep(Duration::from_millis(300 + rng.next_u64() % 1500)).await;
        let old = cluster.leader().await;
        cluster.kill(old);
        cluster.leader().await;
        run.write(|history| history.led.push(run.now()));
        cluster.restart(old);
        cluster = tokio::task::spawn_blocking(move || {
            cluster.wait_all();
            cluster
        })
        .await
        .expect("it comes back");
    }
    until_enough_calls(run).await;
    cluster
}

/// Kills the server and starts it again, with a pause each time.
async fn kill(
    mut server: Server,
    setup: &Setup,
    run: &Run,
    tell: &tokio::sync::watch::Sender<bool>,
    kills: u64,
    seed: u64,
) -> Server {
    let mut rng = Rng::from_seed(seed);
    for _ in 0..kills {
        // A start restarts the time to live of all leases, so they expire only if the next kill comes late
        // enough.
        let pause =
            if rng.percent(10) { LEASES_END } else { Duration::from_millis(200 + rng.next_u64() % 1300) };
        tokio::time::sleep(pause).await;

        let setup = setup.clone();
        let ports = server.ports;
        let down = tell.clone();

        // The kill interrupts the clients' requests; clients that find the server gone wait until it is back.
        let restarted = tokio::task::spawn_blocking(move || {
            server.kill();
            down.send_replace(false);
            setup.start_on(ports)
        });
        server = restarted.await.expect("the server starts again");
        tell.send_replace(true);
        run.write(|history| history.led.push(run.now()));
    }
    until_enough_calls(run).await;
    server
}

/// Lets the clients work after the last kill. On a busy machine, they need longer for a history that is worth checking.
async fn until_enough_calls(run: &Run) {
    tokio::time::sleep(Duration::from_millis(500)).await;
    eventually("enough calls", async || run.write(|history| history.calls.len() >= CALLS_MIN).then_some(()))
        .await;
}

/// Ends all leases and reads everything once. Nothing changes after this.
async fn finish(run: &Run) {
    let wire = run.connect();
    leave(run, &wire).await;
    for lease in 1..=run.leases() {
        run.ask(&wire, CLIENTS, Request::Revoke(lease)).await;
    }
    let range = Range { keys: Span::all(), revision: 0, limit: 0, serializable: false };
    let outcome = run.ask(&wire, CLIENTS, Request::Op(Op::Range(range))).await;
    let Outcome::Answered(answer) = outcome else { panic!("the last read is answered, not {outcome:?}") };
    run.last.store(answer.revision, Ordering::Relaxed);
}

/// Attaches keys to leases and waits until all have expired.
async fn leave(run: &Run, wire: &Wire) {
    let mut rng = Rng::from_seed(0);
    for _ in 0..LEFT {
        let lease = run.lease(true, &mut rng);
        run.ask(wire, CLIENTS, Request::Grant { lease, ttl_s: 2 }).await;
        for index in 0..3 {
            let key = format!("z{lease}-{index}").into();
            let value = format!("{CLIENTS}-{lease}-{index}").into();
            run.ask(wire, CLIENTS, Request::Op(Op::Put(Put { key, value, lease, prev_kv: false }))).await;
        }
    }

    let began = Instant::now();
    loop {
        let range = Range { keys: Span::From("z".into()), revision: 0, limit: 0, serializable: false };
        let outcome = run.ask(wire, CLIENTS, Request::Op(Op::Range(range))).await;
        if let Outcome::Answered(Answer { body: Body::Op(OpAnswer::Range { count: 0, .. }), .. }) = outcome {
            return;
        }
        assert!(began.elapsed() < DRAINED_WITHIN, "leases of two seconds do not end");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Panics if the history violates a guarantee. The one in `but` is not checked.
pub fn check_history(history: &History, kills: u64, but: Option<Property>) {
    let unknown = history.calls.iter().filter(|call| call.unknown()).count();
    let timed = |what: &str, check: &dyn Fn() -> Vec<Violation>| {
        let began = Instant::now();
        let violations = check();
        println!("{what}: {:?}", began.elapsed());
        if let Some(first) = violations.first() {
            panic!(
                "{what}: {} violations, the first of {:?}:\n{}",
                violations.len(),
                first.property,
                first.text
            );
        }
    };

    let began = Instant::now();
    let (log, violations) = replay::check(history);
    timed("replay", &|| violations.clone());
    println!("replay itself: {:?}", began.elapsed());

    let ends = |change: &&replay::Change| matches!(change.cause, replay::Cause::LeaseEnd { .. });
    let lost = |change: &&replay::Change| change.cause == replay::Cause::Unknown;
    println!(
        "{kills} kills, {} calls, {unknown} of unknown outcome, {} of which made revisions; {} revisions, {} ends of \
         leases with keys; {} events in {} watches",
        history.calls.len(),
        log.changes().iter().filter(lost).count(),
        log.last(),
        log.changes().iter().filter(ends).count(),
        watch::events(history),
        history.watches.len(),
    );

    timed("search over the whole store", &|| search::whole(history, search::STATES_MAX));
    timed("search key by key", &|| search_key::by_key(history, search::STATES_MAX));
    timed("watches", &|| {
        let violations = watch::check(history, &log).into_iter();
        violations.filter(|violation| Some(violation.property) != but).collect()
    });
    timed("leases", &|| lease::check(history, &log, LATE));
    assert!(log.last() > 100, "too little happened: {} revisions", log.last());
    assert!(log.changes().iter().filter(ends).count() >= LEFT, "too few leases ended by themselves");
    assert!(kills == 0 || unknown > 0, "no kill hit a call");
}
