//! `grid`: compares Bramble with etcd, and with the card's limit, on a range of cards and loads.
//!
//! ```text
//! sudo grid --within /var/tmp --chart grid.svg > grid.md
//! ```
mod heat_map;
mod report;

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use bramble_bench::BenchError;
use bramble_bench::grid::{self, Cell, Contender, Outcome};
use bramble_bench::versus::programs::ProgramFlags;
use bramble_bench::versus::{Programs, Rival};
use clap::Parser;
use parking_lot::Mutex;

use report::Results;

/// Servers on a faster card need much CPU time, so nothing runs beside them.
const SHARED_BYTES_PER_S_MAX: u64 = 10_000_000;

/// Compares Bramble with etcd on a range of modelled cards and loads
#[derive(Parser)]
#[command(name = "grid", version)]
struct CommandLine {
    /// Path of `bramble`; default: next to this program
    #[arg(long)]
    bramble: Option<PathBuf>,
    #[command(flatten)]
    programs: ProgramFlags,
    /// How often each cell is measured
    #[arg(long, default_value = "1")]
    turns: NonZeroUsize,
    /// Measures only the cells whose name contains this text; may be repeated
    #[arg(long)]
    only: Vec<String>,
    /// How many measurements on slow cards run at the same time
    #[arg(long, default_value = "4")]
    at_once: NonZeroUsize,
    /// Milliseconds that each client takes to write again
    #[arg(long, default_value = "0")]
    pause_ms: u64,
    /// Directory for the cards
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    within: PathBuf,
    /// Draws the heat map into this SVG file
    #[arg(long)]
    chart: Option<PathBuf>,
}

/// One measurement that is to be made.
#[derive(Clone, Copy, PartialEq)]
struct Trial {
    cell: Cell,
    contender: Contender,
}

fn main() -> ExitCode {
    match CommandLine::parse().run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            eprintln!("Error: {why}");
            ExitCode::FAILURE
        }
    }
}

impl CommandLine {
    fn run(&self) -> Result<(), BenchError> {
        let programs = self.programs()?;
        let trials = self.trials();
        if trials.is_empty() {
            return Err(
                "no cell matches --only; a name looks like `one member: 1 × 0.5 kB on 5 ms, 20 MB/s`".into(),
            );
        }

        let results = Mutex::new(Results::default());
        let (shared, alone): (Vec<Trial>, Vec<Trial>) =
            trials.iter().partition(|trial| trial.cell.card.bytes_per_s <= SHARED_BYTES_PER_S_MAX);
        for _ in 0..self.turns.get() {
            self.measure_all(&shared, self.at_once.get(), &programs, &results);
            self.measure_all(&alone, 1, &programs, &results);
        }

        let results = results.into_inner();
        print!("{}", results.markdown(&programs));
        if let Some(path) = &self.chart {
            std::fs::write(path, heat_map::svg(&results))?;
        }
        if results.count() < trials.len() * self.turns.get() {
            return Err("some measurements have failed; the reasons are above".into());
        }
        Ok(())
    }

    /// The cards are fast while the members start, so Bramble cannot detect them. etcd gets the same timeouts.
    fn programs(&self) -> Result<Programs, BenchError> {
        let mut programs = self.programs.with(self.bramble.as_deref());
        for (flag, default) in [("--media", "sd-a1"), ("--profile", "pi")] {
            if !programs.bramble_flags.iter().any(|given| given.starts_with(flag)) {
                programs.bramble_flags.push(format!("{flag}={default}"));
            }
        }
        programs.etcd_flags = vec!["--heartbeat-interval=250".into(), "--election-timeout=2000".into()];

        match programs.missing(Rival::Bramble).or_else(|| programs.missing(Rival::Etcd)) {
            Some(missing) => Err(missing.into()),
            None => Ok(programs),
        }
    }

    fn trials(&self) -> Vec<Trial> {
        let is_selected = |cell: &Cell| {
            self.only.is_empty() || self.only.iter().any(|text| cell.to_string().contains(text))
        };

        let mut trials = Vec::new();
        for cell in grid::cells().filter(is_selected) {
            trials.push(Trial { cell, contender: Contender::Bramble });
            trials.push(Trial { cell, contender: Contender::Etcd });
            if cell.load.members.has_worn_card() {
                trials.push(Trial { cell, contender: Contender::BrambleWithoutWorn });
            }
        }
        trials
    }

    fn measure_all(&self, trials: &[Trial], at_once: usize, programs: &Programs, results: &Mutex<Results>) {
        let waiting = Mutex::new(trials.iter().copied());
        let measure_some = || {
            while let Some(trial) = { waiting.lock().next() } {
                let Trial { cell, contender } = trial;
                match self.measure(trial, programs) {
                    Ok(outcome) => {
                        eprintln!("{cell}, {contender:?}: {outcome:.1?}");
                        results.lock().add(trial, outcome);
                    }
                    Err(why) => eprintln!("{cell}, {contender:?}: failed: {why}"),
                }
            }
        };

        thread::scope(|scope| {
            for _ in 0..at_once {
                scope.spawn(measure_some);
            }
        });
    }

    fn measure(&self, trial: Trial, programs: &Programs) -> Result<Outcome, BenchError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let pause = Duration::from_millis(self.pause_ms);
        runtime.block_on(grid::measure(trial.cell, trial.contender, pause, programs, &self.within))
    }
}
