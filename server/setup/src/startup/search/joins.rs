//! Board 2 is told to join the cluster of the others. Whatever it holds, and whatever fails, it never serves alone.
use super::steps::{Checked, SearchRules, require};
use super::world::{
    BoardSet, BoardState, Boards, JoinOrder, ORIGINAL, Operation, ProcessPhase, StoreId, StoreKind,
};
use super::{explore, settle};

const NEWCOMER: usize = 2;

/// Returns the boards, stopped, with the newcomer's order.
fn starts() -> Vec<Boards> {
    let alone = BoardSet::only(NEWCOMER);
    let blank = BoardState::default();
    let standalone = BoardState {
        is_standalone: true,
        ..BoardState::member(StoreId::new(StoreKind::Stranger, alone, 0), alone)
    };
    let own_cluster = BoardState { is_standalone: false, ..standalone };
    let clone = BoardState { is_clone: true, ..BoardState::member(ORIGINAL, alone) };

    let first = BoardState::member(ORIGINAL, BoardSet::only(0));
    let told = |board, order| Boards::new([first, blank, BoardState { order, ..board }]);
    vec![
        told(blank, JoinOrder::Token),
        told(blank, JoinOrder::Flags),
        told(standalone, JoinOrder::Token),
        told(standalone, JoinOrder::Flags),
        told(own_cluster, JoinOrder::Token),
        told(clone, JoinOrder::Token),
    ]
}

fn require_not_alone(world: &Boards) -> Checked {
    let newcomer = world.boards[NEWCOMER];
    let is_alone = newcomer.phase == ProcessPhase::Running && newcomer.voters == BoardSet::only(NEWCOMER);
    require(!is_alone, "a machine that was told to join serves alone")
}

/// Returns the states in which the newcomer has acted once. A process that is killed earlier was never told.
fn once_told(start: Boards, rules: SearchRules) -> Checked<Vec<Boards>> {
    let has_acted = |world: &Boards| {
        let newcomer = world.boards[NEWCOMER];
        newcomer.has_joined || newcomer.yielded.is_some()
    };
    let roots =
        [start, start.after(Operation::Start, 0)].map(|world| world.after(Operation::Start, NEWCOMER));

    let mut all = explore(roots.into(), |world| {
        require_not_alone(world)?;
        if has_acted(world) { Ok(Vec::new()) } else { rules.of_members(world) }
    })?;
    all.retain(has_acted);
    require(!all.is_empty(), "the order is never recorded")?;
    Ok(all)
}

pub(super) fn check(rules: SearchRules) -> Checked {
    for start in starts() {
        let order = start.boards[NEWCOMER].order;
        let reached = explore(once_told(start, rules)?, |world| {
            require_not_alone(world)?;
            let mut next = rules.with_restarts(world)?;
            next.retain(|world| world.boards[1].phase == ProcessPhase::Off);
            next.push(world.after(Operation::RemoveFlag, NEWCOMER));
            Ok(next)
        })?;

        // From every state, the printed commands lead into the cluster.
        for mut world in reached {
            if world.boards[NEWCOMER].yielded.is_some() {
                world = world.after(Operation::SetAside, NEWCOMER);
            }
            world.boards[NEWCOMER].order = order;
            let repeated = world.after(Operation::Start, 0).after(Operation::Start, NEWCOMER);
            for end in settle(vec![repeated], SearchRules { links_fail: false, ..rules })? {
                require(end.in_service() == [ORIGINAL; 2], "the repeated join does not finish")?;
            }
        }
    }
    Ok(())
}
