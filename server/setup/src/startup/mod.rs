//! Decides whether a member serves, joins, waits or refuses to start. The server, `--check-config` and the doctor all
//! call [`decide`].
mod abandoned;
mod advice;
mod candidate;
pub mod consent;
mod drill;
pub mod evidence;
mod facts;
mod force;
mod joining;
mod kinship;
pub mod new_card;
mod new_store;
mod one_store;
mod records;
#[cfg(test)]
mod search;
pub mod sought;
pub mod store_choice;
mod summary;
#[cfg(test)]
mod tests;
pub mod unwritten;
mod verdict;

use std::path::Path;

use bramble_core::data_dir::{DirectoryState, Interrupted};

pub use crate::host::ip_urls::shares_url;
use crate::operator::StoreChoice;
pub use evidence::markers::{Belongs, Markers, record_join};
pub use facts::{
    IfBlank, Lineage, LineageDamage, Listed, PeerAnswer, PeerDetails, PeerPhase, Situation, TokenState,
};
pub use new_store::{Surroundings, restore_commands};
pub use records::{YieldRecord, allow_set_aside, clear_records};
pub use summary::{StoreSummary, look_beside_member};
pub use verdict::{Decision, HELD_UP_STATUS, RecordChange, StartVerdict};

/// Decides the start.
pub fn decide(situation: &Situation) -> StartVerdict {
    decision(situation).verdict
}

/// Like [`decide`], for the member that acts on the verdict.
pub fn decision(situation: &Situation) -> Decision {
    if let Some(refusal) = new_store::refusal(situation) {
        return refusal.into();
    }

    let decision = decide_by_verified(situation);
    if decision.verdict != StartVerdict::Serve {
        return decision;
    }

    if let Some(rollback) = situation.rollback.as_ref().filter(|record| record.makes_member_wait()) {
        return StartVerdict::Wait(rollback.reason_to_wait(situation.operator, &situation.dir)).into();
    }

    if let Some(why) = drill::reason_to_wait(situation) {
        return StartVerdict::Wait(why).into();
    }

    // An open port or an answer without TLS may come from anybody. Such a sign of another store makes the member wait for
    // as long as the sign lasts, but it is never recorded, so that a stranger cannot stop the member for good.
    if new_card::is_uncertain(situation) || do_unverified_answers_matter(situation) {
        return StartVerdict::Wait(advice::unverified(situation)).into();
    }
    if let Some(urls) = situation.unasked.iter().find(|urls| situation.must_hear_from(urls)) {
        return StartVerdict::Wait(advice::stalled(urls)).into();
    }
    decision
}

fn do_unverified_answers_matter(situation: &Situation) -> bool {
    if situation.unverified.is_empty() {
        return false;
    }

    let mut if_true = situation.clone();
    if_true.peers.append(&mut if_true.unverified);
    decide_by_verified(&if_true).verdict != StartVerdict::Serve
}

fn decide_by_verified(situation: &Situation) -> Decision {
    let Situation { dir, state, .. } = situation;
    let may_restore_again =
        *state == DirectoryState::Unfinished(Interrupted::Restore) && situation.if_blank == IfBlank::Restore;

    let verdict = match (state, state.ids(dir)) {
        (_, Err(error)) => match new_store::decide_by_backups(situation) {
            verdict if may_restore_again && verdict != StartVerdict::Serve => verdict,
            _ => StartVerdict::Refuse(error.to_string()),
        },
        (DirectoryState::Blank, _) => return joining::decide_blank(situation, decide_blank(situation)),
        _ => match sought::decide(situation) {
            Some(verdict) => verdict,
            None if situation.forces() => return one_store::decide(situation),
            None => return joining::decide_stray(situation).unwrap_or_else(|| decide_by_token(situation)),
        },
    };
    verdict.into()
}

fn decide_by_token(situation: &Situation) -> Decision {
    let verdict = match situation.token {
        TokenState::Unneeded | TokenState::Spent => return one_store::decide(situation),
        TokenState::Related | TokenState::Clone => StartVerdict::JoinByToken,
        TokenState::CloneAtSameAddress => StartVerdict::Refuse(advice::clone_at_same_address(situation)),
        TokenState::Unrelated => StartVerdict::Refuse(format!(
            "cannot join: the token is for another cluster than the data in {}. To keep that data in a subdirectory \
             and join, {} and then repeat the join",
            situation.dir.display(),
            situation.how_to(StoreChoice::SetAside)
        )),
    };
    verdict.into()
}

fn decide_blank(situation: &Situation) -> StartVerdict {
    let has_valid_token = matches!(situation.token, TokenState::Related | TokenState::Unrelated);
    if !situation.is_set_aside || situation.forces() || has_valid_token {
        return new_store::decide(situation);
    }

    let has_restored_founder = situation.peers.iter().any(|peer| {
        peer.is_cofounder && peer.backup.is_some() && peer.phase < PeerPhase::Serving && !peer.has_yielded()
    });
    // A founder joins any cluster that runs, so this member would return to the one that it has left.
    let is_former_running = situation.incarnation.agreed().is_some()
        && situation
            .peers
            .iter()
            .any(|peer| peer.incarnation == situation.incarnation && peer.phase == PeerPhase::Running);

    // Prefer a rival, because the data was set aside for it, and then the member's former cluster. Any other store on a
    // former peer is probably a drill, so it comes last.
    let preference = |peer: &PeerAnswer| {
        let is_former = peer.incarnation == situation.incarnation;
        (!is_former && !situation.is_among_addresses_of(peer), is_former)
    };
    let serving = situation.peers.iter().enumerate().filter(|(_, peer)| peer.phase == PeerPhase::Serving);
    match serving.min_by_key(|(_, peer)| preference(peer)) {
        Some((index, _)) => StartVerdict::Join(index),
        None if has_restored_founder && !is_former_running => StartVerdict::Serve,
        None => StartVerdict::Wait(format!(
            "the data in {} was set aside, and none of this member's former peers serves a cluster that it could \
             join. Start them. If they run with other CAs, {} If all their data is lost, and you want an empty \
             cluster, start this member once with --force-new-cluster",
            situation.dir.display(),
            situation.operator.join_by_invitation(&situation.dir)
        )),
    }
}

/// Returns the command that sets the data in `dir` aside.
pub fn set_aside(dir: &Path) -> String {
    StoreChoice::SetAside.command(dir)
}
