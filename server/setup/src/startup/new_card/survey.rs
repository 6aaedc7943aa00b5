//! What has become of the machines of a backup. The restore and the start of a new card both decide from this.
use std::fmt;
use std::path::Path;

use bramble_core::members::{Incarnation, Roster, RosterMember};

use crate::host::member_url::MemberUrl;
use crate::operator::Operator;
use crate::startup::{Listed, PeerAnswer, PeerPhase, shares_url};

/// What a machine holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MachineState {
    /// The backup's cluster or its continuation, with a leader.
    Serves,
    /// The same without a leader. It counts as newer than the backup, because its log may have more than it has applied.
    HasData {
        /// The revision that it has applied; 0 if it does not tell.
        revision: i64,
    },
    /// No store, or a restored one that has never served.
    NewCard,
    /// A store that does not continue the backup, or has yielded.
    OtherStore,
    /// Something accepts connections there, and does not answer the question.
    CannotBeAsked,
    /// Nothing accepts connections there.
    Silent,
}

/// One line of a [`Survey`].
#[derive(Clone, Debug)]
pub struct Surveyed {
    /// The machine.
    pub machine: RosterMember,
    /// What it holds.
    pub state: MachineState,
}

/// The state of each machine that was asked.
#[derive(Clone, Debug, Default)]
pub struct Survey(pub Vec<Surveyed>);

/// What decides the course of a new card. An earlier variant takes precedence.
#[derive(Clone, Copy, Debug)]
pub enum SurveyFinding<'a> {
    /// This machine serves.
    Serves(&'a Surveyed),
    /// Some machine cannot be asked.
    Uncertain,
    /// This machine has the newest data.
    Survivor(&'a Surveyed),
    /// No machine that answers has data.
    Nobody,
}

impl MachineState {
    /// Returns the revision of a machine that has data, but no quorum.
    pub fn revision(self) -> Option<i64> {
        if let MachineState::HasData { revision } = self { Some(revision) } else { None }
    }

    /// Interprets an answer, for a backup of the store `origin` with this roster.
    pub fn of(peer: &PeerAnswer, origin: Incarnation, roster: &Roster) -> MachineState {
        let has_opened = peer.phase >= PeerPhase::Running || peer.incarnation.agreed().is_some();
        let summary = peer.details.summary;
        let is_just_recovered = peer.incarnation.was_recovered_from(origin);

        if !has_opened && !is_just_recovered {
            MachineState::NewCard
        } else if !continues(peer, origin, roster) || peer.has_yielded() {
            MachineState::OtherStore
        } else if peer.phase == PeerPhase::Serving {
            MachineState::Serves
        } else {
            MachineState::HasData { revision: summary.map_or(0, |summary| summary.revision) }
        }
    }
}

/// Returns whether a peer has the store `origin`, or one that has taken its place after any number of replacements.
fn continues(peer: &PeerAnswer, origin: Incarnation, roster: &Roster) -> bool {
    let theirs = peer.incarnation;
    let has_a_members_address = roster.member_at(&peer.details.store_addresses).is_some();

    match theirs.agreed() {
        Some(id) if id == origin.id => true,
        Some(_) if theirs.is_original() => false,
        _ => theirs.descends_from(origin) || has_a_members_address || peer.listing != Listed::No,
    }
}

impl Survey {
    /// Lists the members of a roster, and then the other machines that have answered. An absent machine that is silent
    /// is left out: it has nothing that the backup lacks. `unasked` has the peer URLs of those that cannot be asked.
    pub fn of(
        roster: &Roster,
        origin: Incarnation,
        answers: &[PeerAnswer],
        unasked: &[Vec<String>],
    ) -> Survey {
        let mut asked = roster.clone();
        let running = answers.iter().map(|peer| peer.peer_urls.clone()).chain(unasked.iter().cloned());
        asked.add(running.map(|urls| RosterMember::new("", &urls, &[])));

        let state_at = |urls: &[String]| match answers.iter().find(|peer| peer.is_at(urls)) {
            Some(peer) => MachineState::of(peer, origin, roster),
            None if unasked.iter().any(|other| shares_url(other, urls)) => MachineState::CannotBeAsked,
            None => MachineState::Silent,
        };
        let line = |machine: RosterMember| Surveyed { state: state_at(&machine.peer_urls), machine };
        let matters = |line: &Surveyed| !line.machine.is_absent || line.state != MachineState::Silent;
        Survey(asked.members.into_iter().map(line).filter(matters).collect())
    }

    /// Returns what decides the course.
    pub fn finding(&self) -> SurveyFinding<'_> {
        if let Some(serving) = self.lines(MachineState::Serves).next() {
            SurveyFinding::Serves(serving)
        } else if self.lines(MachineState::CannotBeAsked).next().is_some() {
            SurveyFinding::Uncertain
        } else {
            self.newest_survivor().map_or(SurveyFinding::Nobody, SurveyFinding::Survivor)
        }
    }

    /// Returns the machine with the newest data among those that have no quorum.
    pub(super) fn newest_survivor(&self) -> Option<&Surveyed> {
        self.0.iter().filter(|line| line.state.revision().is_some()).max_by_key(|line| line.state.revision())
    }

    /// Returns the lines of the machines in this state.
    pub fn lines(&self, state: MachineState) -> impl Iterator<Item = &Surveyed> {
        self.0.iter().filter(move |line| line.state == state)
    }

    /// Returns the state of a machine, if the survey lists it.
    pub fn state_of(&self, machine: &RosterMember) -> Option<MachineState> {
        let line = self.0.iter().find(|line| line.machine.peer_urls == machine.peer_urls)?;
        Some(line.state)
    }

    /// Describes the machines in this state.
    pub fn names(&self, state: MachineState) -> Vec<String> {
        self.lines(state).map(ToString::to_string).collect()
    }

    /// Says what to do if the members that cannot be asked have no quorum, and so cannot add a board.
    pub fn steps_without_quorum(&self, operator: Operator, data_dir: &Path) -> String {
        let silent = self.names(MachineState::Silent);
        let recovery = format!(
            "stop Bramble on the board with the newest data, {}.",
            operator.recover_elsewhere(data_dir)
        );

        if silent.is_empty() {
            return format!("If the cluster has lost its quorum, first {recovery}");
        }
        format!(
            "If the cluster has lost its quorum, first start {}, unless its card is dead. If it still has none then, \
             {recovery}",
            silent.join(" and ")
        )
    }

    /// Returns the steps that keep the newest data, one sentence each. A board that is off may be newer than all others.
    pub fn rescue_steps(&self, survivor: &Surveyed, operator: Operator, data_dir: &Path) -> Vec<String> {
        let silent = self.names(MachineState::Silent);
        let recovery = format!("stop Bramble on {survivor}, {}.", operator.recover_elsewhere(data_dir));

        if silent.is_empty() {
            return vec![format!("To keep that data, {recovery}")];
        }
        vec![
            format!(
                "First start {}, unless its card is dead: it may have newer data still.",
                silent.join(" and ")
            ),
            format!("If the cluster still has no quorum then, {recovery}"),
        ]
    }
}

impl fmt::Display for Surveyed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&describe(&self.machine))
    }
}

impl fmt::Display for MachineState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MachineState::Serves => f.write_str("serves"),
            MachineState::HasData { revision: 0 } => f.write_str("has data, but no quorum"),
            MachineState::HasData { revision } => {
                write!(f, "has data up to at least revision {revision}, but no quorum")
            }
            MachineState::NewCard => f.write_str("is a new card"),
            MachineState::OtherStore => f.write_str("has another store"),
            MachineState::CannotBeAsked => f.write_str("runs, but cannot be asked"),
            MachineState::Silent => f.write_str("does not answer"),
        }
    }
}

/// Returns a machine's name and peer URLs.
pub fn describe(machine: &RosterMember) -> String {
    let urls = machine.peer_urls.join(",");
    if machine.name.is_empty() { urls } else { format!("{} ({urls})", machine.name) }
}

/// Returns whether no other machine can connect to any of these URLs.
pub fn are_local(urls: &[String]) -> bool {
    urls.iter().all(|url| MemberUrl::parse(url).is_some_and(MemberUrl::is_local))
}

#[cfg(test)]
mod tests {
    use super::MachineState::*;
    use super::*;
    use crate::startup::PeerPhase::{Running, Serving, Starting, Waiting};
    use crate::startup::{PeerDetails, StoreSummary};

    const ORIGIN: Incarnation = Incarnation { id: 1, replaces: 0 };
    const UNSTARTED: Incarnation = Incarnation { id: 0, replaces: !1 };
    const CONTINUATION: Incarnation = Incarnation { id: 2, replaces: !1 };
    const SECOND_CONTINUATION: Incarnation = Incarnation { id: 3, replaces: !2 };
    const JUST_RECOVERED: Incarnation = Incarnation { id: 0, replaces: 1 };
    const UNRELATED: Incarnation = Incarnation { id: 4, replaces: 0 };

    #[test]
    fn a_machine_has_data_only_if_its_store_continues_the_backup_and_has_not_yielded() {
        let member = vec!["https://hall:2380".to_owned()];
        let mut roster = Roster::default();
        roster.add([RosterMember::new("hall", &member, &[])]);

        let peer = |incarnation, phase| PeerAnswer { incarnation, phase, ..PeerAnswer::default() };
        let telling = |details, peer| PeerAnswer { details, ..peer };
        let summary = Some(StoreSummary { revision: 7, ..StoreSummary::default() });
        let at_revision = PeerDetails { summary, ..PeerDetails::default() };
        let has_yielded = PeerDetails { has_yielded: true, ..PeerDetails::default() };
        let has_members_address = PeerDetails { store_addresses: member, ..PeerDetails::default() };

        for (answer, expected) in [
            (peer(Incarnation::default(), Waiting), NewCard),
            (peer(UNSTARTED, Waiting), NewCard),
            (peer(UNSTARTED, Starting), NewCard),
            (peer(UNSTARTED, Running), HasData { revision: 0 }),
            (peer(ORIGIN, Waiting), HasData { revision: 0 }),
            (telling(at_revision, peer(ORIGIN, Running)), HasData { revision: 7 }),
            (peer(ORIGIN, Serving), Serves),
            (telling(has_yielded, peer(ORIGIN, Waiting)), OtherStore),
            (peer(JUST_RECOVERED, Waiting), HasData { revision: 0 }),
            (peer(CONTINUATION, Serving), Serves),
            (peer(SECOND_CONTINUATION, Serving), OtherStore),
            (telling(has_members_address.clone(), peer(SECOND_CONTINUATION, Serving)), Serves),
            (PeerAnswer { listing: Listed::WithOtherData, ..peer(SECOND_CONTINUATION, Serving) }, Serves),
            (peer(UNRELATED, Serving), OtherStore),
            (telling(has_members_address, peer(UNRELATED, Serving)), OtherStore),
        ] {
            assert_eq!(MachineState::of(&answer, ORIGIN, &roster), expected, "{answer:?}");
        }
    }
}
