//! What Bramble's own programs share. **Unstable:** any release may change or remove these items.
use crate::members::{Roster, RosterMember};

/// What a restore into a directory without peers has announced.
pub const CARD: &str = "CARD";
/// The present and former members, as this machine knows them.
pub const ROSTER: &str = "ROSTER";
/// The Unix time of the last write of a store that is stopped, or has had no leader since its start.
pub const WRITTEN: &str = "WRITTEN";

/// Keeps a roster within the size of a marker file.
const FORMER_MAX: usize = 16;

/// Returns the same machine as an absent one.
pub fn absent(machine: &RosterMember) -> RosterMember {
    RosterMember { is_absent: true, ..machine.clone() }
}

/// A roster together with its former members.
pub trait RosterHistory {
    /// Adds those of these machines to the former members that are listed nowhere yet, as far as there is room.
    fn remember<'a>(&mut self, machines: impl IntoIterator<Item = &'a RosterMember>);

    /// Returns the members, and then the former ones.
    fn machines(&self) -> impl Iterator<Item = &RosterMember>;

    /// Like [`Roster::member_at`], and includes the former members.
    fn machine_at(&self, peer_urls: &[String]) -> Option<&RosterMember> {
        self.machines().find(|machine| machine.peer_urls.iter().any(|url| peer_urls.contains(url)))
    }
}

impl RosterHistory for Roster {
    fn remember<'a>(&mut self, machines: impl IntoIterator<Item = &'a RosterMember>) {
        for machine in machines {
            if self.former.len() < FORMER_MAX && self.machine_at(&machine.peer_urls).is_none() {
                self.former.push(RosterMember { is_absent: false, ..machine.clone() });
            }
        }
    }

    fn machines(&self) -> impl Iterator<Item = &RosterMember> {
        self.members.iter().chain(&self.former)
    }
}
