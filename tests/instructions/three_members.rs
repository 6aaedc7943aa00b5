//! What three members spend together on a put, and on a second without requests.
use std::time::{Duration, Instant};

use bramble_bench::key;
use bramble_proto::etcdserverpb::{PutRequest, PutResponse};
use bramble_tests::cluster::Cluster;
use bytes::Bytes;
use futures_util::future::join_all;
use h2::client::SendRequest;
use tokio::time::sleep;

use super::counter::{Cost, Counter};
use super::{ROUNDS, call, compare_with_last_release, connect};

/// The puts of one client in one round.
const PUTS: u64 = 100;
/// Members sample their health every 10 s, so this time always has one sample.
const IDLE: Duration = Duration::from_secs(10);
/// Long enough for every member to finish a put under Valgrind. Otherwise the next entry could carry its commit.
const LONE_PAUSE: Duration = Duration::from_millis(20);

struct CountedCluster {
    counter: Counter,
    pids: Vec<u32>,
}

impl CountedCluster {
    /// Returns the cost of a second. New members fill their logs with zeros, so the first rounds cost more.
    async fn idle_second(&mut self) -> Cost {
        let mut least = Cost::UNMEASURED;
        self.counter.take_cost(&self.pids);
        for _ in 0..ROUNDS {
            let begun = Instant::now();
            sleep(IDLE).await;
            least = least.min(self.counter.take_cost(&self.pids).per(begun.elapsed().as_secs_f64()));
        }
        least
    }

    /// Returns the cost of a put with one client on each of these connections, less the periodic work in that time.
    async fn put(&mut self, clients: &[SendRequest<Bytes>], pause: Duration, idle_second: Cost) -> Cost {
        let write = async |connection: &SendRequest<Bytes>| {
            for number in 0..PUTS {
                let put =
                    PutRequest { key: key(number), value: vec![7; 1024].into(), ..PutRequest::default() };
                call::<PutResponse>(connection, "Put", put).await;
                if !pause.is_zero() {
                    sleep(pause).await;
                }
            }
        };

        let mut least = Cost::UNMEASURED;
        for _ in 0..ROUNDS {
            let begun = Instant::now();
            join_all(clients.iter().map(&write)).await;
            let all = self.counter.take_cost(&self.pids);
            let periodic = idle_second.per(begun.elapsed().as_secs_f64().recip());
            least = least.min(all.less(periodic).per(PUTS as f64 * clients.len() as f64));
        }
        least
    }
}

async fn measure(counter: Counter) -> Vec<(&'static str, Cost)> {
    let mut cluster = Cluster::start(&counter.setup().arg("--election-timeout=5000"), 3);
    let leader = cluster.leader().await;
    let mut clients = Vec::new();
    for at in 0..3 {
        clients.push(connect(cluster.server(at)).await);
    }

    let mut counted = CountedCluster { counter, pids: (0..3).map(|at| cluster.server(at).pid()).collect() };
    let idle_second = counted.idle_second().await;
    vec![
        ("idle second", idle_second),
        ("lone put", counted.put(&clients[leader..=leader], LONE_PAUSE, idle_second).await),
        ("put with a client on each member", counted.put(&clients, Duration::ZERO, idle_second).await),
    ]
}

#[tokio::test]
async fn three_members_cost_no_more_than_in_the_last_release() {
    compare_with_last_release(measure).await;
}
