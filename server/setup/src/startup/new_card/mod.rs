//! A store that was restored onto a new card has no writes of its own. So it joins a cluster that serves, whereas any other
//! store would yield to that cluster, and wait for the operator.
//!
//! [`choice::propose`] decides the restore, and `decide` the start. The exhaustive search drives both.
//!
//! The restore leaves the backup's roster in `FORMER`, and its [plan](CardPlan). If it has found a reason not to serve the
//! backup, the store has yielded already. The member repeats the [survey](Survey), and may only find further reasons.
pub mod card_plan;
pub mod choice;
pub mod survey;

use bramble_core::data_dir::peers::{FORMER, PeerNote};
use bramble_core::data_dir::{DataDirError, DirectoryState};
use bramble_core::disk::Disk;
use bramble_core::members::{RosterMember, absent};

use super::advice;
use super::evidence::start_facts::{PeerAccess, StartSettings, without_usable_answer};
use super::facts::{PeerAnswer, Situation};
use super::records::YieldRecord;
use super::shares_url;
use super::verdict::{Decision, RecordChange, StartVerdict};
use card_plan::{CardPlan, Course};
use survey::{Survey, SurveyFinding, are_local};

/// Returns `None` if only the rules for all stores apply.
pub(super) fn decide(situation: &Situation) -> Option<Decision> {
    if !situation.is_new_card() {
        return None;
    }
    if !situation.can_be_member() {
        return situation
            .yielded
            .is_some()
            .then(|| StartVerdict::Wait(advice::no_peer_url(situation)).into());
    }

    let answer_of =
        |machine: &RosterMember| situation.peers.iter().position(|it| it.is_at(&machine.peer_urls));
    let survey = situation.survey();
    match survey.finding() {
        SurveyFinding::Serves(serving) => {
            let index = answer_of(&serving.machine)?;
            (!situation.is_late_founder(&situation.peers[index])).then(|| StartVerdict::Join(index).into())
        }
        SurveyFinding::Survivor(_) | SurveyFinding::Uncertain
            if situation.yielded.is_none() && !situation.overrules() =>
        {
            // To recover a surviving member, the operator first stops it. This store must keep waiting meanwhile, so it
            // records that it has yielded.
            let record = match survey.newest_survivor() {
                Some(survivor) => {
                    // The old store on a cofounder yields to this one instead.
                    let peer = Some(&situation.peers[answer_of(&survivor.machine)?])
                        .filter(|peer| !peer.is_cofounder)?;
                    YieldRecord::new(peer.incarnation, vec![peer.peer_urls.clone()])
                }
                // A card without the CAs cannot ask a surviving member, so an open port is its only sign of one.
                None if situation.lacks_authorities => {
                    YieldRecord::new(situation.former.incarnation, situation.unasked.clone())
                }
                None => return None,
            };
            let verdict = StartVerdict::Wait(advice::new_card(&record, situation));
            Some(Decision { verdict, record: Some(RecordChange::Write(record)) })
        }
        _ => None,
    }
}

/// Returns whether a card that could serve otherwise must wait for a machine that cannot be asked, which may be serving.
pub(super) fn is_uncertain(situation: &Situation) -> bool {
    situation.is_new_card()
        && !situation.overrules()
        && matches!(situation.survey().finding(), SurveyFinding::Uncertain)
}

impl Situation {
    /// Returns whether the store was restored onto a new card to take a member's place, and has never been opened. A
    /// store at a member's address always does.
    pub fn is_new_card(&self) -> bool {
        let is_planned =
            self.course().is_some_and(|course| !matches!(course, Course::Copy { .. } | Course::Separate));
        let is_listed = self.former.roster.member_at(&self.own_urls).is_some();
        self.state == DirectoryState::Restored && (is_planned || is_listed)
    }

    pub(super) fn course(&self) -> Option<&Course> {
        self.plan.as_ref().map(|plan| &plan.course)
    }

    /// Returns whether this card's cofounders serve its backup already. Their cluster counts on its vote, which a member
    /// that sets its data aside does not have.
    fn is_late_founder(&self, peer: &PeerAnswer) -> bool {
        self.yielded.is_none() && self.is_own(peer) && peer.backup.is_some() && peer.backup == self.backup
    }

    /// Returns the peer URLs of the machines that a start asks, as far as the directory names them.
    pub fn known_machines(&self) -> Vec<Vec<String>> {
        let settings = StartSettings { own_urls: self.own_urls.clone(), ..StartSettings::default() };
        let mut known = settings.machines_to_ask(self);

        if self.is_new_card() {
            let others = self.former.roster.members.iter().filter(|member| self.is_other_machine(member));
            known.add_machines(others.map(|member| member.peer_urls.clone()));
        }
        known.others
    }

    /// Returns whether the store was restored without its cluster's CAs, so that it joins only by invitation.
    pub fn lacks_authorities(&self) -> bool {
        self.lacks_authorities
    }

    /// Lists the other machines.
    fn survey(&self) -> Survey {
        self.survey_with(&self.unasked)
    }

    /// For the operator, a machine whose answer cannot be verified is one that cannot be asked.
    pub fn survey_for_advice(&self) -> Survey {
        self.survey_with(&without_usable_answer(self))
    }

    fn survey_with(&self, unasked: &[Vec<String>]) -> Survey {
        let mut survey = Survey::of(&self.former.roster, self.former.incarnation, &self.peers, unasked);
        survey.0.retain(|line| self.is_other_machine(&line.machine));
        survey
    }

    /// The entry that the restore has found for this machine is its own, even if it now advertises other URLs.
    fn is_other_machine(&self, machine: &RosterMember) -> bool {
        let urls = &machine.peer_urls;
        let is_planned =
            self.plan.iter().flat_map(|plan| &plan.own).any(|own| shares_url(&own.peer_urls, urls));
        let is_reachable = !are_local(urls) || are_local(&self.own_urls);
        is_reachable && !is_planned && !shares_url(urls, &self.own_urls)
    }

    /// Returns whether the machines of the roster can reach this member.
    fn can_be_member(&self) -> bool {
        let is_on_one_machine = self.former.roster.members.iter().all(|member| are_local(&member.peer_urls));
        let is_reachable = matches!(self.transport, PeerAccess::Listens | PeerAccess::Custom);
        is_reachable && (is_on_one_machine || !are_local(&self.own_urls))
    }

    /// Returns whether a rival that serves has taken the addresses of the backup's cluster.
    pub(super) fn rejoins(&self, rival: &PeerAnswer) -> bool {
        self.is_new_card() && self.is_claimed_by(rival)
    }

    /// Makes the other machines of a new card's roster its former peers, on disk and in the situation. Acts once.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn take_place_in_roster(&mut self, disk: &dyn Disk) -> Result<(), DataDirError> {
        if !self.is_new_card() || !self.can_be_member() || shares_url(&self.former.own_urls, &self.own_urls) {
            return Ok(());
        }

        if self.copy_of().is_some() {
            self.plan = Some(self.change_course(disk, Course::Founds)?);
        }

        let mut members = self.former.roster.members.clone();
        if self.former.was_serving {
            // A restore by version 0.1.3 has left this record to the member.
            let voters = members.iter().filter(|member| !member.is_absent).map(|it| it.peer_urls.clone());
            let record = YieldRecord::new(self.former.incarnation, voters.collect());
            record.write(disk, &self.dir, self.incarnation)?;
            self.yielded = Some(record);
        }

        members.retain(|member| self.is_other_machine(member));
        self.former.own_urls = self.own_urls.clone();
        self.former.others.clear();
        self.former.add_machines(members.into_iter().map(|member| member.peer_urls));
        self.former.write(disk, &self.dir, FORMER)
    }

    pub(super) fn change_course(&self, disk: &dyn Disk, course: Course) -> Result<CardPlan, DataDirError> {
        let (own, example) = self.plan.clone().map(|plan| (plan.own, plan.example)).unwrap_or_default();
        let plan = CardPlan { course, own, example };
        plan.write(disk, &self.dir).map(|()| plan)
    }

    /// Returns the machines that a store which was restored or recovered at this address has inherited. Its backups
    /// list them, so that their new cards find it.
    pub fn inherited_machines(&self) -> Vec<RosterMember> {
        let PeerNote { own_urls, others, roster, .. } = &self.former;
        if !shares_url(own_urls, &self.own_urls) && !self.is_successor() {
            return Vec::new();
        }

        let inherited = |urls: &Vec<String>| {
            roster.member_at(urls).map_or_else(|| absent(&RosterMember::new("", urls, &[])), absent)
        };
        others.iter().map(inherited).collect()
    }

    /// Returns whether the operator has chosen the backup over members that have data, or cannot be asked.
    pub fn overrules(&self) -> bool {
        self.course() == Some(&Course::Overrules)
    }

    /// Returns what the store is a copy of, if its restore has made one.
    pub fn copy_of(&self) -> Option<&str> {
        self.plan.as_ref()?.copy_of()
    }

    /// Returns whether the store continues a backup that new cards have restored.
    pub fn is_successor(&self) -> bool {
        let has_taken_place = !self.former.roster.is_empty() && !self.former.own_urls.is_empty();
        has_taken_place && self.candidate().was_restored_from(self.former.incarnation)
    }

    /// Records the operator's `keep`: a new card serves the backup unless its cluster serves, and a copy is a store in
    /// its own right.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn keep_restored_store(&self, disk: &dyn Disk) -> Result<(), DataDirError> {
        if self.copy_of().is_some() {
            self.change_course(disk, Course::Separate)?;
        } else if self.awaits_first_start() {
            self.change_course(disk, Course::Overrules)?;
        }
        Ok(())
    }

    /// Like [`Situation::is_new_card`], for a command that does not know the member's peer URLs.
    pub fn awaits_first_start(&self) -> bool {
        self.is_new_card() || self.state == DirectoryState::Restored && self.is_successor()
    }
}
