//! Checks scheduled backups.
use std::collections::BTreeMap;

use crate::facts::{BackupTarget, Facts, MemberFacts, MemberReport};
use crate::finding::{Finding, Severity};
use crate::text::{duration, protection, size};
use crate::{BackupDetails, Observations};

/// Warning and fault thresholds for the age of the newest backup, in schedule periods.
const AGE_PERIODS: [f64; 2] = [2.0, 4.0];

/// What one member knows about one destination.
struct DestinationView<'a> {
    target: &'a BackupTarget,
    details: Option<&'a BackupDetails>,
}

/// Reports the newest backup at each destination. A missing schedule is no fault, because another program may save
/// snapshots.
pub(crate) fn of_cluster(facts: &Facts, observations: &BTreeMap<u64, Observations>) -> Vec<Finding> {
    let mut destinations: BTreeMap<String, Vec<DestinationView<'_>>> = BTreeMap::new();
    let mut reported = 0;

    for member in &facts.members {
        let Some(backups) = member.report.as_ref().and_then(|report| report.resources.backups.as_ref())
        else {
            continue;
        };
        reported += 1;

        // All members share a URL, while each has its own folder.
        let folder =
            backups.folder.iter().map(|target| (format!("{} on {}", target.place, member.name), target));
        for (place, target) in folder.chain(backups.url.iter().map(|target| (target.place.clone(), target))) {
            let details = observations.get(&member.id).and_then(|seen| seen.backups.get(&target.place));
            destinations.entry(place).or_default().push(DestinationView { target, details });
        }
    }

    if destinations.is_empty() && reported > 0 && reported == facts.members.len() {
        return vec![Finding::unknown(
            "backups",
            "none are scheduled",
            "Unless another program saves snapshots, set --backup-schedule.",
        )];
    }
    destinations.iter().map(|(place, views)| newest(place, views)).collect()
}

fn newest(place: &str, views: &[DestinationView<'_>]) -> Finding {
    let details = || views.iter().filter_map(|view| view.details);
    let known =
        views.iter().filter_map(|view| Some((view.target.age_s?, view))).min_by_key(|(age_s, _)| *age_s);
    let (waited_s, value) = match known {
        Some((age_s, view)) => {
            (age_s, format!("the newest in {place} is {} old: {}", duration(age_s), describe(view, views)))
        }
        None => {
            (details().map(|it| it.scheduled_for_s).max().unwrap_or(0), format!("none is known in {place}"))
        }
    };

    // Only the member that uploads knows the age, and earlier versions do not report it.
    let period_s = views.iter().map(|view| view.details?.period_s).min().flatten();
    let severity = period_s
        .map_or(Severity::Ok, |period_s| Severity::of(waited_s as f64 / period_s.max(1) as f64, AGE_PERIODS));
    if known.is_none() && severity == Severity::Ok {
        return Finding::unknown("backups", value, "`bramblectl backup check` looks there.");
    }
    Finding::graded(
        severity,
        "backups",
        value,
        "The backups are overdue".to_owned(),
        "See the log for the cause: for a URL, that of the leader.",
    )
}

fn describe(newest: &DestinationView<'_>, views: &[DestinationView<'_>]) -> String {
    let checks =
        views.iter().filter_map(|view| Some((view.target.checked_s?, view.target.check_error.is_some())));
    let check = match checks.min() {
        Some((ago_s, true)) => format!("a check failed {} ago", duration(ago_s)),
        Some((ago_s, false)) => format!("checked {} ago", duration(ago_s)),
        None => "no scheduled check so far".to_owned(),
    };

    match newest.details {
        Some(it) => {
            format!("{}, {}; {check}", size(it.bytes), protection(it.is_encrypted, it.has_authorities))
        }
        None => check,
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
        (None, None) => Finding::unknown(
            check,
            format!("{name} has not saved to {place} since its start"),
            "The cluster's line `backups` has the newest.",
        ),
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
