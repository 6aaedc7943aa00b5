//! Saturates modelled SD cards with large writes, and measures what becomes of the small writes beside them.
use std::io;
use std::ops::Range;
use std::time::Duration;

use bramble_bench::BenchError;
use bramble_bench::cardsim::cost::Preset;
use bramble_bench::cardsim::{Card, CardOptions};
use bramble_bench::load::burst::{self, Attempts};
use bramble_bench::versus::cluster::Cluster;
use bramble_bench::versus::{Figures, at_rest};
use tokio::time::Instant;
use tonic::transport::Channel;

use crate::card::{self, CardScenes};
use crate::image_pull::ImagePull;
use crate::session::Session;
use crate::{CommandLine, Entrant};

/// The figures that have goals.
pub const FAILED_SMALL: &str = "small writes: failed";
pub const SMALL_P99: &str = "small writes: p99 ms";
pub const LARGE_SHARE: &str = "large writes: rate ÷ that of one writer";
pub const RECOVERY: &str = "without the burst: mean latency after ÷ before";

/// How long the small writes are measured before the burst, and after it.
pub const CALM: Duration = Duration::from_secs(10);
/// The time after the burst within which the latency has to be normal again.
pub const RECOVERS: Duration = Duration::from_secs(5);

/// Has room for the image and the large values. The card's file is sparse.
const CARD_BYTES: u64 = 8 << 30;

/// One scene of this part.
pub struct Case {
    preset: &'static str,
    members: u8,
    pub name: String,
}

/// Returns the scenes that the flags select.
pub fn cases(line: &CommandLine) -> Vec<Case> {
    let pull = if line.overload_without_pull { "" } else { ", during an image pull" };
    let mut cases = Vec::new();
    for &CardScenes { preset, label, .. } in card::selected(line) {
        for &members in &line.overload_members {
            let plural = if members == 1 { "" } else { "s" };
            let name = format!("overload: {label}, {members} member{plural}{pull}");
            cases.push(Case { preset, members, name });
        }
    }
    cases
}

/// Measures one turn of a server in each scene.
pub async fn measure(session: &mut Session<'_>, entrant: &Entrant) {
    for case in cases(session.line) {
        if let Err(why) = measure_case(&case, session, entrant).await {
            session.failed(&case.name, &entrant.column, &why);
        }
    }
}

async fn measure_case(case: &Case, session: &mut Session<'_>, entrant: &Entrant) -> Result<(), BenchError> {
    let line = session.line;
    let before = line.warm_up_seconds..line.warm_up_seconds + CALM;
    let during = before.end..before.end + line.overload_seconds;
    let after = during.end + RECOVERS..during.end + RECOVERS + CALM;

    // Each run gets new cards, so that neither pays for the compactions that the other has left.
    let alone_period = before.start..before.start + line.overload_seconds;
    session.progress(&format!("{}: one writer", case.name));
    let alone = run(case, line, entrant, 1, &alone_period, alone_period.end).await?;
    session.progress(&format!("{}: the burst", case.name));
    let Run { small, large, elections } =
        run(case, line, entrant, burst::WRITERS, &during, after.end).await?;

    let seconds = line.overload_seconds.as_secs_f64();
    let alone_per_s = alone.large.acknowledged(&alone_period) as f64 / seconds;
    let large_per_s = large.acknowledged(&during) as f64 / seconds;
    let [p50_us, _, p99_us, _] = small.latencies(&during).quantiles_us;
    let mean_before_ms = small.latencies(&before).mean_us / 1e3;
    let mean_after_ms = small.latencies(&after).mean_us / 1e3;
    let mut figures = Figures::from([
        (FAILED_SMALL, small.failed() as f64),
        ("small writes: p50 ms", p50_us as f64 / 1e3),
        (SMALL_P99, p99_us as f64 / 1e3),
        (
            "small writes: longest time without one, s",
            small.longest_gap(&(during.start..after.end)).as_secs_f64(),
        ),
        ("large writes: failed", large.failed() as f64),
        ("large writes: longest time without one, s", large.longest_gap(&during).as_secs_f64()),
        ("large writes: per s", large_per_s),
        ("large writes: per s of one writer", alone_per_s),
        ("without the burst: mean latency before, ms", mean_before_ms),
        ("without the burst: mean latency after, ms", mean_after_ms),
        (RECOVERY, mean_after_ms / mean_before_ms),
    ]);
    if let Some(elections) = elections {
        figures.insert("elections", elections as f64);
    }
    if alone_per_s > 0.0 {
        figures.insert(LARGE_SHARE, large_per_s / alone_per_s);
    }
    session.report.add(&case.name, entrant.column.clone(), figures);

    for (kind, attempts) in [("small writes", &small), ("large writes", &large), ("one writer", &alone.large)]
    {
        for error in attempts.errors() {
            session.report.note(&case.name, entrant.column.clone(), &format!("{kind} failed with `{error}`"));
        }
    }
    Ok(())
}

/// What the clients saw on one new cluster.
struct Run {
    small: Attempts,
    large: Attempts,
    /// `None` if the member refused the request for its term, as an overloaded one may.
    elections: Option<u64>,
}

/// Starts members on new cards. Small writes go on until `end`, and the large writers work during `period`.
async fn run(
    case: &Case,
    line: &CommandLine,
    entrant: &Entrant,
    writers: usize,
    period: &Range<Duration>,
    end: Duration,
) -> Result<Run, BenchError> {
    let options = CardOptions {
        bytes: CARD_BYTES,
        within: line.within.clone(),
        preset: Preset::named(case.preset),
        ..CardOptions::ext4()
    };
    let cards = (0..case.members).map(|_| Card::make(options.clone())).collect::<Result<Vec<_>, _>>()?;
    let folders = cards.iter().map(|card| card.files().join("data")).collect();
    let cluster = Cluster::start_in(entrant.column.rival, &card::programs(line, entrant)?, folders).await?;
    let writes = || io::Result::Ok(cards.iter().map(|card| card.counts().writes).sum::<u64>());
    at_rest(writes, card::QUIET, card::QUIET_WITHIN).await?;

    // An API server has a connection for each resource.
    let small_channels = connect(&cluster).await?;
    let large_channels = connect(&cluster).await?;
    let first_term = card::term(&cluster.as_ref()[0]).await?;
    let mut pulls = Vec::new();
    if !line.overload_without_pull {
        pulls.extend(cards.iter().map(|card| ImagePull::start(card.files())));
    }

    let begin = Instant::now();
    let (small, large) = tokio::join!(
        burst::write_small(&small_channels, begin, end),
        burst::write_large(&large_channels, writers, begin, period.clone()),
    );

    for pull in pulls {
        pull.stop().await?;
    }
    let elections = card::term(&cluster.as_ref()[0]).await.ok().map(|term| term - first_term);
    Ok(Run { small, large, elections })
}

async fn connect(cluster: &Cluster) -> Result<Vec<Channel>, BenchError> {
    let mut channels = Vec::new();
    for member in cluster.as_ref() {
        channels.push(member.connect().await?);
    }
    Ok(channels)
}
