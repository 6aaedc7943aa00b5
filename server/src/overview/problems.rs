//! Decides what is wrong, and says it in sentences with what to do. The limits are those of the alert rules in
//! `observability`.
use std::time::Duration;

use bramble_store::types::AlarmKind;

use super::facts::{Facts, MemberFacts, MemberRole, RaisedAlarm};
use crate::limits::DISK_RESERVE_BYTES;
use crate::peer::condition::{device, is_slow};
use crate::peer::words as pb;

/// A member lags if it has to apply more entries.
const LAG_MAX: u64 = 5000;
/// The quota is nearly used from this percentage on.
const QUOTA_PERCENT_MAX: u64 = 95;
/// The disk is nearly full with less free space.
const FREE_BYTES_MIN: u64 = 4 * DISK_RESERVE_BYTES;
/// A member that has run out of space accepts writes again only with more free space than this.
const FREE_BYTES_AGAIN: u64 = DISK_RESERVE_BYTES + (16 << 20);
/// A device is nearly worn out if it lasts for fewer days.
const LIFE_DAYS_MIN: u64 = 180;

/// How bad a problem is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Severity {
    /// Clients notice it: writes wait or are refused.
    Bad,
    /// Clients do not notice it yet.
    Look,
}

impl Severity {
    /// Returns the name in JSON.
    pub(super) fn word(self) -> &'static str {
        match self {
            Severity::Bad => "bad",
            Severity::Look => "look",
        }
    }
}

/// Something that is wrong.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Problem {
    pub(super) level: Severity,
    /// A sentence without its end: if it is known how long the problem lasts, "since" and a time follow.
    pub(super) text: String,
    /// What it means, and what to do.
    pub(super) advice: String,
    /// How long it has lasted, if that is known.
    pub(super) lasts: Option<Duration>,
}

impl Problem {
    fn new(level: Severity, text: String, advice: impl Into<String>) -> Problem {
        Problem { level, text, advice: advice.into(), lasts: None }
    }

    fn lasting(self, lasts: Option<Duration>) -> Problem {
        Problem { lasts, ..self }
    }
}

/// Returns what is wrong, the worst first.
pub(super) fn find(facts: &Facts) -> Vec<Problem> {
    let mut problems: Vec<Problem> = no_leader(facts).into_iter().collect();
    problems.extend(facts.alarms.iter().map(|alarm| of_alarm(facts, alarm)));
    // The sentence about the leader names the missing voters already. A leader that is heard from is only busy.
    let is_told = |member: &MemberFacts| match member.role {
        MemberRole::Leader => facts.is_there(member),
        role => facts.leaderless.is_some() && role.has_vote(),
    };
    let missing = facts.members.iter().filter(|member| member.condition.is_none() && !is_told(member));
    problems.extend(missing.map(|member| of_silence(facts, member)));
    for member in &facts.members {
        let Some(condition) = &member.condition else { continue };
        problems.extend(of_speed(facts, member, condition));
        problems.extend(of_space(facts, member, condition));
        problems.extend(of_life(member, condition));
    }
    problems.extend(of_backups(facts));
    problems.sort_by_key(|problem| problem.level);
    problems
}

fn no_leader(facts: &Facts) -> Option<Problem> {
    let lasts = facts.leaderless?;
    let voters: Vec<&MemberFacts> = facts.members.iter().filter(|member| member.role.has_vote()).collect();
    if voters.is_empty() {
        // A member that has joined knows nobody before a leader sends it the data.
        let text = "No leader has contacted this member".to_owned();
        let advice =
            "It gets all data from one. Look whether the other members run, and at the network to them.";
        return Some(Problem::new(Severity::Bad, text, advice).lasting(Some(lasts)));
    }
    let missing: Vec<String> =
        voters.iter().filter(|member| !facts.is_there(member)).map(|member| member.name.clone()).collect();
    let majority = voters.len() / 2 + 1;
    let problem = match voters.len() - missing.len() < majority {
        true => {
            let do_not = if missing.len() == 1 { "does not" } else { "do not" };
            let text = format!("{} {do_not} answer, and writes have waited", list(&missing));
            let advice = format!(
                "{majority} of {} voters are needed. Bring back those that are missing.",
                voters.len()
            );
            Problem::new(Severity::Bad, text, advice)
        }
        false => {
            let text = "No member leads, and writes have waited".to_owned();
            Problem::new(
                Severity::Bad,
                text,
                "The members answer and should elect one soon. If not, their logs say why.",
            )
        }
    };
    Some(problem.lasting(Some(lasts)))
}

fn of_alarm(facts: &Facts, alarm: &RaisedAlarm) -> Problem {
    let name = facts.name(alarm.member);
    if alarm.kind == AlarmKind::Corrupt {
        let text = format!(
            "The alarm CORRUPT is raised for {name}: the members' data differ, and writes are refused"
        );
        return Problem::new(
            Severity::Bad,
            text,
            "Keep all data directories. The leader's log names the members.",
        );
    }
    let found = facts.members.iter().find(|member| member.id == alarm.member);
    let condition = found.and_then(|member| member.condition.as_ref());
    let (text, advice) = match condition {
        _ if !alarm.by_quota => (
            format!("The alarm NOSPACE is raised for {name}, so puts are refused"),
            "It was raised by hand, and ends with `bramblectl alarm disarm`.".to_owned(),
        ),
        Some(condition) if condition.free_bytes < FREE_BYTES_AGAIN => (
            format!("The disk of {name} is full, so puts are refused"),
            format!(
                "Free space on it. Puts are accepted again by themselves once {} are free.",
                size(FREE_BYTES_AGAIN)
            ),
        ),
        Some(condition) if condition.quota_bytes > 0 => (
            format!("The data of {name} has reached its quota of {}, so puts are refused", size(condition.quota_bytes)),
            "Delete keys and compact, or raise --quota-backend-bytes. Puts are accepted again by themselves once 5 % are free."
                .to_owned(),
        ),
        _ => (
            format!("{name} has no space left, so puts are refused"),
            "Free space there. If it stays away, the others go on without it.".to_owned(),
        ),
    };
    Problem::new(Severity::Bad, text, advice)
}

/// Describes a member that does not answer this one.
fn of_silence(facts: &Facts, member: &MemberFacts) -> Problem {
    let name = &member.name;
    if !member.has_started {
        let text = format!("{name} was added to the cluster and has not started yet");
        return Problem::new(Severity::Look, text, "Start it, or remove it with `bramblectl member remove`.");
    }
    // The leader hears from its followers several times in this span. Right after a failure it is not over yet.
    let leader_hears = member.heard.is_some_and(|ago| ago < facts.patience / 4);
    let others = [member.id, facts.own];
    if let Some(leader) = facts.leader().filter(|leader| leader_hears && !others.contains(&leader.id)) {
        let text = format!("{} cannot reach {name}, though {} can", facts.name(facts.own), leader.name);
        return Problem::new(Severity::Look, text, "Look at the network between the two.");
    }
    let advice = match member.role.has_vote() {
        false => "It has no vote, so the others do not need it.".to_owned(),
        true => {
            let voters = facts.members.iter().filter(|member| member.role.has_vote());
            let (all, there) = voters.fold((0, 0), |(all, there), voter| {
                (all + 1, there + usize::from(voter.id != member.id && facts.is_there(voter)))
            });
            match there.saturating_sub(all / 2 + 1) {
                0 => "The others go on without it. If one more is lost, writes stop.".to_owned(),
                1 => "The others go on without it, and can lose one more.".to_owned(),
                more => format!("The others go on without it, and can lose {more} more."),
            }
        }
    };
    let text = match member.heard {
        Some(_) => format!("{name} has not answered"),
        None => format!("{name} does not answer"),
    };
    Problem::new(Severity::Look, text, advice).lasting(member.heard)
}

/// Describes a slow device, and a member that lags behind.
fn of_speed(facts: &Facts, member: &MemberFacts, condition: &pb::Condition) -> Vec<Problem> {
    let (name, flush) = (&member.name, Duration::from_micros(condition.flush_p99_us));
    let is_slow = is_slow(condition);
    let device = device(&condition.media);
    let mut problems = Vec::new();
    if is_slow {
        let text = format!(
            "The {device} of {name} is slow: one flush in a hundred took {} or longer in the last ten minutes",
            time(flush)
        );
        let advice = match member.role {
            MemberRole::Leader if facts.members.len() > 1 => {
                "Every write waits for it, because this member leads. `bramblectl move-leader` lets another one lead."
            }
            _ => "Look for other programs that write to it, or replace it.",
        };
        problems.push(Problem::new(Severity::Look, text, advice));
    }
    if let Some(lag) = member.lag.filter(|lag| *lag > LAG_MAX && member.role != MemberRole::Joining) {
        let advice = match is_slow {
            true => format!("Its {device} is slow."),
            false => {
                "It catches up by itself. If it does not, look at its network and its processor.".to_owned()
            }
        };
        problems.push(Problem::new(Severity::Look, format!("{name} is {lag} entries behind"), advice));
    }
    problems
}

/// Describes a member that will soon run out of space.
fn of_space(facts: &Facts, member: &MemberFacts, condition: &pb::Condition) -> Option<Problem> {
    if facts.alarms.iter().any(|alarm| alarm.member == member.id && alarm.kind == AlarmKind::NoSpace) {
        return None;
    }
    let name = &member.name;
    let percent = (condition.data_bytes * 100).checked_div(condition.quota_bytes).unwrap_or(0);
    if percent >= QUOTA_PERCENT_MAX {
        let text = format!("The data of {name} takes {percent} % of its quota");
        let advice = "Delete keys and compact, or raise --quota-backend-bytes, before puts are refused.";
        return Some(Problem::new(Severity::Look, text, advice));
    }
    let tells = !condition.version.is_empty();
    (tells && condition.free_bytes < FREE_BYTES_MIN).then(|| {
        let text = format!("The disk of {name} has only {} left", size(condition.free_bytes));
        let advice = format!("Free space on it. Below {}, puts are refused.", size(DISK_RESERVE_BYTES));
        Problem::new(Severity::Look, text, advice)
    })
}

/// Describes a device that will soon be worn out.
fn of_life(member: &MemberFacts, condition: &pb::Condition) -> Option<Problem> {
    let days = condition.life_left_days.filter(|days| *days < LIFE_DAYS_MIN)?;
    let (device, name) = (device(&condition.media), &member.name);
    let text = match days {
        0 => format!("The {device} of {name} has had all the writes of its life"),
        _ => format!("The {device} of {name} lasts about {days} more days at the rate of the last 30"),
    };
    Some(Problem::new(Severity::Look, text, "Have another one ready, and backups elsewhere."))
}

fn of_backups(facts: &Facts) -> Option<Problem> {
    let name = facts.name(facts.own);
    if let Some(error) = &facts.backups.error {
        let text = format!("The last backup of {name} failed");
        return Some(Problem::new(Severity::Look, text, error.clone()));
    }
    if let Some(error) = &facts.backups.check_error {
        return Some(Problem::new(
            Severity::Look,
            format!("The newest backup of {name} failed its check"),
            error.clone(),
        ));
    }
    let age = facts.backups.too_old?;
    let text = format!("The newest backup of {name} is {} old", time(age));
    Some(Problem::new(Severity::Look, text, "That is more than two periods of --backup-schedule."))
}

fn list(names: &[String]) -> String {
    match names {
        [] => String::new(),
        [one] => one.clone(),
        [most @ .., last] => format!("{} and {last}", most.join(", ")),
    }
}

/// Formats bytes in decimal units, as `bramblectl` does.
pub(super) fn size(bytes: u64) -> String {
    match bytes {
        1_000_000_000.. => format!("{:.1} GB", bytes as f64 / 1e9),
        _ => format!("{} MB", bytes / 1_000_000),
    }
}

/// Formats a time with one unit.
pub(super) fn time(span: Duration) -> String {
    let (ms, s) = (span.as_millis(), span.as_secs());
    match s {
        0 => format!("{ms} ms"),
        1..60 => format!("{:.1} s", span.as_secs_f64()),
        60..7200 => format!("{} min", s / 60),
        7200..172_800 => format!("{} hours", s / 3600),
        _ => format!("{} days", s / 86_400),
    }
}

#[cfg(test)]
mod tests;
