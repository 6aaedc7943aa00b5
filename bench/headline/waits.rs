//! Measures what an owner waits for: a start after a power cut, whole lists, a new member that catches up, and a large put
//! over a long link.
use std::fs::File;
use std::path::Path;
use std::time::{Duration, Instant};

use bramble_bench::disk::Disk;
use bramble_bench::versus::{Column, Figures, Rival, Running};
use bramble_bench::{BenchError, memory_figures, slow_link};
use bramble_proto::etcdserverpb::PutRequest;
use bramble_proto::etcdserverpb::kv_client::KvClient;
use bytes::Bytes;
use rustix::fs::{Advice, fadvise};
use tonic::transport::Channel;

use crate::Entrant;
use crate::collection::{self, PAGE_KEYS, list_as_stream, list_in_pages, settled};
use crate::objects::{ObjectSets, Objects};
use crate::session::{self, Session};

pub const CPU: &str = "CPU ms";
pub const SENT: &str = "sent MB";
pub const TIME: &str = "ms";
/// The names of the scenes on lists begin with this.
pub const LIST_OF: &str = "list of";
pub const LARGE_PUT: &str = "put of 1 MB over a round trip of 40 ms";

pub const MEMORY_LIMIT: &str = "--memory-max=128MiB";
/// The name of Bramble's column with that limit.
pub const LIMITED: &str = "128 MiB";
const ROUND_TRIP: Duration = Duration::from_millis(40);
const LARGE_PUT_BYTES: usize = 1_000_000;

/// The names of the scenes on one set of keys.
pub struct SceneNames {
    pub start: String,
    pub first_list: String,
    pub cold: String,
    pub stream: String,
    pub pages: String,
    pub catch_up: String,
}

/// Which objects are stored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ValueKind {
    Pods,
    Small,
}

impl ValueKind {
    fn name(self) -> &'static str {
        match self {
            ValueKind::Pods => "pods",
            ValueKind::Small => "small objects",
        }
    }
}

impl SceneNames {
    pub fn of(keys: u64, kind: ValueKind) -> SceneNames {
        let what = format!("{keys} {}", kind.name());
        SceneNames {
            start: format!("start with {what} after a kill, until the first read"),
            first_list: format!("start with {what} after a kill, until the end of the first list"),
            cold: format!("{LIST_OF} {what} after a restart"),
            stream: format!("{LIST_OF} {what} as RangeStream"),
            pages: format!("{LIST_OF} {what} in pages of {PAGE_KEYS}"),
            catch_up: format!("sender of {what} to a new member"),
        }
    }
}

/// A server with its keys. The fields are dropped in this order.
struct Filled {
    server: Running,
    entrant: Entrant,
    disk: Disk,
}

/// Runs the part.
pub async fn measure(session: &mut Session<'_>) -> Result<(), BenchError> {
    session.progress("Waits: collecting objects from an API server");
    let objects = ObjectSets::collect(session).await?;

    for keys in session.line.list_keys.clone() {
        for (kind, objects) in [(ValueKind::Pods, &objects.pods), (ValueKind::Small, &objects.small)] {
            let names = SceneNames::of(keys, kind);
            let sizes = format!("the {} have {} B on average", kind.name(), objects.mean_bytes());
            session.report.note(&names.cold, Rival::Bramble, &sizes);

            session.progress(&format!("Waits: {}", names.stream));
            let mut servers = Vec::new();
            for entrant in entrants(session) {
                servers.push(Filled::create(entrant, session.disk()?, keys, objects).await?);
            }
            if kind == ValueKind::Pods {
                catch_up(session, &servers, &names).await?;
                starts(session, &mut servers, keys, &names).await?;
            }
            lists(session, servers, keys, &names).await?;
        }
    }
    large_puts(session).await
}

/// Returns etcd, and each Bramble with the profile that the manual recommends for a board.
fn entrants(session: &Session<'_>) -> Vec<Entrant> {
    let mut entrants = session.bramble_and_etcd();
    entrants.iter_mut().for_each(|entrant| entrant.programs.bramble_flags.push("--profile=pi".into()));
    entrants
}

/// Returns the entrant as it is and, for Bramble, with the memory limit.
fn variants(entrant: &Entrant) -> Vec<Entrant> {
    let mut limited = entrant.clone();
    limited.programs.bramble_flags.push(MEMORY_LIMIT.into());
    limited.column = limited_column(&entrant.column);
    if entrant.column.rival == Rival::Bramble {
        vec![entrant.clone(), limited]
    } else {
        vec![entrant.clone()]
    }
}

pub fn limited_column(bramble: &Column) -> Column {
    Column { rival: bramble.rival, variant: format!("{} {LIMITED}", bramble.variant).trim().to_owned() }
}

impl Filled {
    /// Starts a server, and writes its keys in random order.
    async fn create(
        entrant: Entrant,
        disk: Disk,
        keys: u64,
        objects: &Objects,
    ) -> Result<Filled, BenchError> {
        let server = session::start(&entrant, &disk).await?;
        collection::fill(&server, keys, objects).await?;
        Ok(Filled { server, entrant, disk })
    }
}

/// Returns the CPU time that a server uses during `work`.
async fn cpu_of(
    server: &Running,
    work: impl Future<Output = Result<(), BenchError>>,
) -> Result<Figures, BenchError> {
    let before = server.process_usage()?.cpu_s;
    work.await?;
    Ok(Figures::from([(CPU, (server.process_usage()?.cpu_s - before) * 1e3)]))
}

async fn catch_up(
    session: &mut Session<'_>,
    servers: &[Filled],
    names: &SceneNames,
) -> Result<(), BenchError> {
    for _ in 0..session.line.turns {
        for Filled { server, entrant, disk } in servers {
            match sender_figures(server, &disk.files().join("learner")).await {
                Ok(figures) => session.report.add(&names.catch_up, entrant.column.clone(), figures),
                Err(why) => session.failed(&names.catch_up, &entrant.column, &why),
            }
            settled(server).await?;
        }
    }
    Ok(())
}

async fn sender_figures(server: &Running, learner_dir: &Path) -> Result<Figures, BenchError> {
    let bytes_before = loopback_bytes()?;
    let cpu_s_before = server.process_usage()?.cpu_s;
    let learner = server.add_learner(learner_dir).await?;
    let cpu_s = server.process_usage()?.cpu_s - cpu_s_before;
    let bytes = (loopback_bytes()? - bytes_before).saturating_sub(learner.polled_bytes);

    server.remove_learner(learner).await?;
    Ok(Figures::from([(CPU, cpu_s * 1e3), (SENT, bytes as f64 / 1e6)]))
}

fn loopback_bytes() -> Result<u64, BenchError> {
    let interfaces = std::fs::read_to_string("/proc/net/dev")?;
    let counters = interfaces.lines().find_map(|line| line.trim_start().strip_prefix("lo:"));
    let received = counters.and_then(|counters| counters.split_whitespace().next()?.parse().ok());
    received.ok_or_else(|| "/proc/net/dev has no counter for lo".into())
}

/// Starts each server as after a power cut: it has not shut down, and none of its files is cached.
async fn starts(
    session: &mut Session<'_>,
    servers: &mut [Filled],
    keys: u64,
    names: &SceneNames,
) -> Result<(), BenchError> {
    for _ in 0..session.line.turns {
        for Filled { server, entrant, .. } in servers.iter_mut() {
            server.kill()?;
            evict_from_page_cache(server.data())?;
            *server = Running::start(server.rival, &entrant.programs, server.data()).await?;

            let usage = server.process_usage()?;
            let mut figures = Figures::from(memory_figures!(usage, ""));
            figures.insert(TIME, server.started_in.as_secs_f64() * 1e3);
            figures.insert(CPU, usage.cpu_s * 1e3);
            session.report.add(&names.start, entrant.column.clone(), figures);

            session.report.add(&names.first_list, entrant.column.clone(), first_list(server, keys).await?);
            settled(server).await?;
        }
    }
    Ok(())
}

/// Lists all keys of a server that has just started, as an API server does. The figures include the start.
async fn first_list(server: &Running, keys: u64) -> Result<Figures, BenchError> {
    let begun = Instant::now();
    list_as_stream(collection::client(server).await?, keys).await?;

    let took = server.started_in + begun.elapsed();
    Ok(Figures::from([(TIME, took.as_secs_f64() * 1e3), (CPU, server.process_usage()?.cpu_s * 1e3)]))
}

fn evict_from_page_cache(path: &Path) -> std::io::Result<()> {
    if path.is_dir() {
        return std::fs::read_dir(path)?.try_for_each(|entry| evict_from_page_cache(&entry?.path()));
    }
    if path.is_file() {
        // The kernel keeps dirty pages.
        let file = File::open(path)?;
        file.sync_all()?;
        fadvise(&file, 0, None, Advice::DontNeed)?;
    }
    Ok(())
}

async fn lists(
    session: &mut Session<'_>,
    mut servers: Vec<Filled>,
    keys: u64,
    names: &SceneNames,
) -> Result<(), BenchError> {
    for _ in 0..session.line.turns {
        for Filled { mut server, entrant, disk } in std::mem::take(&mut servers) {
            for Entrant { column, programs } in variants(&entrant) {
                server = server.restart(&programs).await?;
                settled(&server).await?;
                let client = collection::client(&server).await?;

                let cold = cpu_of(&server, list_as_stream(client.clone(), keys)).await?;
                let warm = cpu_of(&server, list_as_stream(client.clone(), keys)).await?;
                let paged = cpu_of(&server, list_in_pages(client, keys)).await?;
                session.report.add(&names.cold, column.clone(), cold);
                session.report.add(&names.stream, column.clone(), warm);
                session.report.add(&names.pages, column, paged);
            }
            servers.push(Filled { server, entrant, disk });
        }
    }
    Ok(())
}

/// Times the first large put of a connection that is already open.
async fn large_puts(session: &mut Session<'_>) -> Result<(), BenchError> {
    session.progress(&format!("Waits: {LARGE_PUT}"));
    let put = |value: Bytes| PutRequest { key: "large".into(), value, ..Default::default() };

    for entrant in entrants(session).iter().flat_map(variants) {
        let disk = session.disk()?;
        let server = session::start(&entrant, &disk).await?;
        let port = slow_link::port_before(server.port(), ROUND_TRIP).await;

        for turn in 0..session.line.turns {
            let url = format!("http://127.0.0.1:{port}");
            let endpoint = Channel::from_shared(url).map_err(|why| why.to_string())?.tcp_nodelay(true);
            let mut client = KvClient::new(endpoint.connect().await.map_err(|why| why.to_string())?);
            client.put(put(Bytes::new())).await?;

            let large = put(bramble_bench::value(turn.into(), LARGE_PUT_BYTES));
            let begun = Instant::now();
            client.put(large).await?;
            let figures = Figures::from([(TIME, begun.elapsed().as_secs_f64() * 1e3)]);
            session.report.add(LARGE_PUT, entrant.column.clone(), figures);
        }
    }
    Ok(())
}
