//! `scale`: times the commands of `bramblectl`, the gateway, the status page and the calls of the libraries, on stores of
//! one size and of ten times that size. Fails if one of them grows much faster than its store.
//!
//! ```text
//! scale --bramble target/release/bramble --within /var/tmp > scale.md
//! ```
mod cases;
mod commands;
mod embedded;
mod member;
mod stores;
mod timings;

use std::path::PathBuf;
use std::process::ExitCode;

use bramble_bench::versus::Programs;
use bramble_bench::versus::programs::beside;
use clap::{Parser, ValueEnum};

use stores::{Shape, Story};
use timings::{Cost, Timings};

/// The large store has this many times the objects.
const SIZE_FACTOR: usize = 10;
/// A case may take this many times as long there.
const GROWTH_MAX: f64 = 15.0;
/// A shorter time counts as this one, because one timer or flush would decide its growth.
const TIME_MIN_S: f64 = 0.005;
/// The writers that fill a store at once.
const WRITERS: usize = 64;
/// Small pages show what each one costs beyond its keys.
const PAGE_KEYS: usize = 20;
/// How often a case repeats calls that touch one key.
const REPETITIONS: usize = 20;

type Failure = Box<dyn std::error::Error>;

/// Times commands and calls at two sizes; exit code 1 if one grows too fast, 2 if it cannot be measured.
#[derive(Parser)]
#[command(name = "scale", version)]
struct CommandLine {
    /// Path of `bramble`, with `bramblectl` next to it; default: next to this program
    #[arg(long)]
    bramble: Option<PathBuf>,
    /// Number of objects in the small stores
    #[arg(long, default_value_t = 5000)]
    objects: usize,
    /// The stores
    #[arg(long, value_delimiter = ',', default_value = "deletion,hot-key,namespaces,backups")]
    stores: Vec<Shape>,
    /// A store on which something grows too fast is measured up to this many times; the lowest times count
    #[arg(long, default_value_t = 3)]
    runs: u32,
    /// Judges the wall time too, and not only the CPU time; needs an idle machine
    #[arg(long)]
    wall: bool,
    /// Directory for the stores and their backups
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    within: PathBuf,
}

/// The timings of one shape.
struct Column {
    shape: Shape,
    small: Timings,
    large: Timings,
}

#[tokio::main]
async fn main() -> ExitCode {
    let line = CommandLine::parse();
    let columns = match line.measure().await {
        Ok(columns) => columns,
        Err(why) => {
            eprintln!("Error: {why}");
            return ExitCode::from(2);
        }
    };

    print_report(&columns);
    let too_slow: Vec<String> = columns.iter().flat_map(|column| column.too_slow(line.wall)).collect();
    for case in &too_slow {
        eprintln!(
            "Error: this takes more than {GROWTH_MAX} times as long at {SIZE_FACTOR} times the size: {case}"
        );
    }
    if too_slow.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

impl CommandLine {
    async fn measure(&self) -> Result<Vec<Column>, Failure> {
        let forgotten = cases::forgotten_commands().join(", ");
        if !forgotten.is_empty() {
            return Err(
                format!("these commands are neither timed nor listed in cases.rs: {forgotten}").into()
            );
        }

        let small = self.objects;
        let large = SIZE_FACTOR * small;
        let mut columns = Vec::new();
        for &shape in &self.stores {
            let mut column = Column {
                shape,
                small: self.on_store(shape, small).await?,
                large: self.on_store(shape, large).await?,
            };
            for _ in 1..self.runs {
                if column.too_slow(self.wall).is_empty() {
                    break;
                }
                column.small.keep_lowest(&self.on_store(shape, small).await?);
                column.large.keep_lowest(&self.on_store(shape, large).await?);
            }
            columns.push(column);
        }
        Ok(columns)
    }

    async fn on_store(&self, shape: Shape, size: usize) -> Result<Timings, Failure> {
        eprintln!("{}, size {size}", name_of(shape));
        let bramble = std::path::absolute(self.bramble.clone().unwrap_or_else(|| beside("bramble")))?;
        let mut programs = Programs { bramble, ..Programs::default() };
        programs.skip_media_probe();
        let dir = tempfile::tempdir_in(std::path::absolute(&self.within)?)?;

        let story = Story::of(shape, size);
        let mut timings = Timings::default();
        let before = commands::measure(&story, &programs, dir.path(), &mut timings).await?;
        member::measure(dir.path(), before, &mut timings).await?;
        embedded::measure(&story, dir.path(), &mut timings).await?;
        Ok(timings)
    }
}

impl Column {
    fn too_slow(&self, judges_wall: bool) -> Vec<String> {
        let mut cases = Vec::new();
        for ((name, small), (_, large)) in self.small.costs.iter().zip(&self.large.costs) {
            let waits_too_long = judges_wall && growth(small.wall_s, large.wall_s) > GROWTH_MAX;
            if waits_too_long || growth(small.cpu_s, large.cpu_s) > GROWTH_MAX {
                cases.push(format!("`{name}` on {}", name_of(self.shape)));
            }
        }
        cases
    }

    fn cell(&self, row: usize) -> String {
        let small: Cost = self.small.costs[row].1;
        let large: Cost = self.large.costs[row].1;
        format!(
            "{:.0} → {:.0} ms, ×{:.1} (×{:.1})",
            small.cpu_s * 1e3,
            large.cpu_s * 1e3,
            growth(small.cpu_s, large.cpu_s),
            growth(small.wall_s, large.wall_s)
        )
    }
}

fn growth(small_s: f64, large_s: f64) -> f64 {
    large_s.max(TIME_MIN_S) / small_s.max(TIME_MIN_S)
}

fn name_of(shape: Shape) -> String {
    shape.to_possible_value().expect("none is skipped").get_name().to_owned()
}

fn print_report(columns: &[Column]) {
    let names: Vec<String> = columns.iter().map(|column| name_of(column.shape)).collect();
    println!("| CPU time, its growth (and that of the wall time) | {} |", names.join(" | "));
    println!("|---|{}", "---|".repeat(columns.len()));
    for (row, (name, _)) in columns[0].small.costs.iter().enumerate() {
        let cells: Vec<String> = columns.iter().map(|column| column.cell(row)).collect();
        println!("| `{name}` | {} |", cells.join(" | "));
    }

    println!("\n| not timed | why |\n|---|---|");
    for (reason, commands) in cases::UNTIMED {
        println!("| {commands} | {reason} |");
    }
}
