//! Orders an assessment for a reader: first what clients get, then the causes, each with its advice once.
use crate::assessment::{Assessment, MemberRole, MemberState, MemberStatus};
use crate::facts::Facts;
use crate::finding::{Finding, Severity};
use crate::text::list;

/// What the status page, `bramblectl status` and the doctor begin with.
#[derive(Debug)]
pub struct HealthSummary<'a> {
    /// What clients get, as a sentence.
    pub consequence: String,
    /// The most severe comes first.
    pub causes: Vec<SharedAdvice<'a>>,
}

/// Problems that have the same remedy.
#[derive(Debug)]
pub struct SharedAdvice<'a> {
    /// At least one.
    pub problems: Vec<&'a Finding>,
    /// What to do about each.
    pub advice: &'a str,
}

impl<'a> HealthSummary<'a> {
    /// Summarizes the assessment of these facts.
    pub fn of(facts: &Facts, assessment: &'a Assessment) -> HealthSummary<'a> {
        let mut problems = assessment.problems();
        if lacks_quorum(assessment) {
            // The missing leader is only a consequence of the missing quorum.
            problems.retain(|problem| problem.check != "leader");
            problems.sort_by_key(|problem| problem.check != "quorum");
        }

        let mut summary = HealthSummary { consequence: consequence(facts, assessment), causes: Vec::new() };
        problems.into_iter().for_each(|problem| summary.add(problem));
        summary
    }

    /// Adds a problem to those with the same advice, or else at the end.
    pub fn add(&mut self, problem: &'a Finding) {
        match self.causes.iter_mut().find(|cause| cause.advice == problem.advice) {
            Some(cause) => cause.problems.push(problem),
            None => self.causes.push(SharedAdvice { problems: vec![problem], advice: &problem.advice }),
        }
    }
}

/// Returns whether the members that were asked cannot elect a leader.
pub fn lacks_quorum(assessment: &Assessment) -> bool {
    has_outage(assessment, "quorum")
}

fn has_outage(assessment: &Assessment, check: &str) -> bool {
    assessment.findings.iter().any(|found| found.check == check && found.severity == Severity::Outage)
}

fn consequence(facts: &Facts, assessment: &Assessment) -> String {
    let names = |is_meant: fn(&MemberStatus) -> bool| {
        let meant = facts.members.iter().filter(|member| is_meant(&assessment.members[&member.id]));
        list(meant.map(|member| &member.name))
    };

    if has_outage(assessment, "second cluster") {
        return "Clients may see different data, because a second cluster serves.".to_owned();
    }
    if assessment.leader.is_none() {
        // The members that cannot be reached may be serving on the other side of a partition.
        let running = names(|status| !is_down(status));
        let missing = if lacks_quorum(assessment) { "quorum" } else { "leader" };
        return format!("No {missing}: writes and linearizable reads fail on {running}.");
    }

    let serving = names(serves);
    let failing = names(|status| status.state == MemberState::NotServing);
    if serving.is_empty() {
        "No member serves clients.".to_owned()
    } else if facts.alarms.iter().any(|alarm| alarm.is_corrupt) {
        "All members refuse writes.".to_owned()
    } else if !facts.alarms.is_empty() {
        "All members refuse puts.".to_owned()
    } else if !failing.is_empty() {
        format!("Clients are served by {serving}, but not by {failing}.")
    } else if assessment.members.values().any(is_down) {
        "Clients are still served.".to_owned()
    } else {
        "Clients are served.".to_owned()
    }
}

fn is_down(status: &MemberStatus) -> bool {
    matches!(status.state, MemberState::Unreachable | MemberState::NotStarted)
}

fn serves(status: &MemberStatus) -> bool {
    matches!(status.role, MemberRole::Leader | MemberRole::Follower)
        && matches!(status.state, MemberState::Healthy | MemberState::Warning)
}
