//! What a restore into a directory without peers has announced.
//!
//! The start may find further reasons to wait or to join. It does more than was announced in one case: a copy that is
//! started at the peer URL of a member takes that member's place, and may found the *continuation*: the restored store
//! that takes the place of the backup's cluster.
use std::path::Path;

use bramble_core::data_dir::marker::Marker;
use bramble_core::data_dir::note::CARD;
use bramble_core::data_dir::{DataDirError, note};
use bramble_core::disk::Disk;
use bramble_core::members::{Roster, RosterMember};

/// The content of `CARD`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CardPlan {
    /// What the restored store may become.
    pub course: Course,
    /// The name and the URLs that this machine gets, if the restore could tell.
    pub own: Option<RosterMember>,
    /// If `own` is unknown, the member whose access settings apply.
    pub example: Option<RosterMember>,
}

/// What a restored store may become. Except for a copy, each joins the backup's cluster if it finds that serving.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Course {
    /// A separate store, whose addresses include no other machine.
    Copy {
        /// Describes the backup.
        of: String,
    },
    /// A copy that the operator has accepted as a store in its own right.
    Separate,
    /// The cluster was serving. The store has yielded to it.
    Joins,
    /// A member had data, or could not be asked. The store has yielded to it.
    Waits,
    /// Another new card holds the reservation, and this store has yielded to that card. The file calls this
    /// `follows-claimant`, as released versions have written it.
    FollowsReservation,
    /// It serves the backup, unless it finds a member that has data or cannot be asked.
    Founds,
    /// It serves the backup despite such members, because the operator has said so.
    Overrules,
}

impl Course {
    /// Returns whether the store must not serve until the operator runs `keep`.
    pub fn yields(&self) -> bool {
        matches!(self, Course::Joins | Course::Waits | Course::FollowsReservation)
    }
}

impl CardPlan {
    /// Reads the plan in a data directory.
    ///
    /// # Errors
    /// The file is damaged or unreadable.
    pub fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<CardPlan>, DataDirError> {
        Marker::Card.read_as(disk, dir, CardPlan::parse)
    }

    fn parse(body: &str) -> Option<CardPlan> {
        let course = match body.lines().next()? {
            "separate" => Course::Separate,
            "joins" => Course::Joins,
            "waits" => Course::Waits,
            "follows-claimant" => Course::FollowsReservation,
            "founds" => Course::Founds,
            "overrules" => Course::Overrules,
            other => Course::Copy { of: other.strip_prefix("copy-of ")?.to_owned() },
        };
        let mut machines = Roster::decode(body);
        Some(CardPlan { course, own: machines.members.pop(), example: machines.former.pop() })
    }

    /// Writes the plan into the directory of its store.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write(&self, disk: &dyn Disk, dir: &Path) -> Result<(), DataDirError> {
        let course = match &self.course {
            Course::Copy { of } => &format!("copy-of {:.1000}", of.replace(char::is_control, " ")),
            Course::Separate => "separate",
            Course::Joins => "joins",
            Course::Waits => "waits",
            Course::FollowsReservation => "follows-claimant",
            Course::Founds => "founds",
            Course::Overrules => "overrules",
        };

        let mut machines = Roster::default();
        machines.add(self.own.clone());
        machines.former.extend(self.example.clone());
        note::write(disk, dir, CARD, &format!("{course}\n{}", machines.encode()))
    }

    /// Returns the member that the store was restored from, as far as the restore could tell.
    pub fn original(&self) -> Option<&RosterMember> {
        self.own.as_ref().or(self.example.as_ref())
    }

    /// Returns what the store is a copy of, if it is one.
    pub fn copy_of(&self) -> Option<&str> {
        if let Course::Copy { of } = &self.course { Some(of) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use bramble_core::disk::sim::SimDisk;

    use super::Course::*;
    use super::*;

    #[test]
    fn every_plan_is_read_as_it_was_written() {
        let disk = SimDisk::new(1);
        let dir = Path::new("/data");
        disk.create_dir(dir).expect("a directory");

        let own = RosterMember::new("hall", &["https://10.0.0.2:2380".to_owned()], &[]);
        for course in [
            Copy { of: "a backup".to_owned() },
            Separate,
            Joins,
            Waits,
            FollowsReservation,
            Founds,
            Overrules,
        ] {
            let plan = CardPlan {
                own: course.yields().then(|| own.clone()),
                example: (!course.yields()).then(|| own.clone()),
                course,
            };
            plan.write(&disk, dir).expect("written");
            assert_eq!(CardPlan::read(&disk, dir).expect("readable"), Some(plan));
        }
    }
}
