//! A load generator for servers with etcd's v3 API.
//!
//! In a *closed loop*, each client sends its next request when the last one is answered. In an *open loop*, requests
//! have fixed send times, and latency counts from these: a server that stalls for a second is charged for every request
//! that waited. Keys look like an API server's; a given part of each value does not compress.
pub mod burst;
pub mod idle;
mod kubernetes;
mod tally;
mod watcher;
mod work;
pub mod year;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tonic::Status;
use tonic::transport::Channel;

pub use kubernetes::RESOURCES;
pub use tally::{Summary, Tally, Times};
pub use work::{Data, Work};

use kubernetes::Acknowledged;
use watcher::Watcher;
use work::Client;

/// The first seed of [`create`], far from those of workloads so that values do not repeat.
const CREATE_SEED: u64 = 1 << 32;

/// A workload.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The requests.
    pub work: Work,
    /// The keys and values.
    pub data: Data,
    /// The number of clients, at least one.
    pub clients: u32,
    /// Requests a second of all clients together; `None`: a closed loop.
    pub rate: Option<f64>,
    /// How long to measure.
    pub measured: Duration,
    /// How long to run before the measurement.
    pub warm_up: Duration,
    /// The seed for keys and values.
    pub seed: u64,
}

/// The schedule of a run.
#[derive(Clone, Copy, Debug)]
struct Course {
    begin: Instant,
    measured_from: Instant,
    end: Instant,
    /// The time between two requests of one client; zero for a closed loop.
    every: Duration,
}

/// Writes every key once, with 16 clients.
///
/// # Errors
/// The first failed put.
pub async fn fill(channels: &[Channel], data: &Data, seed: u64) -> Result<(), Status> {
    let mut loaders = JoinSet::new();
    for loader in 0..16 {
        let mut client =
            Client::new(dealt(channels, loader, 16), data.clone(), seed + u64::from(loader), Arc::default());
        let keys = data.keys;
        loaders.spawn(async move {
            for key in (u64::from(loader)..keys).step_by(16) {
                client.put(key).await?;
            }
            Ok::<_, Status>(())
        });
    }

    while let Some(done) = loaders.join_next().await {
        done.map_err(|panicked| Status::internal(panicked.to_string()))??;
    }
    Ok(())
}

/// Creates the keys with an API server's transactions, until all exist or `within` has passed. Returns their number.
///
/// # Errors
/// The first failed request, or a key already exists.
pub async fn create(
    channels: &[Channel],
    data: &Data,
    clients: u32,
    within: Duration,
) -> Result<u64, Status> {
    let begun = Instant::now();
    let next = Arc::new(AtomicU64::new(0));
    let keys = data.keys;
    let mut loaders = JoinSet::new();

    for loader in 0..clients {
        let channels = dealt(channels, loader, clients);
        let next = next.clone();
        let mut client = Client::new(channels, data.clone(), CREATE_SEED + u64::from(loader), Arc::default());
        loaders.spawn(async move {
            while begun.elapsed() < within {
                let key = next.fetch_add(1, Ordering::Relaxed);
                if key >= keys {
                    break;
                }
                client.create(key).await?;
            }
            Ok::<_, Status>(())
        });
    }

    while let Some(done) = loaders.join_next().await {
        done.map_err(|panicked| Status::internal(panicked.to_string()))??;
    }
    Ok(next.load(Ordering::Relaxed).min(keys))
}

/// Runs a workload. Failed requests are counted by their gRPC code.
///
/// # Errors
/// A watch was refused, so the run cannot begin.
pub async fn run(channels: &[Channel], plan: &Plan) -> Result<Summary, Status> {
    let established = watches(channels, plan).await?;
    let begin = Instant::now();
    let measured_from = begin + plan.warm_up;
    let every =
        plan.rate.map_or(Duration::ZERO, |rate| Duration::from_secs_f64(f64::from(plan.clients) / rate));
    let times = Course { begin, measured_from, end: measured_from + plan.measured, every };
    let (stop, stopped) = tokio::sync::watch::channel(());
    let mut watchers = JoinSet::new();
    let acknowledged = Arc::<Acknowledged>::default();
    for watcher in established {
        watchers.spawn(watcher.follow(times, stopped.clone(), acknowledged.clone()));
    }

    let mut clients = JoinSet::new();
    for number in 0..plan.clients {
        let channels = match plan.work {
            Work::Kubernetes => channels.to_vec(),
            _ => dealt(channels, number, plan.clients),
        };
        let seed = plan.seed + u64::from(number);
        let client = Client::new(channels, plan.data.clone(), seed, acknowledged.clone());
        clients.spawn(work_through(client, plan.work, times, every * number / plan.clients));
    }

    let asked = gather(clients).await?;
    // Collects the events that are still under way. The watchers do not count events after the end.
    drop(stop);
    let events = gather(watchers).await?;
    Ok(Summary::of(&asked, &events, plan.measured))
}

/// Establishes the watches of a workload.
async fn watches(channels: &[Channel], plan: &Plan) -> Result<Vec<Watcher>, Status> {
    let mut all = Vec::new();
    if let Work::Watch { watchers } = plan.work {
        for channel in channels.iter().cycle().take(watchers as usize) {
            all.push(Watcher::of_all(channel.clone(), &plan.data).await?);
        }
    } else if plan.work == Work::Kubernetes {
        for resource in 0..RESOURCES.len() {
            let channel = &channels[kubernetes::connection(resource, resource, channels.len())];
            all.push(Watcher::of_resource(channel.clone(), resource).await?);
        }
    }
    Ok(all)
}

/// Returns the channels of a client: one, or several to use in turn if there are fewer clients than channels. Then one
/// client spreads its requests over all members of a cluster, like etcd's own, and it does not matter which one leads.
fn dealt(channels: &[Channel], client: u32, clients: u32) -> Vec<Channel> {
    let first = client as usize % channels.len();
    channels.iter().skip(first).step_by(clients as usize).cloned().collect()
}

async fn gather(mut workers: JoinSet<Tally>) -> Result<Tally, Status> {
    let mut all = Tally::default();
    while let Some(done) = workers.join_next().await {
        all.add(&done.map_err(|panicked| Status::internal(panicked.to_string()))?);
    }
    Ok(all)
}

/// Runs one client until the end.
async fn work_through(mut client: Client, work: Work, times: Course, offset: Duration) -> Tally {
    let mut tally = Tally::default();
    let mut due = times.begin + offset;
    sleep_until(due).await;
    while due < times.end {
        let asked = if times.every.is_zero() { Instant::now() } else { due };
        let done = client.work(work).await;
        let answered = Instant::now();
        if asked >= times.measured_from && asked < times.end {
            match done {
                Ok(bytes) => tally.answered(answered - asked, bytes),
                Err(status) => tally.failed(status.code()),
            }
        }

        if times.every.is_zero() {
            // Does not sleep until now: that would take until the next timer tick, up to a millisecond.
            due = answered;
        } else {
            due += times.every;
            sleep_until(due).await;
        }
    }
    tally
}
