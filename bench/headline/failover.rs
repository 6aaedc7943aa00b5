//! Kills the leader of three members, and measures what becomes of the writes to the other two.
use std::time::Duration;

use bramble_bench::BenchError;
use bramble_bench::disk::Disk;
use bramble_bench::load::burst;
use bramble_bench::versus::Figures;
use bramble_bench::versus::cluster::{Cluster, SIZE};
use tokio::time::{Instant, sleep_until};

use crate::Entrant;

pub const SCENE: &str = "the leader of three members is killed";
pub const PAUSE: &str = "longest time without a write, s";
pub const FAILED: &str = "failed writes";

const KILLED_AT: Duration = Duration::from_secs(1);
/// Longer than several rounds of an election.
const WRITES_UNTIL: Duration = Duration::from_secs(7);

pub async fn measure(entrant: &Entrant, disk: &Disk) -> Result<Figures, BenchError> {
    let mut cluster =
        Cluster::start(entrant.column.rival, &entrant.programs.with_tls()?, &disk.files()).await?;
    cluster.settled().await?;

    let leader = cluster.leader().await?;
    let mut followers = Vec::new();
    for at in (0..SIZE).filter(|at| *at != leader) {
        followers.push(cluster.connect(at).await?);
    }

    let begin = Instant::now();
    let kill = async {
        sleep_until(begin + KILLED_AT).await;
        cluster.kill(leader)
    };
    let (writes, killed) = tokio::join!(burst::write_small(&followers, begin, WRITES_UNTIL), kill);
    killed?;

    let pause = writes.longest_gap(&(Duration::ZERO..WRITES_UNTIL));
    Ok(Figures::from([(PAUSE, pause.as_secs_f64()), (FAILED, writes.failed() as f64)]))
}
