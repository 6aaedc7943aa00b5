//! Runs all measurements: first the ways to write a log, then each workload on each server.
use std::path::Path;
use std::time::Duration;

use bramble_bench::BenchError;
use bramble_bench::disk::IoCounts;
use bramble_bench::load::{self, Times, Work};
use bramble_bench::shape::{Log, Shape};
use bramble_bench::versus::scenes::KUBERNETES;
use bramble_bench::versus::{Figures, Measured, Programs, Rival, Running, Scene, data, scene};
use tempfile::TempDir;

use crate::location::Location;
use crate::observer::{Observations, Observer};
use crate::quiet::{self, Window};

/// Nothing compacts the history, so a longer Kubernetes scene could exceed the quota of a store.
const KUBERNETES_AT_MOST: Duration = Duration::from_secs(20);

/// Returns a scene with puts of 1 KiB. On a slow card, one client could not keep the rate; four can.
const fn put(name: &'static str, keys: u64, clients: u32, rate: Option<f64>) -> Scene {
    Scene { rate, ..scene(name, Work::Put, data(keys, 1024), clients, &[]) }
}

/// The workloads, by their keys. Every key is written once before.
const WORKLOADS: [&[Scene]; 3] = [
    &[KUBERNETES],
    &[
        put("2,000 keys, 3 puts/s", 2000, 4, Some(3.0)),
        put("2,000 keys, 10 puts/s", 2000, 4, Some(10.0)),
        put("2,000 keys, 20 puts/s", 2000, 4, Some(20.0)),
        put("2,000 keys, 1 client", 2000, 1, None),
        put("2,000 keys, 16 clients", 2000, 16, None),
    ],
    &[
        put("50,000 keys, 3 puts/s", 50_000, 4, Some(3.0)),
        put("50,000 keys, 10 puts/s", 50_000, 4, Some(10.0)),
        put("50,000 keys, 20 puts/s", 50_000, 4, Some(20.0)),
        put("50,000 keys, 1 client", 50_000, 1, None),
        put("50,000 keys, 16 clients", 50_000, 16, None),
    ],
];

/// The ways to write a log, without pause; the cheapest also at a fixed rate, because the file system writes its
/// journal at fixed times.
const SHAPES: [(Shape, Option<f64>); 6] = [
    (Shape::Append, None),
    (Shape::Fallocate, None),
    (Shape::OverwriteTail, None),
    (Shape::Overwrite4k, None),
    (Shape::Overwrite16k, None),
    (Shape::Overwrite4k, Some(10.0)),
];

/// The lengths of all measurements.
#[derive(Clone, Copy)]
pub struct Lengths {
    pub paced: Duration,
    pub closed: Duration,
    pub shape: Duration,
    pub window: Window,
    /// How many rows of [`WORKLOADS`] are run.
    pub workloads: usize,
}

/// One measurement.
pub struct Part {
    pub run: u32,
    pub name: String,
    pub rival: Rival,
    pub measured: Measured,
    pub watched: Observations,
}

/// A measurement that failed.
pub struct Failure {
    pub run: u32,
    pub rival: Rival,
    pub why: String,
}

/// All results.
#[derive(Default)]
pub struct Measurements {
    pub shapes: Vec<Part>,
    pub workloads: Vec<Part>,
    pub failures: Vec<Failure>,
}

/// What to measure, and where.
pub struct Plan<'a> {
    pub location: &'a Location,
    pub programs: &'a Programs,
    pub rivals: &'a [Rival],
    pub lengths: Lengths,
    /// Runs only workloads whose name contains this.
    pub only: &'a str,
    pub runs: u32,
}

impl Plan<'_> {
    /// Runs all measurements. If a server fails, its remaining workloads are skipped and the failure is reported.
    pub async fn run(&self) -> Measurements {
        let mut measurements = Measurements::default();
        for run in 1..=self.runs {
            if let Err(why) = self.shapes(run, &mut measurements).await {
                measurements.failures.push(Failure { run, rival: Rival::Bare, why: why.to_string() });
            }

            for scenes in &WORKLOADS[..self.lengths.workloads] {
                for rival in self.rivals {
                    eprintln!("run {run} of {}: {}, {} keys", self.runs, rival.name(), scenes[0].data.keys);
                    if let Err(why) = self.workloads(run, *rival, scenes, &mut measurements).await {
                        eprintln!("{} failed: {why}", rival.name());
                        measurements.failures.push(Failure { run, rival: *rival, why: why.to_string() });
                    }
                }
            }
        }
        measurements
    }

    async fn shapes(&self, run: u32, measurements: &mut Measurements) -> Result<(), BenchError> {
        for (shape, rate) in SHAPES {
            let name = rate.map_or(shape.name().to_owned(), |rate| format!("{}, {rate}/s", shape.name()));
            eprintln!("run {run} of {}: {name}", self.runs);
            let folder = self.folder()?;
            let mut log = Log::make(shape, folder.path()).map_err(|why| format!("{name}: {why}"))?;
            let reason = self.quiet(None)?;
            let length = if rate.is_some() { self.lengths.paced } else { self.lengths.shape };
            let watch = Observer::begin(self.location.device.clone(), None, length);
            let before = self.io_counts()?;
            let times = tokio::task::spawn_blocking(move || log.run(rate, length));
            let times = times.await?.map_err(|why| format!("{name}: {why}"))?;
            let asked = self.io_counts()?.zip(before).map(|(now, then)| now - then);
            let mut watched = watch.end();
            watched.reasons.extend(reason);
            let measured = told_of(&times, asked);
            measurements.shapes.push(Part { run, name, rival: Rival::Bare, measured, watched });
        }
        Ok(())
    }

    async fn workloads(
        &self,
        run: u32,
        rival: Rival,
        scenes: &[Scene],
        measurements: &mut Measurements,
    ) -> Result<(), BenchError> {
        if !scenes.iter().any(|scene| scene.name.contains(self.only)) {
            return Ok(());
        }

        let folder = self.folder()?;
        let is_kubernetes = scenes[0].work == Work::Kubernetes;
        if is_kubernetes && !scenes[0].is_for(rival) {
            return Ok(());
        }

        let programs = if is_kubernetes { self.programs.with_tls()? } else { self.programs.clone() };
        let server = Running::start(rival, &programs, folder.path()).await?;
        let filler = scenes[0].connect(&server).await?;
        load::fill(&filler, &scenes[0].data, 1)
            .await
            .map_err(|why| format!("cannot write the initial keys: {why}"))?;

        for scene in scenes.iter().filter(|scene| scene.name.contains(self.only)) {
            let channels = scene.connect(&server).await?;
            let reason = self.quiet(Some(server.id()))?;
            eprintln!("  {}", scene.name);
            let length = if scene.rate.is_some() { self.lengths.paced } else { self.lengths.closed };
            let length = if is_kubernetes { length.min(KUBERNETES_AT_MOST) } else { length };
            let device = self.location.device.as_ref();
            let watch = Observer::begin(device.cloned(), Some(server.id()), length);
            let measured = scene.measure(&server, &channels, device, length).await;
            let mut watched = watch.end();
            let mut measured = measured?;
            watched.reasons.extend(reason);
            measured.figures.extend(watched.figures());
            measurements.workloads.push(Part { run, name: scene.name.to_owned(), rival, measured, watched });
        }
        Ok(())
    }

    /// Creates a temporary directory on the card.
    fn folder(&self) -> Result<TempDir, BenchError> {
        let dir: &Path = &self.location.dir;
        let made = tempfile::Builder::new().prefix("bramble-pi-").tempdir_in(dir);
        made.map_err(|why| format!("cannot create a directory in {}: {why}", dir.display()).into())
    }

    fn quiet(&self, server: Option<u32>) -> Result<Option<String>, BenchError> {
        let location = self.location;
        let window = self.lengths.window;
        quiet::wait(&location.dir, location.device.as_ref(), server, window).map_err(BenchError::from)
    }

    fn io_counts(&self) -> Result<Option<IoCounts>, BenchError> {
        self.location.device.as_ref().map(|device| device.io_counts().map_err(BenchError::from)).transpose()
    }
}

fn told_of(times: &Times, asked: Option<IoCounts>) -> Measured {
    let [p50, _, p99, _] = times.quantiles_us;
    let mut figures = Figures::from([
        ("per s", times.per_s),
        ("p50 µs", p50 as f64),
        ("p99 µs", p99 as f64),
        ("max µs", times.max_us as f64),
    ]);
    figures.extend(asked.into_iter().flat_map(|asked| asked.figures(times.count as f64)));
    Measured { figures, curve: times.curve.clone() }
}
