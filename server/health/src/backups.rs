//! Checks scheduled backups.
use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::backup_errors::{self, QuotedErrors, ReportedError};
use crate::changes;
use crate::facts::{BackupTarget, MemberFacts, MemberReport};
use crate::finding::{Finding, Severity};
use crate::network::Network;
use crate::observations::{BackupDetails, Observations};
use crate::text::{duration, list, protection, size};

/// Warning and fault thresholds for the age of the newest backup, in schedule periods.
const AGE_PERIODS: [f64; 2] = [2.0, 4.0];

/// The text of the finding for a cluster without scheduled backups.
pub const NO_BACKUPS: &str = "none are scheduled";

/// How a member in the container image gets scheduled backups.
pub const SCHEDULE_IN_IMAGE: &str = "give the container the variables ETCD_BACKUP_TO and \
     BRAMBLE_BACKUP_PASSPHRASE, as \"Scheduled backups\" in the manual's page on containers describes";

/// What to do about a backup directory in RAM.
pub const BACKUPS_IN_MEMORY_ADVICE: &str = "Choose a directory on a disk, or a URL. raspi-config's overlay also covers the \
     disks in /etc/fstab: to exempt them, change overlayroot=tmpfs to overlayroot=tmpfs:recurse=0 in \
     /boot/firmware/cmdline.txt, and reboot.";

/// Returns whether a finding means that a restore may not bring back the current data.
pub fn is_backup_fault(finding: &Finding) -> bool {
    finding.severity >= Severity::Fault
        && (finding.check.starts_with("backup") || finding.check == "rollback")
}

/// The newest backup at a destination.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct BackupRow {
    /// The URL, or the directory and its member.
    pub place: String,
    /// `None` if no member knows of a backup.
    pub age_s: Option<u64>,
    /// Its size and protection, or else why none is known.
    pub contents: String,
    /// Seconds until the next scheduled backup; `None` while that is unknown.
    pub next_in_s: Option<u64>,
    /// The result of the last scheduled check.
    pub check: String,
    /// How much of what has changed since the backup is saved; `None` for a directory.
    pub changes: Option<String>,
}

/// What one member knows about one destination.
struct DestinationView<'a> {
    member: &'a String,
    target: &'a BackupTarget,
    details: Option<&'a BackupDetails>,
}

impl DestinationView<'_> {
    /// Returns the age of the newest backup that the member has seen there, or remembers.
    fn age_s(&self) -> Option<u64> {
        self.target.age_s.into_iter().chain(self.details.and_then(|details| details.known_age_s)).min()
    }
}

fn destinations<'a>(network: &Network<'a>) -> BTreeMap<String, Vec<DestinationView<'a>>> {
    let mut destinations: BTreeMap<String, Vec<DestinationView<'_>>> = BTreeMap::new();
    for member in &network.facts.members {
        let Some(backups) = member.report.as_ref().and_then(|report| report.resources.backups.as_ref())
        else {
            continue;
        };

        // All members share a URL, while each has its own folder.
        let folder =
            backups.folder.iter().map(|target| (format!("{} on {}", target.place, member.name), target));
        for (place, target) in folder.chain(backups.url.iter().map(|target| (target.place.clone(), target))) {
            let details =
                network.observations.get(&member.id).and_then(|seen| seen.backups.get(&target.place));
            destinations.entry(place).or_default().push(DestinationView {
                member: &member.name,
                target,
                details,
            });
        }
    }
    destinations
}

/// Reports the newest backup at each destination. A missing schedule is no fault, because another program may save
/// snapshots.
pub(crate) fn of_cluster(network: &Network<'_>) -> Vec<Finding> {
    if has_no_schedule(network) {
        let is_in_image = network.observations.values().any(|seen| seen.is_in_image);
        let advice = format!("Unless another program saves snapshots, {}.", how_to_schedule(is_in_image));
        return vec![Finding::unknown("backups", NO_BACKUPS, &advice)];
    }
    destinations(network)
        .iter()
        .map(|(place, views)| newest(row(place, views, network), views, network))
        .collect()
}

fn how_to_schedule(is_in_image: bool) -> &'static str {
    if is_in_image { SCHEDULE_IN_IMAGE } else { "run `sudo bramblectl backup setup URL`" }
}

/// Says that the backups are unknown if no member that answers has a schedule, because one that is down may have it.
pub(crate) fn of_silent_members(network: &Network<'_>) -> Option<String> {
    let silent = network.facts.members.iter().filter(|member| member.has_started && member.report.is_none());
    let names = list(silent.map(|member| &member.name));

    // etcd does not report whether it has backups.
    let mut reports = network.facts.members.iter().filter_map(|member| member.report.as_ref());
    let have_told = reports.all(|report| report.resources.backups.is_some());
    let is_unknown = have_told && destinations(network).is_empty() && !names.is_empty();
    is_unknown.then(|| format!("no member that answers makes backups, and {names} cannot be asked"))
}

/// Any member may make the newest backup at a URL, so one passphrase or key must open those of all.
pub(crate) fn different_keys(network: &Network<'_>) -> Vec<Finding> {
    let mut found = Vec::new();
    for (place, views) in destinations(network) {
        let mut groups: BTreeMap<&BTreeSet<u16>, Vec<&String>> = BTreeMap::new();
        for view in &views {
            if let Some(tags) = view.details.and_then(|details| details.key_tags.as_ref()) {
                groups.entry(tags).or_default().push(view.member);
            }
        }

        let opens_all = |tag: &u16| groups.keys().all(|tags| tags.contains(tag));
        if groups.len() < 2 || groups.keys().copied().flatten().any(opens_all) {
            continue;
        }

        let mut names: Vec<_> = groups.into_values().map(list).collect();
        names.sort();
        let text = format!(
            "The members do not encrypt their backups in {place} with the same passphrase or key ({}), so the one that you \
             have kept may not open the newest backup",
            names.join(" versus ")
        );
        let advice = if network.observations.values().any(|seen| seen.is_in_image) {
            "Give all containers the same ETCD_BACKUP_ENCRYPT_TO and BRAMBLE_BACKUP_PASSPHRASE."
        } else {
            "Run `sudo bramblectl backup setup` on a board that uses the passphrase or key that you have kept. If this \
             finding remains, run it on the other boards too, and enter the same passphrase or key."
        };
        found.push(Finding::new(Severity::Fault, "backup keys", text, advice));
    }
    found
}

fn has_no_schedule(network: &Network<'_>) -> bool {
    let members = &network.facts.members;
    let has_reported = |member: &MemberFacts| {
        member.report.as_ref().is_some_and(|report| report.resources.backups.is_some())
    };
    destinations(network).is_empty() && !members.is_empty() && members.iter().all(has_reported)
}

/// Reports a cluster without a schedule whose owner expects one, because it has had backups or was restored from one.
pub(crate) fn ended(network: &Network<'_>) -> Vec<Finding> {
    if !has_no_schedule(network) {
        return Vec::new();
    }

    let mut settings = network.observations.values().filter_map(|seen| seen.settings.as_ref());
    if settings.any(|settings| settings.expects_backups) {
        let is_in_image = network.observations.values().any(|seen| seen.is_in_image);
        let advice = format!(
            "To continue them, {}. If you want none, run `{}bramblectl backup off`.",
            how_to_schedule(is_in_image),
            if is_in_image { "" } else { "sudo " }
        );
        let text = "This cluster had scheduled backups, but no member makes any now".to_owned();
        return vec![Finding::new(Severity::Fault, "backups ended", text, advice)];
    }

    let needs_backups =
        |member: &&MemberFacts| network.observations.get(&member.id).is_some_and(|it| it.needs_backups);
    let finding = |member: &MemberFacts| {
        Finding::new(
            Severity::Warning,
            "backups ended",
            format!("{} was restored without backup settings, and no member makes backups", member.name),
            "Run `sudo bramblectl backup setup URL`. If another program saves snapshots, or you want \
             none, run `sudo bramblectl backup decline` on that board.",
        )
        .in_section_of(member.id)
    };
    network.facts.members.iter().filter(needs_backups).map(finding).collect()
}

pub(crate) fn rows(network: &Network<'_>) -> Vec<BackupRow> {
    destinations(network).iter().map(|(place, views)| row(place, views, network)).collect()
}

fn row(place: &str, views: &[DestinationView<'_>], network: &Network<'_>) -> BackupRow {
    let known = views.iter().filter(|view| view.age_s().is_some()).min_by_key(|view| view.age_s());
    let contents = match known.map(|view| view.details) {
        Some(Some(it)) => format!("{}, {}", size(it.bytes), protection(it.is_encrypted, it.has_authorities)),
        Some(None) => String::new(),
        None if network.leader.is_none() => "not looked up without a quorum".to_owned(),
        None => "none is known".to_owned(),
    };

    let checks = views.iter().filter_map(|view| Some((view.target.checked_s?, view)));
    let check = match checks.min_by_key(|(ago_s, _)| *ago_s) {
        Some((ago_s, view)) if view.target.check_error.is_some() => {
            format!("a check failed {} ago", duration(ago_s))
        }
        Some((ago_s, view)) if view.details.is_some_and(|it| it.is_check_partial) => partial_check(ago_s),
        Some((ago_s, _)) => format!("checked {} ago", duration(ago_s)),
        None => "no scheduled check so far".to_owned(),
    };
    let url = views.iter().find_map(|view| view.details?.url.as_deref());
    let shippers: Vec<_> = views.iter().filter_map(|view| view.details?.changes.as_ref()).collect();
    BackupRow {
        place: url.unwrap_or(place).to_owned(),
        age_s: known.and_then(DestinationView::age_s),
        contents,
        next_in_s: views.iter().filter_map(|view| view.target.next_in_s).min(),
        check,
        changes: url.map(|_| changes::summary(&shippers, network.leader.is_some())),
    }
}

fn partial_check(ago_s: u64) -> String {
    format!("checksums matched {} ago, but the member has no key to test a restore", duration(ago_s))
}

fn newest(row: BackupRow, views: &[DestinationView<'_>], network: &Network<'_>) -> Finding {
    let BackupRow { place, age_s, contents, check, changes, .. } = row;
    let (waited_s, value) = match age_s {
        Some(age_s) => {
            let details = if contents.is_empty() { check } else { format!("{contents}; {check}") };
            let changes = changes.map(|changes| format!("; {changes}")).unwrap_or_default();
            (age_s, format!("the newest in {place} is {} old: {details}{changes}", duration(age_s)))
        }
        None if network.leader.is_none() => {
            let why = format!("those in {place} are {contents}");
            return Finding::unknown(
                "backups",
                why,
                "`bramblectl snapshot list` lists the backups at the destination.",
            );
        }
        None => {
            let scheduled_for_s = views.iter().filter_map(|view| Some(view.details?.scheduled_for_s)).max();
            (scheduled_for_s.unwrap_or(0), format!("{contents} in {place}"))
        }
    };

    // Only the member that uploads knows the age, and earlier versions do not report it.
    let period_s = views.iter().map(|view| view.details?.period_s).min().flatten();
    let severity = period_s
        .map_or(Severity::Ok, |period_s| Severity::of(waited_s as f64 / period_s.max(1) as f64, AGE_PERIODS));
    if age_s.is_none() && severity == Severity::Ok {
        return Finding::unknown(
            "backups",
            value,
            "`bramblectl backup check` finds and tests the newest backup at the destination.",
        );
    }
    Finding::graded(
        severity,
        "backups",
        value,
        "The backups are overdue".to_owned(),
        "A restore may lack the changes since then. For backups at a URL, the leader's log has the cause. For a \
         directory, read the log of its member.",
    )
}

pub(crate) fn check(
    member: &MemberFacts,
    report: &MemberReport,
    seen: &Observations,
    quoted: &mut QuotedErrors,
) -> Vec<Finding> {
    let Some(backups) = &report.resources.backups else { return Vec::new() };
    let name = &member.name;
    let targets = [("backups", &backups.folder), ("backups elsewhere", &backups.url)];
    let targets = targets
        .into_iter()
        .filter_map(|(check, target)| Some(of_target(name, check, target.as_ref()?, seen, quoted)));
    let mut found: Vec<_> = targets.flatten().collect();

    for changes in seen.backups.values().filter_map(|details| details.changes.as_ref()) {
        found.extend(changes::check(name, changes, seen, quoted));
    }
    found.extend(seen.rollback.iter().map(|rollback| {
        Finding::new(
            Severity::Fault,
            "rollback",
            format!("The store of {name} {rollback}"),
            rollback.advice(),
        )
    }));

    found.extend(seen.ping_error.iter().map(|error| {
        Finding::new(
            Severity::Warning,
            "backup ping",
            format!("{name} cannot ping the monitor of its backups: {error}"),
            "The backups are not affected, but the monitor may report them as missing. Check the monitor, and the URL \
             in BRAMBLE_BACKUP_PING. The member retries automatically.",
        )
    }));

    if backups.is_beside_data && backups.url.is_none() {
        let text = format!(
            "The backups of {name} are on the same device as its data: a device failure would destroy both"
        );
        let advice = format!(
            "Set --backup-dir to a directory on another device, or {}.",
            how_to_schedule(seen.is_in_image)
        );
        found.push(Finding::new(Severity::Warning, "backup device", text, advice));
    }
    found
}

fn of_target(
    name: &str,
    check: &'static str,
    target: &BackupTarget,
    seen: &Observations,
    quoted: &mut QuotedErrors,
) -> Vec<Finding> {
    let place = &target.place;
    let newest = match (&target.error, target.age_s) {
        (Some(text), _) => {
            let is_refused_login = seen.backups.get(place).is_some_and(|details| details.is_login_refused);
            let error = ReportedError { text, is_refused_login };
            let ending = quoted.ending(format!("the last backup of {name}"), error);
            Finding::new(
                Severity::Fault,
                check,
                format!("The last backup of {name} failed{ending}"),
                backup_errors::advice(is_refused_login, seen),
            )
        }
        (None, _) if seen.backups.get(place).is_some_and(|it| it.is_in_memory) => Finding::new(
            Severity::Fault,
            check,
            format!("A reboot loses the backups of {name}, because {place} is in RAM"),
            BACKUPS_IN_MEMORY_ADVICE,
        ),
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
            "Another member may have. The cluster's check `backups` shows the newest backup of all members.",
        ),
    };

    let warnings = target.warnings.iter().map(|warning| {
        let advice = "See \"With flags\" in the manual's page on backups.";
        Finding::new(Severity::Warning, check, format!("Backups of {name} in {place}: {warning}"), advice)
    });
    let checked = target.checked_s.map(|ago_s| match &target.check_error {
        Some(text) => {
            let error = ReportedError { text, is_refused_login: false };
            let ending = quoted.ending(format!("the last check of {name}"), error);
            let text = format!("The newest backup of {name} failed verification{ending}");
            Finding::new(
                Severity::Fault,
                "backup check",
                text,
                format!(
                    "Fix the cause, then run `{}bramblectl backup check` on {name}.",
                    if seen.is_in_image { "" } else { "sudo " }
                ),
            )
            .since(Some(ago_s))
        }
        None if seen.backups.get(place).is_some_and(|it| it.is_check_partial) => Finding::unknown(
            "backup check",
            format!("{place}: {}", partial_check(ago_s)),
            "`bramblectl backup check --identity KEY_FILE` tests a restore with your private key.",
        ),
        None => Finding::ok("backup check", format!("{place} passed {} ago", duration(ago_s))),
    });
    [newest].into_iter().chain(warnings).chain(checked).collect()
}
