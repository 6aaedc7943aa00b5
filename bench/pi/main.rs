//! `pi`: compares Bramble, etcd and kine on a board with a memory card, and checks that the figures are valid.
//!
//! ```text
//! location, board ─► measurements: quiet ─► measure, and watch the machine ─► account ─► report.md, report.json, charts
//! ```
mod board;
mod location;
mod measurements;
mod observer;
mod other_writers;
mod quiet;
mod report;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use bramble_bench::BenchError;
use bramble_bench::machine::{Board, word};
use bramble_bench::versus::baselines::Serve;
use bramble_bench::versus::programs::ProgramFlags;
use bramble_bench::versus::programs::version;
use bramble_bench::versus::{Programs, Rival, baselines};
use bramble_machine::throttling::Throttling;
use clap::Parser;

use crate::board::Kind;
use crate::location::Location;
use crate::measurements::{Lengths, Plan};
use crate::other_writers::Writers;
use crate::quiet::Window;
use crate::report::Results;

/// The exit code if something disturbed the run: there is a report, but its figures are not valid.
const INVALID: u8 = 3;
/// The free space that a run needs.
const ROOM_BYTES: u64 = 3 << 30;
const ROOM_QUICK_BYTES: u64 = 256 << 20;

/// Compares Bramble, etcd and kine on a board with a memory card. Exit code 3: the figures in the report are not
/// valid
#[derive(Parser)]
#[command(name = "pi", version, args_conflicts_with_subcommands = true, arg_required_else_help = true)]
struct CommandLine {
    #[command(subcommand)]
    serve: Option<Serve>,
    /// A directory on the card to measure
    dir: Option<PathBuf>,
    /// New directory for the report, preferably on another disk
    #[arg(long, default_value = "report")]
    report: PathBuf,
    /// Minutes per workload with a fixed rate; others take a third of that, log writes a tenth
    #[arg(long, default_value_t = 10.0, value_parser = minutes)]
    minutes: f64,
    /// Number of runs
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100))]
    runs: u32,
    /// Measures everything for a few seconds, only to check that it works
    #[arg(long)]
    quick: bool,
    /// Path of `bramble`; default: next to this program
    #[arg(long)]
    bramble: Option<PathBuf>,
    #[command(flatten)]
    programs: ProgramFlags,
    /// Servers to compare
    #[arg(long, value_enum, value_delimiter = ',', default_value = "bramble,etcd,kine")]
    rivals: Vec<Rival>,
    /// Runs only workloads whose name contains this, such as "50,000 keys, 3 puts/s"
    #[arg(long, default_value = "")]
    only: String,
    /// Emulator with its arguments, to run Bramble and the echo server
    #[arg(long, default_value = "")]
    through: String,
}

fn minutes(text: &str) -> Result<f64, BenchError> {
    let minutes: f64 = text.parse().map_err(|_| "expected a number of minutes")?;
    if (0.1..=10_000.0).contains(&minutes) { Ok(minutes) } else { Err("must be from 0.1 to 10,000".into()) }
}

impl CommandLine {
    fn lengths(&self) -> Lengths {
        let of = Duration::from_secs_f64;
        let window = |length, within| Window { length: of(length), within: of(within) };
        if self.quick {
            let paced = of(2.0);
            let closed = of(0.5);
            let shape = of(0.3);
            let window = window(0.3, 1.0);
            return Lengths { paced, closed, shape, window, workloads: 2 };
        }
        let paced = of(self.minutes * 60.0);
        Lengths { paced, closed: paced / 3, shape: paced / 10, window: window(10.0, 600.0), workloads: 3 }
    }

    fn programs(&self) -> Result<Programs, BenchError> {
        let mut programs = self.programs.with(self.bramble.as_deref());
        programs.bramble_flags.insert(0, "--profile=pi".to_owned());
        programs.through = self.through.split_whitespace().map(str::to_owned).collect();

        match programs.missing(Rival::Bramble) {
            Some(why) if self.rivals.contains(&Rival::Bramble) => Err(why.into()),
            _ => Ok(programs),
        }
    }

    /// Returns the servers that can be compared, and why the others cannot.
    fn rivals(&self, programs: &Programs) -> (Vec<Rival>, Vec<String>) {
        let missing = |rival: Rival| {
            let is_native = matches!(rival, Rival::Etcd | Rival::Kine) && !programs.through.is_empty();
            let native = || {
                format!(
                    "{}: it would run natively, so it cannot be compared with emulated programs",
                    rival.name()
                )
            };
            programs.missing(rival).or_else(|| is_native.then(native))
        };
        let left_out = self.rivals.iter().filter_map(|rival| missing(*rival)).collect();
        (self.rivals.iter().copied().filter(|rival| missing(*rival).is_none()).collect(), left_out)
    }

    fn location(&self, dir: &Path) -> Result<Location, BenchError> {
        if self.report.exists() {
            return Err(BenchError::Failed(format!(
                "{} already exists; choose another directory with --report",
                self.report.display()
            )));
        }

        let location = Location::find(dir).map_err(|why| format!("{}: {why}", dir.display()))?;
        let room = if self.quick { ROOM_QUICK_BYTES } else { ROOM_BYTES };
        if location.free_bytes < room {
            let free = location.free_bytes >> 20;
            let room = room >> 20;
            return Err(BenchError::Failed(format!(
                "{} has {free} MiB free; {room} MiB are needed",
                dir.display()
            )));
        }
        Ok(location)
    }

    async fn measure(&self, dir: &Path) -> Result<Results, BenchError> {
        let location = self.location(dir)?;
        let board = Board::find();
        let programs = self.programs()?;
        let kind = board::kind(&board, &location, &programs.through);
        eprintln!("source of the figures: {kind}");

        let clock = Throttling::find();
        let mut facts = board.facts;
        facts.insert("clock held back, before".to_owned(), clock.describe());
        let (rivals, left_out) = self.rivals(&programs);
        let plan = Plan {
            location: &location,
            programs: &programs,
            rivals: &rivals,
            lengths: self.lengths(),
            only: &self.only,
            runs: self.runs,
        };

        let measurements = tokio::select! {
            measurements = plan.run() => measurements,
            _ = tokio::signal::ctrl_c() => return Err("interrupted; no report was written".into()),
        };
        let reasons = cannot_be_known(&kind, &location, clock.tells(), Writers::look(&[]).silent);
        facts.insert("clock held back, after".to_owned(), clock.describe());
        facts.extend(revision().map(|revision| ("Bramble".to_owned(), revision)));
        for rival in rivals.iter().filter(|rival| matches!(rival, Rival::Etcd | Rival::Kine)) {
            facts.extend(programs.path(*rival).map(|path| (rival.name().to_owned(), version(path))));
        }

        facts.insert("Bramble's flags".to_owned(), programs.bramble_flags.join(" "));
        let quick = self.quick;
        Ok(Results { kind, quick, board: facts, location: location.facts, reasons, left_out, measurements })
    }
}

/// Returns the reasons why the figures cannot be validated, based on what this machine does not report.
fn cannot_be_known(kind: &Kind, location: &Location, clock_tells: bool, silent: usize) -> Vec<String> {
    let nothing_counts = location
        .device
        .is_none()
        .then(|| "the directory is not on a local disk, so bytes and flushes were not counted".to_owned());

    // The times of an emulation mean nothing anyway.
    let no_clock = (!clock_tells && !matches!(kind, Kind::Emulation(_)))
        .then(|| "cannot detect CPU throttling (vcgencmd is missing or not permitted)".to_owned());

    // Even root cannot read this for a few processes.
    let hidden = (silent > 0 && !rustix::process::geteuid().is_root())
        .then(|| format!("the writes of {silent} processes of other users are not visible; run as root"));
    nothing_counts.into_iter().chain(no_clock).chain(hidden).collect()
}

/// Returns the source revision from the file `revision` in the directory above this program's.
fn revision() -> Option<String> {
    word(&std::env::current_exe().ok()?.parent()?.parent()?.join("revision"))
}

async fn run(line: &CommandLine) -> Result<ExitCode, BenchError> {
    match (&line.serve, &line.dir) {
        (Some(Serve::ServeEcho { listen }), _) => {
            baselines::serve_echo(*listen).await.map_err(|why| BenchError::Failed(why.to_string()))?;
        }
        (None, None) => return Err("specify a directory on the card to measure".into()),
        (None, Some(dir)) => {
            let account = line.measure(dir).await?;
            account.write(&line.report)?;
            println!("{}\n{}", account.verdict(), line.report.join("report.md").display());
            account.invalid().iter().for_each(|reason| println!("- {reason}"));
            return Ok(if account.invalid().is_empty() { ExitCode::SUCCESS } else { INVALID.into() });
        }
    }
    Ok(ExitCode::SUCCESS)
}

#[tokio::main]
async fn main() -> ExitCode {
    run(&CommandLine::parse()).await.unwrap_or_else(|why| {
        eprintln!("pi: {why}");
        ExitCode::FAILURE
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_cannot_be_known_is_a_reason() {
        let here = std::env::current_dir().expect("a folder");
        let location = Location { device: None, ..Location::find(&here).expect("its location") };
        let board = Kind::Board("Pi".to_owned());
        let hidden = usize::from(!rustix::process::geteuid().is_root());
        assert_eq!(cannot_be_known(&board, &location, false, 3).len(), 2 + hidden);
        let disk = Some(bramble_bench::disk::Device::named("mmcblk0"));
        let location = Location { device: disk, ..location };
        assert!(cannot_be_known(&board, &location, true, 0).is_empty());
        assert_eq!(cannot_be_known(&board, &location, false, 0).len(), 1);
        assert!(cannot_be_known(&Kind::Emulation("x".to_owned()), &location, false, 0).is_empty());
    }
}
