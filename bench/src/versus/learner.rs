//! Adds a learner to a single server, and removes it again.
use std::path::Path;
use std::time::{Duration, Instant};

use bramble_proto::etcdserverpb as pb;
use bramble_proto::etcdserverpb::cluster_client::ClusterClient;
use bramble_proto::etcdserverpb::maintenance_client::MaintenanceClient;

use super::rival::Seat;
use super::{Running, free_ports, metrics};
use crate::BenchError;

/// Enough for a gigabyte on a slow SD card.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(600);
const POLL_EVERY: Duration = Duration::from_millis(100);
const REVISION: &str = "etcd_debugging_mvcc_current_revision";

/// A running learner.
pub struct Learner {
    id: u64,
    server: Running,
    /// The size of the answers that were read to watch its progress.
    pub polled_bytes: u64,
}

impl Running {
    /// Starts a learner in the new directory `data`, and waits until it has this server's revision.
    ///
    /// That is read from its metrics. The client port may open much later, or only after the cluster's next write.
    ///
    /// # Errors
    /// The server refuses the learner, or that exits or does not catch up in time.
    pub async fn add_learner(&self, data: &Path) -> Result<Learner, BenchError> {
        let revision = self.revision().await?;
        let ports = free_ports(3)?;
        let seat = Seat::on("learner", ports[0], ports[1]);
        let metrics_port = ports[2];
        let add = pb::MemberAddRequest { peer_ur_ls: vec![seat.peer_url(&self.programs)], is_learner: true };
        let added = ClusterClient::new(self.connect().await?).member_add(add).await?.into_inner();
        let id = added.member.ok_or("the response names no member")?.id;

        let mut programs = self.programs.clone();
        for flags in [&mut programs.bramble_flags, &mut programs.etcd_flags] {
            flags.push("--initial-cluster-state=existing".into());
            flags.push(format!("--listen-metrics-urls=http://127.0.0.1:{metrics_port}"));
        }
        let server = Running::spawn(self.rival, &programs, data, &seat, &[self.seat.clone(), seat.clone()])?;
        let mut learner = Learner { id, server, polled_bytes: 0 };

        if let Err(why) = learner.wait_for(revision, metrics_port).await {
            self.remove_learner(learner).await?;
            return Err(why);
        }
        Ok(learner)
    }

    /// Removes a learner, and deletes its data.
    ///
    /// # Errors
    /// The server refuses that, or the data cannot be deleted.
    pub async fn remove_learner(&self, Learner { id, mut server, .. }: Learner) -> Result<(), BenchError> {
        server.kill()?;
        ClusterClient::new(self.connect().await?).member_remove(pb::MemberRemoveRequest { id }).await?;
        Ok(std::fs::remove_dir_all(server.data())?)
    }

    async fn revision(&self) -> Result<i64, BenchError> {
        let status = MaintenanceClient::new(self.connect().await?).status(pb::StatusRequest {}).await?;
        Ok(status.into_inner().header.ok_or("the status has no header")?.revision)
    }
}

impl Learner {
    async fn wait_for(&mut self, revision: i64, metrics_port: u16) -> Result<(), BenchError> {
        let begun = Instant::now();
        while begun.elapsed() < CAUGHT_UP_WITHIN {
            tokio::time::sleep(POLL_EVERY).await;
            self.server.check_running()?;
            let Ok(text) = metrics::fetch(metrics_port) else { continue };

            self.polled_bytes += text.len() as u64;
            if metrics::sum(&text, REVISION, "") >= revision as f64 {
                return Ok(());
            }
        }
        Err(format!("the learner did not catch up within {CAUGHT_UP_WITHIN:?}").into())
    }
}
