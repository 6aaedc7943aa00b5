//! `year`: replays a Kubernetes cluster's year on Bramble and on etcd, month by month in turn, each on a new ext4 file
//! system on a loop device. It shows whether cost, memory, files and writes grow with the history.
//!
//! ```text
//! year --within /var/tmp --plots . > year.md
//! ```
mod report;

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use bramble_bench::disk::Disk;
use bramble_bench::load::year::Year;
use bramble_bench::versus::programs::default_etcd;
use bramble_bench::versus::{Programs, Rival, Running, file_bytes};
use clap::Parser;

use crate::report::Month;

const DISK_BYTES: u64 = 2 << 30;
/// Days before the first month. In them, a new server allocates its log and fills its caches, which it does only once.
const WARM_UP_DAYS: u32 = 30;

/// Replays a Kubernetes cluster's year on Bramble and etcd, each on a new ext4 file system; needs root
#[derive(Parser)]
#[command(name = "year", version)]
struct CommandLine {
    /// Path of `bramble`; default: next to this program
    #[arg(long)]
    bramble: Option<PathBuf>,
    /// Additional flag for `bramble`; may be repeated
    #[arg(long, allow_hyphen_values = true)]
    bramble_flag: Vec<String>,
    /// Path of `etcd`
    #[arg(long, default_value_os_t = default_etcd())]
    etcd: PathBuf,
    /// Servers to compare: bramble, etcd, or both
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "bramble,etcd",
        hide_possible_values = true
    )]
    rivals: Vec<Rival>,
    /// Directory for the disk images, on the disk to measure
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    within: PathBuf,
    /// Number of months
    #[arg(long, default_value_t = 12, value_parser = clap::value_parser!(u32).range(1..))]
    months: u32,
    /// Days per month; a day has about 570 requests
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..))]
    days: u32,
    /// Days from one backup to the next; each backup lasts a day. 0 means no backups
    #[arg(long, default_value_t = 7)]
    backup_every: u32,
    /// Writes charts as SVG into this directory
    #[arg(long)]
    plots: Option<PathBuf>,
}

/// A server and its cluster. The fields are dropped in this order.
struct Contestant {
    year: Year,
    server: Running,
    disk: Disk,
}

impl Contestant {
    async fn start(rival: Rival, programs: &Programs, within: &Path) -> Result<Contestant, Box<dyn Error>> {
        let disk = Disk::make(DISK_BYTES, within, "")?;
        let data = disk.files().join("data");
        std::fs::create_dir(&data)?;
        let server = Running::start(rival, programs, &data).await?;
        let mut year = Year::begin(server.connect().await?).await?;
        for _ in 0..WARM_UP_DAYS {
            year.day().await?;
        }
        year.take_tally();
        Ok(Contestant { year, server, disk })
    }

    /// Returns the bytes written to the device, after the file system has flushed its dirty data.
    fn written_bytes(&self) -> Result<u64, Box<dyn Error>> {
        Command::new("sync").arg("--file-system").arg(self.disk.files()).status()?;
        Ok(self.disk.device().io_counts()?.bytes)
    }

    /// Plays a month. `before` and the second result are the totals of CPU time and bytes written.
    async fn month(
        &mut self,
        days: u32,
        backup_every: u32,
        before: (f64, u64),
    ) -> Result<(Month, (f64, u64)), Box<dyn Error>> {
        let mut memory_bytes = 0;
        let mut anonymous_bytes = 0;
        let mut file_backed_bytes = 0;
        let mut files = 0;

        for day in 0..days {
            if day.checked_rem(backup_every) == Some(0) {
                self.year.day_with_backup(self.server.connect().await?).await?;
            } else {
                self.year.day().await?;
            }
            let usage = self.server.process_usage()?;
            memory_bytes += usage.resident_bytes;
            anonymous_bytes += usage.anonymous_bytes;
            file_backed_bytes += usage.file_backed_bytes;
            files += file_bytes(self.server.data(), &["log", "wal"])?;
        }

        let tally = self.year.take_tally();
        let now = self.totals()?;
        let month = Month {
            requests: tally.latencies_us.len(),
            writes: tally.writes,
            payload_bytes: tally.payload_bytes,
            cpu_s: now.0 - before.0,
            p99_us: tally.latencies_us.value_at_quantile(0.99),
            memory_bytes: memory_bytes / u64::from(days),
            anonymous_bytes: anonymous_bytes / u64::from(days),
            file_backed_bytes: file_backed_bytes / u64::from(days),
            file_bytes: files / u64::from(days),
            written_bytes: now.1 - before.1,
        };
        Ok((month, now))
    }

    fn totals(&self) -> Result<(f64, u64), Box<dyn Error>> {
        Ok((self.server.process_usage()?.cpu_s, self.written_bytes()?))
    }
}

async fn run(line: CommandLine) -> Result<(), Box<dyn Error>> {
    let bramble = line.bramble.unwrap_or(std::env::current_exe()?.with_file_name("bramble"));
    let mut programs =
        Programs { bramble, etcd: line.etcd, bramble_flags: line.bramble_flag, ..Programs::default() };
    programs.skip_media_probe();

    let mut contestants = Vec::new();
    let mut years = Vec::new();
    for rival in line.rivals {
        if !matches!(rival, Rival::Bramble | Rival::Etcd) {
            return Err(
                format!("{} cannot serve these requests; use --rivals bramble,etcd", rival.name()).into()
            );
        }
        let contestant = Contestant::start(rival, &programs, &line.within).await?;
        contestants.push((contestant.totals()?, contestant));
        years.push((rival, Vec::new()));
    }

    for number in 1..=line.months {
        for ((totals, contestant), (rival, months)) in contestants.iter_mut().zip(&mut years) {
            // Work that a server does between its turns counts towards its next month.
            let month;
            (month, *totals) = contestant.month(line.days, line.backup_every, *totals).await?;
            eprintln!("month {number}, {}: {month:?}", rival.name());
            months.push(month);
        }
    }
    print!("{}", report::tables(&years));
    line.plots.map_or(Ok(()), |folder| report::plots(&years, &folder))
}

#[tokio::main]
async fn main() -> ExitCode {
    match run(CommandLine::parse()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            eprintln!("year: {why}");
            ExitCode::FAILURE
        }
    }
}
