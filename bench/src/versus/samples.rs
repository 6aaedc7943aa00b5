//! Samples a server's memory and disk use over time, and detects growth.
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use serde_json::{Value, json};

use super::rival::Running;
use super::scene::counted;
use super::{Figures, ProcessUsage};
use crate::disk::IoCounts;
use crate::memory_figures;
use crate::plot::Line;

/// The state of a server at one moment.
#[derive(Clone, Debug)]
pub struct Sample {
    /// Minutes since the start.
    pub minute: f64,
    /// CPU time and memory.
    pub usage: ProcessUsage,
    /// The disk space that its files take.
    pub file_bytes: u64,
    /// The requests to the disk so far.
    pub asked: IoCounts,
    /// Bramble's own counters, from `counted`; empty for other servers.
    pub own: Figures,
}

impl Sample {
    /// Takes a sample, `minute` minutes after the start.
    ///
    /// # Errors
    /// The server has exited, or its files cannot be read.
    pub fn look(server: &Running, asked: IoCounts, minute: f64) -> Result<Sample, String> {
        let message = |error: io::Error| error.to_string();
        Ok(Sample {
            minute,
            usage: server.process_usage().map_err(message)?,
            file_bytes: file_bytes(server.data(), &[]).map_err(message)?,
            asked,
            own: counted(server)?,
        })
    }

    fn json(&self) -> Value {
        json!({
            "minute": self.minute, "resident_bytes": self.usage.resident_bytes, "file_bytes": self.file_bytes,
            "anonymous_bytes": self.usage.anonymous_bytes, "file_backed_bytes": self.usage.file_backed_bytes,
            "device_bytes": self.asked.bytes, "device_writes": self.asked.writes,
            "device_flushes": self.asked.flushes, "own": self.own,
        })
    }
}

/// Returns the disk space of the files in a directory, without holes and without subdirectories named in `without`.
///
/// # Errors
/// A file cannot be read. Files that disappear meanwhile count as nothing.
pub fn file_bytes(dir: &Path, without: &[&str]) -> io::Result<u64> {
    let mut all = 0;
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let metadata = match entry.metadata() {
            Err(why) if why.kind() == io::ErrorKind::NotFound => continue,
            metadata => metadata?,
        };
        if !metadata.is_dir() {
            all += metadata.blocks() * 512;
        } else if !without.iter().any(|name| entry.file_name() == *name) {
            all += file_bytes(&entry.path(), without)?;
        }
    }
    Ok(all)
}

/// All samples, in order.
#[derive(Clone, Debug, Default)]
pub struct Samples(pub Vec<Sample>);

impl Samples {
    /// Returns the first, last and highest values, and the growth trend over the second half of the time.
    pub fn figures(&self) -> Figures {
        let (Some(first), Some(last)) = (self.0.first(), self.0.last()) else { return Figures::new() };
        let mb = |bytes: u64| bytes as f64 / 1e6;
        let memory = self.points(|sample| mb(sample.usage.resident_bytes));
        let files = self.points(|sample| mb(sample.file_bytes));
        let most = |points: &[(f64, f64)]| points.iter().map(|point| point.1).fold(0.0, f64::max);

        let mut figures = Figures::from([
            ("RSS MB, most", most(&memory)),
            ("RSS MB, growth in the last half", growth_in_last_half(&memory)),
            ("files MB, start", mb(first.file_bytes)),
            ("files MB, end", mb(last.file_bytes)),
            ("files MB, most", most(&files)),
            ("files MB, growth in the last half", growth_in_last_half(&files)),
        ]);

        figures.extend(memory_figures!(first.usage, ", start"));
        figures.extend(memory_figures!(last.usage, ", end"));
        figures
    }

    /// Returns the samples as a line over minutes.
    pub fn line(&self, name: &str, of: impl Fn(&Sample) -> f64) -> Line {
        Line { name: name.to_owned(), points: self.points(of) }
    }

    /// Returns the samples as JSON.
    pub fn json(&self) -> Value {
        self.0.iter().map(Sample::json).collect()
    }

    fn points(&self, of: impl Fn(&Sample) -> f64) -> Vec<(f64, f64)> {
        self.0.iter().map(|sample| (sample.minute, of(sample))).collect()
    }
}

/// Fits a line through the second half of the points (least squares) and returns how much it rises.
fn growth_in_last_half(points: &[(f64, f64)]) -> f64 {
    let half = &points[points.len() / 2..];
    let (Some(first), Some(last)) = (half.first(), half.last()) else { return 0.0 };
    let mean = |of: fn(&(f64, f64)) -> f64| half.iter().map(of).sum::<f64>() / half.len() as f64;
    let x = mean(|point| point.0);
    let y = mean(|point| point.1);
    let spread: f64 = half.iter().map(|point| (point.0 - x).powi(2)).sum();
    let together: f64 = half.iter().map(|point| (point.0 - x) * (point.1 - y)).sum();
    if spread > 0.0 { together / spread * (last.0 - first.0) } else { 0.0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_is_the_trend_of_the_last_half() {
        let after_a_start: Vec<_> =
            (0..20).map(|x| (f64::from(x), if x < 10 { f64::from(x) } else { 9.0 })).collect();
        assert_eq!(growth_in_last_half(&after_a_start), 0.0);
        let steady: Vec<_> = (0..20).map(|x| (f64::from(x), 5.0 + 2.0 * f64::from(x))).collect();
        assert!((growth_in_last_half(&steady) - 18.0).abs() < 1e-9);
        let saw: Vec<_> = (0..40).map(|x| (f64::from(x), f64::from(x % 2))).collect();
        assert!(growth_in_last_half(&saw).abs() < 0.2);
        assert_eq!(growth_in_last_half(&[(1.0, 2.0)]), 0.0);
    }

    #[test]
    fn files_count_as_much_as_they_take() {
        let dir =
            tempfile::tempdir_in(env!("CARGO_MANIFEST_DIR").to_owned() + "/..").expect("a folder on a disk");
        let file = |path: &str, bytes: usize| {
            let path = dir.path().join(path);
            std::fs::create_dir_all(path.parent().expect("a folder")).expect("made");
            let file = std::fs::File::create(path).expect("a file");
            std::os::unix::fs::FileExt::write_all_at(&file, &vec![7; bytes], 1 << 20).expect("written");
            file.sync_all().expect("synced");
        };

        file("engine/a", 40_960);
        file("log/b", 8192);
        let all = file_bytes(dir.path(), &[]);
        let without = file_bytes(dir.path(), &["log"]);
        let all = all.expect("counted");
        let without = without.expect("counted");
        assert!(
            (40_960..60_000).contains(&without) && (without + 8192..80_000).contains(&all),
            "{all} {without}"
        );
    }
}
