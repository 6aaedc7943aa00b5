//! The tables and charts of a year.
use std::error::Error;
use std::path::Path;

use bramble_bench::plot::{self, Axes, Base, Line};
use bramble_bench::versus::Rival;

/// What one server did in a month.
#[derive(Clone, Copy, Debug)]
pub struct Month {
    pub requests: u64,
    pub writes: u64,
    pub payload_bytes: u64,
    pub cpu_s: f64,
    pub p99_us: u64,
    /// Resident memory, the mean of the days.
    pub memory_bytes: u64,
    /// Its anonymous part.
    pub anonymous_bytes: u64,
    /// Its file-backed part.
    pub file_backed_bytes: u64,
    /// Files without the log, the mean of the days.
    pub file_bytes: u64,
    /// Bytes that the device has got.
    pub written_bytes: u64,
}

/// The name of a figure's chart, its label, and its value.
type Figure = (&'static str, &'static str, fn(&Month) -> f64);

const FIGURES: [Figure; 7] = [
    ("cpu", "CPU time per request, µs", |month| month.cpu_s * 1e6 / month.requests as f64),
    ("p99", "p99 latency, ms", |month| month.p99_us as f64 / 1e3),
    ("memory", "resident memory, MB", |month| month.memory_bytes as f64 / 1e6),
    ("memory-anonymous", "anonymous memory, MB", |month| month.anonymous_bytes as f64 / 1e6),
    ("memory-file-backed", "file-backed memory, MB", |month| month.file_backed_bytes as f64 / 1e6),
    ("files", "files without the log, MB", |month| month.file_bytes as f64 / 1e6),
    ("written", "written per write, kB", |month| month.written_bytes as f64 / 1e3 / month.writes as f64),
];

/// Returns the first and the last month, and the median and range of all, in Markdown.
pub fn tables(years: &[(Rival, Vec<Month>)]) -> String {
    let mut text =
        "| | | first month | last month | last ÷ first | median (range) |\n|---|---|---|---|---|---|\n"
            .to_owned();
    for (_, label, value) in FIGURES {
        for (rival, months) in years {
            let mut values: Vec<f64> = months.iter().map(value).collect();
            let first = values[0];
            let last = values[values.len() - 1];
            values.sort_by(f64::total_cmp);

            let least = values[0];
            let median = values[values.len() / 2];
            let most = values[values.len() - 1];
            let name = rival.name();
            let growth = last / first;
            text += &format!(
                "| {label} | {name} | {first:.1} | {last:.1} | {growth:.2} | {median:.1} ({least:.1} to \
                 {most:.1}) |\n"
            );
        }
    }

    for (rival, months) in years {
        let sum = |of: fn(&Month) -> u64| months.iter().map(of).sum::<u64>();
        let requests = sum(|month| month.requests);
        let writes = sum(|month| month.writes);
        let payload = sum(|month| month.payload_bytes) / writes;
        let written = sum(|month| month.written_bytes) / writes;
        text += &format!(
            "\n{}: {requests} requests, {writes} writes; per write {payload} B of keys and values, \
             {written} B to the device.\n",
            rival.name()
        );
    }
    text
}

/// Draws a chart of each figure into `folder`.
pub fn plots(years: &[(Rival, Vec<Month>)], folder: &Path) -> Result<(), Box<dyn Error>> {
    std::fs::create_dir_all(folder)?;
    for (name, label, value) in FIGURES {
        let line = |(rival, months): &(Rival, Vec<Month>)| Line {
            name: rival.name().to_owned(),
            points: (1..).map(f64::from).zip(months.iter().map(value)).collect(),
        };
        let axes = Axes { x: "month", y: label, x_is_log: false, base: Base::Zero };
        let chart = plot::lines(label, &axes, &years.iter().map(line).collect::<Vec<_>>())?;
        std::fs::write(folder.join(format!("{name}.svg")), chart)?;
    }
    Ok(())
}
