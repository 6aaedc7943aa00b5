//! `cardsim`: simulated memory cards with realistic speed, wear and power cuts, for any program that writes files.
//!
//! ```text
//! cardsim run --card cheap -- bramble --data-dir {}       run a program on a card, and report the wear
//! cardsim replay etcd.trace                               replay recorded requests on all kinds of cards
//! cardsim hold --file-system xfs                          make a card for experiments with power cuts
//! cardsim kinds                                           list the kinds of cards
//! ```
mod hold;
mod replay;
mod run;

use std::path::PathBuf;
use std::process::ExitCode;

use bramble_bench::BenchError;
use bramble_bench::cardsim::cost::{PRESETS, Preset, ReadClass};
use bramble_bench::cardsim::{Card, CardOptions};
use clap::{Args, Parser, Subcommand, ValueEnum};

/// Simulated memory cards with realistic speed, wear and power cuts. Times and wear come from a model
#[derive(Parser)]
#[command(name = "cardsim", version)]
struct CommandLine {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Runs a program on a new card, reports what it did to the card, and removes the card, also after Ctrl-C
    Run {
        #[command(flatten)]
        slot: Slot,
        /// Kind of card (`cardsim kinds`)
        #[arg(long, value_parser = preset)]
        card: Preset,
        /// Records all writes and flushes in this file, for `cardsim replay`
        #[arg(long)]
        record: Option<PathBuf>,
        /// Size in GB of the card whose lifetime is estimated
        #[arg(long, default_value_t = 32.0)]
        card_gb: f64,
        /// Format of the report, which goes to standard error
        #[arg(long, value_enum, default_value_t = Output::Text)]
        output: Output,
        /// The program and its arguments; {} stands for the card's mount point, as does $CARD
        #[arg(required = true, last = true)]
        program: Vec<String>,
    },
    /// Calculates what recorded requests do to a card, without waiting
    Replay {
        /// The trace: "seconds letters offset length" on each line; length 0 is a flush
        trace: PathBuf,
        /// Kind of card; default: all
        #[arg(long, value_parser = preset)]
        card: Option<Preset>,
        /// How many times the trace is replayed on the same card
        #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=1000))]
        times: u64,
        /// Number of client puts in the trace; default: from its line "# puts N"
        #[arg(long)]
        puts: Option<u64>,
    },
    /// Makes a card for experiments: prints its mount point, then reads commands from standard input
    #[command(after_help = hold::HELP)]
    Hold {
        #[command(flatten)]
        slot: Slot,
        /// Kind of card that sets the speed; default: no delay
        #[arg(long, value_parser = preset)]
        card: Option<Preset>,
    },
    /// Lists the kinds of cards
    Kinds,
}

/// Options for a new card.
#[derive(Args)]
struct Slot {
    /// File system of the card
    #[arg(long, value_enum, default_value_t = FileSystem::Ext4)]
    file_system: FileSystem,
    /// Additional mount options
    #[arg(long, default_value = "")]
    mount_options: String,
    /// Size in MiB; xfs needs 300. The image is sparse and takes only the space that is written
    #[arg(long, default_value_t = 512, value_parser = clap::value_parser!(u64).range(16..=65536))]
    mib: u64,
    /// Directory for the card's image
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    within: PathBuf,
    /// Makes reads as slow as on a card of this class; default: they take no time
    #[arg(long, value_enum, requires = "card")]
    reads: Option<ReadClass>,
}

#[derive(Clone, Copy, ValueEnum)]
enum FileSystem {
    Ext4,
    Xfs,
}

#[derive(Clone, Copy, ValueEnum)]
enum Output {
    Text,
    Json,
}

fn preset(name: &str) -> Result<Preset, BenchError> {
    let names = PRESETS.map(|preset| preset.name).join(", ");
    Preset::named(name).ok_or_else(|| format!("expected one of {names}").into())
}

impl Slot {
    fn options(self, preset: Option<Preset>) -> CardOptions {
        let usual = match self.file_system {
            FileSystem::Ext4 => CardOptions::ext4(),
            FileSystem::Xfs => CardOptions::xfs(),
        };
        let bytes = self.mib << 20;
        let mount_options = self.mount_options;
        let within = self.within;
        let preset = preset.map(|preset| Preset { reads: self.reads, ..preset });
        CardOptions { bytes, mount_options, within, preset, ..usual }
    }
}

fn main() -> ExitCode {
    match CommandLine::parse().command {
        Command::Run { slot, card, record, card_gb, output, program } => {
            let options = slot.options(Some(card));
            possible(&options).unwrap_or_else(|| run::run(options, record, card_gb, output, &program))
        }
        Command::Hold { slot, card } => {
            let options = slot.options(card);
            possible(&options).unwrap_or_else(|| hold::hold(options))
        }
        Command::Replay { trace, card, times, puts } => replay::replay(&trace, card, times, puts),
        Command::Kinds => {
            for Preset { name, like, .. } in PRESETS {
                println!("{name:10} {like}");
            }
            ExitCode::SUCCESS
        }
    }
}

/// Returns a failure if this machine cannot make such a card.
fn possible(options: &CardOptions) -> Option<ExitCode> {
    let missing = Card::missing(options.file_system)?;
    eprintln!("a simulated card needs {missing}, which is not available");
    Some(ExitCode::FAILURE)
}
