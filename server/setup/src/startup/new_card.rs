//! A restore onto a new card has nothing to lose, so it joins where other stores yield and wait.
//!
//! The restore leaves the backup's roster in `FORMER`. Only the member knows its peer URLs, so it looks for itself in
//! that roster. If it is listed, the others become its former peers. If not, it is a drill, and claims nothing.
use std::path::Path;

use bramble_store::data_dir::peers::{FORMER, PeerNote};
use bramble_store::data_dir::{DataDirError, DirectoryState};
use bramble_store::disk::Disk;
use bramble_store::members::{Roster, RosterMember};

use super::claims::shares_url;
use super::facts::{PeerAnswer, Situation};
use super::records::YieldRecord;

impl Situation {
    /// Returns whether the store was restored onto a new card, at a member's address, and has never been opened.
    pub fn is_new_card(&self) -> bool {
        self.state == DirectoryState::Restored && self.former.roster.member_at(&self.own_urls).is_some()
    }

    /// Returns whether a rival that serves is the backup's cluster, or has taken its place.
    pub(super) fn rejoins(&self, rival: &PeerAnswer) -> bool {
        self.is_new_card() && self.is_claimed_by(rival)
    }

    /// Makes the other machines of a new card's roster its former peers, on disk and in the situation. Acts once.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn take_place_in_roster(&mut self, disk: &dyn Disk) -> Result<(), DataDirError> {
        if !self.is_new_card() || shares_url(&self.former.own_urls, &self.own_urls) {
            return Ok(());
        }

        let members = self.former.roster.members.clone();
        if self.former.was_serving {
            // After a power cut, this board may start before the others. Their silence must not release it, and
            // neither must the new cards of machines that were no members then.
            let voters = members.iter().filter(|member| !member.is_absent).map(|it| it.peer_urls.clone());
            let record = YieldRecord::new(self.former.incarnation, voters.collect());
            record.write(disk, &self.dir, self.incarnation)?;
            self.yielded = Some(record);
        }

        self.former.own_urls = self.own_urls.clone();
        self.former.add_machines(members.into_iter().map(|member| member.peer_urls));
        self.former.write(disk, &self.dir, FORMER)
    }

    /// Returns the machines that a store which was restored or recovered at this address has inherited. Its backups
    /// list them, so that their new cards find it.
    pub fn inherited_machines(&self) -> Vec<RosterMember> {
        let PeerNote { own_urls, others, roster, .. } = &self.former;
        if !shares_url(own_urls, &self.own_urls) {
            return Vec::new();
        }

        let absent = |urls: &Vec<String>| {
            let name = roster.member_at(urls).map_or("", |member| &member.name);
            let mut machine = RosterMember::new(name, urls, &[]);
            machine.is_absent = true;
            machine
        };
        others.iter().map(absent).collect()
    }
}

/// Returns the roster that a restore onto a new card has left in `dir`, until the store is opened.
pub fn restored_roster(disk: &dyn Disk, dir: &Path) -> Option<Roster> {
    let is_restored = DirectoryState::inspect(disk, dir).is_ok_and(|state| state == DirectoryState::Restored);
    let former = PeerNote::read(disk, dir, FORMER).filter(|_| is_restored)?;
    (!former.roster.is_empty()).then_some(former.roster)
}
