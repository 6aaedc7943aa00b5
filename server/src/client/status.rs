//! A member's own status, which it can report without a leader.

use bramble_core::auth::Need;
use bramble_core::types::AlarmKind;

use super::base::Client;
use super::health::StalledWrites;
use super::services::Services;
use crate::cluster::reachability::health;
use crate::cluster::state::members;
use crate::error::{Error, NotNow};
use crate::replica::answers::{Answer, Caller, Status};
use crate::replica::{UserView, View};

impl Client {
    /// Returns this member's status, without querying other members. Any user may read it.
    ///
    /// # Errors
    /// `NotNow::Stopped`.
    pub async fn status(&self, caller: &Caller) -> Result<Answer<Status>, Error> {
        let UserView { view, .. } = self.replica().access.permitted_for_status(caller, &[Need::User]).await?;
        Ok(self.answer(view.revision(), status_of(&self.services, &view)?))
    }
}

fn status_of(services: &Services, view: &View) -> Result<Status, NotNow> {
    let standing = services.replica.raft.status();
    let applied = view.applied().map_or(0, |id| id.index);
    // Raft's metrics may lag slightly behind the state.
    let committed = standing.committed.map_or(0, |id| id.index).max(applied);
    let size = services.replica.size()?;
    let no_leader = standing.leader.is_none().then(|| "etcdserver: no leader".to_owned());
    let alarms = view.alarms().iter().map(|(member, kind)| alarm_line(*member, *kind));
    let stall = health::own_writes(&services.cluster).stall;
    let stalled = stall.map(|stall| StalledWrites::Here(stall.cause).to_string());
    let errors = no_leader.into_iter().chain(alarms).chain(stalled).collect();

    Ok(Status {
        leader: standing.leader.unwrap_or(0),
        committed_index: committed,
        applied_index: applied,
        // Include unflushed data, because it will be written to disk. Also, the size must not be 0, because etcdctl
        // divides by it.
        db_bytes: size.total_bytes + size.unflushed_bytes,
        db_in_use_bytes: size.in_use_bytes.min(size.total_bytes) + size.unflushed_bytes,
        quota_bytes: services.quota_bytes(),
        learner: members::is_learner(&services.cluster, view),
        downgrade: view.downgrade().map(str::to_owned),
        errors,
    })
}

/// Formats an alarm as etcd does: a member id of 0 is left out.
fn alarm_line(member: u64, kind: AlarmKind) -> String {
    let name = match kind {
        AlarmKind::NoSpace => "NOSPACE",
        AlarmKind::Corrupt => "CORRUPT",
    };
    match member {
        0 => format!("alarm:{name}"),
        member => format!("memberID:{member} alarm:{name}"),
    }
}
