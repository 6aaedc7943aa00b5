//! Measures many small keys: memory, disk space and restart time.
use std::path::Path;
use std::time::{Duration, Instant};

use super::{Figures, Programs, Rival, Running, Sample, at_rest, data, file_bytes};
use crate::disk::IoCounts;
use crate::{BenchError, load, memory_figures};

/// The size of a value in bytes.
const VALUE_BYTES: usize = 256;
/// The connections that the clients share.
const CONNECTIONS: usize = 4;
/// The log directories of Bramble and etcd.
const LOGS: [&str; 2] = ["log", "wal"];
/// How long to wait at most until a server writes nothing.
const QUIET_WITHIN: Duration = Duration::from_secs(120);

/// A load of many keys, each created once.
#[derive(Clone, Copy, Debug)]
pub struct ManyKeys {
    /// The number of keys.
    pub keys: u64,
    /// The number of clients that create them.
    pub clients: u32,
    /// The load stops after this time; the figure `keys` says how far it got.
    pub within: Duration,
    /// The time without writes after which a server is quiet.
    pub quiet: Duration,
}

impl ManyKeys {
    /// Returns the name for reports.
    pub fn name(&self) -> String {
        format!("{} keys of {VALUE_BYTES} B", self.keys)
    }

    /// Starts a server in the new directory `folder`, creates the keys and restarts it. `io_counts` counts its disk.
    ///
    /// # Errors
    /// The error of the server or of the system.
    pub async fn measure(
        &self,
        rival: Rival,
        programs: &Programs,
        folder: &Path,
        io_counts: impl Fn() -> Result<IoCounts, BenchError>,
    ) -> Result<Figures, BenchError> {
        std::fs::create_dir(folder)?;
        let server = Running::start(rival, programs, folder).await?;
        at_rest(&io_counts, self.quiet, QUIET_WITHIN).await?;
        let before = Sample::look(&server, io_counts()?, 0.0)?;
        let mut channels = Vec::new();
        for _ in 0..CONNECTIONS {
            channels.push(server.connect().await?);
        }

        let begun = Instant::now();
        let keys = load::create(&channels, &data(self.keys, VALUE_BYTES), self.clients, self.within)
            .await
            .map_err(|why| format!("cannot create the keys: {why}"))?;
        let load_s = begun.elapsed().as_secs_f64();
        let loaded = server.process_usage()?;
        drop(channels);
        at_rest(&io_counts, self.quiet, QUIET_WITHIN).await?;

        let settled = Sample::look(&server, io_counts()?, 0.0)?;
        let without_logs = file_bytes(folder, &LOGS)?;
        let server = server.restart(programs).await?;
        let first = server.process_usage()?;
        tokio::time::sleep(self.quiet).await;

        let mut figures = Figures::from([
            ("keys", keys as f64),
            ("load s", load_s),
            ("files MB", settled.file_bytes as f64 / 1e6),
            ("files MB, without the log", without_logs as f64 / 1e6),
            ("device B/put", (settled.asked - before.asked).bytes as f64 / keys as f64),
            ("restart ms", server.started_in.as_secs_f64() * 1e3),
        ]);

        figures.extend(memory_figures!(before.usage, ", empty"));
        figures.extend(memory_figures!(loaded, ", after the load"));
        figures.extend(memory_figures!(settled.usage, ", after the load, quiet"));
        figures.extend(memory_figures!(first, ", restarted"));
        figures.extend(memory_figures!(server.process_usage()?, ", restarted, quiet"));
        figures.extend(settled.own.iter().map(|(name, now)| (*name, now - before.own[name])));
        Ok(figures)
    }
}
