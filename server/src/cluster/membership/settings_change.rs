//! Changes the cluster's settings.
//!
//! The member that the owner asks derives the new record from the newest one, and the leader puts it in that one's place.
//! The leader first brings the old record to a majority, and confirms that it still leads. So every later leader sees that
//! record, and gives its own change at least the same number, and a higher term. After the write, it confirms its leadership
//! again, so every later leader sees the new record too. Thus no confirmed change is lost, and no two are mixed.

use bramble_health::text::{list, size};
use bramble_setup::backups::backup_url::BackupUrl;
use bramble_setup::shared::socket::ChangeOutcome;
use bramble_setup::shared::{
    RecordChange, SettingsRecord, SettingsVersion, StoredSettings, assignment, names,
};
use serde::{Deserialize, Serialize};

use super::settings_exchange::{self, SettingsMessage, SettingsRound, catch_up, with_all};
use crate::cluster::state::Cluster;
use crate::config::live;

/// How often a change is derived again because another came first, or the leader has changed.
const ATTEMPTS: usize = 8;
/// The maximum size of a record as JSON, in bytes. It is sent in one message.
const RECORD_BYTES_MAX: usize = 512 << 10;

/// Why a change was not confirmed.
#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum SettingsChangeError {
    #[error("{0}. No setting was changed")]
    Invalid(String),
    #[error("another change of the settings came first, so this one was not made. Repeat the command")]
    Overtaken,
    #[error("no setting was changed, because the cluster has no stable leader. See `bramblectl status`")]
    NoLeader,
    #[error(
        "no setting was changed, because a majority of the voters must store it, not counting a witness. No answer from {0}"
    )]
    NoMajority(String),
    #[error(
        "no setting was changed, because the settings of a cluster need this version of Bramble on {0}. Upgrade first"
    )]
    Outdated(String),
    #[error(
        "the change is NOT confirmed ({0}). It may still take effect: see `bramblectl config`, and repeat the command once \
         the cluster is healthy"
    )]
    Unconfirmed(String),
}

/// A change that a majority has stored.
#[derive(Serialize, Deserialize)]
pub(super) struct CommittedChange {
    term: u64,
    outcome: ChangeOutcome,
}

/// Gets the newest record, and checks that the cluster could take a change. A command asks before it makes a backup.
pub(crate) async fn prepare(cluster: &Cluster) -> Result<(), SettingsChangeError> {
    let caught_up = catch_up(cluster).await;
    if let Some(why) = cluster.settings.read_error() {
        return Err(SettingsChangeError::Invalid(why));
    }

    require_majority(cluster, &with_all(cluster).await)?;
    caught_up.map_err(|_| SettingsChangeError::NoLeader)
}

fn require_majority(cluster: &Cluster, round: &SettingsRound) -> Result<(), SettingsChangeError> {
    if !round.outdated.is_empty() {
        let names: Vec<_> = round.outdated.iter().map(|id| name_of(cluster, *id)).collect();
        Err(SettingsChangeError::Outdated(list(&names)))
    } else if round.has_majority(&cluster.replica.raft.members()) {
        Ok(())
    } else {
        Err(SettingsChangeError::NoMajority(list(&unconfirmed(cluster, round))))
    }
}

/// Makes a change that the owner has asked of this member.
pub(crate) async fn change(
    cluster: &Cluster,
    mut change: RecordChange,
) -> Result<ChangeOutcome, SettingsChangeError> {
    for (name, text) in &mut change.set {
        *text = live::normalized(name, text);
    }

    let mut result = Err(SettingsChangeError::NoLeader);
    for _ in 0..ATTEMPTS {
        result = attempt(cluster, &change).await;
        match &result {
            Err(SettingsChangeError::Overtaken) if change.base.is_none() => {}
            Err(SettingsChangeError::NoLeader) => tokio::time::sleep(cluster.replica.timing.heartbeat).await,
            _ => break,
        }
    }
    result
}

async fn attempt(cluster: &Cluster, change: &RecordChange) -> Result<ChangeOutcome, SettingsChangeError> {
    if catch_up(cluster).await.is_err() {
        return Err(SettingsChangeError::NoMajority(
            unconfirmed(cluster, &with_all(cluster).await).join(", "),
        ));
    }
    let newest = cluster.settings.stored().record;
    if change.base.is_some_and(|base| base != newest.version) {
        return Err(SettingsChangeError::Overtaken);
    }

    let mut outcome = ChangeOutcome::default();
    let mut record = newest.clone();
    if let Some(changed) = newest.changed(change) {
        record = changed;
        validate(cluster, &record, change)?;

        let committed = propose(cluster, newest.version, &record).await?;
        record.stamp(committed.term);
        outcome = committed.outcome;
    } else {
        // This may repeat a change that was not confirmed.
        let round = with_all(cluster).await;
        outcome.unconfirmed = unconfirmed(cluster, &round);
        if !round.has_majority(&cluster.replica.raft.members()) {
            return Err(SettingsChangeError::Unconfirmed(format!(
                "it is not stored on {}",
                list(&outcome.unconfirmed)
            )));
        }
    }

    // This member may have kept the secrets to itself.
    let unstored = |error| SettingsChangeError::Unconfirmed(format!("this member cannot store it: {error}"));
    cluster.settings.update(|stored| stored.record.merge(record)).await.map_err(unstored)?;
    cluster.settings.update(|stored| note_on_this_board(stored, change)).await.map_err(unstored)?;

    settings_exchange::until_in_effect(cluster).await;
    Ok(outcome)
}

/// The board on which the owner makes a change has its directory, and gets its copies.
fn note_on_this_board(stored: &mut StoredSettings, change: &RecordChange) {
    if let Some(url) = change.set.get(names::URL).filter(|url| BackupUrl(url).folder().is_some()) {
        stored.directory = Some(url.clone());
    }
    for (name, value) in &change.copies {
        stored.absent_copies.remove(&assignment(name, value));
    }
}

fn validate(
    cluster: &Cluster,
    record: &SettingsRecord,
    change: &RecordChange,
) -> Result<(), SettingsChangeError> {
    let invalid = |error: crate::config::ConfigError| SettingsChangeError::Invalid(error.to_string());
    let quota_bytes = live::validate(record).map_err(invalid)?.quota_bytes;
    cluster.config.under(record).map_err(invalid)?;

    let data_bytes = cluster.replica.db_bytes();
    let sets_quota = change.set.keys().chain(&change.unset).any(|name| name == names::QUOTA);
    if sets_quota
        && let Ok(quota_bytes) = u64::try_from(quota_bytes)
        && quota_bytes <= data_bytes
    {
        return Err(SettingsChangeError::Invalid(format!(
            "a quota of {} would stop all writes, because the data has {} already",
            size(quota_bytes),
            size(data_bytes)
        )));
    }

    if serde_json::to_vec(record).is_ok_and(|json| json.len() > RECORD_BYTES_MAX) {
        let limit = size(RECORD_BYTES_MAX as u64);
        return Err(SettingsChangeError::Invalid(format!(
            "the settings and the login's files exceed {limit}"
        )));
    }
    Ok(())
}

async fn propose(
    cluster: &Cluster,
    base: SettingsVersion,
    record: &SettingsRecord,
) -> Result<CommittedChange, SettingsChangeError> {
    let leader = cluster.replica.raft.status().leader.ok_or(SettingsChangeError::NoLeader)?;
    if leader == cluster.replica.ids.member {
        return commit(cluster, base, record.clone()).await;
    }

    let record = if cluster.has_authenticated_peers() { record.clone() } else { record.without_secrets() };
    match settings_exchange::send(cluster, leader, &SettingsMessage::Propose { base, record }).await {
        Ok(result) => result,
        Err(crate::cluster::call::PeerCallError::UnsupportedRequest) => {
            Err(SettingsChangeError::Outdated(name_of(cluster, leader)))
        }
        Err(error) => Err(SettingsChangeError::Unconfirmed(format!("the leader: {error}"))),
    }
}

/// Replaces the record, if this member leads and the newest one has the version `base`.
pub(super) async fn commit(
    cluster: &Cluster,
    base: SettingsVersion,
    mut record: SettingsRecord,
) -> Result<CommittedChange, SettingsChangeError> {
    let _changing = cluster.settings.changing.lock().await;
    let term = cluster.replica.raft.status().term;

    let had_base = cluster.settings.stored().record.version == base;
    require_majority(cluster, &with_all(cluster).await)?;
    if cluster.settings.stored().record.version != base {
        return Err(SettingsChangeError::Overtaken);
    }
    // Unless this member had the old record before that round, the majority may still lack it.
    if !had_base || !leads_in(cluster, term).await {
        return Err(SettingsChangeError::NoLeader);
    }

    record.stamp(term);
    let stored = cluster.settings.update(|stored| stored.record.merge(record)).await;
    settings_exchange::until_in_effect(cluster).await;
    let mut round = with_all(cluster).await;
    if stored.is_err() {
        round.confirmed.remove(&cluster.replica.ids.member);
    }

    let unconfirmed = unconfirmed(cluster, &round);
    if !round.has_majority(&cluster.replica.raft.members()) {
        return Err(SettingsChangeError::Unconfirmed(format!("it is not stored on {}", list(&unconfirmed))));
    }
    if !leads_in(cluster, term).await {
        return Err(SettingsChangeError::Unconfirmed("the leader has changed".to_owned()));
    }
    Ok(CommittedChange { term, outcome: ChangeOutcome { unconfirmed } })
}

/// Returns whether a quorum confirms that this member has led since the start of `term`.
async fn leads_in(cluster: &Cluster, term: u64) -> bool {
    let replica = &cluster.replica;
    replica.barrier.pass().await.is_ok() && replica.leads() && replica.raft.status().term == term
}

fn unconfirmed(cluster: &Cluster, round: &SettingsRound) -> Vec<String> {
    let all = cluster.replica.raft.members().peers.into_keys();
    all.filter(|id| !round.confirmed.contains(id)).map(|id| name_of(cluster, id)).collect()
}

fn name_of(cluster: &Cluster, id: u64) -> String {
    let name = cluster.replica.raft.peer(id).map(|peer| peer.name).filter(|name| !name.is_empty());
    name.unwrap_or_else(|| format!("{id:x}"))
}
