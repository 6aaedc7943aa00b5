//! Spreads the cluster's settings. They bypass Raft, like the CAs, so that no snapshot contains a secret.
//!
//! A member tells its record to each peer after a change and after that peer's start, and both keep the newer one. A
//! [change](super::settings_change) is confirmed once more than half of the voters have stored it. So a member that has heard
//! from half of them has every confirmed change. The witness stores nothing, and does not count.
//!
//! No response carries secrets. They are sent only to the addresses in the committed membership, and only if peers are
//! authenticated.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bramble_core::members::Members;
use bramble_retention::Retention;
use bramble_setup::shared::{BackupMemory, SettingsRecord, SettingsVersion, StoredSettings};
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout, timeout_at};

use super::changes::linearizable_members;
use super::settings_change;
use crate::cluster::call::PeerCallError;
use crate::cluster::state::Cluster;
use crate::error::Error;
use crate::peer::greeting::decline;
use crate::peer::proto as pb;
use crate::peer::proto::declined::Reason;
use crate::peer::{Answer, PeerRequest, PeerResponse};
use crate::replica::Rounds;

/// An exchange may include a write to a slow card on both sides.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(6);
/// How long a reader that has enough answers still waits for the others, whose retention rules may have changed.
const LATE_ANSWERS_WITHIN: Duration = Duration::from_millis(500);
/// How long a confirmation waits until this member's backups run by the new record.
const IN_EFFECT_WITHIN: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The JSON in a request.
#[derive(Serialize, Deserialize)]
pub(super) enum SettingsMessage {
    /// The response is the receiver's note.
    Tell(SettingsNote),
    /// Asks the leader to replace the record that has the version `base`.
    Propose { base: SettingsVersion, record: SettingsRecord },
}

/// What a member tells another.
#[derive(Serialize, Deserialize)]
pub(super) struct SettingsNote {
    record: SettingsRecord,
    /// Whether the sender lacks the secrets of that record.
    lacks_secrets: bool,
    memory: BackupMemory,
    /// The retention rule that the sender has set for itself.
    own_rule: Option<String>,
}

impl SettingsNote {
    fn of(cluster: &Cluster) -> SettingsNote {
        let StoredSettings { record, memory, .. } = cluster.settings.stored();
        SettingsNote {
            lacks_secrets: record.lacks_secrets(),
            record: record.without_secrets(),
            memory,
            own_rule: cluster.settings.applied().live.own_rule().map(str::to_owned),
        }
    }

    /// Returns whether the note is that of a member which has neither settings nor backups.
    fn is_empty(&self) -> bool {
        self.record.is_empty() && self.memory == BackupMemory::default() && self.own_rule.is_none()
    }
}

/// The result of an exchange with the other members.
#[derive(Default)]
pub(crate) struct SettingsRound {
    /// The members that have this member's record on their disks, itself among them.
    pub(super) confirmed: BTreeSet<u64>,
    /// The members that run a version without shared settings.
    pub(super) outdated: BTreeSet<u64>,
}

impl SettingsRound {
    fn begin(cluster: &Cluster) -> SettingsRound {
        let mut round = SettingsRound::default();
        if cluster.settings.read_error().is_none() {
            round.confirmed.insert(cluster.replica.ids.member);
        }
        round
    }

    fn add(&mut self, member: u64, result: &Result<(), PeerCallError>) {
        match result {
            Ok(()) => self.confirmed.insert(member),
            Err(PeerCallError::UnsupportedRequest) => self.outdated.insert(member),
            Err(_) => false,
        };
    }

    /// Returns whether more than half of the voters have confirmed.
    pub(super) fn has_majority(&self, members: &Members) -> bool {
        voter_sets(members).all(|voters| 2 * voters.intersection(&self.confirmed).count() > voters.len())
    }

    /// Returns whether half of the voters have answered, so that one of any majority has.
    fn has_half(&self, members: &Members) -> bool {
        let answered = &self.confirmed | &self.outdated;
        voter_sets(members).all(|voters| 2 * voters.intersection(&answered).count() >= voters.len())
    }
}

/// Returns the voters without the witness. There are two sets during a change of the membership.
fn voter_sets(members: &Members) -> impl Iterator<Item = BTreeSet<u64>> {
    let with_data = |id: &&u64| members.peers.contains_key(id);
    members.voters.iter().map(move |voters| voters.iter().filter(with_data).copied().collect())
}

fn others(cluster: &Cluster, members: &Members) -> Vec<u64> {
    members.peers.keys().copied().filter(|id| *id != cluster.replica.ids.member).collect()
}

/// Exchanges the record with all other members once.
pub(crate) async fn with_all(cluster: &Cluster) -> SettingsRound {
    let others = others(cluster, &cluster.replica.raft.members());
    let results = join_all(others.iter().map(|id| exchange(cluster, *id))).await;

    let mut round = SettingsRound::begin(cluster);
    others.into_iter().zip(results).for_each(|(id, result)| round.add(id, &result));
    round
}

/// Why a member cannot tell whether its record is the newest.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unsure {
    #[error(transparent)]
    NoQuorum(#[from] Error),
    #[error("too few members have answered to tell whether this one has the cluster's newest settings")]
    TooFewAnswers,
    #[error("{0}")]
    Unreadable(String),
}

fn too_few_answers(cluster: &Cluster) -> Unsure {
    cluster.settings.read_error().map_or(Unsure::TooFewAnswers, Unsure::Unreadable)
}

/// Makes sure that this member has every confirmed change.
pub(crate) async fn catch_up(cluster: &Cluster) -> Result<(), Unsure> {
    // The membership must be current too.
    cluster.replica.barrier.pass().await?;
    let members = cluster.replica.raft.members();

    let ask = async |id| (id, exchange(cluster, id).await);
    let mut pending: FuturesUnordered<_> = others(cluster, &members).into_iter().map(ask).collect();
    let mut round = SettingsRound::begin(cluster);
    while !round.has_half(&members) {
        let (id, result) = pending.next().await.ok_or_else(|| too_few_answers(cluster))?;
        round.add(id, &result);
    }

    // Without the secrets, this member could do nothing anyway.
    let lacks_secrets = cluster.settings.stored().record.lacks_secrets() && cluster.has_authenticated_peers();
    let deadline = Instant::now() + if lacks_secrets { EXCHANGE_TIMEOUT } else { LATE_ANSWERS_WITHIN };
    while let Ok(Some(_)) = timeout_at(deadline, pending.next()).await {}

    cluster.settings.accept_replacement().await;
    Ok(())
}

/// What one process of a peer has acknowledged.
#[derive(PartialEq)]
struct ToldEdition {
    start: u64,
    edition: u64,
}

/// Tells changes to the members that lack them, until the node stops. Nothing is sent while all are in sync.
pub(crate) async fn run(cluster: Arc<Cluster>) {
    let mut told = BTreeMap::new();
    let mut rounds = Rounds::every(RETRY_INTERVAL, &cluster.replica).starting_now();
    while rounds.next().await {
        if cluster.settings.read_error().is_some() && catch_up(&cluster).await.is_err() {
            continue;
        }

        let edition = cluster.settings.edition();
        if SettingsNote::of(&cluster).is_empty() {
            continue;
        }

        let mut peers = cluster.replica.raft.members().peers;
        peers.remove(&cluster.replica.ids.member);
        let wanted = peers.iter().map(|(id, peer)| (*id, ToldEdition { start: peer.start, edition }));
        let behind: Vec<_> = wanted.filter(|(id, wanted)| told.get(id) != Some(wanted)).collect();

        let results = join_all(behind.iter().map(|(id, _)| exchange(&cluster, *id))).await;
        for ((id, wanted), result) in behind.into_iter().zip(results) {
            if matches!(result, Ok(()) | Err(PeerCallError::UnsupportedRequest)) {
                told.insert(id, wanted);
            }
        }
    }
}

/// Succeeds once both members have the newer of their records, and the other has stored it.
async fn exchange(cluster: &Cluster, member: u64) -> Result<(), PeerCallError> {
    let theirs: SettingsNote =
        send(cluster, member, &SettingsMessage::Tell(SettingsNote::of(cluster))).await?;
    let lacks_secrets = theirs.lacks_secrets;
    // The record applies all the same, and the status reports the error.
    let _ = take(cluster, member, theirs).await;

    if lacks_secrets { send_secrets(cluster, member).await } else { Ok(()) }
}

/// Does nothing if this member has none, or must keep them.
async fn send_secrets(cluster: &Cluster, member: u64) -> Result<(), PeerCallError> {
    let record = cluster.settings.stored().record;
    if record.secrets.is_none() || !cluster.has_authenticated_peers() {
        return Ok(());
    }

    // This member may not have learnt of a removal yet.
    let members = timeout(EXCHANGE_TIMEOUT, linearizable_members(cluster)).await.ok().flatten();
    if !members.is_some_and(|all| all.members.iter().any(|row| row.id == member)) {
        return Err(PeerCallError::MembershipUnconfirmed);
    }

    let note = SettingsNote { record, ..SettingsNote::of(cluster) };
    send::<SettingsNote>(cluster, member, &SettingsMessage::Tell(note)).await.map(drop)
}

pub(super) async fn send<T: DeserializeOwned>(
    cluster: &Cluster,
    member: u64,
    message: &SettingsMessage,
) -> Result<T, PeerCallError> {
    let within = match message {
        SettingsMessage::Tell(_) => EXCHANGE_TIMEOUT,
        SettingsMessage::Propose { .. } => 8 * EXCHANGE_TIMEOUT,
    };

    match cluster.replica.raft.ask(member, PeerRequest::SharedSettings(encode(message)), within).await? {
        PeerResponse::SharedSettings(response) => {
            serde_json::from_str(&response.json).map_err(|_| PeerCallError::UnsupportedResponse)
        }
        PeerResponse::Declined(declined) if declined.reason() == Reason::Unknown => {
            Err(PeerCallError::UnsupportedRequest)
        }
        PeerResponse::Declined(declined) => Err(PeerCallError::Declined(declined.text)),
        _ => Err(PeerCallError::UnexpectedResponse),
    }
}

fn encode(value: &impl Serialize) -> pb::SharedSettings {
    pb::SharedSettings { json: serde_json::to_string(value).expect("it has only text and numbers") }
}

/// Answers the request of another member.
pub(crate) async fn answer(cluster: &Cluster, sender: u64, request: pb::SharedSettings) -> Answer {
    let response = match serde_json::from_str(&request.json) {
        Ok(SettingsMessage::Tell(theirs)) => {
            let has_secrets =
                !theirs.lacks_secrets && theirs.record.version >= cluster.settings.applied().record.version;
            if let Err(error) = take(cluster, sender, theirs).await {
                return decline(Reason::NotNow, format!("cannot store the cluster's settings: {error}"));
            }
            if !has_secrets {
                // The sender learns from the response whether it has them now.
                let _ = send_secrets(cluster, sender).await;
            }
            encode(&SettingsNote::of(cluster))
        }
        Ok(SettingsMessage::Propose { base, record }) => {
            encode(&settings_change::commit(cluster, base, record).await)
        }
        Err(_) => return decline(Reason::Unknown, "request type not supported by this version"),
    };
    Answer { say: Some(PeerResponse::SharedSettings(response)) }
}

/// Merges another member's note, and waits until a new record is in effect.
async fn take(cluster: &Cluster, sender: u64, theirs: SettingsNote) -> std::io::Result<()> {
    let has_backups = !cluster.settings.applied().live.destinations.is_empty();
    let merge = |stored: &mut StoredSettings| {
        // A cluster without settings and backups needs no file.
        if has_backups || !theirs.is_empty() || stored.rules.contains_key(&sender) {
            stored.rules.insert(sender, theirs.own_rule);
        }
        stored.record.merge(theirs.record);
        stored.memory.had_backups |= theirs.memory.had_backups;
        stored.memory.departed_rule =
            union(stored.memory.departed_rule.iter().chain(&theirs.memory.departed_rule));
    };
    let stored = cluster.settings.update(merge).await;

    until_in_effect(cluster).await;
    stored
}

pub(super) async fn until_in_effect(cluster: &Cluster) {
    let version = cluster.settings.applied().record.version;
    let mut in_effect = cluster.settings.in_effect.subscribe();
    // The tasks only have to be polled, but a member that is still starting has none.
    let _ = timeout(IN_EFFECT_WITHIN, in_effect.wait_for(|running| *running >= version)).await.map(drop);
}

/// Returns a retention rule that keeps all that any of these keeps.
pub(crate) fn union<'a>(rules: impl IntoIterator<Item = &'a String>) -> Option<String> {
    let parsed = rules.into_iter().filter_map(|rule| rule.parse::<Retention>().ok());
    parsed.reduce(|one, other| one.union(&other)).map(|rule| rule.union(&rule).to_string())
}
