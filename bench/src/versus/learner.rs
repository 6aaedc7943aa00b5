//! Adds a learner to a single server, and removes it again.
use std::path::Path;
use std::time::{Duration, Instant};

use bramble_proto::etcdserverpb as pb;
use bramble_proto::etcdserverpb::cluster_client::ClusterClient;
use bramble_proto::etcdserverpb::maintenance_client::MaintenanceClient;

use super::Running;
use super::rival::Seat;
use crate::BenchError;

const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(120);
const POLL_EVERY: Duration = Duration::from_millis(50);

/// A running learner.
pub struct Learner {
    id: u64,
    server: Running,
}

impl Running {
    /// Starts a learner in the new directory `data`, and waits until it has this server's revision.
    ///
    /// # Errors
    /// The server refuses the learner, or that does not catch up in time.
    pub async fn add_learner(&self, data: &Path) -> Result<Learner, BenchError> {
        let revision = self.revision().await.ok_or("the server does not answer")?;
        let seat = Seat::free("learner")?;
        let add = pb::MemberAddRequest { peer_ur_ls: vec![seat.peer_url(&self.programs)], is_learner: true };
        let added = ClusterClient::new(self.connect().await?).member_add(add).await?.into_inner();
        let id = added.member.ok_or("the response names no member")?.id;

        let mut programs = self.programs.clone();
        for flags in [&mut programs.bramble_flags, &mut programs.etcd_flags] {
            flags.push("--initial-cluster-state=existing".into());
        }
        let server = Running::spawn(self.rival, &programs, data, &seat, &[self.seat.clone(), seat.clone()])?;
        let learner = Learner { id, server };

        let begun = Instant::now();
        while learner.server.revision().await < Some(revision) {
            if begun.elapsed() > CAUGHT_UP_WITHIN {
                self.remove_learner(learner).await?;
                return Err(format!("the learner did not catch up within {CAUGHT_UP_WITHIN:?}").into());
            }
            tokio::time::sleep(POLL_EVERY).await;
        }
        Ok(learner)
    }

    /// Removes a learner, and deletes its data.
    ///
    /// # Errors
    /// The server refuses that, or the data cannot be deleted.
    pub async fn remove_learner(&self, Learner { id, mut server }: Learner) -> Result<(), BenchError> {
        server.kill()?;
        ClusterClient::new(self.connect().await?).member_remove(pb::MemberRemoveRequest { id }).await?;
        Ok(std::fs::remove_dir_all(server.data())?)
    }

    async fn revision(&self) -> Option<i64> {
        let status = MaintenanceClient::new(self.connect().await.ok()?).status(pb::StatusRequest {}).await;
        Some(status.ok()?.into_inner().header?.revision)
    }
}
