//! Rule 8: data that clients wrote outranks a store that no client has written to.
//!
//! Blank members found a cluster without a listed member that does not answer, and that member may have the data.
//!
//! ```text
//!   member with data                                 member of the empty cluster
//!   finds the empty cluster serving, and pauses
//!   announces that cluster's instance IDs ─────────► finds its own among them, restarts, and yields
//!   starts once none of them runs
//!   serves, usually after a recovery ──────────────► sets its store aside, and joins
//! ```
//! The empty cluster is named by its instances, because a member may not have recorded the incarnation yet.
//! Only the member with data decides that another store is unwritten, and it believes only a peer that serves, because a
//! lagging member of its own cluster looks unwritten too. A member gives up its store only after it has closed it and read
//! its whole log, so it keeps a write that
//! arrived meanwhile.
use bramble_core::data_dir::DirectoryState;
use bramble_core::engine::Read;
use bramble_core::store::ReadView;
use bramble_core::types::ROOT_USER;

use super::advice;
use super::facts::{ClientWrites, Listed, PeerAnswer, PeerPhase, Situation};
use super::records::{YieldCause, YieldRecord};
use super::shares_url;
use super::verdict::{Decision, RecordChange, StartVerdict};

/// Returns `None` if this rule does not apply.
pub(super) fn decide(situation: &Situation) -> Option<Decision> {
    if let Some(record) = situation.yield_record() {
        return (record.cause == YieldCause::Outranked).then(|| follow_data(record, situation).into());
    }

    if let Some(holder) = outranking_peer(situation) {
        let record = YieldRecord::outranked_by(holder);
        let verdict = StartVerdict::Wait(advice::outranked(&record, situation));
        return Some(Decision { verdict, record: Some(RecordChange::Write(record)) });
    }

    if !situation.may_outrank() || !may_have_writes(situation) {
        return None;
    }
    let is_announced = |peer: &PeerAnswer| peer.instance.is_some_and(|id| situation.outranked.contains(&id));
    let rival =
        unwritten_rivals(situation).find(|peer| peer.phase == PeerPhase::Serving || is_announced(peer))?;
    Some(StartVerdict::Wait(advice::outranks(rival, situation)).into())
}

/// Decides the start of a store that has been outranked.
fn follow_data(record: &YieldRecord, situation: &Situation) -> StartVerdict {
    let is_dispensable = situation.writes == ClientWrites::Absent || situation.may_set_aside;
    let holder = situation.peers.iter().position(|peer| peer.is_at(record.voters.iter().flatten()));
    let holder = holder.filter(|index| !situation.peers[*index].has_yielded());

    if is_dispensable && let Some(index) = holder {
        if situation.peers[index].phase == PeerPhase::Serving {
            return StartVerdict::Join(index);
        }

        // Restored data cannot serve until its cofounders have the same data or none. But a blank founder would return to
        // the empty cluster as long as a member of that runs.
        let is_all_stopped = situation.peers.iter().all(|peer| peer.phase < PeerPhase::Running);
        if situation.peers[index].backup.is_some() && is_all_stopped {
            return StartVerdict::SetAside;
        }
    }
    StartVerdict::Wait(advice::outranked(record, situation))
}

/// Returns whether no client has written a key, a user or a role. The member adds the root user itself if it has a root
/// password. A store that cannot be read counts as written.
pub fn is_unwritten<V: Read>(view: &ReadView<V>) -> bool {
    const FIRST_REVISION: i64 = 1;

    view.revision() <= FIRST_REVISION
        && view.users().is_ok_and(|users| users.iter().all(|user| user.name == ROOT_USER))
        && view.roles().is_ok_and(|roles| roles.is_empty())
}

/// Returns whether the member has read its store, and found a client's write.
pub fn has_found_writes(situation: &Situation) -> bool {
    situation.writes == ClientWrites::Present
}

/// Returns whether clients may have written to the store. One that cannot be read may have writes that a repair would save,
/// unless it is new and has never answered a client. Such a founder would take its own cluster for an empty rival.
pub fn may_have_writes(situation: &Situation) -> bool {
    match situation.writes {
        ClientWrites::Present => true,
        ClientWrites::Absent => false,
        ClientWrites::Unknown => !(situation.cluster.is_founding && situation.candidate().is_original()),
    }
}

/// Returns whether the decision needs to know if the member's own store has writes.
pub fn depends_on_writes(situation: &Situation) -> bool {
    match situation.yield_record() {
        Some(record) => record.cause == YieldCause::Outranked,
        None => is_outranked(situation) || has_unwritten_rival(situation),
    }
}

/// Returns whether a peer has announced that its data outranks this store.
pub fn is_outranked(situation: &Situation) -> bool {
    outranking_peer(situation).is_some()
}

/// Returns whether an empty cluster serves that this store outranks, provided that it has writes.
pub fn has_unwritten_rival(situation: &Situation) -> bool {
    situation.may_outrank() && unwritten_rivals(situation).any(|peer| peer.phase == PeerPhase::Serving)
}

/// Returns the instance IDs of the empty clusters that serve. A member announces them unless its own store is unwritten too.
///
/// A new cluster serves a moment before it has recorded all instances. Until then this returns none, because a member that
/// was not named would keep its empty store after the others have stopped.
pub fn outranked_instances(situation: &Situation) -> Vec<u64> {
    const UNRECORDED: Option<u64> = Some(0);

    let serving = || unwritten_rivals(situation).filter(|peer| peer.phase == PeerPhase::Serving);
    if serving().any(|peer| peer.instance == UNRECORDED) {
        return Vec::new();
    }
    serving().flat_map(|peer| peer.instances.clone()).collect()
}

fn outranking_peer(situation: &Situation) -> Option<&PeerAnswer> {
    let DirectoryState::Member(ids) = situation.state else { return None };
    // A recovery keeps the instance ID, but it is the operator's choice of this store.
    if has_found_writes(situation) || !situation.candidate().is_original() {
        return None;
    }

    let names_this_store = |peer: &&PeerAnswer| peer.details.notes.outranked.contains(&ids.instance);
    situation.peers.iter().find(names_this_store)
}

/// Returns the peers that run another store, which was created empty with this machine on its list, and is still unwritten.
fn unwritten_rivals(situation: &Situation) -> impl Iterator<Item = &PeerAnswer> {
    let own = situation.candidate();

    situation.peers.iter().filter(move |peer| {
        let details = &peer.details;
        // An address that the operator has added later is not in the settings, so a stray store there stops nothing.
        let lists_this_machine = shares_url(&details.configured, &situation.own_urls)
            && shares_url(&details.claims, &situation.own_urls);
        let is_related = peer.listing == Listed::WithThisData
            || own.agreed() == Some(peer.incarnation.id)
            || own.descends_from(peer.incarnation);

        details.notes.is_unwritten && peer.incarnation.is_original() && lists_this_machine && !is_related
    })
}

impl Situation {
    /// A store that has yielded blocks nobody, and neither does one that the operator has given up.
    pub(super) fn may_outrank(&self) -> bool {
        self.state.has_store() && self.yield_record().is_none() && !self.may_set_aside
    }
}
