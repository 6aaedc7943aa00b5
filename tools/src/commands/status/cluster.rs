//! Presents the results of the health checks: what clients get, any problems, and a table of the members.
use bramble_health::text::{duration, size, tolerance};
use bramble_health::{
    Assessment, Facts, Finding, HealthSummary, MemberFacts, MemberRole, MemberState, Severity,
};
use serde_json::{Value, json};

use crate::commands::local_kubernetes::reports_unused_data;

const HEAD: [&str; 7] = ["NAME", "ID", "ROLE", "STATE", "PEER URL", "DATA", "LAG"];

/// Returns the member table and the overall health assessment.
pub fn cluster_text(facts: &Facts) -> String {
    text(facts, &[], None, None)
}

/// `local` is a problem of this machine, and `timer` the state of its backup timer. No member can report either.
pub(super) fn text(
    facts: &Facts,
    foreign: &[(String, u64)],
    local: Option<&Finding>,
    timer: Option<&Finding>,
) -> String {
    let assessment = assess(facts, local, timer);
    let paragraphs =
        [verdict(facts, &assessment, foreign), table(facts, &assessment), backups(facts, &assessment, timer)];
    let paragraphs = paragraphs.iter().filter(|lines| !lines.is_empty());
    paragraphs.map(|lines| lines.join("\n")).collect::<Vec<_>>().join("\n\n")
}

fn assess(facts: &Facts, local: Option<&Finding>, timer: Option<&Finding>) -> Assessment {
    let mut assessment = facts.assess();
    if local.is_some_and(|found| reports_unused_data(found.check)) {
        assessment.findings.retain(|found| !reports_unused_data(found.check));
    }
    assessment.findings.extend(local.into_iter().chain(timer).cloned());
    assessment
}

fn verdict(facts: &Facts, assessment: &Assessment, foreign: &[(String, u64)]) -> Vec<String> {
    let summary = HealthSummary::of(facts, assessment);

    let mut headline = summary.consequence;
    let mut problems = summary.causes.iter().flat_map(|cause| &cause.problems);
    if !foreign.is_empty() {
        headline = "Clients of these endpoints see different data.".to_owned();
    } else if problems.all(|problem| problem.severity == Severity::Warning)
        && let Some(failures) = assessment.tolerated_failures
    {
        let verdict = if summary.causes.is_empty() { " No problem found." } else { "" };
        headline += &format!("{verdict} The cluster {}.", tolerance(failures));
    }

    let mut lines = vec![headline];
    for (endpoint, _) in foreign {
        lines.push(format!("{endpoint} belongs to another cluster, and has other data. Check --endpoints."));
    }
    for cause in summary.causes {
        lines.extend(cause.problems.into_iter().map(problem_line));
        lines.push(format!("  → {}", cause.advice));
    }
    lines
}

fn problem_line(problem: &Finding) -> String {
    let since =
        problem.since_s.filter(|s| *s > 0).map(|s| format!(" (for {})", duration(s))).unwrap_or_default();
    format!("{}: {}{since}", problem.severity.name(), problem.text)
}

/// If the timer makes the backups, this omits that no member makes any. A timer that fails is listed among the problems
/// instead.
fn newest_backups(facts: &Facts, timer: Option<&Finding>) -> Vec<String> {
    let mut all =
        if timer.is_some() && facts.backup_rows().is_empty() { Vec::new() } else { facts.newest_backups() };
    all.extend(timer.filter(|found| found.severity == Severity::Ok).map(|found| found.text.clone()));
    all
}

fn backups(facts: &Facts, assessment: &Assessment, timer: Option<&Finding>) -> Vec<String> {
    let mut lines: Vec<_> =
        newest_backups(facts, timer).iter().map(|newest| format!("Backups: {newest}.")).collect();
    if timer.is_none() && facts.backup_rows().is_empty() {
        let unscheduled = assessment.findings.iter().filter(|found| found.check == "backups");
        lines.extend(unscheduled.map(|found| format!("  → {}", found.advice)));
    }
    lines
}

fn table(facts: &Facts, assessment: &Assessment) -> Vec<String> {
    let rows = facts.members.iter().map(|member| row(member, assessment));
    let rows: Vec<_> = [HEAD.map(str::to_owned)].into_iter().chain(rows).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);

    let mut lines = Vec::new();
    for row in &rows {
        let cells = row.iter().enumerate().map(|(column, cell)| format!("{cell:<0$}", width(column)));
        lines.push(cells.collect::<Vec<_>>().join("  ").trim_end().to_owned());
    }
    lines
}

fn row(member: &MemberFacts, assessment: &Assessment) -> [String; HEAD.len()] {
    let status = &assessment.members[&member.id];
    let role = match (status.role, status.state) {
        (MemberRole::Leader, _) => "Leader",
        (MemberRole::Follower, MemberState::Healthy | MemberState::Warning) => "Follower",
        (MemberRole::Follower, _) => "Voter",
        (MemberRole::Joining, _) => "Joining",
        (MemberRole::Learner, _) => "Learner",
    };

    let known = |cell: Option<String>| cell.filter(|cell| !cell.is_empty()).unwrap_or_else(|| "-".to_owned());
    [
        member.name.clone(),
        format!("{:x}", member.id),
        role.to_owned(),
        status.state.name().replace('_', " "),
        known(Some(member.peer_urls.join(","))),
        known(member.report.as_ref().map(|report| size(report.resources.data.used))),
        known(status.lag.map(|lag| lag.to_string())),
    ]
}

/// Returns the members and the overall health assessment as JSON.
pub(super) fn json(facts: &Facts, local: Option<&Finding>, timer: Option<&Finding>) -> Value {
    let assessment = assess(facts, local, timer);

    let member = |member: &MemberFacts| {
        let status = &assessment.members[&member.id];
        json!({
            "id": format!("{:x}", member.id),
            "name": member.name,
            "role": status.role.name(),
            "state": status.state.name(),
            "peer_urls": member.peer_urls,
            "client_urls": member.client_urls,
        })
    };

    let problem = |problem: &Finding| {
        json!({
            "check": problem.check,
            "severity": problem.severity.name(),
            "text": problem.text,
            "advice": problem.advice,
            "since_seconds": problem.since_s,
        })
    };

    json!({
        "members": facts.members.iter().map(member).collect::<Vec<_>>(),
        "newest_backups": newest_backups(facts, timer),
        "tolerated_failures": assessment.tolerated_failures,
        "problems": assessment.problems().into_iter().map(problem).collect::<Vec<_>>(),
    })
}
