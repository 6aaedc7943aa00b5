//! Builds the JSON content of the status page. Times are relative (seconds ago), because the wall clock of a small
//! machine may be wrong.
use std::cell::Cell;
use std::time::Duration;

use bramble_core::types::{Detail, KeyRange, RangeRequest};
use bramble_health::text::{escape_controls, tolerance};
use bramble_health::{Assessment, Facts, Finding, HealthSummary, MemberFacts, Severity, SharedAdvice};
use serde_json::{Value, json};

use super::Overview;
use crate::client::Services;
use crate::error::NotNow;
use crate::metrics::{RateSample, SAMPLE_EVERY};
use crate::replica::View;
use crate::version;

/// Leases are counted up to this number.
const LEASES_MAX: usize = 10_000;
/// Maximum number of key prefixes in the report.
const PREFIXES_MAX: usize = 10;

/// Makes the report.
///
/// # Errors
/// The member stops.
pub(super) fn make(overview: &Overview, facts: &Facts) -> Result<Value, NotNow> {
    let Services { replica, watches, wear, .. } = &*overview.services;
    let view = replica.view()?;
    let assessment = facts.assess();
    let summary = HealthSummary::of(facts, &assessment);
    let names = overview.services.key_names();
    let (prefixes_since, top) = match overview.prefixes.lock().front() {
        Some((at, before)) => {
            (Some(at.elapsed().as_secs()), wear.prefixes().top_since(before, PREFIXES_MAX, names))
        }
        None => (None, Vec::new()),
    };

    let (leases, more_leases) = leases(&view);
    let mut all = RangeRequest::new(KeyRange::all());
    all.detail = Detail::CountOnly;
    let events = replica.metrics.recent.newest_first();
    let prefix =
        |(prefix, bytes): &(String, u64)| json!({ "prefix": escape_controls(prefix), "bytes": bytes });
    let event = |(ago, text): &(Duration, String)| json!({ "seconds_ago": ago.as_secs(), "text": escape_controls(text) });

    Ok(json!({
        "version": version::BRAMBLE,
        "member": facts.name(replica.ids.member),
        "verdict": verdict(facts, &assessment, &summary),
        "causes": summary.causes.iter().map(cause).collect::<Vec<_>>(),
        "voters": facts.voters().count(),
        "has_witness": assessment.has_witness,
        "tolerated_failures": assessment.tolerated_failures,
        "problems": assessment.problems().into_iter().map(problem).collect::<Vec<_>>(),
        "members": facts.members.iter().map(|found| member(facts, &assessment, found)).collect::<Vec<_>>(),
        "history": history(&replica.metrics.history.samples()),
        "space": space(&overview.services),
        "revision": view.revision(),
        "keys": view.range(&all).ok().map(|keys| keys.count),
        "leases": leases,
        "more_leases": more_leases,
        "watchers": watches.watchers(),
        "wear": overview.services.wear().summary(),
        "uptime_seconds": overview.begun.elapsed().as_secs(),
        "prefixes_seconds": prefixes_since,
        "prefixes": top.iter().map(prefix).collect::<Vec<_>>(),
        "backups": overview.services.backups_json(),
        "newest_backups": facts.newest_backups(),
        "backup_rows": facts.backup_rows(),
        "events": events.iter().map(event).collect::<Vec<_>>(),
    }))
}

/// Returns the first problem with what clients get, or a statement that the cluster is healthy.
fn verdict(facts: &Facts, assessment: &Assessment, summary: &HealthSummary<'_>) -> Value {
    if let Some(first) = summary.causes.first() {
        let mut verdict = problem(first.problems[0]);
        verdict["lead"] = json!(summary.consequence);
        return verdict;
    }

    let leader = assessment.leader.map(|id| facts.name(id)).unwrap_or_default();
    let advice = match facts.members.len() {
        0 | 1 => "This cluster has one member.".to_owned(),
        all => format!(
            "All {all} members are healthy, and {leader} is the leader. The cluster {}.",
            tolerance(assessment.tolerated_failures.unwrap_or(0))
        ),
    };
    json!({ "level": "ok", "check": null, "text": "All is well", "advice": advice, "since_seconds": null })
}

fn cause(cause: &SharedAdvice<'_>) -> Value {
    json!({ "problems": cause.problems.iter().copied().map(problem).collect::<Vec<_>>(), "advice": cause.advice })
}

fn problem(problem: &Finding) -> Value {
    json!({
        "level": if problem.severity == Severity::Outage { "bad" } else { "look" },
        "severity": problem.severity.name(),
        "check": problem.check,
        "text": problem.text,
        "advice": problem.advice,
        "since_seconds": problem.since_s,
    })
}

fn member(facts: &Facts, assessment: &Assessment, member: &MemberFacts) -> Value {
    let status = &assessment.members[&member.id];
    let report = member.report.as_ref().filter(|report| !report.version.is_empty());
    let device = report.map(|report| &report.resources.device);
    let certificates = report.iter().flat_map(|report| {
        report.resources.certificates.iter().filter_map(|valid| {
            Some(json!({ "file": valid.file, "expires_in_seconds": valid.not_after_s as i64 - report.clock_s? as i64 }))
        })
    });

    let blocked = |(id, reason): &(u64, String)| json!({ "id": format!("{id:x}"), "name": facts.name(*id), "reason": reason });
    let alarms = facts.alarms.iter().filter(|alarm| alarm.member == member.id);
    json!({
        "id": format!("{:x}", member.id),
        "name": member.name,
        "role": status.role.name(),
        "state": status.state.name(),
        "alarms": alarms.map(|alarm| if alarm.is_corrupt { "CORRUPT" } else { "NOSPACE" }).collect::<Vec<_>>(),
        "is_this": Some(member.id) == facts.observer,
        "answers": member.report.is_some(),
        "seen_seconds": status.seen_s,
        "lag": status.lag,
        "peer_urls": member.peer_urls,
        "client_urls": member.client_urls,
        "cannot_reach": status.cannot_reach.iter().map(blocked).collect::<Vec<_>>(),
        "certificates": certificates.collect::<Vec<_>>(),
        "data_bytes": report.map(|report| report.resources.data.used),
        "media": device.map(|device| &device.media),
        "flush_p99_seconds": device.map(|device| device.flush_p99_s).filter(|p99_s| *p99_s > 0.0),
        "life_left_days": device.and_then(|device| device.life_left_days),
        "version": report.map(|report| &report.version),
    })
}

fn history(samples: &[RateSample]) -> Value {
    let rounded = |value: f32, digits: i32| {
        let scale = 10_f64.powi(digits);
        (f64::from(value) * scale).round() / scale
    };
    json!({
        "step_seconds": SAMPLE_EVERY.as_secs(),
        "writes_per_second": samples.iter().map(|sample| rounded(sample.writes_per_s, 1)).collect::<Vec<_>>(),
        "reads_per_second": samples.iter().map(|sample| rounded(sample.reads_per_s, 1)).collect::<Vec<_>>(),
        "write_p99_seconds":
            samples.iter().map(|sample| Some(rounded(sample.write_p99_s?, 5))).collect::<Vec<_>>(),
    })
}

/// Returns this member's data size, quota and free disk space.
fn space(Services { replica, cluster, config, environment, .. }: &Services) -> Value {
    json!({
    "data_bytes": replica.db_bytes(),
        "quota_bytes": Some(cluster.settings.applied().live.quota_bytes).filter(|quota| *quota > 0),
        "free_bytes": environment.disk.free_bytes(&config.data_dir).ok(),
    })
}

/// Counts the leases up to a limit, and also returns whether the limit was exceeded.
fn leases(view: &View) -> (Option<usize>, bool) {
    let seen = Cell::new(0);
    let budget = |_: usize| {
        seen.set(seen.get() + 1);
        seen.get() <= LEASES_MAX
    };
    match view.leases_within(&budget) {
        Ok(Some(leases)) => (Some(leases.len()), false),
        Ok(None) => (Some(LEASES_MAX), true),
        Err(_) => (None, false),
    }
}
