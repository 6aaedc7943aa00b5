//! One client keeps 10,000 leases of 10 s alive, on members with a round-trip time of 20 ms.
use std::time::{Duration, Instant};

use bramble_bench::BenchError;
use bramble_bench::versus::Figures;
use bramble_bench::versus::cluster::Cluster;
use bramble_proto::etcdserverpb as pb;
use bramble_proto::etcdserverpb::lease_client::LeaseClient;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::Channel;

pub const ROUND_TRIP: Duration = Duration::from_millis(20);
const LEASES: i64 = 10_000;
const TTL_S: i64 = 10;
/// etcd's Go client looks for due leases twice a second, and renews a lease after a third of its TTL.
const TICK: Duration = Duration::from_millis(500);
const TICKS_PER_RENEWAL: i64 = 7;

/// Grants and renews the leases through the member `at`.
pub async fn hold(cluster: &Cluster, at: usize, time: Duration) -> Result<Figures, BenchError> {
    let mut client = LeaseClient::new(cluster.connect(at).await?);
    let mut tasks = JoinSet::new();
    let mut renewals = open_stream(client.clone(), &mut tasks);
    let mut reopened = 0;

    let due = |tick: i64| (1..=LEASES).filter(move |id| id % TICKS_PER_RENEWAL == tick % TICKS_PER_RENEWAL);
    let mut ticks = tokio::time::interval(TICK);
    for tick in 0..TICKS_PER_RENEWAL {
        ticks.tick().await;
        let grant = |id| {
            let mut client = client.clone();
            async move { client.lease_grant(pb::LeaseGrantRequest { id, ttl: TTL_S }).await }
        };
        for granted in due(tick).map(grant).collect::<JoinSet<_>>().join_all().await {
            granted?;
        }
    }

    let cpu_before_s = cluster.usage()?.cpu_s;
    let begun = Instant::now();
    for tick in (0..).take_while(|_| begun.elapsed() < time) {
        ticks.tick().await;
        // Like etcd's Go client, open another stream if the server has ended this one.
        if tasks.try_join_next().is_some() {
            renewals = open_stream(client.clone(), &mut tasks);
            reopened += 1;
        }
        for id in due(tick) {
            let _ = renewals.send(pb::LeaseKeepAliveRequest { id });
        }
    }
    let cpu_ms_per_s = (cluster.usage()?.cpu_s - cpu_before_s) * 1e3 / begun.elapsed().as_secs_f64();

    let alive = client.lease_leases(pb::LeaseLeasesRequest {}).await?.into_inner().leases.len();
    Ok(Figures::from([
        ("CPU ms/s of all members", cpu_ms_per_s),
        ("leases lost", LEASES as f64 - alive as f64),
        ("streams ended", f64::from(reopened)),
    ]))
}

/// Opens a keep-alive stream. A new task in `tasks` reads its responses until it ends.
fn open_stream(
    mut client: LeaseClient<Channel>,
    tasks: &mut JoinSet<Result<(), tonic::Status>>,
) -> mpsc::UnboundedSender<pb::LeaseKeepAliveRequest> {
    let (renewals, requests) = mpsc::unbounded_channel();
    tasks.spawn(async move {
        let mut responses =
            client.lease_keep_alive(UnboundedReceiverStream::new(requests)).await?.into_inner();
        while responses.message().await?.is_some() {}
        Ok(())
    });
    renewals
}
