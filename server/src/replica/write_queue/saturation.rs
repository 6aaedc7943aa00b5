//! Notices that clients write more than can be committed.
//!
//! The evidence is a commit that took long while many bytes were offered. A disk that hangs commits nothing, and one that
//! is slow under a light load has few bytes to blame.
use std::time::Duration;

use tokio::time::Instant;

/// From a write's arrival to its commit. The health checks call a flush of this length slow.
const SLOW: Duration = Duration::from_millis(250);
/// The bytes that are in flight or waiting.
const DEMAND_BYTES_MIN: usize = 128 << 10;
/// An episode counts as ongoing for this long after its last evidence.
const ONGOING_FOR: Duration = Duration::from_secs(5);

/// A period of saturation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Episode {
    /// From its first evidence to its last.
    pub(crate) length: Duration,
    /// The time since it has ended; `None` while it is ongoing.
    pub(crate) ended_ago: Option<Duration>,
    pub(crate) committed_bytes: u64,
}

pub(super) struct Episodes {
    /// Evidence after a longer gap begins a new episode. Shortages of room cause shorter ones.
    gap_max: Duration,
    latest: Option<EvidenceSpan>,
}

struct EvidenceSpan {
    first_at: Instant,
    last_at: Instant,
    committed_bytes: u64,
}

pub(super) fn is_evidence(demand_bytes: usize, took: Duration) -> bool {
    took >= SLOW && demand_bytes >= DEMAND_BYTES_MIN
}

impl Episodes {
    pub(super) fn new(gap_max: Duration) -> Episodes {
        Episodes { gap_max, latest: None }
    }

    /// Records a commit of `bytes` for which [`is_evidence`] holds.
    pub(super) fn note_evidence(&mut self, bytes: usize, now: Instant) {
        match &mut self.latest {
            Some(evidence) if now - evidence.last_at <= self.gap_max => {
                evidence.last_at = now;
                evidence.committed_bytes += bytes as u64;
            }
            _ => self.latest = Some(EvidenceSpan { first_at: now, last_at: now, committed_bytes: 0 }),
        }
    }

    pub(super) fn latest(&self, now: Instant) -> Option<Episode> {
        let evidence = self.latest.as_ref()?;
        Some(Episode {
            length: evidence.last_at - evidence.first_at,
            ended_ago: (now - evidence.last_at).checked_sub(ONGOING_FOR),
            committed_bytes: evidence.committed_bytes,
        })
    }
}
