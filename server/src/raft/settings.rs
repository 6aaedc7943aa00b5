//! openraft's configuration.
use std::time::Duration;

use openraft::{Config, ConfigError, SnapshotPolicy};

use super::timers::leader_lease;

pub(super) fn settings(election: Duration) -> Result<Config, ConfigError> {
    let lease_ms = (leader_lease(election).as_millis() as u64).max(3);
    let config = Config {
        cluster_name: "bramble".into(),
        // See `timers`. With ticks disabled, the three values below are the timeouts of heartbeats and pre-votes,
        // and the leader lease. openraft requires them to be strictly increasing.
        enable_tick: false,
        heartbeat_interval: lease_ms - 2,
        election_timeout_min: lease_ms - 1,
        election_timeout_max: lease_ms,
        enable_pre_vote: Some(true),
        enable_elect: false,
        // A restarted leader would otherwise campaign at once, before `eligibility` and the check of a sole voter.
        enable_leader_restore: Some(false),
        // `BATCH_BYTES_MAX` limits a message. A follower would flush the parts of a batch one after the other.
        max_payload_entries: 4096,
        // Snapshots are triggered by engine flushes, which depend on bytes written; openraft's policy counts entries.
        snapshot_policy: SnapshotPolicy::Never,
        // Disable openraft's automatic purging: see `purge`.
        max_in_snapshot_log_to_keep: u64::MAX,
        // A member may restart without entries that it acknowledged. This setting makes the leader resend them, instead
        // of repeating the same rejected message forever. In the meantime, `known_commit` stops the member from voting
        // for a candidate that lacks them.
        allow_log_reversion: Some(true),
        ..Config::default()
    };
    config.validate()
}
