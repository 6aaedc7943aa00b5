//! Runs a cluster of Bramble or etcd, each with its own data directory.
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bramble_proto::etcdserverpb as pb;
use bramble_proto::etcdserverpb::kv_client::KvClient;
use bramble_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use tonic::transport::Channel;

use super::rival::Seat;
use super::{ProcessUsage, Programs, Rival, Running, at_rest, free_ports, group_usage};
use crate::BenchError;

/// The number of members, unless a cluster is started with [`Cluster::start_in`].
pub const SIZE: usize = 3;
/// How long rebuilding a member may take.
const REBUILT_WITHIN: Duration = Duration::from_secs(900);
/// How long the cluster may take to answer.
const PATIENCE: Duration = Duration::from_secs(60);
/// If nothing is written for this long, the members have finished their startup work.
const QUIET: Duration = Duration::from_secs(1);

/// A running cluster.
pub struct Cluster {
    rival: Rival,
    programs: Programs,
    /// The data directory of each member.
    folders: Vec<PathBuf>,
    seats: Vec<Seat>,
    members: Vec<Running>,
}

impl AsRef<[Running]> for Cluster {
    fn as_ref(&self) -> &[Running] {
        &self.members
    }
}

impl Cluster {
    /// Starts the members in `folder`, and waits until each has answered a linearizable read.
    pub async fn start(rival: Rival, programs: &Programs, folder: &Path) -> Result<Cluster, BenchError> {
        Cluster::start_apart(rival, programs, folder, Duration::ZERO).await
    }

    /// Like [`Cluster::start`], with this round-trip time between the members.
    pub async fn start_apart(
        rival: Rival,
        programs: &Programs,
        folder: &Path,
        round_trip: Duration,
    ) -> Result<Cluster, BenchError> {
        let folders = (0..SIZE).map(|at| folder.join(format!("n{at}"))).collect();
        Cluster::start_members(rival, programs, folders, round_trip).await
    }

    /// Like [`Cluster::start`], with one member for each of these data directories.
    pub async fn start_in(
        rival: Rival,
        programs: &Programs,
        folders: Vec<PathBuf>,
    ) -> Result<Cluster, BenchError> {
        Cluster::start_members(rival, programs, folders, Duration::ZERO).await
    }

    async fn start_members(
        rival: Rival,
        programs: &Programs,
        folders: Vec<PathBuf>,
        round_trip: Duration,
    ) -> Result<Cluster, BenchError> {
        let size = folders.len();
        let ports = free_ports(2 * size)?;
        let mut seats = Vec::new();
        for at in 0..size {
            let peer_port = ports[size + at];
            let dialled_port = if round_trip.is_zero() {
                peer_port
            } else {
                crate::slow_link::port_before(peer_port, round_trip).await
            };
            seats.push(Seat { name: format!("n{at}"), client_port: ports[at], peer_port, dialled_port });
        }

        let mut cluster = Cluster { rival, programs: programs.clone(), folders, seats, members: Vec::new() };
        for at in 0..size {
            let member = cluster.spawn(at)?;
            cluster.members.push(member);
        }
        for member in &mut cluster.members {
            member.ready().await?;
        }
        Ok(cluster)
    }

    /// Waits until the members write nothing: after its first start, Bramble fills the new log with zeros.
    pub async fn settled(&self) -> Result<(), BenchError> {
        Ok(at_rest(|| self.written(), QUIET, PATIENCE).await?)
    }

    /// Returns the bytes that each member has written to disk, from `/proc/PID/io`.
    fn written(&self) -> std::io::Result<Vec<String>> {
        let of = |member: &Running| {
            let io = std::fs::read_to_string(format!("/proc/{}/io", member.id()))?;
            Ok(io.lines().filter(|line| line.starts_with("write_bytes")).collect())
        };
        self.members.iter().map(of).collect()
    }

    fn spawn(&self, at: usize) -> std::io::Result<Running> {
        Running::spawn(self.rival, &self.programs, &self.folders[at], &self.seats[at], &self.seats)
    }

    /// Connects to one member.
    pub async fn connect(&self, at: usize) -> Result<Channel, BenchError> {
        Ok(self.members[at].connect().await?)
    }

    /// Returns the CPU time of all members so far, and the mean memory of a member.
    pub fn usage(&self) -> std::io::Result<ProcessUsage> {
        group_usage(self.members.iter().map(Running::id))
    }

    /// Returns the index of the leader.
    pub async fn leader(&self) -> Result<usize, BenchError> {
        let begun = Instant::now();
        while begun.elapsed() < PATIENCE {
            for at in 0..self.members.len() {
                let Some(status) = self.status(at).await else { continue };
                if status.leader != 0 && status.header.is_some_and(|header| header.member_id == status.leader)
                {
                    return Ok(at);
                }
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Err("no leader".into())
    }

    /// Kills a member with SIGKILL.
    pub fn kill(&mut self, at: usize) -> std::io::Result<()> {
        self.members[at].kill()
    }

    /// Kills the leader (SIGKILL) and restarts it; returns how long it took until another member acknowledged a write.
    pub async fn fail_over(&mut self) -> Result<Duration, BenchError> {
        let leads = self.leader().await?;
        let other = self.connect((leads + 1) % self.members.len()).await?;
        let begun = Instant::now();
        self.members[leads].kill()?;

        let put = pb::PutRequest { key: "after".into(), value: "the leader".into(), ..Default::default() };
        while KvClient::new(other.clone()).put(put.clone()).await.is_err() {
            if begun.elapsed() > PATIENCE {
                return Err(BenchError::Failed(format!(
                    "{} accepted no write after its leader was killed",
                    self.rival.name()
                )));
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }

        let took = begun.elapsed();
        self.members[leads] = self.spawn(leads)?;
        self.members[leads].ready().await?;
        Ok(took)
    }

    /// Deletes the data of a member and restarts it with the same flags; returns the revision that it had.
    pub async fn lose(&mut self, at: usize) -> Result<i64, BenchError> {
        let status = self.status(at).await.ok_or("the member did not answer a status request")?;
        self.members[at].kill()?;
        std::fs::remove_dir_all(self.members[at].data())?;
        self.members[at] = self.spawn(at)?;
        Ok(status.header.map_or(0, |header| header.revision))
    }

    async fn status(&self, at: usize) -> Option<pb::StatusResponse> {
        let channel = self.connect(at).await.ok()?;
        let status = MaintenanceClient::new(channel).status(pb::StatusRequest {}).await.ok()?;
        Some(status.into_inner())
    }

    /// Waits until a member has caught up to `revision` and is a voter again.
    pub async fn rebuilt(&self, at: usize, revision: i64) -> Result<(), BenchError> {
        let begun = Instant::now();
        while begun.elapsed() < REBUILT_WITHIN {
            let has_all = |status: &pb::StatusResponse| {
                status.header.as_ref().is_some_and(|header| header.revision >= revision)
            };
            if self.status(at).await.is_some_and(|status| has_all(&status) && !status.is_learner) {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Err(BenchError::Failed(format!("member {at} was not rebuilt within {REBUILT_WITHIN:?}")))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for member in &mut self.members {
            let _ = member.kill();
        }
    }
}
