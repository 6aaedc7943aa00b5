//! Decides whether the leader is serving renewals, which lets [lease time](super::lease_time) advance.
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::Leases;
use super::lease_time::OutageThresholds;
use crate::raft::QuorumAck;

/// Time between two confirmations, and between two attempts while something is slow.
const CONFIRM_EVERY: Duration = Duration::from_millis(500);
const RETRY_EVERY: Duration = Duration::from_millis(100);
/// A gap between confirmations is a stall if it is as long as the election timeout and at least this long.
const STALL_MIN: Duration = Duration::from_secs(1);

/// Progress of the quorum acknowledgements and lookups that a renewal may wait for; `None` if idle. Renewals wait
/// neither for flushes nor for the apply thread.
#[derive(Clone, Copy, Default)]
pub(super) struct ServiceProgress {
    quorum: Option<QuorumAck>,
    lookups: Option<u64>,
}

impl ServiceProgress {
    fn has_advanced_from(self, earlier: ServiceProgress) -> bool {
        fn idle_or_moved<T: PartialEq>(now: Option<T>, earlier: Option<T>) -> bool {
            now.is_none() || now != earlier
        }
        idle_or_moved(self.quorum, earlier.quorum) && idle_or_moved(self.lookups, earlier.lookups)
    }
}

impl Leases {
    /// Lets leases expire from now on. Call it once clients are admitted, and run it until the node stops.
    ///
    /// The expiry scan confirms the service too. This task must not share its thread: on a single member, that thread
    /// waits for each flush while renewals are served.
    pub(crate) async fn count_time(self: Arc<Leases>) {
        *self.progress.lock() = Some(ServiceProgress::default());
        loop {
            sleep(if self.confirm_service() { CONFIRM_EVERY } else { RETRY_EVERY }).await;
            self.clock.has_deadlines().await;
        }
    }

    /// Advances lease time if nothing that renewals need has stood still since the last confirmation.
    pub(super) fn confirm_service(&self) -> bool {
        let replica = &self.replica;
        let progress = ServiceProgress {
            quorum: replica.raft.overdue_quorum_ack(2 * replica.timing.heartbeat),
            lookups: replica.lookups.progress(),
        };

        let mut last = self.progress.lock();
        let is_serving = replica.leads() && last.is_some_and(|earlier| progress.has_advanced_from(earlier));
        if is_serving {
            *last = Some(progress);
            let stall = replica.timing.election.max(STALL_MIN);
            self.clock.time.confirm(OutageThresholds { stall, outage: replica.request_timeout() });
        }
        is_serving
    }
}
