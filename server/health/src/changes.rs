//! Checks the changes that the leader ships between backups.
use crate::backup_errors::{self, QuotedErrors, ReportedError};
use crate::finding::{Finding, Severity};
use crate::observations::{ChangeFacts, Observations};
use crate::text::duration;

/// How long changes may stay unsaved without a finding, unless there is an error. An upload, an election or a backup can
/// delay them this much.
const DELAY_ALLOWED_S: u64 = 120;
/// Warning and fault thresholds for the age of unsaved changes, in multiples of what is allowed.
const LATENESS: [f64; 2] = [1.0, 5.0];

/// Says up to when the changes are saved. `members` are those that have `--backup-changes-every`.
pub(crate) fn summary(members: &[&ChangeFacts], has_leader: bool) -> String {
    if members.is_empty() {
        return "no member that answers saves the changes between backups (--backup-changes-every)"
            .to_owned();
    }

    let leader = members.iter().find_map(|facts| Some((facts.unsaved_s?, facts.is_starting)));
    let mut state = match leader {
        // A leader that has just lost its quorum still reports its changes for a moment.
        _ if !has_leader => "no changes are saved until there is a leader again".to_owned(),
        None => "no member is saving changes right now".to_owned(),
        Some((_, true)) => "changes are saved again after the next backup".to_owned(),
        Some((0, false)) => "changes are saved up to now".to_owned(),
        Some((unsaved_s, false)) => format!("changes are saved up to {} ago", duration(unsaved_s)),
    };
    // The finding has the error itself.
    if members.iter().any(|facts| obstacle(facts).is_some()) {
        state += ", and the upload of later ones does not succeed";
    }

    let gaps = members.iter().filter_map(|facts| facts.gap.as_ref());
    gaps.fold(state, |text, gap| format!("{text} ({gap})"))
}

/// Returns the error that keeps a leader's changes from being saved. An error may outlast the changes that it concerned.
fn obstacle(facts: &ChangeFacts) -> Option<ReportedError<'_>> {
    if facts.unsaved_s? == 0 {
        return None;
    }
    Some(ReportedError { text: facts.error.as_deref()?, is_refused_login: facts.is_login_refused })
}

/// Reports a leader whose changes are overdue, or cannot be uploaded.
pub(crate) fn check(
    name: &str,
    facts: &ChangeFacts,
    seen: &Observations,
    quoted: &mut QuotedErrors,
) -> Option<Finding> {
    let unsaved_s = facts.unsaved_s?;
    let mut severity =
        Severity::of(unsaved_s as f64 / (2 * facts.every_s + DELAY_ALLOWED_S) as f64, LATENESS);
    let mut text = format!("{name} has not saved the changes of the last {}", duration(unsaved_s));
    let error = obstacle(facts);
    if let Some(error) = error {
        severity = severity.max(Severity::Warning);
        text += &quoted.ending(format!("the changes of {name}"), error);
    }
    if severity == Severity::Ok {
        return None;
    }

    let advice = backup_errors::advice(error.is_some_and(|error| error.is_refused_login), seen);
    Some(Finding::new(severity, "backup changes", text, advice))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn finding(facts: &ChangeFacts) -> Option<Finding> {
        check("pi1", facts, &Observations::default(), &mut QuotedErrors::default())
    }

    #[test]
    fn changes_are_reported_once_they_are_overdue() {
        for (unsaved_s, severity) in [
            (None, None),
            (Some(200), None),
            (Some(300), Some(Severity::Warning)),
            (Some(1300), Some(Severity::Fault)),
        ] {
            let facts = ChangeFacts { every_s: 60, unsaved_s, ..ChangeFacts::default() };
            assert_eq!(finding(&facts).map(|found| found.severity), severity, "{unsaved_s:?}");
        }
    }

    #[test]
    fn an_error_is_reported_while_changes_wait() {
        for (unsaved_s, severity) in [
            (None, None),
            (Some(0), None),
            (Some(5), Some(Severity::Warning)),
            (Some(1300), Some(Severity::Fault)),
        ] {
            let error = Some("access is denied".to_owned());
            let facts = ChangeFacts { every_s: 60, unsaved_s, error, ..ChangeFacts::default() };
            assert_eq!(finding(&facts).map(|found| found.severity), severity, "{unsaved_s:?}");
            assert_eq!(
                summary(&[&facts], true).ends_with("does not succeed"),
                severity.is_some(),
                "{unsaved_s:?}"
            );
        }
    }
}
