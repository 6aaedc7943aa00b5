//! `sidebyside`: runs the same workloads on Bramble, etcd, kine and an echo server, in turn, each on a new ext4 file
//! system on a loop device or a simulated card.
//!
//! ```text
//! sidebyside --within /var/tmp --runs 3 --paced-seconds 600 --json figures.json > figures.md
//! ```
mod scenes;
mod soak;
mod storage;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use bramble_bench::cardsim::cost::{PRESETS, Preset};
use bramble_bench::cardsim::{Card, CardOptions};
use bramble_bench::disk::Disk;
use bramble_bench::shape::{Log, Shape};
use bramble_bench::versus::baselines::Serve;
use bramble_bench::versus::goals;
use bramble_bench::versus::programs::ProgramFlags;
use bramble_bench::versus::scenes::LONE_PUT;
use bramble_bench::versus::{
    Figures, ManyKeys, Programs, Report, Rival, Running, Scene, WARM_UP, at_rest, baselines,
};
use bramble_bench::{BenchError, memory_figures};
use clap::Parser;

use crate::scenes::{Lengths, SCENES};
use crate::storage::Storage;

/// The time from a start to the memory measurement, and the time without writes after which startup work is finished.
const IDLE: Duration = Duration::from_secs(3);

/// Time for delayed writes: Bramble seals its log after 60 s without a write, and ext4 writes that file's timestamps
/// about 40 s later.
const QUIET_AFTER: Duration = Duration::from_secs(120);

/// The CPUs of `--pinned`.
const LOAD_PROCESSOR: usize = 0;
const SERVER_PROCESSOR: usize = 1;

/// Runs the same workloads on Bramble and other servers, in turn, each on a new ext4 file system; needs root
#[derive(Parser)]
#[command(name = "sidebyside", version, args_conflicts_with_subcommands = true)]
struct CommandLine {
    #[command(subcommand)]
    serve: Option<Serve>,
    /// Path of `bramble`; default: next to this program
    #[arg(long)]
    bramble: Option<PathBuf>,
    #[command(flatten)]
    programs: ProgramFlags,
    /// Servers to compare
    #[arg(long, value_enum, value_delimiter = ',', default_value = "bramble,etcd,kine,echo")]
    rivals: Vec<Rival>,
    /// Runs each server on one CPU and the load on another one, so that they do not share any
    #[arg(long, conflicts_with_all = ["idle_kubernetes", "many_keys"])]
    pinned: bool,
    /// Runs the scenes that Bramble has goals for, shared and then pinned, and compares the results with the goals
    #[arg(long, conflicts_with_all = ["idle_kubernetes", "many_keys", "pinned", "only"])]
    goals: bool,
    /// Runs only scenes whose name contains this; may be repeated
    #[arg(long, default_value = "")]
    only: Vec<String>,
    /// Directory for the disk images, on the disk to measure
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    within: PathBuf,
    /// Additional mount options
    #[arg(long, default_value = "")]
    mount_options: String,
    /// Uses a simulated card of this kind (`cardsim kinds`) instead of a loop device, and reports its wear
    #[arg(long, value_parser = preset)]
    card: Option<Preset>,
    /// Size of a disk in MiB
    #[arg(long, default_value_t = 2048)]
    mib: u64,
    /// Number of runs
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    runs: u32,
    /// Seconds per scene with a fixed rate
    #[arg(long, default_value_t = 60)]
    paced_seconds: u64,
    /// Seconds per other scene
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// Seconds without load after the scenes, to measure what servers write then; 0 skips this
    #[arg(long, default_value_t = 0)]
    idle_seconds: u64,
    /// Instead of the scenes: simulates an idle Kubernetes cluster for this many minutes, on all servers at once
    #[arg(long, value_parser = positive)]
    idle_kubernetes: Option<f64>,
    /// Instead of the scenes: writes this many keys of 256 B once, and restarts the server
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..), conflicts_with = "idle_kubernetes")]
    many_keys: Option<u64>,
    /// Speed of the idle Kubernetes cluster relative to a real one
    #[arg(long, default_value_t = 1.0, value_parser = positive)]
    speed: f64,
    /// Also writes the figures of every run to this JSON file
    #[arg(long)]
    json: Option<PathBuf>,
    /// Writes charts as SVG into this directory
    #[arg(long)]
    plots: Option<PathBuf>,
}

fn preset(name: &str) -> Result<Preset, BenchError> {
    let names = PRESETS.map(|preset| preset.name).join(", ");
    Preset::named(name).ok_or_else(|| format!("expected one of {names}").into())
}

fn positive(text: &str) -> Result<f64, BenchError> {
    let number: f64 = text.parse().map_err(|_| "expected a number")?;
    if number > 0.0 && number <= 1e5 {
        Ok(number)
    } else {
        Err("must be more than 0 and at most 100,000".into())
    }
}

impl CommandLine {
    fn lengths(&self) -> Lengths {
        let paced = Duration::from_secs(self.paced_seconds);
        let closed = Duration::from_secs(self.seconds);
        Lengths { paced, closed }
    }

    /// With `--pinned`, moves this thread to one CPU. The threads and servers that it starts inherit that.
    fn pin(&self, processor: usize) -> Result<(), BenchError> {
        if !self.pinned {
            return Ok(());
        }
        let mut only = rustix::thread::CpuSet::new();
        only.set(processor);
        let moved = rustix::thread::sched_setaffinity(None, &only);
        moved.map_err(|why| format!("--pinned needs CPU {processor}: {why}").into())
    }

    fn scenes(&self) -> impl Iterator<Item = &'static Scene> {
        SCENES.iter().filter(|scene| self.only.iter().any(|part| scene.name.contains(part)))
    }

    fn programs(&self) -> Result<Programs, BenchError> {
        let mut programs = self.programs.with(self.bramble.as_deref());
        if let Some(why) = self.rivals.iter().find_map(|rival| programs.missing(*rival)) {
            return Err(why.into());
        }
        if self.card.is_none() {
            programs.skip_media_probe();
        }
        Ok(programs)
    }

    /// Draws the charts of `--plots`.
    fn draw(&self, report: &Report) -> Result<(), BenchError> {
        let on = self
            .card
            .map_or("on a loop device".to_owned(), |card| format!("on {}, a modelled card", card.name));
        self.plots.as_ref().map_or(Ok(()), |dir| write_plots(dir, report, &on))
    }

    fn storage(&self) -> Result<Storage, BenchError> {
        let bytes = self.mib << 20;
        let storage = match self.card {
            None => Disk::make(bytes, &self.within, &self.mount_options).map(Storage::Loop),
            Some(_) => {
                let within = self.within.clone();
                let mount_options = self.mount_options.clone();
                let options =
                    CardOptions { bytes, within, mount_options, preset: self.card, ..CardOptions::ext4() };
                Card::make(options).map(|card| Storage::Card(Box::new(card)))
            }
        };
        storage.map_err(BenchError::from)
    }

    async fn compare(&self) -> Result<Report, BenchError> {
        let programs = self.programs()?;
        let mut report = Report::default();
        for run in 1..=self.runs {
            self.overwrites(&mut report).await?;
            for rival in &self.rivals {
                eprintln!("run {run} of {}: {}", self.runs, rival.name());
                self.run(*rival, &programs, &mut report).await?;
            }
        }
        Ok(report)
    }

    /// Measures the writes of the paced scenes and of a lone client without a server, as plain overwrites of a file.
    async fn overwrites(&self, report: &mut Report) -> Result<(), BenchError> {
        for scene in self.scenes().filter(|scene| scene.rate.is_some() || scene.name == LONE_PUT.name) {
            let storage = self.storage()?;
            let mut bare = Log::make(Shape::Overwrite4k, &storage.files())?;
            let before = storage.io_counts()?;
            let measured = self.lengths().of(scene);
            storage.open_account();

            let times = tokio::task::spawn_blocking(move || bare.run(scene.rate, measured));
            let times = times.await??;
            let mut figures: Figures = (storage.io_counts()? - before).figures(times.count as f64).into();
            figures.extend(storage.account(scene.rate.unwrap_or(times.per_s), measured)?);
            figures.insert("p50 µs", times.quantiles_us[0] as f64);
            report.add(scene.name, Rival::Bare, figures);
        }
        Ok(())
    }

    async fn run(&self, rival: Rival, programs: &Programs, report: &mut Report) -> Result<(), BenchError> {
        let storage = self.storage()?;
        let data = storage.files().join("data");
        std::fs::create_dir(&data)?;
        self.pin(SERVER_PROCESSOR)?;

        let server = Running::start(rival, programs, &data).await?;
        self.pin(LOAD_PROCESSOR)?;
        quiet(&storage).await?;
        report.add("idle", rival, standing(&server)?);

        for scene in self.scenes().filter(|scene| scene.is_for(rival)) {
            if let Some(reason) = rival.unsupported(scene.work) {
                report.note(scene.name, rival, reason);
                continue;
            }

            let channels = scene.connect(&server).await?;
            let device = storage.device();
            let length = self.lengths().of(scene);
            storage.open_account();

            let mut measured = scene.measure(&server, &channels, device.as_ref(), length).await?;
            let per_s = measured.figures.get("per s").copied().unwrap_or_default();
            measured.figures.extend(storage.account(per_s, length + WARM_UP)?);
            report.add_measured(scene.name, rival, measured);
        }

        if self.idle_seconds > 0 && rival != Rival::Echo {
            report.add("left alone", rival, self.left_alone(&server, &storage).await?);
        }

        let server = server.restart(programs).await?;
        tokio::time::sleep(IDLE).await;
        report.add("after a restart", rival, standing(&server)?);
        Ok(())
    }
}

impl CommandLine {
    /// Creates this many keys on each server, in turn, and restarts it.
    async fn many(&self, keys: u64) -> Result<Report, BenchError> {
        let programs = self.programs()?;
        let mut report = Report::default();
        let many = ManyKeys { keys, clients: 16, within: Duration::MAX, quiet: IDLE };
        for run in 1..=self.runs {
            for rival in self.rivals.iter().filter(|rival| **rival != Rival::Echo) {
                eprintln!("run {run} of {}: {}", self.runs, rival.name());
                let storage = self.storage()?;
                let folder = storage.files().join("data");
                let figures = many.measure(*rival, &programs, &folder, || storage.io_counts()).await?;
                report.add(&many.name(), *rival, figures);
            }
        }
        Ok(report)
    }

    /// Measures what a server does without any requests.
    async fn left_alone(&self, server: &Running, storage: &Storage) -> Result<Figures, BenchError> {
        tokio::time::sleep(QUIET_AFTER).await;
        let usage = || server.process_usage();
        let before = storage.io_counts()?;
        let cpu_s = usage()?.cpu_s;
        tokio::time::sleep(Duration::from_secs(self.idle_seconds)).await;

        let asked = storage.io_counts()? - before;
        let per_s = 1.0 / self.idle_seconds as f64;
        Ok(Figures::from([
            ("device B in all", asked.bytes as f64),
            ("writes in all", asked.writes as f64),
            ("flushes in all", asked.flushes as f64),
            ("CPU ms/s", (usage()?.cpu_s - cpu_s) * 1e3 * per_s),
        ]))
    }
}

/// Waits until a new server has created its files: nothing is written for [`IDLE`].
async fn quiet(storage: &Storage) -> Result<(), BenchError> {
    at_rest(|| storage.io_counts(), IDLE, QUIET_AFTER).await
}

/// Returns memory and start time of an idle server.
fn standing(server: &Running) -> Result<Figures, BenchError> {
    let mut figures = Figures::from(memory_figures!(server.process_usage()?, ""));
    figures.insert("start ms", server.started_in.as_secs_f64() * 1e3);
    Ok(figures)
}

fn write(path: &Path, text: &str) -> Result<(), BenchError> {
    std::fs::write(path, text).map_err(|why| format!("cannot write {}: {why}", path.display()).into())
}

fn write_plots(dir: &Path, report: &Report, on: &str) -> Result<(), BenchError> {
    std::fs::create_dir_all(dir).map_err(|why| format!("cannot create {}: {why}", dir.display()))?;
    for plot in report.plots(on)? {
        write(&dir.join(&plot.file), &plot.svg)?;
    }
    Ok(())
}

async fn run(line: &CommandLine) -> Result<(), BenchError> {
    match (&line.serve, line.idle_kubernetes) {
        (Some(Serve::ServeEcho { listen }), _) => {
            baselines::serve_echo(*listen).await.map_err(|why| BenchError::Failed(why.to_string()))
        }
        (None, Some(minutes)) => soak::soak(line, minutes).await,
        (None, None) => {
            let report = match line.many_keys {
                Some(keys) => line.many(keys).await?,
                None => line.compare().await?,
            };
            println!("{}", report.markdown(""));
            if let Some(path) = &line.json {
                write(path, &format!("{:#}\n", report.json()))?;
            }
            line.draw(&report)
        }
    }
}

/// Pins this process before it has threads, so that the runtime makes only one.
fn pin_and_run<T>(
    line: &CommandLine,
    work: impl Future<Output = Result<T, BenchError>>,
) -> Result<T, BenchError> {
    line.pin(LOAD_PROCESSOR)?;
    tokio::runtime::Runtime::new()?.block_on(work)
}

fn compare_with_goals(mut line: CommandLine) -> Result<(), BenchError> {
    line.only = goals::COMMON.map(|goal| goal.scene.to_owned()).into();
    let shared = pin_and_run(&line, line.compare())?;
    line.pinned = true;
    let pinned = pin_and_run(&line, line.compare())?;
    for (name, report) in [("shared", &shared), ("pinned", &pinned)] {
        let table = goals::table(&goals::COMMON, report, &Rival::Bramble.into());
        println!("## CPUs {name}\n\n{table}\n{}", report.markdown(name));
    }

    if let Some(path) = &line.json {
        write(
            path,
            &format!("{:#}\n", serde_json::json!({ "shared": shared.json(), "pinned": pinned.json() })),
        )?;
    }
    line.draw(&shared)
}

fn main() -> ExitCode {
    let mut line = CommandLine::parse();

    if line.serve.is_none()
        && line.rivals.contains(&Rival::Kine)
        && let Some(why) = line.programs.with(None).missing(Rival::Kine)
    {
        eprintln!("sidebyside: left out: {why}");
        line.rivals.retain(|rival| *rival != Rival::Kine);
    }
    let done = if line.goals { compare_with_goals(line) } else { pin_and_run(&line, run(&line)) };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            eprintln!("sidebyside: {why}");
            ExitCode::FAILURE
        }
    }
}
