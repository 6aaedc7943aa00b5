//! Finds out whether a follower must do the leader's work, because the leader does not save to the same URL.

use std::sync::Arc;
use std::time::Duration;

use bramble_setup::shared::SettingsVersion;
use futures_util::StreamExt;
use futures_util::future::join_all;

use super::RemoteBackups;
use crate::cluster::Cluster;
use crate::cluster::identity::roll_call;
use crate::replica::Rounds;

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// While the leader does not save to this URL, the members are asked again after this many polls.
const LOOKS_BETWEEN_QUESTIONS: u32 = 5;

/// What a follower does for its leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum StandIn {
    /// The leader saves here, or that is not known.
    #[default]
    NotNeeded,
    /// Another follower ships the changes. This follower waits only briefly for that one's backups before it makes its
    /// own.
    Reserve,
    /// This follower ships the changes, because it has the lowest ID among the followers that serve and save to this
    /// URL.
    First,
}

/// A leader's settings change only with its restart or with the cluster's record.
#[derive(PartialEq)]
struct Reign {
    term: u64,
    settings: SettingsVersion,
}

/// Keeps the member's part up to date, for as long as it runs.
pub(crate) async fn run(cluster: Arc<Cluster>, backups: Arc<RemoteBackups>) {
    let mut rounds = Rounds::every(LOOK_EVERY, &cluster.replica).starting_now();
    let mut answered_in = None;
    let mut looks: u32 = 0;
    while rounds.next().await {
        let standing = cluster.replica.raft.status();
        let reign = Reign { term: standing.term, settings: cluster.settings.applied().record.version };
        let leader = standing.leader.filter(|id| *id != cluster.replica.ids.member);

        looks = looks.wrapping_add(1);
        let is_repeated =
            backups.stand_in() != StandIn::NotNeeded && looks.is_multiple_of(LOOKS_BETWEEN_QUESTIONS);
        match leader {
            None if cluster.replica.leads() => backups.set_stand_in(StandIn::NotNeeded),
            Some(leader) if is_repeated || answered_in.as_ref() != Some(&reign) => {
                if let Some(part) = ask(&cluster, leader, backups.place()).await {
                    backups.set_stand_in(part);
                    answered_in = Some(reign);
                }
            }
            _ => {}
        }
    }
}

async fn ask(cluster: &Cluster, leader: u64, place: &str) -> Option<StandIn> {
    if saves_to(cluster, leader, place).await? {
        return Some(StandIn::NotNeeded);
    }

    let before =
        cluster.replica.raft.members().peers.into_keys().filter(|id| *id < cluster.replica.ids.member);
    let answers = join_all(before.map(|id| saves_to(cluster, id, place))).await;
    Some(if answers.contains(&Some(true)) { StandIn::Reserve } else { StandIn::First })
}

/// Returns `None` if the member does not answer, or does not serve.
async fn saves_to(cluster: &Cluster, member: u64, place: &str) -> Option<bool> {
    let raft = &cluster.replica.raft;
    let seen = roll_call::ask(vec![raft.peer(member)?.peer_urls], &**raft.net()).next().await?;
    seen.identity.current.then(|| seen.details.notes.backup_place.is_none_or(|theirs| theirs == place))
}
