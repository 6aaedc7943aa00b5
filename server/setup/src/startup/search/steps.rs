//! The steps of the members. Announcing, asking and acting are separate, and a board may stop between any two. Links
//! are not in the state: each question is asked under all sets of links, which covers every sequence of failures.
use super::view::{self, board_of};
use super::weakening::Weakening;
use super::world::ProcessPhase::{Off, Running, Starting, Waiting};
use super::world::{
    BoardSet, BoardState, Boards, Cuts, ForceFlag, INVITER, Intent, JoinOrder, ORIGINAL, Operation, Rival,
    StoreKind, WitnessRole,
};
use crate::startup::{RecordChange, Situation, StartVerdict, YieldRecord, decide, decision};

/// The error says which property does not hold.
pub(super) type Checked<T = ()> = Result<T, String>;

pub(super) fn require(holds: bool, otherwise: &str) -> Checked {
    if holds { Ok(()) } else { Err(otherwise.to_owned()) }
}

#[derive(Clone, Copy, Default)]
pub(super) struct SearchRules {
    pub(super) weakening: Option<Weakening>,
    pub(super) links_fail: bool,
}

impl SearchRules {
    /// Returns the states after one step of a member, or after one start or stop.
    pub(super) fn with_restarts(self, world: &Boards) -> Checked<Vec<Boards>> {
        let mut next = self.of_members(world)?;
        for at in world.machines().iter() {
            next.push(match world.boards[at].phase {
                Off if self.weakening == Some(Weakening::RecordIsNotDurable) => {
                    world.after(Operation::Keep, at).after(Operation::Start, at)
                }
                Off => world.after(Operation::Start, at),
                _ => world.after(Operation::Stop, at),
            });
        }
        Ok(next)
    }

    pub(super) fn of_members(self, world: &Boards) -> Checked<Vec<Boards>> {
        let mut next = Vec::new();
        for at in world.machines().iter().filter(|at| world.boards[*at].phase != Off) {
            if let Some(intent) = world.boards[at].intent {
                next.push(act(*world, at, intent)?);
                continue;
            }

            for cuts in Cuts::all().take(if self.links_fail { usize::MAX } else { 1 }) {
                let mut after = *world;
                after.boards[at] = self.ask(world, at, cuts)?;
                if after != *world && !next.contains(&after) {
                    next.push(after);
                }
            }
        }
        Ok(next)
    }

    fn ask(self, world: &Boards, at: usize, cuts: Cuts) -> Checked<BoardState> {
        let board = world.boards[at];
        let mut situation = view::situation(world, at, cuts);
        self.weakening.inspect(|weakening| weakening.distort(&mut situation));

        if board.phase == Running {
            if world.serving(cuts).has(at) || self.weakening == Some(Weakening::LeaderlessMembersStay) {
                return Ok(board);
            }
            let intent = situation.serving_rival().map(|record| yield_to(&record, &situation, world));
            return Ok(BoardState { intent, ..board });
        }

        let intent = match self.intent(&situation, world) {
            Intent::Create if board.order == JoinOrder::Unset => Intent::Create,
            Intent::Create if world.serving(cuts).has(0) && cuts.connects(0, at) => Intent::Join(ORIGINAL),
            Intent::Create => Intent::Pause,
            intent => intent,
        };
        if intent == Intent::Pause && board.flag != ForceFlag::Spent && board.order == JoinOrder::Unset {
            situation.peers.retain(|peer| !has_yielded(world.boards[board_of(peer)]));
            require(decide(&situation) != StartVerdict::Serve, "a store that has yielded blocks another")?;
        }

        Ok(match (board.phase, intent) {
            (Waiting, Intent::Pause) => board,
            (Waiting, Intent::Open) if board.is_founder() && !founders_agree(world, at, cuts)? => board,
            (Waiting, Intent::Open | Intent::Force) => BoardState { phase: Starting, ..board },
            _ => BoardState { intent: Some(intent), ..board },
        })
    }

    fn intent(self, situation: &Situation, world: &Boards) -> Intent {
        let decision = decision(situation);
        match (decision.record, decision.verdict) {
            (Some(RecordChange::RecordJoin), _) => Intent::RecordJoin,
            (Some(RecordChange::Write(record)), _) if record.is_of_join() => Intent::Yield(INVITER),
            (Some(RecordChange::Write(record)), _) => yield_to(&record, situation, world),
            (Some(RecordChange::Clear), _) if self.weakening != Some(Weakening::NothingReleases) => {
                Intent::Release
            }
            (_, StartVerdict::Serve) if situation.leaves_its_cluster() => Intent::Force,
            (_, StartVerdict::Serve) if !situation.state.has_store() && !situation.is_set_aside => {
                Intent::Create
            }
            (_, StartVerdict::Serve) => Intent::Open,
            (_, StartVerdict::Join(peer)) => {
                Intent::Join(world.boards[board_of(&situation.peers[peer])].store.expect("it serves"))
            }
            (_, StartVerdict::SetAside | StartVerdict::JoinByToken) => Intent::SetAside,
            _ => Intent::Pause,
        }
    }
}

/// A forced start that has yielded to its own cluster is an ordinary member without the flag.
fn has_yielded(board: BoardState) -> bool {
    board.yielded.is_some_and(|rival| Some(rival.store) != board.store || board.flag == ForceFlag::Armed)
}

fn yield_to(record: &YieldRecord, situation: &Situation, world: &Boards) -> Intent {
    let holders = situation
        .peers
        .iter()
        .filter(|peer| peer.incarnation == record.rival && peer.is_at(record.voters.iter().flatten()));
    let rival =
        world.boards[board_of(holders.max_by_key(|peer| peer.phase).expect("the rival has answered"))];
    Intent::Yield(Rival { store: rival.store.expect("it has a store"), voters: rival.voters })
}

/// Founders compare their data before they announce their start.
fn founders_agree(world: &Boards, at: usize, cuts: Cuts) -> Checked<bool> {
    let store = world.boards[at].store;
    let reachable = world.machines().iter().filter(|other| cuts.connects(at, *other));
    let heard: Vec<_> =
        reachable.map(|other| world.boards[other]).filter(|other| other.phase != Off).collect();
    if heard.iter().any(|other| other.phase == Running && other.store == store) {
        return Ok(true);
    }

    require(heard.iter().all(|other| other.phase != Running), "a founder fails on a cofounder's other data")?;
    let agrees =
        |other: &BoardState| other.store.is_none() || other.store == store && other.yielded.is_none();
    Ok(heard.len() == world.machines().count() && heard.iter().all(agrees))
}

fn act(mut world: Boards, at: usize, intent: Intent) -> Checked<Boards> {
    let board = BoardState { phase: Waiting, intent: None, ..world.boards[at] };
    if matches!(intent, Intent::Open | Intent::Force | Intent::Release) && has_yielded(board) {
        check_release(&world, board)?;
    }

    world.boards[at] = match intent {
        Intent::Pause => board,
        Intent::Yield(rival) => BoardState { yielded: Some(rival), ..board },
        Intent::Release => BoardState { yielded: None, may_set_aside: false, ..board },
        Intent::SetAside => BoardState { phase: Waiting, ..board.emptied() },
        Intent::RecordJoin => BoardState { has_joined: true, ..board },
        Intent::Create => open(&mut world, board.replaced_by(StoreKind::Stranger, BoardSet::only(at))),
        Intent::Open => open(&mut world, board),
        Intent::Force => {
            require(board.flag == ForceFlag::Armed, "a reboot replaces the store")?;
            let forced = board.replaced_by(StoreKind::Recovered, BoardSet::only(at));
            open(&mut world, BoardState { flag: board.flag, ..forced })
        }
        Intent::Join(store) if world.in_service().contains(&store) => {
            let mut voters = BoardSet::only(at);
            for host in world.holders(store).iter() {
                voters = voters.with(world.boards[host].voters);
                world.boards[host].voters = voters;
            }
            open(
                &mut world,
                BoardState {
                    store: Some(store),
                    voters,
                    has_joined: true,
                    was_opened: true,
                    ..board.emptied()
                },
            )
        }
        Intent::Join(_) => board,
    };
    Ok(world)
}

fn check_release(world: &Boards, board: BoardState) -> Checked {
    require(board.is_restored(), "replaced data returns without a command on its board")?;

    let rival = board.yielded.expect("it has yielded");
    require(
        !world.holders(rival.store).is_majority_of(rival.voters),
        "a wait ends although the rival is intact",
    )
}

fn open(world: &mut Boards, mut board: BoardState) -> BoardState {
    let store = board.store.expect("a store to open");
    if board.is_founder() {
        // Cofounders without data join later.
        board.voters = BoardSet::of(|at| board.voters.has(at) && world.boards[at].store.is_some());
    }
    if store != ORIGINAL && board.former_id != 0 && world.witness == WitnessRole::Votes {
        world.witness = WitnessRole::Fenced;
    }
    if board.flag == ForceFlag::Armed {
        board.flag = ForceFlag::Spent;
    }
    BoardState { phase: Running, was_opened: true, yielded: None, may_set_aside: false, ..board }
}
