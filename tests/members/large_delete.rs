//! One request deletes more keys than fit into a member's memory. Members stay within their limit, and readers and
//! watchers see the delete as one step. `BRAMBLE_LARGE_KEYS` sets the number of keys.
use std::time::{Duration, Instant};

use bramble_proto::etcdserverpb as pb;
use bramble_tests::cgroup::Cgroup;
use bramble_tests::cluster::Cluster;
use bramble_tests::many_keys::{self, all_from, count, expect_deletes, fill, remove, watch};
use bramble_tests::process::Setup;
use bramble_tests::tools;
use bramble_tests::wire::Wire;
use tonic::Code;

use super::{agree, eventually, patient, put, status};

const MEMORY_MAX_MIB: u64 = 128;
/// The cgroup for which Bramble would choose that limit by itself.
const CGROUP_BYTES: u64 = 171 << 20;
const WITHIN: Duration = Duration::from_secs(600);

fn keys() -> usize {
    std::env::var("BRAMBLE_LARGE_KEYS")
        .map_or(80_000, |keys| keys.parse().expect("BRAMBLE_LARGE_KEYS is a number"))
}

/// Starts members in a cgroup each, where that is possible. The cgroups must outlive them.
fn limited(members: usize, cgroups: &mut Vec<Cgroup>) -> Cluster {
    let setup = patient().arg("--profile=pi").arg(format!("--memory-max={MEMORY_MAX_MIB}MiB"));
    let mut cluster = Cluster::start(&setup, members);
    for at in 0..members {
        let Ok(cgroup) = Cgroup::with_memory(CGROUP_BYTES) else {
            let reason = "memory is measured but not limited: no cgroup can be created";
            bramble_tests::tools::skip(reason, bramble_tests::tools::PRIVILEGED);
            break;
        };
        cluster.kill(at);
        cluster.set_setup(&setup.clone().in_cgroup(cgroup.folder()));
        cluster.restart(at);
        cgroups.push(cgroup);
    }
    cluster.wait_all();
    cluster
}

fn assert_within_limit(cluster: &mut Cluster) {
    for at in cluster.up() {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", cluster.server(at).pid())).expect("it lives");
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("it lives");
        let peak_mib = peak.trim().trim_end_matches(" kB").parse::<u64>().expect("a number") >> 10;
        println!("member {at}: at most {peak_mib} MiB were resident");
        assert!(peak_mib <= MEMORY_MAX_MIB, "{peak_mib} MiB were resident");
    }
}

/// Waits until the keys are gone. Until then, all of them must be there.
async fn until_gone(wire: &Wire, keys: usize) {
    let begun = Instant::now();
    while let left @ 1.. = count(wire, 0).await {
        assert_eq!(left, keys, "a reader sees a part of the delete");
        assert!(begun.elapsed() < WITHIN, "the keys stay");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn all_go_at_once(members: usize, by_lease: bool) {
    let (keys, mut cgroups) = (keys(), Vec::new());
    let mut cluster = limited(members, &mut cgroups);
    let urls = cluster.all_endpoints();
    let wire = Wire::connect(&urls[0]).await;
    let revision = fill(&wire, keys).await + 1;
    agree(&urls).await;
    let watched = async |create| watch(&Wire::connect(&urls[members - 1]).await, create).await;
    let mut stalled = watched(all_from(0)).await;
    let mut whole = watched(all_from(0)).await;
    let mut in_fragments = watched(pb::WatchCreateRequest { fragment: true, ..all_from(0) }).await;
    let one_key = pb::WatchCreateRequest { key: many_keys::key(7), prev_kv: true, ..Default::default() };
    let mut of_one = watched(one_key).await;
    let mut of_other = watched(pb::WatchCreateRequest { key: "other".into(), ..Default::default() }).await;

    let begun = Instant::now();
    let (removed, ()) = tokio::join!(remove(&wire, by_lease), until_gone(&wire, keys));
    println!("{keys} keys went in {:?}: {removed:?}", begun.elapsed());
    // A request that outlasts the server's timeout is applied all the same.
    assert!(removed.err().is_none_or(|status| status.code() == Code::Unavailable));
    assert_eq!(agree(&urls).await, revision);
    wire.kv().put(put("other", "1")).await.expect("it serves");
    let next = pb::PutRequest { key: many_keys::key(0), ..Default::default() };
    wire.kv().put(next).await.expect("it serves");

    assert_eq!(expect_deletes(&mut of_one, 7..8, revision).await, 1);
    assert_eq!(of_other.message().await.expect("an event").expect("an event").events.len(), 1);
    assert!(expect_deletes(&mut in_fragments, 0..keys, revision).await > 1);
    assert_eq!(expect_deletes(&mut whole, 0..keys, revision).await, 1);
    for responses in [&mut whole, &mut in_fragments] {
        let events = responses.message().await.expect("it goes on").expect("it goes on").events;
        assert_eq!(events[0].kv.as_ref().map(|kv| kv.mod_revision), Some(revision + 2));
    }

    // The compaction overtakes the watcher that has not read. It must not get a part of the revision.
    let compaction = pb::CompactionRequest { revision: revision + 2, physical: true };
    Wire::connect(&urls[members - 1]).await.kv().compact(compaction).await.expect("compacted");
    // No further write and no defragmentation is needed to free the space.
    let is_small = async || status(&urls[members - 1]).await.filter(|status| status.db_size < 2 << 20);
    eventually("the files are small again", is_small).await;
    let ended = stalled.message().await;
    assert!(ended.is_err(), "{:?}", ended.map(|response| response.map(|response| response.events.len())));
    assert_within_limit(&mut cluster);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_member_revokes_a_large_lease() {
    all_go_at_once(1, true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_members_delete_a_large_prefix() {
    all_go_at_once(3, false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delete_returns_more_records_than_fit_into_memory() {
    let (keys, mut cgroups) = (30_000, Vec::new());
    let mut cluster = limited(1, &mut cgroups);
    let wire = Wire::connect(&cluster.all_endpoints()[0]).await;
    let revision = fill(&wire, keys).await + 1;
    let delete = pb::DeleteRangeRequest { prev_kv: true, ..many_keys::delete() };
    let answer = wire.kv().delete_range(delete).await.expect("it is answered").into_inner();
    assert_eq!((answer.deleted, answer.header.map(|header| header.revision)), (keys as i64, Some(revision)));
    let records = answer.prev_kvs.into_iter().map(|kv| (kv.key, kv.value));
    assert!(records.eq((0..keys).map(|number| (many_keys::key(number), many_keys::value(number)))));
    assert_within_limit(&mut cluster);
}

/// The released version applies the entry as one batch. Each version also opens the files that the other has left.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_released_version_reaches_the_same_state() {
    let Some(released) = tools::Release::SECOND.server() else { return };
    let versions = [Setup::bramble_at(&released), Setup::bramble().arg("--memory-max=80MiB")];
    let mut cluster = Cluster::start(&versions[0], 3);
    let urls = cluster.all_endpoints();
    for round in 0..3 {
        for at in 0..3 {
            cluster.server(at).terminate(Duration::from_secs(60)).expect("it stops");
            cluster.kill(at);
            cluster.set_setup(&versions[(at + round) % 2]);
            cluster.restart(at);
        }
        cluster.wait_all();
        let wire = Wire::connect(&urls[cluster.leader().await]).await;
        let filled = fill(&wire, 5_000).await;
        // The result shows below, even after a timeout.
        let _ = remove(&wire, round == 1).await;
        until_gone(&wire, 5_000).await;
        assert_eq!(agree(&urls).await, filled + 1);
        for url in &urls {
            let wire = Wire::connect(url).await;
            assert_eq!((count(&wire, filled).await, count(&wire, 0).await), (5_000, 0));
        }
        // Only once: the released version takes minutes to compact keys that were created again.
        if round == 0 {
            let compaction = pb::CompactionRequest { revision: filled + 1, physical: true };
            wire.kv().compact(compaction).await.expect("compacted");
        }
    }
}
