//! The state of three boards, and what the operator can do to them.
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use bramble_core::members::Incarnation;

use crate::startup::new_card::card_plan::Course;

pub(super) const BOARDS: [usize; 3] = [0, 1, 2];
pub(super) const ALL: BoardSet = BoardSet(0b111);
/// The board that runs the witness, if there is one.
const WITNESS: usize = 2;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct BoardSet(u8);

impl BoardSet {
    pub(super) fn of(is_in: impl Fn(usize) -> bool) -> BoardSet {
        BoardSet(BOARDS.into_iter().filter(|at| is_in(*at)).map(|at| 1 << at).sum())
    }

    pub(super) fn only(at: usize) -> BoardSet {
        BoardSet(1 << at)
    }

    pub(super) fn with(self, other: BoardSet) -> BoardSet {
        BoardSet(self.0 | other.0)
    }

    pub(super) fn has(self, at: usize) -> bool {
        self.0 >> at & 1 == 1
    }

    pub(super) fn iter(self) -> impl Iterator<Item = usize> {
        BOARDS.into_iter().filter(move |at| self.has(*at))
    }

    pub(super) fn count(self) -> usize {
        self.0.count_ones() as usize
    }

    pub(super) fn is_majority_of(self, voters: BoardSet) -> bool {
        2 * BoardSet(self.0 & voters.0).count() > voters.count()
    }
}

/// The links that are down, each named by the board that it does not touch.
#[derive(Clone, Copy, Default)]
pub(super) struct Cuts(BoardSet);

impl Cuts {
    pub(super) fn all() -> impl Iterator<Item = Cuts> {
        (0..=ALL.0).map(BoardSet).map(Cuts)
    }

    pub(super) fn connects(self, one: usize, other: usize) -> bool {
        one == other || !self.0.has(3 - one - other)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum StoreKind {
    Original,
    Stranger,
    Recovered,
    /// Restored from the backup with this name.
    Backup(char),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct StoreId {
    pub(super) kind: StoreKind,
    pub(super) id: u64,
    pub(super) replaces: u64,
}

pub(super) const ORIGINAL: StoreId = StoreId { kind: StoreKind::Original, id: 1, replaces: 0 };

/// What a store yields to when its board is told to join. The incarnation is unknown.
pub(super) const INVITER: Rival = Rival { store: StoreId { id: 0, ..ORIGINAL }, voters: BoardSet(1) };

impl StoreId {
    pub(super) fn new(kind: StoreKind, founders: BoardSet, replaces: u64) -> StoreId {
        let id = BuildHasherDefault::<DefaultHasher>::new().hash_one((kind, founders, replaces));
        StoreId { kind, id, replaces }
    }

    pub(super) fn incarnation(self) -> Incarnation {
        Incarnation { id: self.id, replaces: self.replaces }
    }

    pub(super) fn backup(self) -> Option<u32> {
        if let StoreKind::Backup(name) = self.kind { Some(name.into()) } else { None }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum ProcessPhase {
    #[default]
    Off,
    Waiting,
    Starting,
    Running,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum ForceFlag {
    #[default]
    Unset,
    Armed,
    Spent,
}

/// How the command line tells a board to join the cluster of board 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum JoinOrder {
    #[default]
    Unset,
    Token,
    Flags,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Rival {
    pub(super) store: StoreId,
    pub(super) voters: BoardSet,
}

/// A decision that the member has not acted on yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Intent {
    Open,
    Force,
    Pause,
    Yield(Rival),
    Release,
    Join(StoreId),
    SetAside,
    RecordJoin,
    /// A blank board creates a store.
    Create,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct BoardState {
    pub(super) store: Option<StoreId>,
    pub(super) voters: BoardSet,
    pub(super) former_id: u64,
    pub(super) former_peers: BoardSet,
    pub(super) was_opened: bool,
    pub(super) has_joined: bool,
    pub(super) is_made_elsewhere: bool,
    /// Whether the store has only ever run without a peer listener.
    pub(super) is_standalone: bool,
    /// Whether the store is a copy of that on board 0.
    pub(super) is_clone: bool,
    /// The recorded plan, if the store was restored onto a new card from a backup that lists this board.
    pub(super) course: Option<&'static Course>,
    pub(super) order: JoinOrder,
    pub(super) flag: ForceFlag,
    pub(super) yielded: Option<Rival>,
    pub(super) may_set_aside: bool,
    pub(super) phase: ProcessPhase,
    pub(super) intent: Option<Intent>,
}

impl BoardState {
    pub(super) fn member(store: StoreId, voters: BoardSet) -> BoardState {
        BoardState { store: Some(store), voters, was_opened: true, ..BoardState::default() }
    }

    pub(super) fn is_restored(self) -> bool {
        !self.was_opened && self.store.and_then(StoreId::backup).is_some()
    }

    pub(super) fn is_founder(self) -> bool {
        self.is_restored() && self.voters.count() > 1
    }

    /// Returns the stopped board without its store.
    pub(super) fn emptied(self) -> BoardState {
        let former_id = match self.store {
            Some(store) if !self.is_restored() => store.id,
            _ => self.former_id,
        };
        BoardState {
            former_id,
            former_peers: self.former_peers.with(self.voters),
            order: self.order,
            has_joined: self.order != JoinOrder::Unset || self.yielded == Some(INVITER),
            ..BoardState::default()
        }
    }

    pub(super) fn replaced_by(self, kind: StoreKind, voters: BoardSet) -> BoardState {
        let emptied = self.emptied();
        let replaces = match (kind, emptied.former_id) {
            (_, 0) => Incarnation::UNKNOWN,
            (StoreKind::Recovered, id) => id,
            (_, id) => !id,
        };
        BoardState { store: Some(StoreId::new(kind, voters, replaces)), voters, ..emptied }
    }
}

/// When the last backup of the original store has arrived at the backups' URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum LastUpload {
    BeforeReservation,
    AfterReservation,
}

/// The witness of the original store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum WitnessRole {
    Absent,
    Votes,
    Fenced,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Start,
    Stop,
    Keep,
    SetAside,
    SetAsideIfSuperseded,
    Wipe,
    /// Restores a backup as the only member.
    Restore(char),
    /// Restores a backup with all boards as founders.
    Found(char),
    Recover,
    Force,
    RemoveFlag,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Boards {
    pub(super) boards: [BoardState; 3],
    pub(super) witness: WitnessRole,
    /// The new card that holds the reservation at the backups' URL.
    pub(super) holder: Option<usize>,
    pub(super) last_upload: LastUpload,
}

impl Boards {
    pub(super) fn new(boards: [BoardState; 3]) -> Boards {
        Boards {
            boards,
            witness: WitnessRole::Absent,
            holder: None,
            last_upload: LastUpload::BeforeReservation,
        }
    }

    pub(super) fn healthy() -> Boards {
        Boards::new([BoardState::member(ORIGINAL, ALL); 3])
    }

    pub(super) fn with_witness() -> Boards {
        let member = BoardState::member(ORIGINAL, BoardSet::of(|at| at != WITNESS));
        Boards { witness: WitnessRole::Votes, ..Boards::new([member, member, BoardState::default()]) }
    }

    /// Returns the boards that can run a member.
    pub(super) fn machines(&self) -> BoardSet {
        BoardSet::of(|at| at != WITNESS || self.witness == WitnessRole::Absent)
    }

    pub(super) fn holders(&self, store: StoreId) -> BoardSet {
        BoardSet::of(|at| self.boards[at].store == Some(store) && !self.boards[at].is_clone)
    }

    pub(super) fn hears_witness(&self, at: usize, cuts: Cuts) -> bool {
        self.witness == WitnessRole::Votes
            && self.boards[at].store == Some(ORIGINAL)
            && cuts.connects(at, WITNESS)
    }

    pub(super) fn serving(&self, cuts: Cuts) -> BoardSet {
        let running = BoardSet::of(|at| self.boards[at].phase == ProcessPhase::Running);
        let mut serving = BoardSet::default();

        for at in running.iter() {
            let leader = self.boards[at];
            let group = BoardSet::of(|other| {
                let follower = self.boards[other];
                let is_same_store = follower.store == leader.store && follower.is_clone == leader.is_clone;
                running.has(other) && is_same_store && cuts.connects(at, other)
            });
            if group.is_majority_of(leader.voters) || self.hears_witness(at, cuts) {
                serving = serving.with(group);
            }
        }
        serving
    }

    /// Returns the store of each serving board.
    pub(super) fn in_service(&self) -> Vec<StoreId> {
        self.serving(Cuts::default()).iter().filter_map(|at| self.boards[at].store).collect()
    }

    pub(super) fn after(mut self, operation: Operation, at: usize) -> Boards {
        let board = self.boards[at];
        let stopped = BoardState { phase: ProcessPhase::Off, intent: None, ..board };

        self.boards[at] = match operation {
            Operation::Start => BoardState { phase: ProcessPhase::Waiting, ..stopped },
            Operation::Stop => stopped,
            Operation::Keep if board.is_restored() && board.course.is_some() => {
                BoardState { course: Some(&Course::Overrules), yielded: None, may_set_aside: false, ..board }
            }
            Operation::Keep => BoardState { yielded: None, may_set_aside: false, ..board },
            Operation::SetAside => board.emptied(),
            Operation::SetAsideIfSuperseded => BoardState { may_set_aside: true, ..board },
            Operation::Wipe => BoardState::default(),
            Operation::Restore(name) => board.replaced_by(StoreKind::Backup(name), BoardSet::only(at)),
            Operation::Found(name) => board.replaced_by(StoreKind::Backup(name), self.machines()),
            Operation::Recover => board.replaced_by(StoreKind::Recovered, BoardSet::only(at)),
            Operation::Force => BoardState { flag: ForceFlag::Armed, ..stopped },
            Operation::RemoveFlag => {
                BoardState { flag: ForceFlag::Unset, order: JoinOrder::Unset, ..stopped }
            }
        };
        self
    }
}
