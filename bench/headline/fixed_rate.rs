//! Measures CPU time at a fixed rate. All servers run at the same time, so that the machine's noise affects them alike.
use std::time::Duration;

use bramble_bench::BenchError;
use bramble_bench::disk::Disk;
use bramble_bench::load::{self, Data, Plan, Work};
use bramble_bench::versus::cluster::Cluster;
use bramble_bench::versus::scenes::{KIB, KUBERNETES};
use bramble_bench::versus::{Figures, Rival, Running, data, group_usage, scene};
use bramble_proto::etcdserverpb::watch_client::WatchClient;
use bramble_proto::etcdserverpb::watch_request::RequestUnion;
use bramble_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use futures_util::future::{join_all, try_join_all};
use futures_util::{StreamExt, stream};
use tonic::Streaming;
use tonic::transport::Channel;

use crate::session::{Session, create, start};
use crate::{CommandLine, Entrant};

const CLIENTS: u32 = 16;
/// A server that answers later than this does not sustain the rate.
const LATENCY_MAX: Duration = Duration::from_secs(5);
/// The longest wait for an outstanding event.
const EVENT_TIMEOUT: Duration = Duration::from_secs(20);
pub const FIGURE: &str = "CPU µs/op";

/// A workload with a fixed rate. With watchers, its operations are the events that they receive.
pub struct FixedRate {
    pub name: &'static str,
    work: Work,
    data: Data,
    per_s: f64,
    is_replicated: bool,
    streams: usize,
    watchers_per_stream: usize,
}

pub const PUT: FixedRate = FixedRate {
    name: "200 puts per second",
    work: Work::Put,
    data: data(1000, KIB.value_bytes),
    per_s: 200.0,
    is_replicated: false,
    streams: 0,
    watchers_per_stream: 0,
};
pub const GET: FixedRate = FixedRate { name: "500 gets per second", work: Work::Get, per_s: 500.0, ..PUT };
pub const UPDATE: FixedRate = FixedRate {
    name: "50 Kubernetes updates per second, one member",
    work: Work::Kubernetes,
    data: KUBERNETES.data,
    per_s: 50.0,
    ..PUT
};
pub const REPLICATED_UPDATE: FixedRate =
    FixedRate { name: "50 Kubernetes updates per second, three members", is_replicated: true, ..UPDATE };
pub const EVENT: FixedRate = FixedRate {
    name: "events of 20 puts per second, 100 streams",
    per_s: 20.0,
    streams: 100,
    watchers_per_stream: 1,
    ..PUT
};
pub const SHARED_STREAM_EVENT: FixedRate = FixedRate {
    name: "events of 5 puts per second, 2,000 watchers on one stream",
    per_s: 5.0,
    streams: 1,
    watchers_per_stream: 2000,
    ..PUT
};
/// More events than a client reads: the watchers fall behind, and catch up from the history.
pub const LAGGING_EVENT: FixedRate = FixedRate {
    name: "events of 100 puts per second, 2,000 watchers on one stream",
    per_s: 100.0,
    ..SHARED_STREAM_EVENT
};

/// The servers of one entrant.
struct Target {
    servers: Box<dyn AsRef<[Running]>>,
    channels: Vec<Channel>,
    /// Dropped after the servers.
    _disk: Disk,
}

/// Returns the workloads that `--only` selects.
pub fn selected(line: &CommandLine) -> Vec<FixedRate> {
    let mut workloads = vec![UPDATE, REPLICATED_UPDATE, PUT, GET, EVENT, SHARED_STREAM_EVENT, LAGGING_EVENT];
    workloads.retain(|workload| line.selects(workload.name));
    workloads
}

/// Measures the selected workloads.
pub async fn measure(session: &mut Session<'_>) -> Result<(), BenchError> {
    let line = session.line;
    let is_compared = |entrant: &&Entrant| matches!(entrant.column.rival, Rival::Bramble | Rival::Etcd);
    let entrants: Vec<_> = session.entrants.iter().filter(is_compared).collect();

    for workload in selected(line) {
        session.progress(workload.name);
        let targets = try_join_all(entrants.iter().map(|entrant| workload.start(entrant, session))).await?;
        try_join_all(targets.iter().map(|target| workload.run(target, line.warm_up_seconds, 0))).await?;

        for turn in 1..=line.turns {
            let results =
                join_all(targets.iter().map(|target| workload.run(target, line.seconds, turn))).await;
            for (Entrant { column, .. }, result) in entrants.iter().zip(results) {
                match result {
                    Ok(figures) => session.report.add(workload.name, column.clone(), figures),
                    Err(why) => session.failed(workload.name, column, &why),
                }
            }
        }
    }
    Ok(())
}

impl FixedRate {
    async fn start(&self, entrant: &Entrant, session: &Session<'_>) -> Result<Target, BenchError> {
        let mut entrant = entrant.clone();
        if self.work == Work::Kubernetes {
            entrant.programs = entrant.programs.with_tls()?;
        }

        let disk = session.disk()?;
        let servers: Box<dyn AsRef<[Running]>> = if self.is_replicated {
            let cluster = Cluster::start(entrant.column.rival, &entrant.programs, &disk.files()).await?;
            cluster.settled().await?;
            Box::new(cluster)
        } else {
            Box::new(start(&entrant, &disk).await?)
        };

        let members = (*servers).as_ref();
        create(&members[0], &self.data).await?;
        let channels = scene(self.name, self.work, self.data.clone(), CLIENTS, &[]).connect(&members).await?;
        Ok(Target { servers, channels, _disk: disk })
    }

    async fn run(&self, target: &Target, length: Duration, turn: u32) -> Result<Figures, BenchError> {
        let members = (*target.servers).as_ref();
        let cpu_s = || group_usage(members.iter().map(Running::id)).map(|usage| usage.cpu_s);
        let plan = Plan {
            work: self.work,
            data: self.data.clone(),
            clients: CLIENTS.min(self.per_s as u32),
            rate: Some(self.per_s),
            measured: length,
            warm_up: Duration::ZERO,
            seed: u64::from(turn) << 16,
        };
        let watch_channel = members[0].connect().await?;
        let mut streams = try_join_all((0..self.streams).map(|_| self.watch(watch_channel.clone()))).await?;

        let before = cpu_s()?;
        let summary = tokio::select! {
        summary = load::run(&target.channels, &plan) => summary?,
        Err(why) = try_join_all(streams.iter_mut().map(|stream| stream.receive(usize::MAX))) => return Err(why),
        };
        if !summary.failed.is_empty() || Duration::from_micros(summary.requests.max_us) > LATENCY_MAX {
            return Err(format!("the rate was not sustained: {summary}").into());
        }

        let requests = summary.requests.count as usize;
        let events = requests * self.watchers_per_stream;
        try_join_all(streams.iter_mut().map(|stream| stream.receive(events))).await?;

        let operations = if streams.is_empty() { requests } else { events * streams.len() };
        Ok(Figures::from([(FIGURE, (cpu_s()? - before) * 1e6 / operations as f64)]))
    }

    /// Opens a stream whose watchers each watch all keys.
    async fn watch(&self, channel: Channel) -> Result<CountedStream, BenchError> {
        let create = WatchCreateRequest {
            key: self.data.key(0),
            range_end: self.data.key(u64::MAX),
            ..Default::default()
        };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = stream::repeat(request).take(self.watchers_per_stream).chain(stream::pending());

        let mut responses = WatchClient::new(channel).watch(requests).await?.into_inner();
        for _ in 0..self.watchers_per_stream {
            responses
                .message()
                .await?
                .filter(|response| !response.canceled)
                .ok_or("a watcher was refused")?;
        }
        Ok(CountedStream { responses, events: 0 })
    }
}

struct CountedStream {
    responses: Streaming<WatchResponse>,
    events: usize,
}

impl CountedStream {
    /// Receives until the stream has delivered `total` events. Cancellation safe.
    async fn receive(&mut self, total: usize) -> Result<(), BenchError> {
        while self.events < total {
            let next = tokio::time::timeout(EVENT_TIMEOUT, self.responses.message()).await;
            let response = next.map_err(|_| "events are missing")??.ok_or("the watch stream ended")?;
            self.events += response.events.len();
        }
        Ok(())
    }
}
