//! A restored member of a larger cluster serves without its peer flags only if the owner has asked for a drill.
//!
//! Without a peer listener or its peer URL, the member is a stranger to its cluster, and does not count the cluster's
//! addresses as its own. It would serve a second store, whose writes the cluster never gets.
use bramble_core::data_dir::{DataDirError, DirectoryState};
use bramble_core::disk::Disk;

use super::evidence::start_facts::PeerAccess;
use super::facts::Situation;
use super::new_card::card_plan::Course;
use super::shares_url;
use crate::operator::StoreChoice;

/// What a member advertises without `--initial-advertise-peer-urls`.
const DEFAULT_PEER_URL: &str = "http://localhost:2380";

impl Situation {
    /// Returns whether the store was restored to be one of several members, and has never been opened.
    pub fn is_restored_member(&self) -> bool {
        let former = &self.former;
        let had_peers = match self.course() {
            Some(Course::Copy { .. } | Course::Separate) => false,
            Some(_) => former.roster.members.iter().filter(|member| !member.is_absent).count() > 1,
            None => former.voters != 1 && !former.others.is_empty(),
        };
        self.state == DirectoryState::Restored && had_peers
    }

    /// Records that the owner wants the restored store as a copy.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn make_drill(&self, disk: &dyn Disk) -> Result<(), DataDirError> {
        debug_assert!(self.is_restored_member());
        self.change_course(disk, Course::Copy { of: "a backup".to_owned() }).map(drop)
    }
}

/// Returns why a member that could serve otherwise must wait for its flags.
pub(super) fn reason_to_wait(situation: &Situation) -> Option<String> {
    if !lacks_peer_flags(situation) || !situation.is_restored_member() || situation.forces() {
        return None;
    }

    Some(format!(
        "this store was restored for a member of a larger cluster, but the member has no peer listener or peer URL. It would \
         serve a second store beside that cluster, so it waits. Restart it with the member's flags, including --listen-peer-urls and \
         --initial-advertise-peer-urls. To serve the store alone, as a copy for a drill, {}",
        situation.how_to(StoreChoice::KeepAsDrill)
    ))
}

fn lacks_peer_flags(situation: &Situation) -> bool {
    let former = &situation.former;
    let own_urls = &situation.own_urls;
    let had_these_urls = if former.roster.is_empty() {
        shares_url(&former.own_urls, own_urls)
    } else {
        former.roster.member_at(own_urls).is_some()
    };

    match situation.transport {
        PeerAccess::DialsOnly => true,
        PeerAccess::Listens => {
            *own_urls == [DEFAULT_PEER_URL] && !had_these_urls && !situation.has_cofounders
        }
        PeerAccess::EmbeddedAlone | PeerAccess::Custom => false,
    }
}

#[cfg(test)]
mod tests {
    use bramble_core::members::RosterMember;

    use super::*;
    use crate::startup::new_card::card_plan::CardPlan;
    use crate::startup::{StartVerdict, decide};

    fn urls(member: usize) -> Vec<String> {
        vec![format!("http://m{member}:2380")]
    }

    fn restored_in_place(members: usize) -> Situation {
        let mut situation = Situation { state: DirectoryState::Restored, ..Situation::default() };
        situation.former.others = (1..members).map(urls).collect();
        situation.former.voters = members;
        situation
    }

    fn new_card(members: usize, course: Course) -> Situation {
        let mut situation = restored_in_place(0);
        situation.former.roster.add((0..members).map(|member| RosterMember::new("", &urls(member), &[])));
        situation.plan = Some(CardPlan { course, own: None, example: None });
        situation
    }

    #[test]
    fn only_a_member_of_a_larger_cluster_waits_for_its_flags() {
        let mut recovered_long_ago = restored_in_place(3);
        recovered_long_ago.former.voters = 1;

        for (case, restored, waits) in [
            ("one of three, in place", restored_in_place(3), true),
            ("the only member, in place", restored_in_place(1), false),
            ("the only member since a recovery", recovered_long_ago, false),
            ("forced to be alone", Situation { is_forced: true, ..restored_in_place(3) }, false),
            ("a new card for one of three", new_card(3, Course::Founds), true),
            ("a new card that overrules the others", new_card(3, Course::Overrules), true),
            ("a new card for the only member", new_card(1, Course::Founds), false),
            ("a copy", new_card(3, Course::Copy { of: String::new() }), false),
        ] {
            let without_flags = Situation { transport: PeerAccess::DialsOnly, ..restored.clone() };
            assert_eq!(matches!(decide(&without_flags), StartVerdict::Wait(_)), waits, "{case}");
            let without_url = Situation { own_urls: vec![DEFAULT_PEER_URL.to_owned()], ..restored.clone() };
            assert_eq!(matches!(decide(&without_url), StartVerdict::Wait(_)), waits, "{case}");

            let embedded = Situation { transport: PeerAccess::EmbeddedAlone, ..restored.clone() };
            assert_eq!(decide(&embedded), StartVerdict::Serve, "{case}");
            assert_eq!(decide(&Situation { own_urls: urls(0), ..restored }), StartVerdict::Serve, "{case}");
        }
    }
}
