//! Runs an idle Kubernetes cluster on all servers at once for a long time, and measures writes and growth.
use std::sync::Arc;
use std::time::Duration;

use bramble_bench::BenchError;
use bramble_bench::load::idle::{self, IdleSummary, Plan, RESOURCES, RequestSet};
use bramble_bench::plot::{self, Axes, Base};
use bramble_bench::versus::{Figures, Programs, Report, Rival, Running, Sample, Samples};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::storage::Storage;
use crate::{CommandLine, quiet, write};

/// The longest time between two samples, and the number of samples in a short run.
const LOOK: Duration = Duration::from_secs(60);
const LOOKS: u32 = 30;
/// The size of the card whose lifetime is estimated.
const CARD_BYTES: f64 = 32e9;

/// Returns the value of a sample that a chart shows.
type Shown = fn(&Sample) -> f64;

/// The results of one server.
struct Course {
    rival: Rival,
    figures: Figures,
    samples: Samples,
}

/// Runs the simulation on each server, and prints the report.
///
/// # Errors
/// The error of a server or of the system, or a failed request.
pub async fn soak(line: &CommandLine, minutes: f64) -> Result<(), BenchError> {
    let measured = Duration::from_secs_f64(minutes * 60.0);
    let programs = Arc::new(line.programs()?);
    let mut rivals = JoinSet::new();
    for rival in line.rivals.iter().filter(|rival| **rival != Rival::Echo) {
        let storage = line.storage()?;
        let programs = programs.clone();
        rivals.spawn(one(
            *rival,
            storage,
            programs,
            Plan { asks: RequestSet::All, speed: line.speed, measured, seed: 1 },
        ));
    }

    let mut courses = Vec::new();
    while let Some(done) = rivals.join_next().await {
        courses.push(done??);
    }
    courses.sort_by_key(|course| course.rival);
    print_report(line, &courses)
}

async fn one(
    rival: Rival,
    storage: Storage,
    programs: Arc<Programs>,
    plan: Plan,
) -> Result<Course, BenchError> {
    let data = storage.files().join("data");
    std::fs::create_dir(&data)?;
    let server = Running::start(rival, &programs, &data).await?;
    let mut channels = Vec::new();
    for _ in 0..RESOURCES.len() {
        channels.push(server.connect().await?);
    }

    idle::fill(&channels, &plan).await.map_err(|why| format!("cannot write the initial keys: {why}"))?;
    quiet(&storage).await?;
    storage.open_account();
    let mut samples = Samples(vec![Sample::look(&server, storage.io_counts()?, 0.0)?]);
    let cpu_s = || server.process_usage().map(|usage| usage.cpu_s);
    let begun = Instant::now();
    let cpu_before_s = cpu_s()?;
    let playing = tokio::spawn(async move { idle::play(&channels, &plan).await });
    let mut looks = tokio::time::interval(LOOK.min(plan.measured / LOOKS));
    looks.tick().await;
    while !playing.is_finished() {
        looks.tick().await;
        let minute = begun.elapsed().as_secs_f64() / 60.0;
        samples.0.push(Sample::look(&server, storage.io_counts()?, minute)?);
    }

    let played = playing.await??;
    if played.failed() > 0 {
        return Err(BenchError::Failed(format!("{}: {played}", rival.name())));
    }

    let mut figures = samples.figures();
    figures.insert("CPU ms/s", (cpu_s()? - cpu_before_s) * 1e3 / begun.elapsed().as_secs_f64());
    figures.extend(written(&samples, &played));
    figures.extend(storage.life(CARD_BYTES, begun.elapsed())?);
    Ok(Course { rival, figures, samples })
}

/// Returns what was written, per write and per time.
fn written(samples: &Samples, played: &IdleSummary) -> Figures {
    let (Some(first), Some(last)) = (samples.0.first(), samples.0.last()) else { return Figures::new() };
    let asked = last.asked - first.asked;
    let minutes = last.minute - first.minute;
    let writes = played.writes.requests.count as f64;
    let mut figures = Figures::from([
        ("writes", writes),
        ("reads", played.reads.requests.count as f64),
        ("events to watches", played.events() as f64),
        ("device B/write", asked.bytes as f64 / writes),
        ("device MB", asked.bytes as f64 / 1e6),
        ("device MB/day", asked.bytes as f64 / 1e6 / minutes * 1440.0),
        ("device writes/min", asked.writes as f64 / minutes),
        ("flushes/min", asked.flushes as f64 / minutes),
    ]);

    let own = last.own.iter().map(|(name, now)| (*name, now - first.own.get(name).unwrap_or(&0.0)));
    figures.extend(own);
    figures
}

fn print_report(line: &CommandLine, courses: &[Course]) -> Result<(), BenchError> {
    let name = format!("idle Kubernetes, {} × as fast", line.speed);
    let mut report = Report::default();
    for course in courses {
        report.add(&name, course.rival, course.figures.clone());
    }

    println!("{}", report.markdown(""));
    if let Some(path) = &line.json {
        let samples: serde_json::Map<_, _> = courses
            .iter()
            .map(|course| (course.rival.json_name().to_owned(), course.samples.json()))
            .collect();
        let all = serde_json::json!({ "figures": report.json(), "samples": samples });
        write(path, &format!("{all:#}\n"))?;
    }

    let Some(dir) = &line.plots else { return Ok(()) };
    std::fs::create_dir_all(dir).map_err(|why| format!("cannot create {}: {why}", dir.display()))?;
    let plots: [(&str, &str, Shown); 3] = [
        ("memory", "memory of the server, MB", |sample| sample.usage.resident_bytes as f64 / 1e6),
        ("files", "files of the server, MB", |sample| sample.file_bytes as f64 / 1e6),
        ("device", "sent to the device, MB", |sample| sample.asked.bytes as f64 / 1e6),
    ];

    for (file, y, of) in plots {
        let lines: Vec<_> =
            courses.iter().map(|course| course.samples.line(course.rival.name(), of)).collect();
        let axes = Axes { x: "minutes", y, x_is_log: false, base: Base::Zero };
        let svg = plot::lines(&format!("{name}: {y}"), &axes, &lines)?;
        write(&dir.join(format!("soak-{file}.svg")), &svg)?;
    }
    Ok(())
}
