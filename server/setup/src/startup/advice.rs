//! Why a member does not serve, and the ways out. Its peers show these texts too.
//!
//! The first sentence of a text stays the same while the member waits; figures come later.
use std::path::Path;

use super::facts::{ClientWrites, PeerAnswer, Situation, TokenState};
use super::new_card::card_plan::Course;
use super::new_card::survey::{MachineState, SurveyFinding};
use super::records::{YieldCause, YieldRecord};
use super::summary::StoreSummary;
use crate::operator::{Operator, StoreChoice};
use crate::printed::sudo;

const CONTINUATION: &str = "a cluster that was restored or recovered without this member";

impl Situation {
    /// Says how the operator makes a choice. The text continues a sentence.
    pub(super) fn how_to(&self, choice: StoreChoice) -> String {
        self.operator.choose(choice, &self.dir)
    }
}

pub(super) fn yielded(record: &YieldRecord, situation: &Situation) -> String {
    if record.is_of_join() {
        return stray(record, situation);
    }

    let urls = voter_urls(record);
    let keep = situation.how_to(StoreChoice::Keep);
    if situation.incarnation.agreed() == Some(record.rival.id) {
        return format!(
            "--force-new-cluster is set, but this member's cluster was found serving at {urls}. To stay in that \
             cluster, restart this member without the flag. To leave it, stop its other members and {keep}"
        );
    }

    if situation.is_new_card() && situation.serving_rival().is_none() {
        return new_card(record, situation);
    }

    let which = if situation.incarnation.descends_from(record.rival) {
        "the cluster from before the restore or recovery"
    } else if record.rival.descends_from(situation.incarnation) {
        CONTINUATION
    } else {
        "another cluster"
    };
    let has_served = record.rival.agreed().is_some() || record.cause == YieldCause::UnnamedRival;
    let state = if has_served { "serving" } else { "starting" };
    let holders = situation.peers.iter().filter(|peer| peer.incarnation == record.rival);
    let theirs = holders.filter_map(summary_of).max_by_key(|summary| summary.revision);

    format!(
        "{which} was found {state} at {urls}, and only one of the two stores may serve. {} To use this machine's \
         store, stop Bramble on those machines, and {keep}",
        comparison(situation, theirs)
    )
}

/// Explains why a new card has yielded although no cluster serves.
pub(super) fn new_card(record: &YieldRecord, situation: &Situation) -> String {
    let urls = voter_urls(record);
    let keep = situation.how_to(StoreChoice::Keep);
    let survey = situation.survey_for_advice();

    match (survey.finding(), situation.course()) {
        (SurveyFinding::Uncertain, _) => format!(
            "this board's former peers run at {}, but it cannot ask them whether they have newer data: its backup \
             does not have their CAs, or no peer certificate is set here. To join a cluster from `bramble init`, {} \
             {} If those peers were restored too, and wait like this one, {keep} on one board only. That \
             board then serves the backup",
            survey.names(MachineState::CannotBeAsked).join(", "),
            invitation(situation),
            survey.steps_without_quorum(situation.operator, &situation.dir)
        ),
        (SurveyFinding::Survivor(survivor), _) => format!(
            "{survivor} has newer data than the backup, but no quorum. {} This board then joins it. To serve the backup \
             instead, and lose that data, {keep}",
            survey.rescue_steps(survivor, situation.operator, &situation.dir).join(" ")
        ),
        (_, Some(Course::FollowsReservation)) if situation.lacks_authorities => format!(
            "the new card at {urls} was restored first, so that board serves the backup, with new CAs. Stop this \
             member, and start that board. Then {} If that board is gone for good, {keep} on one of the \
             other boards",
            invitation(situation)
        ),
        _ if situation.lacks_authorities => format!(
            "this board has found its cluster at {urls}, but that no longer answers. The backup does not have the \
             cluster's CAs, so this board can join only by invitation. Start those machines. Then {} If all their \
             data is lost, {keep} to serve the backup",
            invitation(situation)
        ),
        (_, Some(Course::FollowsReservation)) => format!(
            "the new card at {urls} was restored first, so that board serves the backup, and this one joins it. \
             Start that board. If it is gone for good, {keep} on one of the other boards"
        ),
        (_, course) => {
            let has_served = course == Some(&Course::Joins) || situation.former.was_serving;
            let found =
                if has_served { "was restored while its cluster served" } else { "has found its cluster" };
            format!(
                "this board {found} at {urls}, and rejoins as soon as that cluster serves again. Start those machines. If \
                 all their data is lost, {keep} to serve the backup"
            )
        }
    }
}

/// Says how to join by invitation. `join` stops a waiting service by itself, but not a member that was started by hand.
fn invitation(situation: &Situation) -> String {
    let steps = situation.operator.join_by_invitation(&situation.dir);
    if situation.token == TokenState::Spent {
        format!(
            "{steps} The token that this member was started with was used or has expired, or the member that \
            issued it does not answer."
        )
    } else if situation.operator == Operator::Program {
        steps
    } else {
        format!("{steps} Stop this member before the join, unless it runs as the service.")
    }
}

pub(super) fn no_peer_url(situation: &Situation) -> String {
    let planned = situation.plan.as_ref().and_then(|plan| plan.own.as_ref());
    let urls = planned.map_or("URL".to_owned(), |own| own.peer_urls.join(","));
    format!(
        "this board was restored to join its cluster, but has no peer URL that the other members can reach. Start it with \
         a member's settings, including --listen-peer-urls and --initial-advertise-peer-urls={urls}. For a drill, restore \
         again with --new-ca"
    )
}

pub(super) fn replaced(rival: &PeerAnswer, situation: &Situation) -> String {
    format!(
        "{} has {CONTINUATION}, and only one of the two stores may serve. {} To use this machine's store, stop Bramble \
         on that machine",
        rival.urls(),
        comparison(situation, summary_of(rival))
    )
}

fn summary_of(peer: &PeerAnswer) -> Option<StoreSummary> {
    peer.details.summary
}

/// Describes both stores, and how to choose the other one.
fn comparison(situation: &Situation, theirs: Option<StoreSummary>) -> String {
    let theirs = match theirs {
        Some(summary) => format!("has {summary}"),
        None => "does not report its size now".to_owned(),
    };
    format!(
        "{} The other store {theirs}. To use the other store, {}; this machine then keeps its own in a \
         subdirectory, and joins.",
        own_store(situation),
        situation.how_to(StoreChoice::SetAsideIfSuperseded)
    )
}

fn own_store(situation: &Situation) -> String {
    let dir = situation.dir.display();
    match situation.summary {
        Some(summary) => format!("This machine's store, in {dir}, has {summary}."),
        None => format!("This machine's store is in {dir}."),
    }
}

pub(super) fn outranks(rival: &PeerAnswer, situation: &Situation) -> String {
    format!(
        "an empty cluster was created at {} while this member was away. No client has written to it, so its members \
         stop as soon as they reach this one, which then starts. If they cannot reach this member, stop them. To \
         use the empty store instead, {}",
        rival.urls(),
        situation.how_to(StoreChoice::SetAside)
    )
}

pub(super) fn outranked(record: &YieldRecord, situation: &Situation) -> String {
    let then = if situation.writes == ClientWrites::Absent {
        "This member joins that member's cluster as soon as it serves.".to_owned()
    } else {
        format!(
            "To join that member's cluster as soon as it serves, {}.",
            situation.how_to(StoreChoice::SetAsideIfSuperseded)
        )
    };
    format!(
        "this member's store was created empty, but the member at {} has data that clients wrote. {then} If that \
         member has no quorum, stop it, {}. To use the empty store instead, {}, and {} here",
        voter_urls(record),
        situation.operator.recover_elsewhere(Path::new("DIR")),
        situation.operator.set_aside_elsewhere(&situation.dir),
        situation.how_to(StoreChoice::Keep)
    )
}

pub(super) fn sought(situation: &Situation) -> String {
    format!(
        "members of a cluster with other CAs have kept calling this machine, whose store was created empty less than \
         a day ago. This machine was probably their member, and has lost its data directory, and only one of the \
         two stores may serve. {} To rejoin that cluster, and keep this store in a subdirectory, {} To serve this \
         store instead, {}",
        own_store(situation),
        invitation(situation),
        situation.how_to(StoreChoice::Keep)
    )
}

pub(super) fn stray(record: &YieldRecord, situation: &Situation) -> String {
    let then = if situation.joins.is_empty() { "the join" } else { "this command" };
    format!(
        "this machine was told to join the cluster at {}, but it has the data of another cluster. {} To join, \
         {}, which keeps that store in a subdirectory, and then repeat {then}. To serve that store instead, {}, \
         and start without `join` and --initial-cluster-state",
        voter_urls(record),
        own_store(situation),
        situation.how_to(StoreChoice::SetAside),
        situation.how_to(StoreChoice::Keep)
    )
}

pub(super) fn unfinished_join(situation: &Situation) -> String {
    let sudo = sudo(&situation.dir);
    let (invite, create) = match situation.operator {
        Operator::CommandLine => (
            format!("`{sudo}bramblectl member invite` on a member prints a new command"),
            format!("--force-new-cluster: `{sudo}bramble init --force-new-cluster`"),
        ),
        Operator::Program => (
            "`Handle::invite` on a member returns a new invitation".to_owned(),
            r#"`.flag("force-new-cluster", true)`"#.to_owned(),
        ),
    };
    format!(
        "this machine was told to join a cluster, but the join has not finished, and {} has no data. To finish it, \
         repeat the join; {invite}. To create a cluster here instead, start once with {create}",
        situation.dir.display()
    )
}

pub(super) fn clone_at_same_address(situation: &Situation) -> String {
    format!(
        "cannot join: {} is a copy of the inviting member's directory, and this machine advertises that member's peer \
         URL, {}. Add --initial-advertise-peer-urls with this machine's own address",
        situation.dir.display(),
        situation.own_urls.join(",")
    )
}

pub(super) fn excluded(record: &YieldRecord, situation: &Situation) -> String {
    format!(
        "the cluster was recovered or restored without this member, according to {}. Its data remains in {}. To add \
         it again, {} and start it",
        voter_urls(record),
        situation.dir.display(),
        situation.how_to(StoreChoice::SetAsideIfSuperseded)
    )
}

pub(super) fn rival_starts(rival: &PeerAnswer) -> String {
    format!(
        "the cluster of {} is starting on other data. Only one of the two stores may serve, so this member waits \
         until that cluster has a leader. If it elects none, stop its members, and this member serves its own data",
        rival.urls()
    )
}

pub(super) fn cofounder_runs(rival: &PeerAnswer) -> String {
    format!(
        "{urls} should found the restored cluster with this member, but still runs on other data. The restored data \
         is unchanged. Restart the member at {urls}, and run the command that it prints",
        urls = rival.urls()
    )
}

pub(super) fn unverified(situation: &Situation) -> String {
    if situation.is_new_card() {
        return new_card(&YieldRecord::default(), situation);
    }

    let urls: Vec<_> = situation.unverified.iter().map(|peer| peer.urls()).collect();
    format!(
        "another cluster answers at {}, without TLS, so this member cannot verify it. To serve the data in {}, stop \
         that cluster's members. To join it instead, {}, and start this member with that cluster's settings",
        urls.join(", "),
        situation.dir.display(),
        situation.how_to(StoreChoice::SetAside)
    )
}

pub(super) fn stalled(urls: &[String]) -> String {
    format!(
        "this store replaces the cluster of {}, which accepts connections, but does not answer. That cluster may still serve, \
         so this member waits. It continues by itself once that machine answers. If the machine hangs, switch it off",
        urls.join(",")
    )
}

fn voter_urls(record: &YieldRecord) -> String {
    if record.voters.is_empty() { "a peer".to_owned() } else { record.voters.concat().join(", ") }
}
