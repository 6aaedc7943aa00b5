//! The invariant of backups at a URL: whatever the storage does, every backup that was reported as saved and that
//! retention keeps can be restored, and the last good one is never removed.
//!
//! In each round, two members, a member on a copy of their data and a pruner work on one folder at once, and may crash.
//! Requests fail, clocks jump, the disk fills up, and stored pieces rot. Time is simulated. `BRAMBLE_STORAGE_SEEDS` sets
//! the number of runs, and `BRAMBLE_SEED` the first one.
mod chains;
mod contents;
mod released;
mod scale;
mod states;
mod storage;
mod timeline;
mod world;

use std::io::Cursor;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bramble_core::engine::mem::Mem;
use bramble_retention::Retention;
use bramble_tests::rng::Rng;
use bramble_tools::testing::Context;
use bramble_tools::testing::repository::{
    Choice, ClusterFolder, Identities, PruneOptions, PruneReport, Recipients, SaveOptions, SavedCluster,
    Storage, Timeline, TimelineReader, Tolerance,
};

use storage::Client;
use world::{Job, Program, World};

const SEEDS: u64 = 150;
const CLUSTER: SavedCluster = SavedCluster { id: 7, incarnation: 70 };

/// The code of `bramblectl`, in this process.
struct Current;

fn opened(client: &Client) -> Storage {
    Storage::on(Arc::new(client.clone()), "faulty://", Arc::new(client.clone()))
}

/// Returns the image of a state, as a reader with the private keys in `key_file` gets it.
async fn restored(
    client: &Client,
    timeline: Timeline,
    key_file: &Path,
    choice: Choice,
    tolerance: Tolerance,
) -> Result<Vec<u8>, String> {
    let context = Context::without_service();
    let identities = Identities::read(key_file, context).expect("a key");
    let mut reader = TimelineReader::new(&opened(client), timeline, Some(identities), context);
    let written = reader.write(choice, tolerance, || Ok((Mem::new(), Vec::new()))).await;
    written.map(|(_, image)| image).map_err(|error| error.failure.text)
}

impl Program for Current {
    async fn save(&self, client: &Client, job: Job, saved: impl FnOnce(u64)) {
        let folder = ClusterFolder::of(&opened(client), CLUSTER);
        let mut options = SaveOptions::default();
        options.recipients = Recipients::read(&job.recipients, None).expect("a key");
        options.history = Some(job.history);
        let Ok(report) = folder.save(CLUSTER, Cursor::new(job.image), options).await else { return };
        saved(report.saved.backup.made_at_s);
        let mut options = PruneOptions::new(job.keep);
        options.before = Some(report.saved.backup);
        let _ = folder.prune(&options, &mut PruneReport::default()).await;
    }

    async fn prune(&self, client: &Client, keep: Retention, at_once: bool) {
        let mut options = PruneOptions::new(keep);
        if at_once {
            options.grace = Duration::ZERO;
        }
        let _ =
            ClusterFolder::of(&opened(client), CLUSTER).prune(&options, &mut PruneReport::default()).await;
    }
}

#[test]
fn what_was_saved_can_be_restored_whatever_the_storage_does() {
    let first = Rng::first_seed();
    let mut reported = 0;
    let seeds = Rng::number("BRAMBLE_STORAGE_SEEDS").unwrap_or(SEEDS);
    for seed in first..first + seeds {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        runtime.expect("a runtime").block_on(async {
            let world = World::new(seed, Duration::MAX);
            if let Err(violation) =
                async { world.run(&Current).await.and(world.recover(&Current).await) }.await
            {
                println!("{}", world.trace());
                panic!("BRAMBLE_SEED={seed} BRAMBLE_STORAGE_SEEDS=1: {violation}");
            }
            reported += world.reported();
        });
    }
    println!("{seeds} seeds, {reported} backups reported as saved");
    assert!(reported as u64 > 10 * seeds, "saves hardly ever succeed: {reported}");
}
