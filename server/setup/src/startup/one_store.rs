//! Keeps two stores from serving the same clients, together or in turn.
//!
//! 1. **Claims.** A store claims its members' addresses. A restore or recovery that was made at a member's address
//!    inherits the claims of the store that it replaced. A *rival* is another store that claims this machine, or, until
//!    this store has served, one that runs at an address that this store claims.
//! 2. **Yield durably.** A starting or leaderless member that finds a rival serving, and its own cluster not serving,
//!    records that on disk. It then neither votes, serves nor blocks anyone. A starting member also yields to a restore
//!    of its store that awaits it as a cofounder, because that restore cannot serve first.
//! 3. **Silence releases nobody.** The record ends with the data, or with `bramblectl keep`. For a restore that has
//!    never served, it also ends once a majority of the rival's voters have been restored from the same backup. For a
//!    new card, only its cofounders count: any other one has a plan of its own.
//! 4. **Announce, then ask.** Unless its own cluster serves, a starting member pauses, without a record, while a rival
//!    has a quorum starting or running, or has replaced this store and not yielded, or runs on a cofounder.
//! 5. **Force acts once.** `--force-new-cluster` proposes a new store, which obeys these rules before any data changes.
//! 6. **The printed `set-aside` is conditional**, because both sides can yield at once.
//! 7. **A new card joins** the backup's cluster or its successor instead of yielding, and yields to a member that has
//!    data but no quorum: see `new_card`.
//! 8. **Data outranks a store that no client has written to**, even if that serves: see `unwritten`.
//! 9. **A young store yields to callers with other CAs**, because they are probably its former peers: see `sought`.
//!
//! Of two connected starters, one sees the other's announcement, so at most one opens its store. The loser's record
//! survives any failure, and only operators produce the evidence that clears it. Strangers and drills claim no address
//! of a healthy cluster, so they never stop one that has data.
//!
//! A witness counts towards a quorum unless its member knows better. Stores that have never met can both serve, because a
//! dead peer and an unreachable one look alike; the leaders report that as `second cluster`. `search` checks the rules.
use bramble_core::data_dir::DirectoryState;

use super::facts::{Listed, PeerAnswer, PeerPhase, Situation};
use super::records::YieldRecord;
use super::shares_url;
use super::verdict::{Decision, RecordChange, StartVerdict};
use super::{advice, new_card, unwritten};

/// Decides the start of a member that has a store.
pub(super) fn decide(situation: &Situation) -> Decision {
    if let Some(decision) = unwritten::decide(situation).or_else(|| new_card::decide(situation)) {
        return decision;
    }
    if let Some(verdict) = leave_for_rival(situation) {
        return verdict.into();
    }

    if let Some(record) = situation.serving_rival() {
        let verdict = if record.rival.was_recovered_from(situation.candidate()) {
            StartVerdict::Excluded(advice::excluded(&record, situation))
        } else {
            StartVerdict::Wait(advice::yielded(&record, situation))
        };
        let is_recorded = situation.yielded.as_ref() == Some(&record);
        return Decision { verdict, record: (!is_recorded).then_some(RecordChange::Write(record)) };
    }

    if let Some(record) = situation.yield_record() {
        if is_overwritten(record, situation) {
            let verdict =
                StartVerdict::Wait("the other cluster was restored from the same backup".to_owned());
            return Decision { verdict, record: Some(RecordChange::Clear) };
        }
        return StartVerdict::Wait(advice::yielded(record, situation)).into();
    }

    if let Some(record) = situation.founding_rival() {
        let verdict = StartVerdict::Wait(advice::yielded(&record, situation));
        return Decision { verdict, record: Some(RecordChange::Write(record)) };
    }

    let pause = situation.rivals().find_map(|(_, rival)| reason_to_pause(rival, situation));
    match pause {
        Some(why) => StartVerdict::Wait(why).into(),
        None => StartVerdict::Serve.into(),
    }
}

impl Situation {
    /// Rule 2: returns the rival to which a starting or leaderless member must yield.
    pub fn serving_rival(&self) -> Option<YieldRecord> {
        let (_, rival) = self.rivals().find(|(_, rival)| rival.phase == PeerPhase::Serving)?;
        Some(YieldRecord::of_serving(rival))
    }

    /// Returns whether a member that does not serve asks the operator to choose between its store and another.
    pub fn offers_choice(&self) -> bool {
        let is_replaced = self.rivals().any(|(_, rival)| rival.incarnation.descends_from(self.candidate()));
        self.state.has_store() && (self.yielded.is_some() || is_replaced)
    }

    fn founding_rival(&self) -> Option<YieldRecord> {
        let (_, rival) = self.rivals().find(|(_, rival)| self.is_awaited_by(rival))?;
        Some(YieldRecord::new(rival.incarnation, vec![rival.peer_urls.clone()]))
    }

    /// Returns whether a restore of this store cannot serve until this machine has the same data or none.
    fn is_awaited_by(&self, rival: &PeerAnswer) -> bool {
        let lists_this_machine = shares_url(&rival.details.configured, &self.own_urls);
        let is_founder = rival.backup.is_some() && rival.incarnation.agreed().is_none();
        lists_this_machine && is_founder && rival.incarnation.descends_from(self.candidate())
    }

    /// Returns the record that the store has yielded. A start with `--force-new-cluster` may have yielded to the member's
    /// own cluster before it changed anything. That record no longer applies once the flag is removed.
    pub(super) fn yield_record(&self) -> Option<&YieldRecord> {
        self.yielded.as_ref().filter(|record| self.candidate().agreed() != Some(record.rival.id))
    }

    /// Returns the rivals with their indexes. While this member's own cluster serves, its wait would not keep two stores
    /// apart, so only a rival that is already on record counts.
    fn rivals(&self) -> impl Iterator<Item = (usize, &PeerAnswer)> {
        let own_serves = self.peers.iter().any(|peer| peer.phase == PeerPhase::Serving && self.is_own(peer));
        let counts =
            move |peer: &PeerAnswer| if own_serves { self.has_yielded_to(peer) } else { self.is_rival(peer) };
        self.peers.iter().enumerate().filter(move |(_, peer)| !peer.has_yielded() && counts(peer))
    }
}

/// Returns how the member gives up its store, if the operator has chosen a rival.
fn leave_for_rival(situation: &Situation) -> Option<StartVerdict> {
    let own = situation.candidate();

    situation.rivals().find_map(|(index, rival)| {
        if rival.phase != PeerPhase::Serving {
            return (situation.may_set_aside && situation.is_awaited_by(rival))
                .then_some(StartVerdict::SetAside);
        }

        // A rival that was restored from the same backup has the same data, so the member joins it. That does not apply to
        // a cluster that has already run on this machine, because the restore is meant to replace that one.
        let is_twin = has_same_backup(rival, situation)
            && rival.listing != Listed::WithOtherData
            && !own.was_restored_from(rival.incarnation);
        let was_added = rival.incarnation.descends_from(own) && rival.listing != Listed::No;
        (is_twin || was_added || situation.rejoins(rival) || may_give_up_store_for(rival, situation))
            .then_some(StartVerdict::Join(index))
    })
}

/// Returns whether the member may join a serving peer however their stores are related: the operator has allowed it, or
/// that peer's cluster has added the member, whose earlier join has never got as far as serving.
fn may_give_up_store_for(peer: &PeerAnswer, situation: &Situation) -> bool {
    debug_assert!(peer.phase == PeerPhase::Serving);
    situation.may_set_aside
        || situation.has_joined && situation.cluster.is_founding && peer.listing != Listed::No
}

fn has_same_backup(peer: &PeerAnswer, situation: &Situation) -> bool {
    let backup = peer.backup.or(peer.details.backup);
    situation.state == DirectoryState::Restored && backup.is_some() && backup == situation.backup
}

/// Rule 3: returns whether this member's backup has been restored over a majority of the recorded voters.
fn is_overwritten(record: &YieldRecord, situation: &Situation) -> bool {
    let is_restored = |peer: &&PeerAnswer| {
        let counts = peer.is_cofounder || !situation.is_new_card();
        counts && peer.incarnation != record.rival && has_same_backup(peer, situation)
    };
    let restored = record.voters.iter().filter(|urls| {
        shares_url(urls, &situation.own_urls)
            || situation.peers.iter().filter(is_restored).any(|peer| peer.is_at(*urls))
    });
    situation.state == DirectoryState::Restored && 2 * restored.count() > record.voters.len()
}

/// Rule 4.
fn reason_to_pause(rival: &PeerAnswer, situation: &Situation) -> Option<String> {
    if has_quorum(rival, &situation.peers) {
        Some(advice::rival_starts(rival))
    } else if rival.incarnation.descends_from(situation.candidate()) {
        Some(advice::replaced(rival, situation))
    } else if rival.is_cofounder && rival.phase == PeerPhase::Running {
        Some(advice::cofounder_runs(rival))
    } else {
        None
    }
}

/// Returns whether enough voters of a peer's cluster are starting or running to elect a leader.
fn has_quorum(peer: &PeerAnswer, all: &[PeerAnswer]) -> bool {
    let is_active = |other: &PeerAnswer| {
        other.incarnation == peer.incarnation && other.voters > 0 && other.phase >= PeerPhase::Starting
    };
    let witnesses = usize::from(peer.details.has_witness);
    let active = all.iter().filter(|other| is_active(other)).count();
    is_active(peer) && 2 * (active + witnesses) > peer.voters + witnesses
}
