//! What is known about the cluster at one moment.
use std::collections::BTreeMap;
use std::time::Duration;

use bramble_store::members::Members;
use bramble_store::types::AlarmKind;

use crate::peer::words as pb;

/// Longer names of members are cut off in sentences.
const NAME_CHARS_MAX: usize = 40;

/// The part of a member in its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MemberRole {
    Leader,
    Follower,
    /// It gets a vote once it has caught up.
    Joining,
    Learner,
}

impl MemberRole {
    /// Returns the name in JSON.
    pub(super) fn word(self) -> &'static str {
        match self {
            MemberRole::Leader => "leader",
            MemberRole::Follower => "follower",
            MemberRole::Joining => "joining",
            MemberRole::Learner => "learner",
        }
    }

    pub(super) fn has_vote(self) -> bool {
        matches!(self, MemberRole::Leader | MemberRole::Follower)
    }
}

/// What is known about a member.
#[derive(Clone, Debug)]
pub(super) struct MemberFacts {
    pub(super) id: u64,
    pub(super) name: String,
    pub(super) role: MemberRole,
    /// Whether it has ever started.
    pub(super) has_started: bool,
    /// What it says of itself; `None` = it does not answer this member.
    pub(super) condition: Option<pb::Condition>,
    /// How long ago this member or the leader last heard from it; `None` = not since they started.
    pub(super) heard: Option<Duration>,
    /// The number of committed entries that it has not applied; `None` if it does not say.
    pub(super) lag: Option<u64>,
}

/// A raised alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RaisedAlarm {
    pub(super) member: u64,
    pub(super) kind: AlarmKind,
    /// Whether the member raised it because it has no space, and will clear it.
    pub(super) by_quota: bool,
}

/// The state of scheduled backups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct BackupFacts {
    pub(super) error: Option<String>,
    /// Why the newest check of a backup failed.
    pub(super) check_error: Option<String>,
    /// The age of the newest backup if it is older than two periods of the schedule.
    pub(super) too_old: Option<Duration>,
}

/// What is known about the cluster.
#[derive(Clone, Debug)]
pub(super) struct Facts {
    /// The member that knows this.
    pub(super) own: u64,
    /// All members, by name.
    pub(super) members: Vec<MemberFacts>,
    /// How long this member has known no leader; `None` = it knows one.
    pub(super) leaderless: Option<Duration>,
    /// After this silence, a member counts as missing.
    pub(super) patience: Duration,
    pub(super) alarms: Vec<RaisedAlarm>,
    pub(super) backups: BackupFacts,
}

impl Facts {
    pub(super) fn name(&self, id: u64) -> String {
        let member = self.members.iter().find(|member| member.id == id);
        member.map_or_else(|| format!("{id:x}"), |member| member.name.clone())
    }

    /// Returns the leader.
    pub(super) fn leader(&self) -> Option<&MemberFacts> {
        self.members.iter().find(|member| member.role == MemberRole::Leader)
    }

    /// Returns whether this member or the leader hears from a member.
    pub(super) fn is_there(&self, member: &MemberFacts) -> bool {
        member.condition.is_some() || member.heard.is_some_and(|ago| ago < self.patience)
    }
}

/// The names of members for sentences.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Names(BTreeMap<u64, String>);

impl Names {
    /// Takes the names from the membership, except for the `own` one: it may have changed with the last start. A member
    /// that never started has only its id. Machines that were copied have the same name, so their ids follow.
    pub(super) fn of(members: &Members, own: (u64, &str)) -> Names {
        let named = |(id, peer): (&u64, &bramble_store::members::Peer)| {
            (*id, if *id == own.0 { own.1.to_owned() } else { peer.name.clone() })
        };
        let names: BTreeMap<u64, String> = members.peers.iter().map(named).collect();
        let is_unique = |name: &String| names.values().filter(|other| *other == name).count() == 1;
        let told = |(id, name): (&u64, &String)| {
            let short: String = name.chars().take(NAME_CHARS_MAX).collect();
            let told = match (name.is_empty(), is_unique(name)) {
                (true, _) => format!("{id:x}"),
                (false, true) => short,
                (false, false) => format!("{short} ({id:x})"),
            };
            (*id, told)
        };
        Names(names.iter().map(told).collect())
    }

    pub(super) fn get(&self, id: u64) -> String {
        self.0.get(&id).cloned().unwrap_or_else(|| format!("{id:x}"))
    }
}

#[cfg(test)]
mod tests {
    use bramble_store::members::Peer;

    use super::*;

    #[test]
    fn every_member_has_a_name_of_its_own() {
        let peer = |name: &str| Peer { name: name.to_owned(), ..Peer::default() };
        let peers = [(1, "pi-1"), (2, ""), (3, "copy"), (4, "copy"), (255, "old")];
        let members =
            Members { peers: peers.map(|(id, name)| (id, peer(name))).into(), ..Members::default() };
        let names = Names::of(&members, (255, "new"));
        let told = [1, 2, 3, 4, 255, 254].map(|id| names.get(id));
        assert_eq!(told, ["pi-1", "2", "copy (3)", "copy (4)", "new", "fe"]);
        let long = Names::of(&members, (1, &"ä".repeat(100)));
        assert_eq!(long.get(1).chars().count(), NAME_CHARS_MAX);
    }
}
