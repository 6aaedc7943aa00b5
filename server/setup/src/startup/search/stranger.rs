//! A stranger answers at the other boards' addresses, and may say anything. That may make a starting member wait, and
//! nothing else. Every step of the search follows from a decision, so the stranger adds no state to it.
use std::collections::HashSet;

use bramble_core::members::Incarnation;

use super::steps::{Checked, require};
use super::view;
use super::weakening::Weakening;
use super::world::{BOARDS, Boards, Cuts, ProcessPhase};
use crate::startup::{Listed, PeerAnswer, PeerDetails, PeerPhase, Situation, StartVerdict, decision};

/// Checks each state that a board has in these worlds.
pub(super) fn check(worlds: &HashSet<Boards>, weakening: Option<Weakening>) -> Checked {
    let mut checked = HashSet::new();
    for world in worlds {
        for at in world.machines().iter() {
            let board = world.boards[at];
            if board.phase != ProcessPhase::Off && board.intent.is_none() && checked.insert(board) {
                check_member(&view::situation(world, at, Cuts::default()), at, weakening)?;
            }
        }
    }
    Ok(())
}

fn check_member(honest: &Situation, at: usize, weakening: Option<Weakening>) -> Checked {
    let expected = decision(honest);

    for answer in answers(honest) {
        let mut deceived = honest.clone();
        let addresses = BOARDS.into_iter().filter(|other| *other != at);
        deceived.unverified = addresses
            .map(|other| PeerAnswer { peer_urls: vec![other.to_string()], ..answer.clone() })
            .collect();
        weakening.inspect(|weakening| weakening.distort(&mut deceived));

        let found = decision(&deceived);
        let only_waits =
            expected.verdict == StartVerdict::Serve && matches!(found.verdict, StartVerdict::Wait(_));
        require(found.verdict == expected.verdict || only_waits, "a stranger changes the verdict")?;
        require(found.record == expected.record, "a stranger changes the directory")?;
        require(deceived.serving_rival() == honest.serving_rival(), "a stranger stops a running member")?;
    }
    Ok(())
}

/// Returns an answer for each combination of the facts that the decision distinguishes.
fn answers(own: &Situation) -> Vec<PeerAnswer> {
    let Incarnation { id, replaces } = own.incarnation;
    let incarnations = [
        own.incarnation,
        Incarnation { id: 77, replaces: id },
        Incarnation { id: 77, replaces: !id },
        Incarnation { id: 0, replaces: !id },
        Incarnation { id: !replaces, replaces: 0 },
        own.yielded.as_ref().map_or(Incarnation::default(), |record| record.rival),
    ];
    let has_every_address = PeerDetails {
        store_addresses: own.own_urls.clone(),
        configured: own.own_urls.clone(),
        is_made_here: true,
        ..PeerDetails::default()
    };

    let mut answers =
        vec![PeerAnswer { voters: 1, is_cofounder: own.has_cofounders, ..PeerAnswer::default() }];
    vary(&mut answers, incarnations, |answer, incarnation| answer.incarnation = incarnation);
    let phases = [PeerPhase::Waiting, PeerPhase::Starting, PeerPhase::Running, PeerPhase::Serving];
    vary(&mut answers, phases, |answer, phase| answer.phase = phase);
    let listings = [Listed::No, Listed::Awaited, Listed::WithOtherData, Listed::WithThisData];
    vary(&mut answers, listings, |answer, listing| answer.listing = listing);
    vary(&mut answers, [None, own.backup.or(Some(1))], |answer, backup| answer.backup = backup);
    vary(&mut answers, [PeerDetails::default(), has_every_address], |answer, details| {
        answer.details = details
    });
    answers
}

/// Replaces each answer by one for each value.
fn vary<T: Clone>(
    answers: &mut Vec<PeerAnswer>,
    values: impl IntoIterator<Item = T>,
    set: impl Fn(&mut PeerAnswer, T),
) {
    let plain = std::mem::take(answers);
    for value in values {
        for mut answer in plain.iter().cloned() {
            set(&mut answer, value.clone());
            answers.push(answer);
        }
    }
}
