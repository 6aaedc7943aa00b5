//! A leader that wakes from a pause gives no stale answer. That is a race: `BRAMBLE_PAUSES` sets the number of attempts.
use std::time::Duration;

use bramble_proto::etcdserverpb as pb;
use bramble_tests::cluster::Cluster;
use bramble_tests::process::Setup;
use bramble_tests::rng::Rng;
use bramble_tests::wire::Wire;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::reachability::serves;
use super::{eventually, put};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_wakes_knows_of_its_successors_writes_and_leases() {
    let mut cluster = Cluster::start(&Setup::bramble(), 3);
    let urls = cluster.all_endpoints();
    let members: Vec<_> = urls.iter().map(|url| Wire::connect_later(url)).collect();
    let pauses = Rng::number("BRAMBLE_PAUSES").unwrap_or(5);
    let mut answers = 0;

    for pause in 0..pauses {
        for url in &urls {
            serves(url).await;
        }
        let leader = cluster.leader().await;
        let writers = keep_writing(&members);
        sleep(Duration::from_millis(150)).await;
        cluster.server(leader).pause();
        drop(writers);

        let written = eventually("the others write", async || {
            timeout(Duration::from_secs(5), write_with_lease(&members[(leader + 1) % 3])).await.ok()?
        })
        .await;
        let wake = async {
            sleep(Duration::from_millis(20)).await;
            cluster.server(leader).resume();
        };
        let (revision, ttl_s, ()) =
            tokio::join!(read(&members[leader]), renew(&members[leader], written.lease), wake);

        assert!(revision.is_none_or(|read| read >= written.revision), "pause {pause}: a stale read");
        assert!(ttl_s.is_none_or(|ttl_s| ttl_s > 0), "pause {pause}: a live lease is called gone");
        answers += revision.iter().chain(&ttl_s).count();
    }

    println!("{pauses} pauses, {answers} answers, none stale");
    assert!(answers > 0);
}

/// Keeps acknowledgements on their way to the leader, until the result is dropped.
fn keep_writing(members: &[Wire]) -> JoinSet<()> {
    let clients = members.iter().chain(members).map(Wire::kv);
    clients.map(|mut kv| async move { while kv.put(put("other", "v")).await.is_ok() {} }).collect()
}

struct Written {
    lease: i64,
    revision: i64,
}

async fn write_with_lease(member: &Wire) -> Option<Written> {
    let lease =
        member.lease().lease_grant(pb::LeaseGrantRequest { id: 0, ttl: 600 }).await.ok()?.into_inner().id;
    let header = member.kv().put(put("key", "new")).await.ok()?.into_inner().header?;
    Some(Written { lease, revision: header.revision })
}

async fn read(member: &Wire) -> Option<i64> {
    let response =
        member.kv().range(pb::RangeRequest { key: "key".into(), ..Default::default() }).await.ok()?;
    Some(response.get_ref().kvs.first().map_or(0, |found| found.mod_revision))
}

async fn renew(member: &Wire, id: i64) -> Option<i64> {
    let request = tokio_stream::once(pb::LeaseKeepAliveRequest { id });
    let mut responses = member.lease().lease_keep_alive(request).await.ok()?.into_inner();
    Some(responses.message().await.ok()??.ttl)
}
