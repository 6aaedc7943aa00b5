//! `members`: compares clusters of three members of Bramble and of etcd on the same disk: writes, reads and failover.
//!
//! ```text
//! members --etcd etcd --within /var/tmp --runs 3 --kills 10 --json members.json
//! ```
//! Clients use all members. Run nothing else meanwhile: the processes share the machine's CPUs.
mod leases;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use bramble_bench::load::{self, Plan, Work};
use bramble_bench::versus::Scene;
use bramble_bench::versus::cluster::{Cluster, SIZE};
use bramble_bench::versus::programs::ProgramFlags;
use bramble_bench::versus::scenes::{GETS, LONE_PUT, PUTS};
use bramble_bench::versus::{Figures, Programs, Report, Rival, data};
use bramble_bench::{BenchError, memory_figures};
use clap::Parser;
use tonic::transport::Channel;

/// Compares clusters of three members of Bramble and of etcd
#[derive(Parser)]
#[command(name = "members", version)]
struct CommandLine {
    /// Path of `bramble`; default: next to this program
    #[arg(long)]
    bramble: Option<PathBuf>,
    #[command(flatten)]
    programs: ProgramFlags,
    /// Number of runs
    #[arg(long, default_value_t = 1)]
    runs: u32,
    /// Seconds per scene
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// How many times the leader is killed in each run
    #[arg(long, default_value_t = 5)]
    kills: u32,
    /// Size in MiB of the data that a Bramble member fetches again after losing its disk; 0 skips this
    #[arg(long, default_value_t = 0)]
    rebuild_mib: u64,
    /// Instead of the other scenes, keeps 10,000 leases of 10 s alive over a 20 ms link; use --seconds 20 or more
    #[arg(long)]
    leases: bool,
    /// Directory for the data
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    within: PathBuf,
    /// Also writes the figures of every run to this JSON file
    #[arg(long)]
    json: Option<PathBuf>,
}

const SCENES: [Scene; 4] =
    [LONE_PUT, Scene { name: "put 1 KiB, 16 clients", clients: 16, ..PUTS }, PUTS, GETS];

/// The figures of a scene that the report shows, and their names in it.
const SHOWN: [(&str, &str); 4] = [
    ("per s", "per s"),
    ("p50 µs", "p50 µs"),
    ("p99 µs", "p99 µs"),
    ("CPU µs/op", "CPU µs/op of all members"),
];

#[tokio::main]
async fn main() -> ExitCode {
    match CommandLine::parse().measure().await {
        Ok(report) => {
            print!("{}", report.markdown(""));
            ExitCode::SUCCESS
        }
        Err(why) => {
            eprintln!("Error: {why}");
            ExitCode::FAILURE
        }
    }
}

impl CommandLine {
    async fn measure(&self) -> Result<Report, BenchError> {
        let mut programs = self.programs.with(self.bramble.as_deref());
        programs.skip_media_probe();

        let mut report = Report::default();
        for run in 0..self.runs {
            for rival in [Rival::Bramble, Rival::Etcd] {
                eprintln!("run {} of {}: {}", run + 1, self.runs, rival.name());
                if self.leases {
                    self.hold_leases(rival, &programs, &mut report).await?;
                    continue;
                }
                let folder = tempfile::tempdir_in(&self.within)?;
                let cluster = Cluster::start(rival, &programs, folder.path()).await?;
                self.scenes(rival, cluster, &mut report).await?;
            }
        }

        if let Some(path) = &self.json {
            std::fs::write(path, format!("{:#}\n", report.json()))?;
        }
        Ok(report)
    }

    async fn hold_leases(
        &self,
        rival: Rival,
        programs: &Programs,
        report: &mut Report,
    ) -> Result<(), BenchError> {
        for (name, after_leader) in [("10,000 leases at the leader", 0), ("10,000 leases at a follower", 1)] {
            let folder = tempfile::tempdir_in(&self.within)?;
            let cluster = Cluster::start_apart(rival, programs, folder.path(), leases::ROUND_TRIP).await?;
            cluster.settled().await?;
            let at = (cluster.leader().await? + after_leader) % SIZE;
            report.add(name, rival, leases::hold(&cluster, at, Duration::from_secs(self.seconds)).await?);
        }
        Ok(())
    }

    async fn scenes(
        &self,
        rival: Rival,
        mut cluster: Cluster,

        report: &mut Report,
    ) -> Result<(), BenchError> {
        cluster.settled().await?;
        for scene in SCENES {
            let channels = scene.connect(&cluster).await?;
            let measured =
                scene.measure(&cluster, &channels, None, Duration::from_secs(self.seconds)).await?;

            let mut figures = Figures::from(SHOWN.map(|(name, shown)| (shown, measured.figures[name])));
            figures.extend(memory_figures!(cluster.usage()?, " of a member"));
            report.add(scene.name, rival, figures);
        }

        for _ in 0..self.kills {
            let took = cluster.fail_over().await?;
            report.add(FAIL_OVER, rival, Figures::from([("ms", took.as_secs_f64() * 1e3)]));
        }
        if rival == Rival::Bramble && self.rebuild_mib > 0 {
            rebuild(&mut cluster, self.rebuild_mib, report).await?;
        }
        Ok(())
    }
}

/// Deletes the data of a follower and measures its rebuild, while clients write through the leader.
async fn rebuild(cluster: &mut Cluster, mib: u64, report: &mut Report) -> Result<(), BenchError> {
    let leads = cluster.leader().await?;
    let leader = [cluster.connect(leads).await?];
    let large = data(mib * 16, 64 << 10);
    load::fill(&leader, &large, 1).await?;
    for _ in 0..QUIET_WINDOWS {
        write_on(&leader, "put 1 KiB, 50/s", report).await?;
    }

    let lost = (leads + 1) % SIZE;
    let revision = cluster.lose(lost).await?;
    let begun = Instant::now();
    let mut rebuilt = std::pin::pin!(cluster.rebuilt(lost, revision));

    loop {
        tokio::select! {
            biased;
            done = &mut rebuilt => {
                let took_s = begun.elapsed().as_secs_f64();
                report.add("a follower is rebuilt", Rival::Bramble, Figures::from([("s", took_s)]));
                return done;
            }
            written = write_on(&leader, "put 1 KiB, 50/s, while a follower is rebuilt", report) => written?,
        }
    }
}

/// The length of a measurement of writes, and the number of these before the data is deleted.
const WINDOW: Duration = Duration::from_secs(5);
const QUIET_WINDOWS: u32 = 6;

/// Measures writes through the leader for one window.
async fn write_on(leader: &[Channel], scene: &str, report: &mut Report) -> Result<(), BenchError> {
    let plan = Plan {
        work: Work::Put,
        data: data(10_000, 1024),
        clients: 4,
        rate: Some(50.0),
        measured: WINDOW,
        warm_up: Duration::ZERO,
        seed: 2,
    };

    let told = load::run(leader, &plan).await?;
    let [p50_us, _, p99_us, _] = told.requests.quantiles_us;
    let figures = Figures::from([("p50 µs", p50_us as f64), ("p99 µs", p99_us as f64)]);
    report.add(scene, Rival::Bramble, figures);
    Ok(())
}

/// The name of the failover scene.
const FAIL_OVER: &str = "kill -9 of the leader to the next acknowledged write";
