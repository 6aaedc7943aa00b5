//! Some boards get new cards, and the owner restores and starts them, in any order and with any restarts. Each restore
//! takes its course from [`propose`], and leaves the plan and the record that the start decides from.
use std::collections::HashSet;
use std::time::Duration;

use super::steps::{Checked, SearchRules, require};
use super::weakening::Weakening;
use super::world::{
    BoardSet, BoardState, Boards, Cuts, LastUpload, ORIGINAL, Operation, ProcessPhase, Rival, StoreId,
    StoreKind,
};
use super::{check_way_out, describe, explore, settle, view};
use crate::startup::new_card::card_plan::Course;
use crate::startup::new_card::choice::{CourseProposal, SavedSinceReservation, Standing, awaited, propose};
use crate::startup::{StartVerdict, decide};

/// The courses of a card at a member's address.
static COURSES: [Course; 5] =
    [Course::Joins, Course::Waits, Course::FollowsReservation, Course::Founds, Course::Overrules];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Temper {
    /// Follows the warnings: starts the silent boards that have data, and never overrules a survivor.
    Careful,
    /// May also confirm any question.
    Hasty,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BackupSource {
    Url,
    /// The cards can leave no reservation.
    Image,
}

#[derive(Clone, Copy)]
struct Incident {
    owner: Temper,
    source: BackupSource,
    rules: SearchRules,
}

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

fn has_data(board: BoardState) -> bool {
    board.store.is_some() && !board.is_restored()
}

/// Returns the state after the `recover` that restore and start print, if the only survivor has no quorum.
fn recovered(world: &Boards) -> Option<Boards> {
    let survivors: Vec<_> = world.machines().iter().filter(|at| has_data(world.boards[*at])).collect();
    let [only] = survivors[..] else { return None };

    let lacks_quorum =
        world.boards[only].store == Some(ORIGINAL) && !world.serving(Cuts::default()).has(only);
    (lacks_quorum && world.boards[only].phase == ProcessPhase::Running)
        .then(|| world.after(Operation::Recover, only))
}

/// A board that is off looks like a dead one, so two stores can serve in turn. Only the owner can choose between them.
fn has_served_twice(world: &Boards) -> bool {
    let opened = world.boards.iter().filter(|board| board.was_opened).map(|board| board.store);
    opened.collect::<HashSet<_>>().len() > 1
}

impl Incident {
    fn is_weakened(self, weakening: Weakening) -> bool {
        self.rules.weakening == Some(weakening)
    }

    /// Returns the courses that the owner may end up with, on a terminal or in a script.
    fn courses(self, proposal: CourseProposal, world: &Boards) -> Vec<Course> {
        let mut courses = match proposal {
            CourseProposal::Take(course) => Vec::from_iter(course),
            CourseProposal::Ask { confirmed, unattended } => {
                unattended.into_iter().chain([confirmed]).collect()
            }
        };
        courses.dedup();

        // The warning names the boards that do not answer, and the owner knows which of them have their cards.
        let is_silent_survivor = |board: &BoardState| has_data(*board) && board.phase == ProcessPhase::Off;
        let has_silent_survivor = world.boards.iter().any(is_silent_survivor);
        if self.owner == Temper::Careful {
            courses.retain(|course| course.yields() || *course == Course::Founds && !has_silent_survivor);
        }
        courses
    }

    fn holder(self, world: &Boards) -> Option<usize> {
        let saved = match world.last_upload {
            LastUpload::BeforeReservation => SavedSinceReservation::Nothing,
            LastUpload::AfterReservation
                if self.rules.weakening == Some(Weakening::AnyUploadEndsReservation) =>
            {
                return None;
            }
            LastUpload::AfterReservation => {
                SavedSinceReservation::ByOldCluster { after: Duration::from_secs(60) }
            }
        };
        if saved.leaves_reservation_standing() { world.holder } else { None }
    }

    /// Returns the states after `snapshot restore` of the backup `name`, which the store `of` has made.
    fn restore(self, world: &Boards, at: usize, name: char, of: StoreId) -> Vec<Boards> {
        let origin = StoreId { replaces: 0, ..of };
        let alone = BoardSet::only(at);
        let mut restored = *world;
        restored.boards[at] = BoardState {
            store: Some(StoreId::new(StoreKind::Backup(name), alone, !origin.id)),
            voters: alone,
            former_id: origin.id,
            ..BoardState::default()
        };
        if self.is_weakened(Weakening::BackupsListNobody) {
            return vec![restored];
        }

        let survey = view::survey(world, at, origin);
        let holder = self.holder(world).map(view::machine);
        let proposal = propose(&survey, &Standing::Member, holder.as_ref());

        let mut next = Vec::new();
        for course in self.courses(proposal, world) {
            let mut after = restored;
            let card = &mut after.boards[at];
            card.former_peers = world.machines();

            // A card that finds another card's reservation does not found the continuation, even if the owner has
            // overruled a survivor.
            let course =
                if !course.yields() && holder.is_some() { Course::FollowsReservation } else { course };
            card.course = COURSES.iter().find(|known| **known == course);

            if course.yields() && !self.is_weakened(Weakening::LivingClustersAreForgotten) {
                let awaited = awaited(&course, &survey, holder.as_ref());
                let voters = BoardSet::of(|other| awaited.contains(&view::machine(other).peer_urls));
                card.yielded = Some(Rival { store: origin, voters });
            }
            if !course.yields()
                && self.source == BackupSource::Url
                && !self.is_weakened(Weakening::CardsLeaveNoReservation)
            {
                after.holder = Some(at);
            }
            if !after.machines().iter().any(|other| is_blank(after.boards[other])) {
                // Only restores read the repository, so the search need not tell its states apart any longer.
                after.holder = None;
                after.last_upload = LastUpload::BeforeReservation;
            }
            next.push(after);
        }
        next
    }

    fn steps(self, world: &Boards) -> Checked<Vec<Boards>> {
        let blank = BoardSet::of(|at| world.machines().has(at) && is_blank(world.boards[at]));
        let mut next = self.rules.with_restarts(world)?;
        next.retain(|after| blank.iter().all(|at| is_blank(after.boards[at])));
        next.extend(recovered(world));
        if world.holder.is_some() && blank.count() > 0 {
            next.push(Boards { last_upload: LastUpload::AfterReservation, ..*world });
        }

        // A continuation may have saved a backup of its own by now.
        let newest = if world.last_upload == LastUpload::AfterReservation { 'c' } else { 'a' };
        let mut backups = vec![(newest, ORIGINAL)];
        backups.extend(
            world.in_service().into_iter().find(|store| *store != ORIGINAL).map(|store| ('b', store)),
        );

        // The blank boards are alike, so one order of restores stands for all.
        if let Some(at) = blank.iter().next() {
            next.extend(backups.iter().flat_map(|(name, of)| self.restore(world, at, *name, *of)));
        }
        Ok(next)
    }

    /// Returns whether a card that was only told to found would serve now, although a survivor answers.
    fn defies_survivor(self, world: &Boards, at: usize) -> bool {
        let card = world.boards[at];
        let is_survivor = |board: &BoardState| {
            has_data(*board) && board.phase != ProcessPhase::Off && board.yielded.is_none()
        };
        if !card.is_restored()
            || card.course != Some(&Course::Founds)
            || !world.boards.iter().any(is_survivor)
        {
            return false;
        }

        let mut situation = view::situation(world, at, Cuts::default());
        self.rules.weakening.inspect(|weakening| weakening.distort(&mut situation));
        decide(&situation) == StartVerdict::Serve
    }

    fn check_state(self, world: &Boards, has_survivor: bool) -> Checked {
        let stores = world.in_service();
        require(stores.iter().all(|store| *store == stores[0]), "two stores serve")?;

        let breaks_plan = |board: &BoardState| board.course.is_some_and(Course::yields) && board.was_opened;
        require(!world.boards.iter().any(breaks_plan), "a card serves a backup that it was to leave")?;

        require(
            !world.machines().iter().any(|at| self.defies_survivor(world, at)),
            "a card overrules a survivor unasked",
        )?;

        if self.owner == Temper::Careful {
            let serves_backup = stores.iter().any(|store| store.backup().is_some());
            require(!has_survivor || !serves_backup, "a backup replaces newer data")?;
            require(
                self.source == BackupSource::Image || !has_served_twice(world),
                "two cards found a continuation",
            )?;
        }
        Ok(())
    }

    fn check_loss(self, start: Boards, lost: BoardSet) -> Checked {
        let has_survivor = lost.count() < start.machines().count();
        let mut all = explore(vec![after_loss(start, lost)], |world| {
            self.check_state(world, has_survivor)?;
            self.steps(world)
        })?;
        if self.owner == Temper::Hasty {
            return Ok(());
        }

        // Once every card is restored, switching all boards on is enough, apart from the recovery of a single survivor.
        all.retain(|world| {
            let is_on = |board: BoardState| !is_blank(board) && board.phase != ProcessPhase::Off;
            world.machines().iter().all(|at| is_on(world.boards[at]))
        });
        require(!all.is_empty(), "a card is never restored")?;
        for end in settle(all, self.rules)? {
            if has_served_twice(&end) {
                check_way_out(end.machines().iter().fold(end, |world, at| world.after(Operation::Stop, at)))?;
            } else if end.in_service().len() != end.machines().count() && recovered(&end).is_none() {
                return Err(format!("a new card needs a further command{}", describe(vec![&end])));
            }
        }
        Ok(())
    }
}

pub(super) fn check(rules: SearchRules) -> Checked {
    let careful = Incident { owner: Temper::Careful, source: BackupSource::Url, rules };

    for start in [Boards::with_witness(), Boards::healthy()] {
        let machines = start.machines().count();
        for count in 1..=machines {
            // Reservations matter if no board survives, and the owner's haste if one does.
            let variant = if count == machines {
                Incident { source: BackupSource::Image, ..careful }
            } else {
                Incident { owner: Temper::Hasty, ..careful }
            };

            for incident in [careful, variant] {
                let Incident { owner, source, .. } = incident;
                let checked = incident.check_loss(start, BoardSet::of(|at| at < count));
                checked.map_err(|violation| format!("{owner:?} owner, {source:?}: {violation}"))?;
            }
        }
    }
    Ok(())
}
