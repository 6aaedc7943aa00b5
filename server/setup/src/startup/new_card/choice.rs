//! Chooses the course of a new card from the survey. Where only the owner knows what is meant, it asks.
use std::time::Duration;

use bramble_core::members::RosterMember;

use super::card_plan::Course;
use super::survey::{MachineState, Survey, SurveyFinding};

/// A cluster that still saves this long after a reservation has outlived that reservation. An earlier save may be the
/// cluster's last one.
const RESERVATION_OUTLIVED_AFTER: Duration = Duration::from_secs(24 * 3600);

/// The newest save at the backups' URL since a card has written its reservation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SavedSinceReservation {
    /// There was none.
    Nothing,
    /// The cluster that the card is to replace has saved.
    ByOldCluster {
        /// The time from the reservation to that save.
        after: Duration,
    },
    /// A continuation has saved, so its backups list the machines to ask.
    ByContinuation,
}

impl SavedSinceReservation {
    /// Returns whether later cards still wait for the holder of the reservation. The holder does not read the
    /// reservations again when it starts, so it may found the continuation whatever was uploaded since.
    pub fn leaves_reservation_standing(self) -> bool {
        match self {
            SavedSinceReservation::Nothing => true,
            SavedSinceReservation::ByOldCluster { after } => after < RESERVATION_OUTLIVED_AFTER,
            SavedSinceReservation::ByContinuation => false,
        }
    }
}

/// What this machine is to the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It has the address of a member that is missing.
    Member,
    /// It was the only member, and the directory still holds the store that made the backup.
    OnlyMemberInPlace,
    /// It has an address that a member had before.
    FormerMember,
    /// It has the name of this missing member, and another address.
    Renumbered(RosterMember),
    /// No member had its address, and no missing member has its name.
    Unknown,
    /// The cluster has no place for it: its member runs from another directory, or has no peer URL.
    Bystander,
}

/// What a restore does. `None` stands for a copy.
#[derive(Debug, PartialEq, Eq)]
pub enum CourseProposal {
    /// It needs no question.
    Take(Option<Course>),
    /// It warns, and asks for consent.
    Ask {
        /// If the owner confirms. Otherwise nothing is restored.
        confirmed: Course,
        /// If nobody can be asked. A card founds the continuation in this way only if that overrules no other machine.
        unattended: Option<Course>,
    },
}

/// Decides the restore. `holder` is another new card that holds the reservation.
pub fn propose(survey: &Survey, standing: &Standing, holder: Option<&RosterMember>) -> CourseProposal {
    let is_known = *standing != Standing::Unknown;
    let is_holder_serving = holder.is_some_and(|holder| serves(survey, holder));

    match survey.finding() {
        _ if *standing == Standing::Bystander => CourseProposal::Take(None),
        SurveyFinding::Serves(_) if is_known || is_holder_serving => {
            CourseProposal::Take(Some(Course::Joins))
        }
        SurveyFinding::Serves(_) => CourseProposal::Ask { confirmed: Course::Joins, unattended: None },
        SurveyFinding::Survivor(_) => {
            CourseProposal::Ask { confirmed: Course::Overrules, unattended: Some(Course::Waits) }
        }
        _ if holder.is_some() => CourseProposal::Take(Some(Course::FollowsReservation)),
        SurveyFinding::Uncertain if is_known => CourseProposal::Take(Some(Course::Waits)),
        SurveyFinding::Uncertain => CourseProposal::Ask { confirmed: Course::Waits, unattended: None },
        SurveyFinding::Nobody if *standing == Standing::OnlyMemberInPlace => {
            CourseProposal::Take(Some(Course::Founds))
        }
        SurveyFinding::Nobody => {
            CourseProposal::Ask { confirmed: Course::Founds, unattended: Some(Course::Founds) }
        }
    }
}

/// Returns the card that holds a reservation now. A card that waited for the holder takes its place with `keep`.
pub fn acting_holder(survey: &Survey, holder: RosterMember, waiting: &[RosterMember]) -> RosterMember {
    waiting.iter().find(|card| serves(survey, card)).cloned().unwrap_or(holder)
}

fn serves(survey: &Survey, machine: &RosterMember) -> bool {
    survey.state_of(machine) == Some(MachineState::Serves)
}

/// Returns the peer URLs of the machines that a card waits for, if its course yields.
pub fn awaited(course: &Course, survey: &Survey, holder: Option<&RosterMember>) -> Vec<Vec<String>> {
    if let (Course::FollowsReservation, Some(holder)) = (course, holder) {
        return vec![holder.peer_urls.clone()];
    }

    let may_have_data = |state| {
        matches!(state, MachineState::Serves | MachineState::HasData { .. } | MachineState::CannotBeAsked)
    };
    let lines = survey.0.iter().filter(|line| may_have_data(line.state));
    lines.map(|line| line.machine.peer_urls.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::CourseProposal::{Ask, Take};
    use super::Standing::{Bystander, FormerMember, Member, OnlyMemberInPlace, Unknown};
    use super::*;
    use crate::startup::new_card::card_plan::Course::*;
    use crate::startup::new_card::survey::MachineState::*;
    use crate::startup::new_card::survey::Surveyed;

    fn machine(number: usize) -> RosterMember {
        RosterMember::new("", &[number.to_string()], &[])
    }

    #[test]
    fn the_backup_serves_only_if_no_machine_has_data_and_no_other_card_has_reserved_it() {
        let survivor = HasData { revision: 1 };
        let ask = |confirmed, unattended| Ask { confirmed, unattended };

        for (states, standing, holder, expected) in [
            ([Serves, Silent], Member, None, Take(Some(Joins))),
            ([CannotBeAsked, Serves], FormerMember, None, Take(Some(Joins))),
            ([Serves, Silent], Unknown, None, ask(Joins, None)),
            ([Serves, Silent], Unknown, Some(0), Take(Some(Joins))),
            ([Serves, Silent], Unknown, Some(1), ask(Joins, None)),
            ([Serves, Serves], Bystander, None, Take(None)),
            ([survivor, Silent], Member, None, ask(Overrules, Some(Waits))),
            ([survivor, CannotBeAsked], Member, None, Take(Some(Waits))),
            ([CannotBeAsked, Silent], Unknown, None, ask(Waits, None)),
            ([NewCard, Silent], Unknown, Some(0), Take(Some(FollowsReservation))),
            ([NewCard, OtherStore], Member, None, ask(Founds, Some(Founds))),
            ([Silent, Silent], OnlyMemberInPlace, None, Take(Some(Founds))),
        ] {
            let lines =
                states.into_iter().enumerate().map(|(at, state)| Surveyed { machine: machine(at), state });
            let proposal = propose(&Survey(lines.collect()), &standing, holder.map(machine).as_ref());
            assert_eq!(proposal, expected, "{states:?} {standing:?} {holder:?}");
        }
    }
}
