//! Measures one server in one cell, on new cards.
use std::io;
use std::path::Path;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tonic::transport::Channel;

use super::{Arrival, CardSpeed, Cell};
use crate::BenchError;
use crate::cardsim::cost::Preset;
use crate::cardsim::{Card, CardOptions};
use crate::load::burst::{self, Writers};
use crate::versus::cluster::Cluster;
use crate::versus::{Programs, Rival, at_rest};

const CARD_BYTES: u64 = 2 << 30;
/// The time without writes after which a server has finished its startup work.
const QUIET: Duration = Duration::from_secs(1);
/// The longest wait for that, and for a burst.
const PATIENCE: Duration = Duration::from_secs(120);
/// A real card does not wear out at the moment of a burst, so each member has served a few writes on it before.
const EARLIER_WRITES: Writers = Writers { count: 1, value_bytes: 200, values_each: 3, pause: Duration::ZERO };

/// What is measured in a cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contender {
    /// Bramble.
    Bramble,
    /// Bramble, with the member on the worn card stopped.
    BrambleWithoutWorn,
    /// etcd.
    Etcd,
}

/// What the clients saw.
#[derive(Clone, Copy, Debug)]
pub struct Outcome {
    /// The acknowledged writes of the load.
    pub writes_per_s: f64,
    /// The flushes that the leader's card got for each of them, including those of the file system.
    pub flushes_per_write: f64,
    /// The bytes that the leader's card got for each byte of their values.
    pub amplification: f64,
    /// The number of small writes that failed.
    pub small_failed: usize,
    /// The p99 latency of the small writes; zero if the load has none.
    pub small_p99: Duration,
}

/// Starts members on new cards in `within`, slows the cards down, and runs the load, whose clients wait for `pause` after
/// each write. This blocks its thread at times.
///
/// # Errors
/// A card or a member cannot be started.
pub async fn measure(
    cell: Cell,
    contender: Contender,
    pause: Duration,
    programs: &Programs,
    within: &Path,
) -> Result<Outcome, BenchError> {
    let members = cell.load.members;
    let options = CardOptions { bytes: CARD_BYTES, within: within.to_owned(), ..CardOptions::ext4() };
    let cards = (0..members.count()).map(|_| Card::make(options.clone())).collect::<Result<Vec<_>, _>>()?;

    let rival = if contender == Contender::Etcd { Rival::Etcd } else { Rival::Bramble };
    let folders = cards.iter().map(|card| card.files().join("data")).collect();
    let mut cluster = Cluster::start_in(rival, programs, folders).await?;
    let writes = || io::Result::Ok(cards.iter().map(|card| card.counts().writes).sum::<u64>());
    at_rest(writes, QUIET, PATIENCE).await?;

    let leader = cluster.leader().await?;
    for card in &cards {
        card.set_preset(preset(cell.card));
    }
    if let Some(worn) = members.worn(leader) {
        cards[worn].set_preset(preset(cell.card.worn()));
        if contender == Contender::BrambleWithoutWorn {
            cluster.kill(worn)?;
        }
    }

    // An API server has a connection for each resource.
    let mut channels = Vec::new();
    let mut small_channels = Vec::new();
    for member in members.endpoints(leader) {
        channels.push(cluster.connect(member).await?);
        small_channels.push(cluster.connect(member).await?);
    }
    let outcome = run_load(cell, pause, &cards[leader], &channels, &small_channels).await;

    // Unmounting would otherwise wait for the slow cards.
    for card in &cards {
        card.set_preset(Preset::linear(0.0, f64::INFINITY));
    }
    Ok(outcome)
}

async fn run_load(
    cell: Cell,
    pause: Duration,
    card: &Card,
    channels: &[Channel],
    small_channels: &[Channel],
) -> Outcome {
    let earlier = Writers { count: channels.len(), ..EARLIER_WRITES };
    burst::write(channels, earlier, Instant::now(), Duration::ZERO..PATIENCE).await;
    sleep(QUIET + 4 * cell.card.flush).await;

    let (values_each, end) = match cell.load.arrival {
        Arrival::Steady => (u64::MAX, steady_time(cell)),
        Arrival::Burst => (1, PATIENCE),
    };
    let writers =
        Writers { count: cell.load.clients, value_bytes: cell.load.value_bytes, values_each, pause };
    let small_end = if cell.load.has_small_writes() { end } else { Duration::ZERO };

    let begin = Instant::now();
    let before = card.counts();
    let (load, small) = tokio::join!(
        burst::write(channels, writers, begin, Duration::ZERO..end),
        burst::write_small(small_channels, begin, small_end),
    );

    let period = Duration::ZERO..begin.elapsed().min(end);
    let [_, _, small_p99_us, _] = small.latencies(&period).quantiles_us;
    let after = card.counts();
    let writes = load.acknowledged(&(Duration::ZERO..begin.elapsed())) as f64;
    Outcome {
        writes_per_s: load.acknowledged(&period) as f64 / period.end.as_secs_f64(),
        flushes_per_write: (after.flushes - before.flushes) as f64 / writes,
        amplification: (after.written_bytes - before.written_bytes) as f64
            / (writes * cell.load.value_bytes as f64),
        small_failed: small.failed(),
        small_p99: Duration::from_micros(small_p99_us),
    }
}

/// Returns a time in which large values outgrow Bramble's memtables, so that the engine's writes count too.
fn steady_time(cell: Cell) -> Duration {
    let flushes_time = 40 * cell.card.flush;
    let bytes_time = if cell.load.has_small_writes() {
        Duration::from_secs(150_000_000 / cell.card.bytes_per_s)
    } else {
        Duration::ZERO
    };
    (flushes_time + bytes_time).clamp(Duration::from_secs(8), Duration::from_secs(50))
}

fn preset(speed: CardSpeed) -> Preset {
    Preset::linear(speed.flush.as_secs_f64(), speed.bytes_per_s as f64)
}
