use super::*;

const URL: &str = "s3://bucket/pi";
const DENIED: &str =
    "access is denied (403 Forbidden: InvalidAccessKeyId); check AWS_ACCESS_KEY_ID, or ~/.aws/credentials";

/// Returns a cluster in which the backups, the changes and the checks of each member fail, each at another file.
fn failing(causes: [&str; 2], is_login_refused: bool) -> Facts {
    let mut facts = healthy(2);
    for (id, cause) in (1..).zip(causes) {
        let at = |file: &str| Some(format!("{URL}/{file}-of-{id}: {cause}"));
        let target = BackupTarget {
            place: URL.into(),
            error: at("manifest"),
            checked_s: Some(5),
            check_error: at("piece"),
            ..BackupTarget::default()
        };
        report(&mut facts, id).resources.backups.as_mut().expect("it tells").url = Some(target);

        let changes = ChangeFacts {
            unsaved_s: Some(9),
            error: at("changes"),
            is_login_refused,
            ..ChangeFacts::default()
        };
        let details = BackupDetails {
            url: Some(URL.into()),
            changes: Some(changes),
            is_login_refused,
            ..BackupDetails::default()
        };
        facts.observations.entry(id).or_default().backups.insert(URL.into(), details);
    }
    facts
}

/// Returns the findings, their advice, and the table of backups.
fn shown(facts: &Facts) -> String {
    let assessment = facts.assess();
    let mut lines = vec![format!("{:?}", facts.backup_rows())];
    for cause in HealthSummary::of(facts, &assessment).causes {
        lines.extend(cause.problems.iter().map(|problem| problem.text.clone()));
        lines.push(cause.advice.to_owned());
    }
    lines.join("\n")
}

#[test]
fn each_error_is_quoted_once_and_none_is_left_out() {
    let same = shown(&failing(["connection refused"; 2], false));
    assert_eq!(same.matches("connection refused").count(), 1, "{same}");
    assert!(
        same.contains("The last backup of n2 failed, with the same error as the last backup of n1"),
        "{same}"
    );

    let different = shown(&failing(["connection refused", "no route to host"], false));
    for error in ["connection refused", "no route to host", "Check the backup destination"] {
        assert_eq!(different.matches(error).count(), 1, "{different}");
    }
}

#[test]
fn a_refused_login_is_shown_without_its_file_and_with_the_command_that_replaces_it() {
    let mut facts = failing([DENIED; 2], true);
    let text = shown(&facts);
    assert!(text.contains("n1 failed: access is denied (403 Forbidden: InvalidAccessKeyId)\n"), "{text}");
    assert_eq!(text.matches("`sudo bramblectl backup setup`").count(), 1, "{text}");
    assert!(!text.contains(".aws") && !text.contains("manifest"), "{text}");

    facts.observations.values_mut().for_each(|seen| seen.is_in_image = true);
    assert!(shown(&facts).contains("the containers' variables"));
}
