//! `headline`: measures all headline figures in one run, on Bramble, etcd and kine, and compares them with the goals.
//!
//! ```text
//! headline --within /var/tmp --json headline.json > headline.md
//! headline --bramble before/bramble --bramble after/bramble --rivals bramble --parts single --only put
//! ```
mod boot;
mod card;
mod chart;
mod collection;
mod failover;
mod fixed_rate;
mod goals;
mod idle;
mod image_pull;
mod objects;
mod overload;
mod pairs;
mod report;
mod session;
mod summary;
mod waits;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use bramble_bench::BenchError;
use bramble_bench::cardsim::cost::ReadClass;
use bramble_bench::versus::baselines::Serve;
use bramble_bench::versus::programs::ProgramFlags;
use bramble_bench::versus::programs::{beside, cached};
use bramble_bench::versus::{Column, Programs, Rival, baselines};
use clap::{Parser, ValueEnum, value_parser};

use crate::report::Setup;
use crate::session::Session;

/// Measures all headline figures on Bramble, etcd and kine, and prints a report in Markdown; needs root.
/// Exit code 1: a measurement failed
#[derive(Parser)]
#[command(name = "headline", version, args_conflicts_with_subcommands = true)]
struct CommandLine {
    #[command(subcommand)]
    serve: Option<Serve>,
    /// Path of `bramble`; may be repeated to compare several binaries
    #[arg(long, default_values_os_t = [beside("bramble")])]
    bramble: Vec<PathBuf>,
    #[command(flatten)]
    programs: ProgramFlags,
    /// Path of the program with Kubernetes' control plane
    #[arg(long, default_value_os_t = cached("control-plane"))]
    control_plane: PathBuf,
    /// Servers to compare; `echo` includes the bare overwrite
    #[arg(long, value_enum, value_delimiter = ',', default_value = "bramble,etcd,kine,echo")]
    rivals: Vec<Rival>,
    /// Parts to run
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "pairs,kubernetes,members,failover,card,overload,cpu,single,waits,boot,million,idle"
    )]
    parts: Vec<Part>,
    /// Runs only the scenes of the parts `pairs`, `cpu` and `single` whose name contains this; may be repeated
    #[arg(long, default_value = "")]
    only: Vec<String>,
    /// Turns of each server in all parts but `pairs`, `million` and `idle`
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..=100))]
    turns: u32,
    /// Slices of a second for each server and scene of the part `pairs`
    #[arg(long, default_value_t = 15, value_parser = value_parser!(u32).range(1..=1000))]
    slices: u32,
    /// Seconds per scene
    #[arg(long, default_value = "2.5", value_parser = seconds)]
    seconds: Duration,
    /// Seconds per scene on the card model
    #[arg(long, default_value = "60", value_parser = seconds)]
    card_seconds: Duration,
    /// Cards of the parts `card` and `overload`
    #[arg(long, value_delimiter = ',', default_value = "a1,cheap", value_parser = card::CARDS.map(|card| card.preset))]
    cards: Vec<String>,
    /// Those of the rivals that take part in `card`
    #[arg(long, value_enum, value_delimiter = ',', default_value = "bramble,etcd,kine")]
    card_rivals: Vec<Rival>,
    /// Also draws the part `card` into this SVG file
    #[arg(long)]
    chart: Option<PathBuf>,
    /// Seconds of large writes in the part `overload`
    #[arg(long, default_value = "60", value_parser = seconds)]
    overload_seconds: Duration,
    /// Numbers of members in the part `overload`
    #[arg(long, value_delimiter = ',', default_value = "1,3", value_parser = value_parser!(u8).range(1..=5))]
    overload_members: Vec<u8>,
    /// Runs the part `overload` without the image pull
    #[arg(long)]
    overload_without_pull: bool,
    /// Seconds of load before each scene
    #[arg(long, default_value = "1", value_parser = seconds)]
    warm_up_seconds: Duration,
    /// Seconds for the CPU time of three members without requests
    #[arg(long, default_value = "4", value_parser = seconds)]
    members_idle_seconds: Duration,
    /// Seconds under idle control planes, after they have settled
    #[arg(long, default_value = "600", value_parser = seconds)]
    idle_seconds: Duration,
    /// Numbers of keys in the part `waits`
    #[arg(long, value_delimiter = ',', default_value = "10000,100000", value_parser = value_parser!(u64).range(1..))]
    list_keys: Vec<u64>,
    /// Number of pods in the part `boot`
    #[arg(long, default_value_t = 44_000, value_parser = value_parser!(u64).range(1..))]
    boot_pods: u64,
    /// Cards of the part `boot`
    #[arg(long, value_enum, value_delimiter = ',', default_value = "a1,a2")]
    boot_cards: Vec<ReadClass>,
    /// Number of keys in the part `million`
    #[arg(long, default_value_t = 1_000_000, value_parser = value_parser!(u64).range(1..))]
    keys: u64,
    /// Seconds after which the load of these keys stops
    #[arg(long, default_value = "240", value_parser = seconds)]
    load_seconds: Duration,
    /// Threads of the load generator; default: half of the CPUs
    #[arg(long, value_parser = value_parser!(u16).range(1..))]
    threads: Option<u16>,
    /// Directory for the disk images, on the disk to measure
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    within: PathBuf,
    /// Begins the report with the goals, and whether they are reached
    #[arg(long)]
    goals: bool,
    /// Also writes the report to this JSON file, after each part
    #[arg(long)]
    json: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Requests to three members and to one, with Bramble and etcd alternating in slices of a second
    Pairs,
    /// An API server's updates with watchers and mutual TLS, on one member
    Kubernetes,
    /// The same on three members; their puts, gets and updates; and their CPU time without requests
    Members,
    /// The pause and the failed writes when the leader of three members is killed
    Failover,
    /// An API server's updates on one member with a modelled SD card, also during an image pull
    Card,
    /// Small writes beside a burst of large ones, on modelled SD cards during an image pull
    Overload,
    /// CPU time per request and per event at fixed rates, with Bramble and etcd running at the same time
    Cpu,
    /// Puts, gets, pages, updates and watchers on one member, without TLS
    Single,
    /// A start, whole lists, a new member and a large put, with real Kubernetes objects and also with a memory limit
    Waits,
    /// From power on to the end of the first list of all pods, on modelled SD cards whose reads take time
    Boot,
    /// Memory, files and restart time with a million keys
    Million,
    /// Writes, CPU time and memory under real, idle control planes
    Idle,
}

fn seconds(text: &str) -> Result<Duration, BenchError> {
    let seconds = text.parse().ok().filter(|seconds| (0.01..=1e6).contains(seconds));
    Ok(Duration::from_secs_f64(seconds.ok_or("expected a number of seconds from 0.01 to 1,000,000")?))
}

/// A server that takes part, and its programs.
#[derive(Clone)]
struct Entrant {
    column: Column,
    programs: Programs,
}

impl CommandLine {
    fn threads(&self) -> usize {
        let half = || std::thread::available_parallelism().map_or(1, |cpus| cpus.get().div_ceil(2));
        self.threads.map_or_else(half, usize::from)
    }

    fn selects(&self, scene: &str) -> bool {
        self.only.iter().any(|part| scene.contains(part))
    }

    /// Returns the servers, with each binary of Bramble. Fails if a program is missing.
    fn entrants(&self) -> Result<Vec<Entrant>, BenchError> {
        let mut programs = self.programs.with(None);
        programs.skip_media_probe();
        let mut entrants = Vec::new();
        for rival in self.rivals.iter().copied() {
            let binaries = if rival == Rival::Bramble { &self.bramble[..] } else { &self.bramble[..1] };
            for (number, bramble) in (1..).zip(binaries) {
                let variant = if number == 1 { String::new() } else { number.to_string() };
                let programs = Programs { bramble: bramble.clone(), ..programs.clone() };
                if let Some(why) = programs.missing(rival) {
                    return Err(why.into());
                }
                entrants.push(Entrant { column: Column { rival, variant }, programs });
            }
        }

        let needs_plane = self.parts.iter().any(|part| matches!(part, Part::Idle | Part::Waits | Part::Boot));
        if needs_plane && !self.control_plane.exists() {
            let path = self.control_plane.display();
            let remedy = "build it with bench/rivals, or set its path with --control-plane";
            return Err(format!("the control plane is not at {path}; {remedy}").into());
        }
        Ok(entrants)
    }

    async fn run(&self) -> Result<ExitCode, BenchError> {
        if let Some(Serve::ServeEcho { listen }) = self.serve {
            baselines::serve_echo(listen).await.map_err(|why| why.to_string())?;
            return Ok(ExitCode::SUCCESS);
        }

        let entrants = self.entrants()?;
        let matches = |part: &Part| match part {
            Part::Pairs => Some(pairs::count_selected(self)),
            Part::Single => Some(session::selected(self).len()),
            Part::Cpu => Some(fixed_rate::selected(self).len()),
            _ => None,
        };
        if self.parts.iter().filter_map(matches).max() == Some(0) {
            return Err("--only matches no scene".into());
        }

        let setup = Setup::describe(self, &entrants);
        let mut session = Session::new(self, &entrants);
        setup.save(&session)?;
        let mut interrupted = std::pin::pin!(tokio::signal::ctrl_c());

        for part in &self.parts {
            tokio::select! {
                biased;
                _ = &mut interrupted => return Err("interrupted".into()),
                done = session.run(*part) => done?,
            }
            setup.save(&session)?;
        }
        print!("{}", setup.markdown(&session));
        if let Some(path) = &self.chart {
            std::fs::write(path, chart::svg(&session.report))?;
        }
        Ok(if session.has_failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
    }
}

fn main() -> ExitCode {
    let line = CommandLine::parse();
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(line.threads()).enable_all().build();
    runtime.map_err(BenchError::from).and_then(|runtime| runtime.block_on(line.run())).unwrap_or_else(|why| {
        eprintln!("headline: {why}");
        ExitCode::FAILURE
    })
}
