//! Measures a `history` that must search all of a series of encrypted backups.
use std::path::{Path, PathBuf};
use std::process::Command;

use bramble_bench::BenchError;
use bramble_bench::load;
use bramble_bench::versus::{Figures, Programs, Report, Rival, Running, data};

use crate::run;

const BACKUPS: u64 = 30;
const VALUE_BYTES: usize = 4_000;
/// One in so many keys is written again before each backup.
const CHANGED_ONE_IN: u64 = 100;
/// The unit of the times in `/proc`.
const TICKS_PER_S: f64 = 100.0;

/// Measures each `bramblectl` among `searchers` on the same backups.
pub(crate) async fn measure(
    megabytes: u64,
    programs: &Programs,
    searchers: &[PathBuf],
    within: &Path,
    report: &mut Report,
) -> Result<(), BenchError> {
    let folder = tempfile::tempdir_in(within)?;
    let url = format!("file://{}/backups", folder.path().display());
    save_series(megabytes * 1_000_000 / VALUE_BYTES as u64, programs, folder.path(), &url).await?;

    for searcher in searchers {
        let title = format!("history in {BACKUPS} backups of {megabytes} MB, by {}", searcher.display());
        report.add(&title, Rival::Bramble, search(searcher, &url, folder.path())?);
    }
    Ok(())
}

fn search(searcher: &Path, url: &str, scratch: &Path) -> Result<Figures, BenchError> {
    let mut history = with_passphrase(searcher);
    history.args(["history", url, "/registry/configmaps/shop/missing"]).env("TMPDIR", scratch);
    let cpu_before_s = children_cpu_s()?;
    let written_before = written_bytes()?;

    let error = String::from_utf8_lossy(&history.output()?.stderr).into_owned();
    if !error.contains(&format!("not found in any revision of {BACKUPS} backups")) {
        return Err(BenchError::Failed(error));
    }
    Ok(Figures::from([
        ("the tool's CPU s", children_cpu_s()? - cpu_before_s),
        ("MB written", (written_bytes()? - written_before) / 1e6),
    ]))
}

async fn save_series(keys: u64, programs: &Programs, folder: &Path, url: &str) -> Result<(), BenchError> {
    let data_dir = folder.join("data");
    std::fs::create_dir(&data_dir)?;
    let server = Running::start(Rival::Bramble, programs, &data_dir).await?;
    let channels = [server.connect().await?];

    for number in 0..BACKUPS {
        let written = if number == 0 { keys } else { keys.div_ceil(CHANGED_ONE_IN) };
        load::fill(&channels, &data(written, VALUE_BYTES), 1 + 100 * number).await?;

        let mut save = with_passphrase(&programs.bramble.with_file_name("bramblectl"));
        save.args([
            "--endpoints",
            &server.url(),
            "snapshot",
            "save",
            url,
            "--encrypt-to=passphrase",
            "--verify=size",
        ]);
        run(save).await?;
    }
    Ok(())
}

fn with_passphrase(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.env("BRAMBLE_BACKUP_PASSPHRASE", "benchmark").env("BRAMBLE_SERVICE", "off");
    command
}

/// Returns the CPU time of the children that have ended: `cutime` and `cstime`.
fn children_cpu_s() -> Result<f64, BenchError> {
    let stat = std::fs::read_to_string("/proc/self/stat")?;
    let (_, fields) = stat.rsplit_once(") ").ok_or("/proc/self/stat has no name")?;
    let ticks: f64 = fields.split(' ').skip(13).take(2).filter_map(|field| field.parse::<f64>().ok()).sum();
    Ok(ticks / TICKS_PER_S)
}

/// Includes the children that have ended.
fn written_bytes() -> Result<f64, BenchError> {
    let counters = std::fs::read_to_string("/proc/self/io")?;
    let written = counters.lines().find_map(|line| line.strip_prefix("wchar: ")?.parse().ok());
    Ok(written.ok_or("/proc/self/io has no wchar")?)
}
