//! Compares servers in short slices, because the speed of a virtual machine drifts within minutes.
//!
//! All servers keep running, and only one of them has load at a time.
use std::io;
use std::time::Duration;

use bramble_bench::BenchError;
use bramble_bench::load::Work;
use bramble_bench::versus::cluster::Cluster;
use bramble_bench::versus::scenes::{GETS, KIB, KUBERNETES, LONE_PUT, PAGES, PUTS};
use bramble_bench::versus::{Figures, Rival, Running, Scene, scene};
use tempfile::TempDir;
use tonic::transport::Channel;

use crate::session::{FEW_PUTS, REPLICATED, Session, THREE_MEMBERS, create};
use crate::{CommandLine, Entrant};

/// How long a server has the load in one turn.
pub const SLICE: Duration = Duration::from_secs(1);
const CPU_WITH_KERNEL: &str = "CPU µs/op, with the kernel's workers";
const SHOWN: [&str; 5] = ["per s", "p50 µs", "p99 µs", "CPU µs/op", CPU_WITH_KERNEL];
/// The kernel's threads that do a part of a server's I/O.
const KERNEL_WORKERS: [&str; 3] = ["kworker/", "ksoftirqd/", "jbd2/"];

/// Scenes that run on the same servers, one after the other.
struct Deployment {
    members: usize,
    has_tls: bool,
    scenes: Vec<Scene>,
}

/// The servers of one entrant.
struct Target {
    cluster: Cluster,
    /// Dropped after the servers.
    _data: TempDir,
}

fn deployments() -> [Deployment; 3] {
    let few_gets = scene("three members: get 1 KiB, one client on each", Work::Get, KIB, 3, &[]);
    let with_tls = Scene { name: "three members with TLS: put 1 KiB, one client on each", ..FEW_PUTS };
    let kubernetes = Scene { name: THREE_MEMBERS, ..KUBERNETES };

    [
        Deployment { members: 3, has_tls: false, scenes: [&REPLICATED[..], &[few_gets]].concat() },
        Deployment { members: 3, has_tls: true, scenes: vec![kubernetes, with_tls] },
        Deployment { members: 1, has_tls: false, scenes: vec![LONE_PUT, PUTS, GETS, PAGES] },
    ]
}

/// Returns how many scenes `--only` selects.
pub fn count_selected(line: &CommandLine) -> usize {
    deployments()
        .iter()
        .flat_map(|deployment| &deployment.scenes)
        .filter(|scene| line.selects(scene.name))
        .count()
}

/// Measures the selected scenes.
pub async fn measure(session: &mut Session<'_>) -> Result<(), BenchError> {
    let line = session.line;
    let is_compared = |entrant: &&Entrant| matches!(entrant.column.rival, Rival::Bramble | Rival::Etcd);
    let entrants: Vec<&Entrant> = session.entrants.iter().filter(is_compared).collect();

    for mut deployment in deployments() {
        deployment.scenes.retain(|scene| line.selects(scene.name));
        if deployment.scenes.is_empty() {
            continue;
        }

        // One at a time, so that no two are given the same free port.
        let mut targets = Vec::new();
        for entrant in &entrants {
            targets.push(deployment.start(entrant, line).await?);
        }

        for scene in deployment.scenes {
            session.progress(scene.name);
            let scene = Scene { fill: false, warm_up: Duration::ZERO, ..scene };
            alternate(session, &scene, &entrants, &targets).await?;
        }
    }
    Ok(())
}

impl Deployment {
    async fn start(&self, entrant: &Entrant, line: &CommandLine) -> Result<Target, BenchError> {
        let programs = if self.has_tls { entrant.programs.with_tls()? } else { entrant.programs.clone() };
        let data = tempfile::tempdir_in(&line.within)?;
        let folders = (0..self.members).map(|at| data.path().join(at.to_string())).collect();

        let cluster = Cluster::start_in(entrant.column.rival, &programs, folders).await?;
        cluster.settled().await?;
        create(&cluster.as_ref()[0], &self.scenes[0].data).await?;
        Ok(Target { cluster, _data: data })
    }
}

async fn alternate(
    session: &mut Session<'_>,
    scene: &Scene,
    entrants: &[&Entrant],
    targets: &[Target],
) -> Result<(), BenchError> {
    let mut channels = Vec::new();
    for target in targets {
        let opened = scene.connect(&target.cluster).await?;
        scene.measure(&target.cluster, &opened, None, session.line.warm_up_seconds).await?;
        channels.push(opened);
    }

    let name = format!("in slices: {}", scene.name);
    let mut order: Vec<usize> = (0..targets.len()).collect();
    for _ in 0..session.line.slices {
        for at in order.iter().copied() {
            let column = &entrants[at].column;
            match slice(scene, &targets[at].cluster, &channels[at]).await {
                Ok(figures) => session.report.add(&name, column.clone(), figures),
                // The later turns would no longer be pairs.
                Err(why) => {
                    session.failed(&name, column, &why);
                    return Ok(());
                }
            }
        }
        // No server always follows the same one, whose background work it would meet.
        order.reverse();
    }
    Ok(())
}

async fn slice(
    scene: &Scene,
    servers: &impl AsRef<[Running]>,
    channels: &[Channel],
) -> Result<Figures, BenchError> {
    let before = kernel_workers_cpu()?;
    let mut figures = scene.measure(servers, channels, None, SLICE).await?.figures;
    let in_kernel = kernel_workers_cpu()?.saturating_sub(before);

    let operations = figures["per s"] * SLICE.as_secs_f64();
    figures.insert(CPU_WITH_KERNEL, figures["CPU µs/op"] + in_kernel.as_secs_f64() * 1e6 / operations);
    figures.retain(|name, _| SHOWN.contains(name));
    Ok(figures)
}

/// Returns the CPU time of the kernel's workers so far, whichever process they have worked for.
fn kernel_workers_cpu() -> io::Result<Duration> {
    let mut total = Duration::ZERO;
    for process in std::fs::read_dir("/proc")? {
        // Not every entry is a process, and a process may have exited.
        let path = process?.path();
        let name = std::fs::read_to_string(path.join("comm")).unwrap_or_default();
        if KERNEL_WORKERS.iter().any(|worker| name.starts_with(worker)) {
            let statistics = std::fs::read_to_string(path.join("schedstat")).unwrap_or_default();
            let nanoseconds = statistics.split(' ').next().and_then(|word| word.parse().ok());
            total += Duration::from_nanos(nanoseconds.unwrap_or(0));
        }
    }
    Ok(total)
}
