//! Runs one workload on a server or a cluster, and measures it.
use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use tonic::transport::Channel;

use super::rival::{Rival, Running};
use super::{ProcessUsage, group_usage, process_usage};
use crate::disk::{Device, IoCounts};
use crate::load::{self, Data, Plan, RESOURCES, Work};
use crate::memory_figures;

/// The number of clients per connection.
const CLIENTS_A_CONNECTION: u32 = 16;
/// Load that runs before each measurement.
pub const WARM_UP: Duration = Duration::from_secs(1);

/// A workload that is measured.
#[derive(Clone)]
pub struct Scene {
    /// The name.
    pub name: &'static str,
    /// The requests.
    pub work: Work,
    /// The keys and values.
    pub data: Data,
    /// The number of clients.
    pub clients: u32,
    /// Requests per second of all clients together; `None` for a closed loop, without pauses.
    pub rate: Option<f64>,
    /// Writes every key once before.
    pub fill: bool,
    /// How long the load runs before the measurement.
    pub warm_up: Duration,
    /// Servers that take part besides the stores.
    pub also: &'static [Rival],
}

/// Returns keys with values that compress to about half.
pub const fn data(keys: u64, value_bytes: usize) -> Data {
    Data { keys, value_bytes, noise_percent: 50, mixed: false }
}

/// Returns a closed loop on keys that need not exist.
pub const fn scene(
    name: &'static str,
    work: Work,
    data: Data,
    clients: u32,
    also: &'static [Rival],
) -> Scene {
    Scene { name, work, data, clients, rate: None, fill: false, warm_up: WARM_UP, also }
}

/// Figures by name.
pub type Figures = BTreeMap<&'static str, f64>;

/// A latency distribution: pairs of a fraction of the requests, and the microseconds that it did not exceed.
pub type Curve = Vec<(f64, u64)>;

/// The results of a scene.
pub struct Measured {
    /// The figures by name.
    pub figures: Figures,
    /// The latency distribution.
    pub curve: Curve,
}

fn message(error: impl Display) -> String {
    error.to_string()
}

impl Scene {
    /// Returns true if this server takes part.
    pub fn is_for(&self, rival: Rival) -> bool {
        matches!(rival, Rival::Bramble | Rival::Etcd | Rival::Kine) || self.also.contains(&rival)
    }

    /// Opens the connections, and writes all keys if the scene needs them.
    ///
    /// # Errors
    /// The server's error.
    pub async fn connect(&self, servers: &impl AsRef<[Running]>) -> Result<Vec<Channel>, String> {
        let each = match self.work {
            Work::Kubernetes => RESOURCES.len(),
            _ => self.clients.div_ceil(CLIENTS_A_CONNECTION) as usize,
        };
        let mut channels = Vec::new();
        for _ in 0..each {
            for server in servers.as_ref() {
                channels.push(server.connect().await?);
            }
        }

        if self.fill {
            load::fill(&channels, &self.data, 1).await.map_err(message)?;
        }
        Ok(channels)
    }

    /// Warms up, then measures for `length`. CPU time is that of all members, memory the mean of a member.
    ///
    /// # Errors
    /// The server or the kernel reported an error, or a request failed.
    pub async fn measure(
        &self,
        servers: &impl AsRef<[Running]>,
        channels: &[Channel],
        device: Option<&Device>,
        length: Duration,
    ) -> Result<Measured, String> {
        let plan = |measured, seed| Plan {
            work: self.work,
            data: self.data.clone(),
            clients: self.clients,
            rate: self.rate,
            measured,
            warm_up: Duration::ZERO,
            seed,
        };

        let servers = servers.as_ref();
        // Each client adds its number to the seed, so close seeds would repeat the values of the warm-up.
        load::run(channels, &plan(self.warm_up, 1 << 16)).await.map_err(message)?;
        let before = seen(servers, device)?;
        let summary = load::run(channels, &plan(length, 2 << 16)).await.map_err(message)?;
        let after = seen(servers, device)?;
        if !summary.failed.is_empty() || summary.requests.count == 0 {
            return Err(format!("{} on {}: {summary}", self.name, servers[0].rival.name()));
        }

        let mut figures = after.since(&before, summary.requests.count as f64);
        figures.extend([
            ("per s", summary.requests.per_s),
            ("p50 µs", summary.requests.quantiles_us[0] as f64),
            ("p99 µs", summary.requests.quantiles_us[2] as f64),
            ("p99.9 µs", summary.requests.quantiles_us[3] as f64),
            ("max µs", summary.requests.max_us as f64),
        ]);

        if let Some(events) = &summary.events {
            figures.extend([("events/s", events.per_s), ("event p99 µs", events.quantiles_us[2] as f64)]);
        }
        Ok(Measured { figures, curve: summary.requests.curve })
    }
}

/// Bramble's own counters: name of the figure, metric, label. Figures without `/op` count for the whole scene.
const OWN: [(&str, &str, &str); 7] = [
    ("log B/op", "bramble_disk_written_bytes_total", "cause=\"log\""),
    ("log fill B/op", "bramble_disk_written_bytes_total", "cause=\"log_fill\""),
    ("flush B/op", "bramble_disk_written_bytes_total", "cause=\"engine_flush\""),
    ("compaction B/op", "bramble_disk_written_bytes_total", "cause=\"compaction\""),
    ("log syncs/op", "bramble_flushes_total", "cause=\"log\""),
    ("engine flushes", "bramble_flushes_total", "cause=\"engine\""),
    ("compactions", "bramble_compactions_total", ""),
];

/// Returns Bramble's own counters: bytes by cause, flushes and compactions. Empty for other servers.
///
/// # Errors
/// The server does not answer.
pub(super) fn counted(server: &Running) -> Result<Figures, String> {
    if !server.has_own_counters() {
        return Ok(Figures::new());
    }
    let sum = |(_, name, labels)| server.counter(name, labels).map_err(message);
    NAMES.iter().zip(OWN).map(|(name, own)| Ok((*name, sum(own)?))).collect()
}

/// The names of the [`OWN`] counters as totals.
const NAMES: [&str; OWN.len()] =
    ["log B", "log fill B", "engine flush B", "compaction B", "log syncs", "engine flushes", "compactions"];

/// All counters at one moment.
struct Seen {
    usage: ProcessUsage,
    /// The CPU time of this process, the load generator.
    generator_cpu_s: f64,
    asked: Option<IoCounts>,
    /// The counters of a single Bramble server, and the size of its preallocated log ring.
    own: Option<([f64; OWN.len()], f64)>,
}

fn seen(servers: &[Running], device: Option<&Device>) -> Result<Seen, String> {
    let usage = group_usage(servers.iter().map(Running::id)).map_err(message)?;
    let generator_cpu_s = process_usage(std::process::id()).map_err(message)?.cpu_s;
    let asked = device.map(Device::io_counts).transpose().map_err(message)?;
    let mut own = None;

    if let [server] = servers
        && server.has_own_counters()
    {
        let mut sums = [0.0; OWN.len()];
        for (sum, (_, name, labels)) in sums.iter_mut().zip(OWN) {
            *sum = server.counter(name, labels).map_err(message)?;
        }
        own = Some((sums, server.counter("bramble_log_ring_bytes", "").map_err(message)?));
    }
    Ok(Seen { usage, generator_cpu_s, asked, own })
}

impl Seen {
    fn since(&self, before: &Seen, operations: f64) -> Figures {
        let mut figures = Figures::from([
            ("CPU µs/op", (self.usage.cpu_s - before.usage.cpu_s) * 1e6 / operations),
            ("load generator CPU µs/op", (self.generator_cpu_s - before.generator_cpu_s) * 1e6 / operations),
        ]);
        figures.extend(memory_figures!(self.usage, ""));
        if let (Some(now), Some(then)) = (self.asked, before.asked) {
            figures.extend((now - then).figures(operations));
        }

        if let (Some((sums, ring_bytes)), Some((earlier, _))) = (self.own, before.own) {
            figures.extend(OWN.iter().zip(sums.iter().zip(earlier)).map(|((name, ..), (now, then))| {
                let of = if name.ends_with("/op") { operations } else { 1.0 };
                (*name, (now - then) / of)
            }));
            // The first counter is the bytes written to the log.
            figures.insert("ring wraps", (sums[0] - earlier[0]) / ring_bytes);
        }
        figures
    }
}
