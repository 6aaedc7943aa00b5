//! Checks scheduled backups.
use crate::facts::{BackupTarget, Facts, MemberFacts, MemberReport};
use crate::finding::{Finding, Severity};
use crate::text::{duration, list};

/// Warning and fault thresholds for the age of the newest backup, in schedule periods.
const AGE_PERIODS: [f64; 2] = [2.0, 4.0];

/// Reports which members create backups. A missing schedule is not a problem, because another program may save
/// snapshots.
pub(crate) fn of_cluster(facts: &Facts) -> Option<Finding> {
    let told = facts
        .members
        .iter()
        .filter_map(|member| Some((member, member.report.as_ref()?.resources.backups.as_ref()?)));
    let told: Vec<_> = told.collect();
    let makers = told.iter().filter(|(_, backups)| backups.folder.is_some() || backups.url.is_some());
    match list(makers.map(|(member, _)| &member.name)).as_str() {
        "" if told.is_empty() || told.len() < facts.members.len() => None,
        "" => Some(Finding::ok("backups", "none are scheduled; see --backup-schedule")),
        makers => Some(Finding::ok("backups", format!("scheduled on {makers}"))),
    }
}

pub(crate) fn check(member: &MemberFacts, report: &MemberReport) -> Vec<Finding> {
    let Some(backups) = &report.resources.backups else { return Vec::new() };
    let name = &member.name;
    let targets = [("backups", &backups.folder), ("backups elsewhere", &backups.url)];
    let targets =
        targets.into_iter().filter_map(|(check, target)| Some(of_target(name, check, target.as_ref()?)));
    let mut found: Vec<_> = targets.flatten().collect();

    if backups.is_beside_data && backups.url.is_none() {
        let text = format!(
            "The backups of {name} are on the same device as its data: a device failure would destroy both"
        );
        let advice = "Set --backup-dir to a directory on another device, or --backup-to to a URL.";
        found.push(Finding::new(Severity::Warning, "backup device", text, advice));
    }
    found
}

fn of_target(name: &str, check: &'static str, target: &BackupTarget) -> Vec<Finding> {
    let place = &target.place;
    let advice = "Check the backup destination and its device or server. The member retries automatically.";
    let newest = match (&target.error, target.age_s) {
        (Some(error), _) => {
            Finding::new(Severity::Fault, check, format!("The last backup of {name} failed: {error}"), advice)
        }
        (None, Some(age_s)) => Finding::graded(
            Severity::of(age_s as f64 / target.period_s.max(1) as f64, AGE_PERIODS),
            check,
            format!("the newest in {place} is {} old", duration(age_s)),
            format!("The backups of {name} are overdue"),
            "See the member's log for the cause.",
        ),
        (None, None) => Finding::ok(check, format!("none in {place} yet")),
    };

    let warnings = target.warnings.iter().map(|warning| {
        let advice = "See \"Off the board\" in the manual's page on backups.";
        Finding::new(Severity::Warning, check, format!("Backups of {name} in {place}: {warning}"), advice)
    });
    let checked = target.checked_s.map(|ago_s| match &target.check_error {
        Some(error) => {
            let text = format!("The newest backup of {name} failed verification: {error}");
            Finding::new(
                Severity::Fault,
                "backup check",
                text,
                "Fix the cause, then run `bramblectl backup check`.",
            )
            .since(Some(ago_s))
        }
        None => Finding::ok("backup check", format!("{place} passed {} ago", duration(ago_s))),
    });
    [newest].into_iter().chain(warnings).chain(checked).collect()
}
