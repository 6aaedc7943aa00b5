//! Some boards get new cards, and the owner does what the restore prints, in any order and with any restarts.
use std::collections::HashSet;

use super::steps::{Checked, SearchRules, require};
use super::weakening::Weakening;
use super::world::{
    BoardSet, BoardState, Boards, Cuts, ORIGINAL, Operation, ProcessPhase, Rival, StoreId, StoreKind,
};
use super::{check_way_out, describe, explore, settle};

/// Returns the running cluster after these boards have lost their cards.
fn after_loss(mut world: Boards, lost: BoardSet) -> Boards {
    for at in world.machines().iter() {
        world.boards[at].phase = ProcessPhase::Running;
    }
    lost.iter().fold(world, |world, at| world.after(Operation::Wipe, at))
}

fn is_blank(board: BoardState) -> bool {
    board == BoardState::default()
}

/// Restores the backup `name` of the store `of` onto a new card. `living` is what the restore has found serving.
fn restored(
    mut world: Boards,
    at: usize,
    name: char,
    of: u64,
    living: Option<Rival>,
    rules: SearchRules,
) -> Boards {
    let alone = BoardSet::only(at);
    let has_roster = rules.weakening != Some(Weakening::BackupsListNobody);
    let is_recorded = has_roster && rules.weakening != Some(Weakening::LivingClustersAreForgotten);

    world.boards[at] = BoardState {
        store: Some(StoreId::new(StoreKind::Backup(name), alone, !of)),
        voters: alone,
        former_id: of,
        former_peers: if has_roster { world.machines() } else { BoardSet::default() },
        has_roster,
        yielded: living.filter(|_| is_recorded),
        ..BoardState::default()
    };
    world
}

/// Returns the states after `snapshot restore` on a blank board, or after what it advises instead.
fn restore(world: &Boards, at: usize, rules: SearchRules) -> Vec<Boards> {
    if let Some(host) = world.serving(Cuts::default()).iter().next() {
        let store = world.boards[host].store.expect("it serves");
        let living = Some(Rival { store, voters: world.boards[host].voters });
        // A successor may have saved a backup of its own by now.
        let of_successor = (store != ORIGINAL).then(|| restored(*world, at, 'b', store.id, living, rules));
        return [restored(*world, at, 'a', ORIGINAL.id, living, rules)]
            .into_iter()
            .chain(of_successor)
            .collect();
    }

    // The restore names the survivors and the silent boards. The owner starts them, or recovers from the only one.
    let survivors = BoardSet::of(|at| world.boards[at].store.is_some() && !world.boards[at].is_restored());
    match survivors.iter().collect::<Vec<_>>()[..] {
        [] => vec![restored(*world, at, 'a', ORIGINAL.id, None, rules)],
        [only] if world.boards[only].phase == ProcessPhase::Running => {
            vec![world.after(Operation::Recover, only)]
        }
        _ => Vec::new(),
    }
}

fn steps(world: &Boards, rules: SearchRules) -> Checked<Vec<Boards>> {
    let blank = BoardSet::of(|at| world.machines().has(at) && is_blank(world.boards[at]));
    let mut next = rules.with_restarts(world)?;
    next.retain(|after| blank.iter().all(|at| is_blank(after.boards[at])));
    next.extend(blank.iter().flat_map(|at| restore(world, at, rules)));
    Ok(next)
}

/// A board that is off looks like a dead one, so two restores can serve in turn. Only the owner can choose between them.
fn has_served_twice(world: &Boards) -> bool {
    let opened = world.boards.iter().filter(|board| board.was_opened).map(|board| board.store);
    opened.collect::<HashSet<_>>().len() > 1
}

fn check_loss(start: Boards, lost: BoardSet, rules: SearchRules) -> Checked {
    let has_survivor = lost.count() < start.machines().count();
    let mut all = explore(vec![after_loss(start, lost)], |world| {
        let stores = world.in_service();
        require(stores.iter().all(|store| *store == stores[0]), "two stores serve")?;
        require(
            !has_survivor || stores.iter().all(|store| store.backup().is_none()),
            "a backup replaces newer data",
        )?;
        steps(world, rules)
    })?;

    // Once every card is restored, switching all boards on is enough.
    all.retain(|world| {
        world
            .machines()
            .iter()
            .all(|at| !is_blank(world.boards[at]) && world.boards[at].phase != ProcessPhase::Off)
    });
    require(!all.is_empty(), "a card is never restored")?;
    for end in settle(all, rules)? {
        if has_served_twice(&end) {
            check_way_out(end.machines().iter().fold(end, |world, at| world.after(Operation::Stop, at)))?;
        } else if end.in_service().len() != end.machines().count() {
            return Err(format!("a new card needs a further command{}", describe(vec![&end])));
        }
    }
    Ok(())
}

pub(super) fn check(rules: SearchRules) -> Checked {
    for start in [Boards::with_witness(), Boards::healthy()] {
        for count in 1..=start.machines().count() {
            check_loss(start, BoardSet::of(|at| at < count), rules)?;
        }
    }
    Ok(())
}
