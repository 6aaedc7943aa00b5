//! What a leader does about members that cannot keep up: it ends their streams when `retention` says so, and delays their
//! snapshots as `snapshot_backoff` says.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bramble_health::WastedSnapshots;
use openraft::async_runtime::WatchReceiver;
use openraft::{RaftMetrics, ServerState};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::consensus::Consensus;
use super::log_thread::SharedLog;
use super::retention::{Follower, Replication};
use super::snapshot_backoff::{LogSample, SnapshotBackoff};
use super::standing::Metrics;
use super::timers::has_acknowledged;
use super::types::{self, TypeConfig};

/// See the module documentation.
pub(super) struct Lagging {
    log: Arc<SharedLog>,
    /// Available once openraft is running.
    metrics: Arc<OnceLock<Metrics>>,
    election: Duration,
    /// For each member, the token that ends its streams of entries.
    streams: Mutex<BTreeMap<u64, CancellationToken>>,
    /// The members that were sent a snapshot, and have not caught up since.
    catching_up: Mutex<BTreeMap<u64, CatchUp>>,
    /// The members that had unflushed entries at their last heartbeat.
    writing: Mutex<BTreeSet<u64>>,
}

#[derive(Default)]
struct CatchUp {
    backoff: SnapshotBackoff,
    /// Whether writes wait for this member.
    is_needed: bool,
    /// How far it has ever got in its current snapshot, and when.
    furthest: Option<(CopyPosition, Instant)>,
}

/// The end of a part of a snapshot.
#[derive(Clone, Copy)]
pub(super) struct CopyPosition {
    pub(super) image: u64,
    pub(super) bytes: u64,
}

/// What must stay the same for a member's past snapshots to count.
#[derive(Clone, Copy, PartialEq)]
struct Tenure {
    term: u64,
    instance: u64,
}

impl Consensus {
    /// Returns the members that cannot keep up with this leader.
    pub(crate) fn wasted_snapshots(&self) -> BTreeMap<u64, WastedSnapshots> {
        let mut wasted = BTreeMap::new();
        for (member, CatchUp { backoff, .. }) in &*self.lagging.catching_up.lock() {
            if backoff.cannot_keep_up() {
                let snapshots: &mut WastedSnapshots = wasted.entry(*member).or_default();
                snapshots.count = backoff.wasted();
                snapshots.next_in_s = backoff.delayed_until().map(|until| (until - Instant::now()).as_secs());
            }
        }
        wasted
    }

    /// Records that a member runs as a new process.
    pub(crate) fn note_restart(&self, member: u64) {
        if let Some(catch_up) = self.lagging.catching_up.lock().get_mut(&member) {
            catch_up.backoff.note_restart(Instant::now());
        }
    }
}

impl Lagging {
    pub(super) fn new(
        log: Arc<SharedLog>,
        metrics: Arc<OnceLock<Metrics>>,
        election: Duration,
    ) -> Arc<Lagging> {
        Arc::new(Lagging {
            log,
            metrics,
            election,
            streams: Mutex::default(),
            catching_up: Mutex::default(),
            writing: Mutex::default(),
        })
    }

    pub(super) fn note_writing(&self, member: u64, is_writing: bool) {
        if is_writing {
            self.writing.lock().insert(member);
        } else {
            self.writing.lock().remove(&member);
        }
    }

    pub(super) fn is_writing(&self, member: u64) -> bool {
        self.writing.lock().contains(&member)
    }

    /// Returns a token that is cancelled when a stream that is opened now must end.
    pub(super) fn stream_token(&self, member: u64) -> CancellationToken {
        self.streams.lock().entry(member).or_default().clone()
    }

    pub(super) fn end_stream(&self, member: u64) {
        if let Some(token) = self.streams.lock().remove(&member) {
            token.cancel();
            tracing::warn!(
                member = format!("{member:x}"),
                "the log cannot keep the entries that a member lacks; it will get a snapshot instead"
            );
        }
    }

    /// Returns the index of the last purged entry.
    pub(super) fn purged(&self) -> u64 {
        self.log.visible(|visible| visible.purged).map_or(0, |id| id.index)
    }

    /// Returns whether a member that needs a new snapshot gets it now.
    pub(super) fn admits_snapshot(&self, member: u64) -> bool {
        let now = self.log_sample();
        let purged = self.purged();
        let mut catching_up = self.catching_up.lock();
        let Some(CatchUp { backoff, is_needed, .. }) = catching_up.get_mut(&member) else { return true };

        if let Some(delay) = backoff.note_needed(now, purged) {
            tracing::warn!(
                member = format!("{member:x}"),
                snapshots = backoff.wasted(),
                delay_s = delay.as_secs(),
                "a member cannot keep up, even with a snapshot; delaying its next one"
            );
        }
        backoff.is_due(now) || *is_needed
    }

    /// Records that a member was sent a part of the snapshot that ends at `last_index`.
    pub(super) fn note_sent(
        self: &Arc<Lagging>,
        member: u64,
        last_index: u64,
        cost: Duration,
        position: CopyPosition,
    ) {
        let now = self.log_sample();
        let mut catching_up = self.catching_up.lock();
        let catch_up = catching_up.entry(member).or_insert_with(|| {
            tokio::spawn(self.clone().forget_when_caught_up(member));
            CatchUp::default()
        });
        catch_up.backoff.note_sent(now, last_index, cost);

        // A link that drops large packets still takes the same parts into its buffers at each attempt.
        let is_repeated =
            |known: CopyPosition| known.image == position.image && known.bytes >= position.bytes;
        if !catch_up.furthest.is_some_and(|(known, _)| is_repeated(known)) {
            catch_up.furthest = Some((position, now.at));
        }
    }

    /// Returns whether the next commit waits for snapshots that have made progress in the last `within`.
    pub(super) fn awaits_copy(&self, replication: &Replication, committed: u64, within: Duration) -> bool {
        let catching_up = self.catching_up.lock();
        let is_copying = |member: u64| {
            catching_up.get(&member).and_then(|it| it.furthest).is_some_and(|(_, at)| at.elapsed() < within)
        };

        !replication.has_quorum_of(|one| one.matched > committed)
            && replication.has_quorum_of(|one| one.matched > committed || is_copying(one.id))
    }

    fn log_sample(&self) -> LogSample {
        LogSample { at: Instant::now(), written_bytes: self.log.counts().bytes }
    }

    async fn forget_when_caught_up(self: Arc<Lagging>, member: u64) {
        if let Some(metrics) = self.metrics.get() {
            self.follow(member, metrics).await;
        }
        self.catching_up.lock().remove(&member);
    }

    /// Returns once the member has acknowledged the whole log within an election timeout, or the tenure has ended.
    async fn follow(&self, member: u64, metrics: &Metrics) {
        let Some(first_tenure) = tenure(&metrics.borrow_watched(), member) else { return };

        loop {
            let goal = metrics.borrow_watched().last_log_index.unwrap_or(0);
            let committed_before = metrics.borrow_watched().local_committed;
            sleep(self.election).await;

            let now = metrics.borrow_watched().clone();
            let replication = replication(&now, self.election);
            // A quick snapshot reaches the goal too, although the log may have moved on by then.
            let needed = goal.max(self.purged());
            let has_caught_up =
                replication.followers.iter().any(|one| one.id == member && one.matched >= needed);
            if has_caught_up || tenure(&now, member) != Some(first_tenure) {
                return;
            }

            // Another voter may answer heartbeats, and yet acknowledge no entries.
            let is_stuck =
                now.local_committed == committed_before && committed_before.is_none_or(|id| id.index < goal);
            let lacks_quorum = !replication.has_quorum_of(|other| other.id != member);
            if let Some(catch_up) = self.catching_up.lock().get_mut(&member) {
                catch_up.is_needed = replication.is_voter(member) && (is_stuck || lacks_quorum);
            }
        }
    }
}

/// Returns `None` unless this member leads, and `member` belongs to the cluster.
fn tenure(metrics: &RaftMetrics<TypeConfig>, member: u64) -> Option<Tenure> {
    let peer = types::peer_in(metrics.membership_config.membership(), member)?;
    let leads = metrics.state == ServerState::Leader && metrics.running_state.is_ok();
    leads.then_some(Tenure { term: metrics.current_term, instance: peer.instance })
}

/// Returns what openraft knows of the followers, which does not include their snapshots.
pub(super) fn replication(metrics: &RaftMetrics<TypeConfig>, election: Duration) -> Replication {
    let membership = metrics.membership_config.membership();
    let others = metrics.replication.iter().flatten().filter(|(id, _)| **id != metrics.id);
    let followers = others.map(|(id, matching)| {
        let matched = matching.map_or(0, |last| last.index);
        Follower {
            id: *id,
            is_witness: types::peer_in(membership, *id).is_none(),
            responds: has_acknowledged(metrics, *id, election * 2),
            matched,
            expected: matched,
        }
    });

    Replication {
        leader: metrics.id,
        voters: membership.get_joint_config().clone(),
        followers: followers.collect(),
    }
}
