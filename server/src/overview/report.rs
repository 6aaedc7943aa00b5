//! Puts together what the status page shows, as JSON. Times are in seconds before now, because the clock of a small
//! machine may be wrong.
use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use bramble_store::types::{Detail, KeyRange, RangeRequest};
use serde_json::{Value, json};

use super::facts::{BackupFacts, Facts, MemberFacts, MemberRole, Names};
use super::problems::{self, Problem};
use super::{Overview, alarms, locked};
use crate::client::Services;
use crate::cluster::{health, members};
use crate::error::NotNow;
use crate::metrics::{RateSample, SAMPLE_EVERY};
use crate::peer::words as pb;
use crate::replica::View;
use crate::version;

/// More leases are not counted.
const LEASES_MAX: usize = 10_000;
/// The number of prefixes.
const PREFIXES_MAX: usize = 10;

/// Makes the report. `answers` are those of the other members.
///
/// # Errors
/// The member stops.
pub(super) fn make(
    overview: &Overview,
    answers: BTreeMap<u64, Option<pb::Condition>>,
) -> Result<Value, NotNow> {
    let Services { replica, cluster, watches, wear, .. } = &*overview.services;
    let view = replica.view()?;
    cluster.set_condition(overview.condition());
    let backups = overview.services.backups_json();
    let facts = facts(overview, &view, answers, &backups);
    let problems = problems::find(&facts);
    let (prefixes_since, top) = match locked(&overview.prefixes).front() {
        Some((at, before)) => (Some(at.elapsed().as_secs()), wear.prefixes().top_since(before, PREFIXES_MAX)),
        None => (None, Vec::new()),
    };
    let (leases, more_leases) = leases(&view);
    let mut all = RangeRequest::new(KeyRange::all());
    all.detail = Detail::CountOnly;
    let events = replica.metrics.recent.newest_first();
    let event = |(ago, text): &(Duration, String)| json!({ "seconds_ago": ago.as_secs(), "text": text });
    Ok(json!({
        "version": version::BRAMBLE,
        "member": facts.name(facts.own),
        "verdict": verdict(&facts, &problems),
        "problems": problems.iter().map(problem).collect::<Vec<_>>(),
        "members": facts.members.iter().map(|found| member(&facts, found)).collect::<Vec<_>>(),
        "history": history(&replica.metrics.history.samples()),
        "space": space(&facts),
        "keys": view.range(&all).ok().map(|keys| keys.count),
        "leases": leases,
        "more_leases": more_leases,
        "watchers": watches.watchers(),
        "wear": overview.services.wear().summary(),
        "prefixes_seconds": prefixes_since,
        "prefixes": top.iter().map(|(prefix, bytes)| json!({ "prefix": prefix, "bytes": bytes })).collect::<Vec<_>>(),
        "backups": backups,
        "events": events.iter().map(event).collect::<Vec<_>>(),
    }))
}

fn facts(
    overview: &Overview,
    view: &View,
    mut answers: BTreeMap<u64, Option<pb::Condition>>,
    backups: &Value,
) -> Facts {
    let Services { replica, cluster, config, .. } = &*overview.services;
    let own = replica.ids.member;
    answers.insert(own, Some(health::own(cluster)));
    let leader = replica.raft.standing().leader;
    // Until a leader commits the first entry, only the log has the membership. It has no name for a member that never
    // started; the flags do.
    let mut agreed = members::agreed(view).unwrap_or_else(|| replica.raft.members());
    for peer in agreed.peers.values_mut().filter(|peer| peer.name.is_empty()) {
        if let Some(told) = config.others().find(|other| other.peer_urls == peer.peer_urls) {
            peer.name.clone_from(&told.name);
        }
    }
    let names = Names::of(&agreed, (own, &config.name));
    // Only the leader hears from all others regularly. If that is another member, it has said when it did.
    let contacts = leader.and_then(|leader| answers.get(&leader)?.as_ref()).map(|told| &told.contacts);
    let by_leader = |id: u64| {
        let contact = contacts?.iter().find(|contact| contact.member == id)?;
        Some(Duration::from_millis(contact.ago_ms))
    };
    let by_this = |id: u64| locked(&overview.answered).get(&id).map(std::time::Instant::elapsed);
    let committed = replica.raft.standing().committed.map_or(0, |at| at.index);
    let newest = answers.values().flatten().map(|told| told.applied).chain([committed]).max().unwrap_or(0);
    let found = agreed.peers.iter().map(|(id, peer)| {
        let condition = answers.get(id).cloned().flatten();
        let is_leader = leader == Some(*id);
        MemberFacts {
            id: *id,
            name: names.get(*id),
            role: match (is_leader, agreed.is_voter(*id), peer.joining) {
                (true, ..) => MemberRole::Leader,
                (_, true, _) => MemberRole::Follower,
                (_, _, true) => MemberRole::Joining,
                _ => MemberRole::Learner,
            },
            has_started: peer.instance != 0 || condition.is_some(),
            // A follower has heard from its leader in the last moment, or it would not know one.
            heard: match condition.is_some() || is_leader {
                true => Some(Duration::ZERO),
                false => [by_leader(*id), by_this(*id)].into_iter().flatten().min(),
            },
            lag: condition.as_ref().filter(|told| told.applied > 0).map(|told| newest - told.applied),
            condition,
        }
    });
    let mut members: Vec<MemberFacts> = found.collect();
    members.sort_by(|one, other| one.name.cmp(&other.name));
    Facts {
        own,
        members,
        leaderless: leader.is_none().then(|| {
            let since = *locked(&overview.leaderless);
            since.map_or(Duration::ZERO, |since| since.elapsed())
        }),
        patience: overview.patience(),
        alarms: alarms(view),
        backups: backup_facts(backups),
    }
}

fn backup_facts(backups: &Value) -> BackupFacts {
    let error = backups["error"].as_str().or_else(|| backups["remote"]["error"].as_str());
    let age_s = backups["last"]["age_seconds"].as_u64();
    let period_s = backups["period_seconds"].as_u64().unwrap_or(u64::MAX);
    BackupFacts {
        error: error.map(str::to_owned),
        check_error: ["folder", "url"]
            .iter()
            .find_map(|place| backups["checks"][place]["error"].as_str())
            .map(str::to_owned),
        too_old: age_s.filter(|age_s| *age_s > period_s.saturating_mul(2)).map(Duration::from_secs),
    }
}

/// Returns the one sentence at the top: that all is well, or the worst problem.
fn verdict(facts: &Facts, problems: &[Problem]) -> Value {
    if let Some(worst) = problems.first() {
        return problem(worst);
    }
    let leader = facts.leader().map_or("", |leader| &leader.name);
    let advice = match facts.members.len() {
        0 | 1 => "This cluster has one member.".to_owned(),
        2 => format!("Both members answer, and {leader} leads."),
        all => format!("All {all} members answer, and {leader} leads."),
    };
    json!({ "level": "ok", "text": "All is well", "advice": advice, "since_seconds": null })
}

fn problem(problem: &Problem) -> Value {
    json!({
        "level": problem.level.word(),
        "text": problem.text,
        "advice": problem.advice,
        "since_seconds": problem.lasts.map(|lasts| lasts.as_secs()),
    })
}

fn member(facts: &Facts, member: &MemberFacts) -> Value {
    let told = member.condition.as_ref().filter(|told| !told.version.is_empty());
    let flush = told.map(|told| told.flush_p99_us).filter(|flush_us| *flush_us > 0);
    json!({
        "id": format!("{:x}", member.id),
        "name": member.name,
        "role": member.role.word(),
        "is_this": member.id == facts.own,
        "answers": member.condition.is_some(),
        "seen_seconds": member.heard.map(|ago| ago.as_secs()),
        "lag": member.lag,
        "media": told.map(|told| &told.media),
        "flush_p99_seconds": flush.map(|flush_us| flush_us as f64 / 1e6),
        "life_left_days": told.and_then(|told| told.life_left_days),
        "version": told.map(|told| &told.version),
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

/// Returns how much space this member has.
fn space(facts: &Facts) -> Value {
    let own = facts.members.iter().find(|member| member.id == facts.own);
    let Some(told) = own.and_then(|member| member.condition.as_ref()) else { return Value::Null };
    json!({
        "data_bytes": told.data_bytes,
        "quota_bytes": Some(told.quota_bytes).filter(|quota| *quota > 0),
        "free_bytes": Some(told.free_bytes).filter(|free| *free < u64::MAX),
    })
}

/// Counts the leases, and says whether there are more.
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
