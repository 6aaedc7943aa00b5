//! A Kubernetes cluster over many days, at full speed. Its live data stay the same size, while its history grows.
//!
//! Every day has the same requests under new names. They are sent one at a time, so that each write needs its own flush,
//! as on a small cluster in real time.
mod api_server;

use std::hash::{DefaultHasher, Hash, Hasher};

pub use api_server::RequestTally;
use api_server::{ApiServer, Backup};
use tonic::Status;
use tonic::transport::Channel;

/// Objects that stay all year. One Secret in [`LARGE_ONE_IN`] is large.
const SECRETS: u64 = 2_000;
const LARGE_ONE_IN: u64 = 50;
const LASTING_PODS: u64 = 600;
const NODES: u64 = 10;

/// The work of one day.
const JOBS: u64 = 20;
const NAMESPACE_OBJECTS: u64 = 60;
const ROTATED_SECRETS: u64 = 5;
/// Days after which events expire and a namespace is deleted.
const LIFE_DAYS: u64 = 3;

const PODS: &str = "/registry/pods/";
const EVENTS: &str = "/registry/events/";
const WATCHED: [&str; 6] =
    [PODS, EVENTS, "/registry/jobs/", "/registry/leases/", "/registry/secrets/", "/registry/configmaps/"];

/// A cluster, and the day that it has reached.
pub struct Year {
    api: ApiServer,
    day: u64,
    /// The revision of the last compaction round. The next one compacts up to it.
    compact_to: i64,
}

/// Returns a suffix like those that Kubernetes generates: its order has nothing to do with the age of the object.
fn suffix(of: impl Hash) -> String {
    let mut hasher = DefaultHasher::new();
    of.hash(&mut hasher);
    format!("{:016x}", hasher.finish())
}

impl Year {
    /// Fills an empty server with the lasting objects, starts the watches, and plays the days until the first events
    /// and namespaces have gone.
    ///
    /// # Errors
    /// A request has failed.
    pub async fn begin(channel: Channel) -> Result<Year, Status> {
        let mut year = Year { api: ApiServer::new(channel), day: 0, compact_to: 0 };
        for number in 0..SECRETS {
            year.put_secret(number).await?;
        }

        for number in 0..LASTING_PODS {
            year.api.put(format!("{PODS}default/web-{}", suffix(number)), 4_000, 0).await?;
        }

        for prefix in WATCHED {
            year.api.watch(prefix).await?;
        }

        year.compact_to = year.api.revision;
        for _ in 0..=LIFE_DAYS {
            year.day().await?;
        }
        year.take_tally();
        Ok(year)
    }

    /// Plays the next day.
    ///
    /// # Errors
    /// A request has failed, or an answer is wrong.
    pub async fn day(&mut self) -> Result<(), Status> {
        self.day += 1;
        let day = self.day;
        let lease = self.day as i64;
        self.api.grant(lease).await?;

        for job in 0..JOBS {
            self.job(&suffix((day, job)), lease).await?;
            for node in 0..NODES {
                self.api.put(format!("/registry/leases/kube-node-lease/node-{node}"), 500, 0).await?;
            }
        }

        for number in 0..NAMESPACE_OBJECTS {
            self.api.put(format!("{}{}", namespace(day), suffix(number)), 1_000, 0).await?;
        }

        if let Some(old) = day.checked_sub(LIFE_DAYS).filter(|old| *old > 0) {
            // At full speed there is no time for a lease to expire.
            self.api.revoke(old as i64).await?;
            for key in self.api.list(namespace(old)).await? {
                self.api.delete(key).await?;
            }
        }

        for turn in 0..ROTATED_SECRETS {
            self.put_secret((day * ROTATED_SECRETS + turn) * 7 % SECRETS).await?;
        }

        self.check().await?;
        let now = self.api.revision;
        self.api.compact(std::mem::replace(&mut self.compact_to, now)).await
    }

    /// Plays the next day during a slow backup, which is downloaded over `second`, another connection. The backup keeps
    /// all that the day's compaction erases.
    ///
    /// # Errors
    /// A request has failed, or an answer is wrong.
    pub async fn day_with_backup(&mut self, second: Channel) -> Result<(), Status> {
        let backup = Backup::begin(second).await?;
        self.day().await?;
        backup.finish().await
    }

    /// Returns the requests since the last call.
    pub fn take_tally(&mut self) -> RequestTally {
        std::mem::take(&mut self.api.tally)
    }

    /// A job runs one pod, which has events, and both are deleted.
    async fn job(&mut self, name: &str, lease: i64) -> Result<(), Status> {
        let job = format!("/registry/jobs/batch/{name}");
        let pod = format!("{PODS}batch/{name}");
        self.api.put(job.clone(), 2_000, 0).await?;
        for phase in 0..4 {
            self.api.put(pod.clone(), 4_000, 0).await?;
            self.api.put(format!("{EVENTS}batch/{name}.{phase}"), 600, lease).await?;
        }
        self.api.list(format!("{PODS}batch/")).await?;
        self.api.delete(pod).await?;
        self.api.delete(job).await
    }

    async fn put_secret(&mut self, number: u64) -> Result<(), Status> {
        let bytes = if number.is_multiple_of(LARGE_ONE_IN) { 500_000 } else { 3_000 };
        self.api.put(format!("/registry/secrets/default/{}", suffix(number)), bytes, 0).await
    }

    /// Lists and counts as controllers and metrics do, and checks the answers.
    async fn check(&mut self) -> Result<(), Status> {
        let days = self.day.min(LIFE_DAYS);
        let expected = [LASTING_PODS, days * JOBS * 4, days * NAMESPACE_OBJECTS, SECRETS];
        let found = [
            self.api.list(PODS.into()).await?.len() as u64,
            self.api.list(EVENTS.into()).await?.len() as u64,
            self.api.count("/registry/configmaps/").await? as u64,
            self.api.count("/registry/secrets/").await? as u64,
        ];

        let wrong =
            || Status::data_loss(format!("day {}: {found:?} objects instead of {expected:?}", self.day));
        (found == expected).then_some(()).ok_or_else(wrong)
    }
}

fn namespace(day: u64) -> String {
    format!("/registry/configmaps/review-{}/", suffix(day))
}
