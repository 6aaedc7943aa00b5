//! Runbooks and mistakes, each with the store that must serve in the end.
use super::world::StoreKind::{Backup, Original, Recovered, Stranger};
use super::world::{ALL, BoardSet, BoardState, Boards, ForceFlag, ORIGINAL, Operation, StoreId, StoreKind};

pub(super) struct Runbook {
    pub(super) start: Boards,
    /// Words such as `start12`, which starts boards 1 and 2 at once. A full stop waits until all is at rest.
    pub(super) script: String,
    pub(super) winner: StoreKind,
    /// The number of boards that serve it.
    pub(super) serving: usize,
}

pub(super) fn apply(word: &str, world: Boards) -> Boards {
    let verb = word.trim_end_matches(|letter: char| letter.is_ascii_digit());
    let operation = match verb {
        "start" => Operation::Start,
        "stop" => Operation::Stop,
        "keep" => Operation::Keep,
        "aside" => Operation::SetAside,
        "superseded" => Operation::SetAsideIfSuperseded,
        "wipe" => Operation::Wipe,
        "restore" => Operation::Restore('a'),
        "restore-other" => Operation::Restore('b'),
        "found" => Operation::Found('a'),
        "recover" => Operation::Recover,
        "force" => Operation::Force,
        "unforce" => Operation::RemoveFlag,
        _ => panic!("unknown verb in {word}"),
    };
    word[verb.len()..].bytes().fold(world, |world, digit| world.after(operation, usize::from(digit - b'0')))
}

fn alone(kind: StoreKind, at: usize) -> BoardState {
    let replaces = if kind == Stranger { 0 } else { !ORIGINAL.id };
    BoardState::member(StoreId::new(kind, BoardSet::only(at), replaces), BoardSet::only(at))
}

fn with_third(third: BoardState) -> Boards {
    let mut world = Boards::healthy();
    world.boards[2] = third;
    world
}

fn drill_card() -> Boards {
    with_third(BoardState { is_made_elsewhere: true, former_peers: ALL, ..alone(Backup('a'), 2) })
}

pub(super) fn runbooks() -> Vec<Runbook> {
    let three = Boards::healthy();
    let witnessed = Boards::with_witness();
    let one_removed = Boards::new([witnessed.boards[0], witnessed.boards[1], three.boards[2]]);
    let flag_left_on = with_third(BoardState { flag: ForceFlag::Spent, ..three.boards[2] });

    let table = [
        (three, "start012", Original, 3),
        (flag_left_on, "start012", Original, 3),
        (three, "restore012 start0 start1 start2", Backup('a'), 3),
        (three, "found012 start0 start1 start2", Backup('a'), 3),
        (three, "start012 . restore0 start0 restore1 start1 restore2 start2", Backup('a'), 3),
        (three, "start012 . found0 start0 found1 start1 found2 start2", Backup('a'), 3),
        (three, "found0 start012 . superseded12", Backup('a'), 3),
        (three, "found0 start012 . stop0 . start0 . superseded12", Backup('a'), 3),
        (three, "found0 start012 . stop0 keep12 . start0", Original, 2),
        (three, "force0 start0", Recovered, 1),
        (three, "recover012 start012", Recovered, 1),
        (three, "restore0 start012", Backup('a'), 1),
        (three, "restore0 start0 . start1 start2", Backup('a'), 1),
        (three, "restore0 start0 . start12 superseded12", Backup('a'), 3),
        (three, "restore0 start0 . stop0 start012", Backup('a'), 1),
        (three, "restore0 start1 . start0 . start2", Backup('a'), 1),
        (three, "start1 . restore0 start0 . stop0 start2 . start0", Backup('a'), 1),
        (three, "wipe0 restore0 start0 . start12", Backup('a'), 1),
        (three, "restore0 start0 . start12 . restore-other0 start0", Backup('b'), 1),
        (three, "start012 . restore2 start2", Original, 2),
        (three, "start012 . recover2 start2", Original, 2),
        (three, "start012 . force2 start2", Original, 2),
        (three, "start012 . force2 start2 . unforce2 start2", Original, 3),
        (three, "start012 . restore2 start2 . stop01 keep2 . start01", Backup('a'), 1),
        (three, "start012 . restore2 start2 . stop0 restore-other1 start1", Backup('b'), 1),
        (drill_card(), "start01 . start2", Original, 2),
        (with_third(alone(Stranger, 2)), "start01 . start2", Original, 2),
        (one_removed, "start01 . restore2 start2", Original, 2),
        (one_removed, "restore2 start2 . start01", Backup('a'), 1),
        (witnessed, "start01 . restore1 start1", Original, 1),
        (witnessed, "restore0 start0 . start1", Backup('a'), 1),
        (witnessed, "restore0 start0 . stop0 start1 . start0", Backup('a'), 1),
        (witnessed, "start01 . restore0 start0 restore1 start1", Backup('a'), 2),
    ];
    let runbook =
        |(start, script, winner, serving)| Runbook { start, script: String::from(script), winner, serving };
    table.into_iter().map(runbook).collect()
}

/// In these, the members of the original store never wait, whoever starts first.
pub(super) fn strangers() -> [Boards; 4] {
    let survivor = BoardState { former_peers: ALL, ..BoardState::member(ORIGINAL, BoardSet::only(0)) };
    let drill = BoardState { was_opened: false, ..alone(Backup('a'), 2) };
    let retired = Boards::new([survivor, alone(Stranger, 1), drill]);
    [Boards::healthy(), with_third(alone(Stranger, 2)), drill_card(), retired]
}
