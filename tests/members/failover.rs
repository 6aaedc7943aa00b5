//! Members that are killed while the cluster goes on.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bramble_proto::etcdserverpb as pb;
use bramble_tests::cluster::Cluster;
use bramble_tests::daemon::Signal;
use bramble_tests::process::Setup;
use bramble_tests::wire::Wire;

use super::{agree, eventually, here, patient, put, status, votes_again};

/// The default number of killed leaders; `BRAMBLE_LEADER_KILLS` sets another one.
const KILLS: usize = 4;

/// Writes through all members in turn, and returns what was acknowledged.
pub async fn write(urls: Vec<String>, writer: usize, end: Arc<AtomicBool>) -> BTreeMap<String, String> {
    let members: Vec<_> = urls.iter().map(|url| Wire::connect_later(url)).collect();
    let mut acknowledged = BTreeMap::new();
    let mut failures = 0;
    for number in 0.. {
        if end.load(Ordering::Relaxed) {
            break;
        }

        let key = format!("w{writer}/{}", number % 50);
        let value = number.to_string();
        let mut kv = members[number % members.len()].kv();
        let asked = tokio::time::timeout(Duration::from_secs(10), kv.put(put(&key, &value))).await;
        failures = if matches!(asked, Ok(Ok(_))) { 0 } else { failures + 1 };
        if failures >= members.len() {
            // No member takes writes, and they need the processor to start.
            tokio::time::sleep(Duration::from_millis(10)).await;
        }

        match asked {
            Ok(Ok(_)) => acknowledged.insert(key, value),
            // The write may still have happened, so this key proves nothing.
            _ => acknowledged.remove(&key),
        };
    }
    acknowledged
}

/// Checks that a member has all acknowledged writes.
pub async fn has_all(url: &str, acknowledged: &BTreeMap<String, String>) {
    let mut kv = Wire::connect(url).await.kv();
    for (key, value) in acknowledged {
        let range = pb::RangeRequest { key: key.clone().into(), serializable: true, ..Default::default() };
        let found = kv.range(range).await.expect("a read").into_inner();
        let found = found.kvs.first().map(|kv| &kv.value[..]);
        assert_eq!(found, Some(value.as_bytes()), "{key} was acknowledged");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_acknowledged_write_is_lost_with_a_leader() {
    let kills =
        std::env::var("BRAMBLE_LEADER_KILLS").ok().and_then(|kills| kills.parse().ok()).unwrap_or(KILLS);
    let mut cluster = Cluster::start(&Setup::bramble(), 3);
    let urls = cluster.all_endpoints();
    let end = Arc::new(AtomicBool::new(false));
    let writers: Vec<_> =
        (0..4).map(|writer| tokio::spawn(write(urls.clone(), writer, end.clone()))).collect();
    let mut times = Vec::new();

    for round in 0..kills {
        let leads = cluster.leader().await;
        cluster.kill(leads);
        let killed = Instant::now();
        let other = Wire::connect_later(&urls[(leads + 1) % 3]);
        let key = format!("round/{round}");
        eventually("a write after the leader's end", async || other.kv().put(put(&key, "done")).await.ok())
            .await;
        times.push(killed.elapsed());
        cluster.restart(leads);
        cluster.wait_all();
        assert_eq!(here(&urls[(leads + 1) % 3], &key).await.as_deref(), Some(&b"done"[..]));
    }

    end.store(true, Ordering::Relaxed);
    let mut acknowledged = BTreeMap::new();
    for writer in writers {
        acknowledged.extend(writer.await.expect("no panic"));
    }

    let revision = agree(&urls).await;
    has_all(&urls[0], &acknowledged).await;
    times.sort();
    println!(
        "{kills} leaders killed, {revision} revisions; from the kill to the next acknowledged write: {times:?}"
    );
}

/// One of five members was away while another one was rebuilt, and only the rebuilt one has the newest
/// writes. It needs the vote of the first, which knows it with its old data.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebuilt_member_gets_the_vote_of_one_that_was_away() {
    let mut cluster = Cluster::start(&Setup::bramble(), 5);
    let urls = cluster.all_endpoints();
    Wire::connect(&urls[0]).await.kv().put(put("k", "v")).await.expect("a write");
    agree(&urls).await;

    let leads = cluster.leader().await;
    let [long_away, away, witness, rebuilt] = [1, 2, 3, 4].map(|after| (leads + after) % 5);
    cluster.kill(long_away);
    cluster.kill(rebuilt);
    cluster.wipe(rebuilt);
    cluster.restart(rebuilt);
    eventually("it has everything again", async || here(&urls[rebuilt], "k").await).await;
    votes_again(&mut cluster, &[leads, away, witness]).await;
    cluster.kill(away);

    let last = put("last", "of three");
    eventually("a write", async || Wire::connect_later(&urls[leads]).kv().put(last.clone()).await.ok()).await;
    cluster.kill(leads);
    cluster.kill(witness);
    cluster.restart(long_away);
    cluster.restart(away);

    let wire = Wire::connect_later(&urls[away]);
    eventually("three of five go on", async || wire.kv().put(put("k", "w")).await.ok()).await;
    assert_eq!(here(&urls[away], "last").await.as_deref(), Some(&b"of three"[..]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_majority_nothing_is_acknowledged_and_reads_go_on() {
    let mut cluster = Cluster::start(&Setup::bramble(), 3);
    let urls = cluster.all_endpoints();
    Wire::connect(&urls[0]).await.kv().put(put("k", "1")).await.expect("a write");
    agree(&urls).await;
    cluster.kill(1);
    cluster.kill(2);

    let alone = Wire::connect(&urls[0]).await;
    let refused = alone.kv().put(put("k", "2")).await.expect_err("one of three acknowledges nothing");
    assert_eq!(refused.code(), tonic::Code::Unavailable, "{refused}");
    assert_eq!(
        here(&urls[0], "k").await.as_deref(),
        Some(&b"1"[..]),
        "a serializable read needs no other member"
    );

    cluster.restart(1);
    cluster.wait_all();
    eventually("writes come back with the majority", async || alone.kv().put(put("k", "3")).await.ok()).await;
}

/// As in a rolling restart: the member that has just stopped is as up to date as the others.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopping_leader_hands_over_to_a_member_that_still_runs() {
    let mut cluster = Cluster::start(&patient(), 5);
    let urls = cluster.all_endpoints();
    let leader = cluster.leader().await;
    agree(&urls).await;

    // Of equally good voters, the one with the highest ID would be chosen.
    let mut followers = BTreeMap::new();
    for at in (0..5).filter(|at| *at != leader) {
        followers.insert(status(&urls[at]).await.and_then(|it| it.header).expect("a status").member_id, at);
    }
    let (_, stopped) = followers.pop_last().expect("a follower");
    let term = status(&urls[leader]).await.expect("a status").raft_term;

    cluster.kill(stopped);
    cluster.members[leader].stop(Signal::TERM);
    let log = cluster.log(leader);
    assert!(!log.contains("transfer failed") && !log.contains("shutdown timed out"), "{log}");

    let successor = cluster.leader().await;
    assert_eq!(status(&urls[successor]).await.expect("a status").raft_term, term + 1);
}
