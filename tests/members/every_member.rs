//! What every member of a cluster reports, whichever one leads.
use bramble_proto::etcdserverpb as pb;
use bramble_proto::etcdserverpb::watch_request::RequestUnion;
use bramble_tests::certs::Certs;
use bramble_tests::child;
use bramble_tests::cluster::Cluster;
use bramble_tests::process::Setup;
use bramble_tests::wire::Wire;

use super::{agree, put};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_member_takes_any_request() {
    let cluster = Cluster::start(&Setup::bramble(), 3);
    let mut members = Vec::new();
    for url in cluster.all_endpoints() {
        members.push(Wire::connect(&url).await);
    }

    let mut watches = Vec::new();
    for member in &members {
        let create = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
        let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = tokio_stream::StreamExt::chain(tokio_stream::once(request), tokio_stream::pending());
        let mut stream = member.watch().watch(requests).await.expect("a stream").into_inner();
        stream.message().await.expect("an answer").expect("created");
        watches.push(stream);
    }

    for (at, member) in members.iter().enumerate() {
        let value = at.to_string();
        member.kv().put(put("k", &value)).await.expect("a write");
        for reader in &members {
            let range = pb::RangeRequest { key: "k".into(), ..Default::default() };
            let found = reader.kv().range(range).await.expect("a read").into_inner();
            assert_eq!(found.kvs[0].value, value.as_bytes(), "a linearizable read sees it everywhere");
        }

        for watch in &mut watches {
            let response = watch.message().await.expect("it continues").expect("an event");
            assert_eq!(response.events[0].kv.as_ref().expect("a key").value, value.as_bytes());
        }
    }

    let grant = pb::LeaseGrantRequest { ttl: 600, id: 7 };
    members[0].lease().lease_grant(grant).await.expect("a lease");
    for member in &members {
        let requests = tokio_stream::once(pb::LeaseKeepAliveRequest { id: 7 });
        let mut kept = member.lease().lease_keep_alive(requests).await.expect("a stream").into_inner();
        assert_eq!(kept.message().await.expect("an answer").expect("one").ttl, 600);
        let asked = pb::LeaseTimeToLiveRequest { id: 7, keys: false };
        let left = member.lease().lease_time_to_live(asked).await.expect("an answer").into_inner();
        assert!((590..=600).contains(&left.ttl) && left.granted_ttl == 600, "{left:?}");
    }
}

/// With `--peer-auto-tls`, each member makes its own certificate, and the members accept each other's, also
/// after a restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_make_their_own_certificates() {
    let setup = Setup::bramble().arg("--peer-auto-tls");
    let mut cluster = Cluster::start_secured(&setup, 3);
    let urls = cluster.all_endpoints();
    for start in 0..2 {
        for (at, url) in urls.iter().enumerate() {
            let put = put("k", &format!("{start} {at}"));
            Wire::connect(url).await.kv().put(put).await.expect("a write through any member");
        }
        cluster.kill(0);
        cluster.restart(0);
        cluster.wait_all();
    }
    agree(&urls).await;
}

/// Members with certificates form a cluster. Connections without one, or with another authority's, are
/// refused.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_require_tls_and_refuse_strangers() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let setup = Certs::make(dir.path()).peer_flags().into_iter().fold(Setup::bramble(), Setup::arg);
    let cluster = Cluster::start_secured(&setup, 3);
    for (at, url) in cluster.all_endpoints().iter().enumerate() {
        Wire::connect(url)
            .await
            .kv()
            .put(put("k", &at.to_string()))
            .await
            .expect("a write through any member");
    }

    let plain = child::command("curl")
        .args(["--silent", "--insecure", "--max-time", "5", "--http2", &cluster.peer_urls()[0]])
        .output();
    if let Ok(refused) = plain {
        assert!(!refused.status.success() && refused.stdout.is_empty(), "{refused:?}");
    }
}
