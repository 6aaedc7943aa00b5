//! What a member or a restore learns from its directory and its peers.
use bramble_core::data_dir::{DirectoryState, Ids};
use bramble_core::members::{Roster, RosterMember, Witness};

use super::world::{
    BoardSet, Boards, Cuts, ForceFlag, JoinOrder, ORIGINAL, ProcessPhase, StoreId, WitnessRole,
};
use crate::startup::evidence::start_facts::{PeerAnswers, StartSettings};
use crate::startup::new_card::card_plan::CardPlan;
use crate::startup::new_card::survey::Survey;
use crate::startup::{Listed, PeerAnswer, PeerPhase, Situation, TokenState, YieldRecord};

pub(super) fn urls(boards: BoardSet) -> Vec<Vec<String>> {
    boards.iter().map(|at| vec![at.to_string()]).collect()
}

pub(super) fn board_of(peer: &PeerAnswer) -> usize {
    peer.peer_urls[0].parse().expect("a board")
}

pub(super) fn machine(at: usize) -> RosterMember {
    RosterMember::new("", &[at.to_string()], &[])
}

fn roster(world: &Boards) -> Roster {
    let mut roster = Roster::default();
    roster.add(world.machines().iter().map(machine));
    roster
}

/// Returns what a restore on this board finds on the others, for a backup of `origin`.
pub(super) fn survey(world: &Boards, at: usize, origin: StoreId) -> Survey {
    let running = world.machines().iter().filter(|peer| world.boards[*peer].phase != ProcessPhase::Off);
    let answers: Vec<_> = running
        .map(|peer| PeerAnswer { listing: Listed::No, ..answer(world, peer, at, Cuts::default()) })
        .collect();

    let mut survey = Survey::of(&roster(world), origin.incarnation(), &answers, &[]);
    survey.0.retain(|line| line.machine != machine(at));
    survey
}

pub(super) fn situation(world: &Boards, at: usize, cuts: Cuts) -> Situation {
    let heard = BoardSet::of(|peer| {
        peer != at && world.boards[peer].phase != ProcessPhase::Off && cuts.connects(at, peer)
    });
    let board = world.boards[at];
    let token = match board.store {
        _ if board.order != JoinOrder::Token => TokenState::Unneeded,
        _ if !heard.has(0) || world.boards[0].phase != ProcessPhase::Running => TokenState::Spent,
        _ if board.is_clone => TokenState::Clone,
        Some(ORIGINAL) => TokenState::Unneeded,
        _ => TokenState::Unrelated,
    };

    let mut situation = local(world, at, cuts);
    let verified = heard.iter().map(|peer| answer(world, peer, at, cuts)).collect();
    let answers = PeerAnswers { verified, token, ..PeerAnswers::default() };
    answers.add_to(&mut situation);
    situation
}

fn local(world: &Boards, at: usize, cuts: Cuts) -> Situation {
    let board = world.boards[at];
    let others = |boards: BoardSet| urls(BoardSet::of(|other| other != at && boards.has(other)));
    let is_newcomer = board.order != JoinOrder::Unset || board.has_joined;

    let settings = StartSettings {
        is_forced: board.flag != ForceFlag::Unset && board.phase != ProcessPhase::Running,
        own_urls: vec![at.to_string()],
        joins: if board.order == JoinOrder::Unset { Vec::new() } else { urls(BoardSet::only(0)) },
        ..StartSettings::default()
    };

    let mut situation = Situation {
        is_set_aside: board.store.is_none() && !is_newcomer,
        was_forced: board.flag == ForceFlag::Spent,
        made_at: board.is_made_elsewhere.then(|| vec!["elsewhere".to_owned()]),
        has_joined: board.has_joined,
        yielded: board.yielded.map(|rival| YieldRecord::new(rival.store.incarnation(), urls(rival.voters))),
        may_set_aside: board.may_set_aside,
        ..Situation::default()
    };
    settings.add_to(&mut situation);
    situation.former.incarnation.id = board.former_id;
    situation.former.own_urls = situation.own_urls.clone();
    situation.former.others = others(board.former_peers);
    if let Some(course) = board.course {
        situation.former.roster = roster(world);
        situation.plan = Some(CardPlan { course: course.clone(), own: Some(machine(at)), example: None });
    }
    if !board.is_standalone {
        situation.cluster.own_urls = situation.own_urls.clone();
    }
    situation.cluster.others = others(board.voters);
    situation.cluster.voters = board.voters.count();
    situation.incarnation = board.store.map_or(situation.former.incarnation, StoreId::incarnation);

    let had_witness = world.witness != WitnessRole::Absent && board.store == Some(ORIGINAL);
    if had_witness && (board.phase != ProcessPhase::Running || world.hears_witness(at, cuts)) {
        situation.cluster.witness =
            Some(Witness { id: 1, address: String::new(), pin: [0; _], secret: [0; _] });
    }

    if board.is_restored() {
        situation.state = DirectoryState::Restored;
        situation.incarnation.id = 0;
        situation.backup = board.store.and_then(StoreId::backup);
    } else if board.store.is_some() {
        situation.state = DirectoryState::Member(Ids { cluster: 1, member: 1, instance: 1 });
        situation.is_just_recovered = !board.was_opened;
    }
    situation
}

fn answer(world: &Boards, at: usize, asker_at: usize, cuts: Cuts) -> PeerAnswer {
    let board = world.boards[at];
    let asker = world.boards[asker_at];
    let mut answer = PeerAnswer { is_cofounder: asker.is_founder(), ..PeerAnswer::at(&[at.to_string()]) };
    let Some(store) = board.store else { return answer };

    let situation = local(world, at, cuts);
    let mut details = situation.details();
    if board.is_founder() {
        details.configured = urls(board.voters).concat();
    }
    answer.details = details;
    answer.incarnation = situation.candidate();
    answer.voters = situation.voters();

    match board.phase {
        ProcessPhase::Waiting if board.is_founder() => answer.backup = store.backup(),
        ProcessPhase::Off | ProcessPhase::Waiting => {}
        ProcessPhase::Starting => answer.phase = PeerPhase::Starting,
        ProcessPhase::Running => {
            answer.phase = if world.serving(cuts).has(at) { PeerPhase::Serving } else { PeerPhase::Running };
            answer.backup = store.backup();
            answer.voter_urls = urls(board.voters);
            answer.listing = match asker.store {
                _ if !board.voters.has(asker_at) => Listed::No,
                Some(own) if own == store && asker.is_restored() => Listed::Awaited,
                Some(own) if own == store || own.replaces == store.id => Listed::WithThisData,
                _ => Listed::WithOtherData,
            };
        }
    }
    answer
}
