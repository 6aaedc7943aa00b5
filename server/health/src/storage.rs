//! Checks a member's storage device: latency, settings, space and wear.
use crate::facts::{
    AlarmFacts, DeviceFacts, DeviceSetting, Facts, MemberFacts, MemberReport, Resources, Usage,
};
use crate::finding::{Finding, Severity};
use crate::network::Network;
use crate::observations::{DiskReserve, Observations};
use crate::saturation::{self, FLUSH_RECENT_S, Load};
use crate::setting_facts::SettingSource;
use crate::text::{device, latency, list, size};

/// Thresholds for the p99 flush latency, matching the alert rules.
const FLUSH_P99_S: [f64; 2] = [0.5, 1.0];
/// The minimum number of flushes needed to compute a p99.
const FLUSHES_MIN: u64 = 100;
/// A single write that takes at least this long is reported as a stall.
const STALL_S: f64 = 1.0;
/// The same limit while clients saturate the disk, because the largest write can then take seconds.
const SATURATED_STALL_S: f64 = 5.0;
/// A disk is nearly full with less than this much free above its reserve. On a small volume, the size of the
/// reserve is used instead.
const HEADROOM_BYTES_MIN: u64 = 192 << 20;
const FREE_INODES_MIN: u64 = 1000;
/// Warning and fault thresholds for the fraction of the quota in use.
const QUOTA_SHARES: [f64; 2] = [0.8, 0.95];
/// The alarm lasts until 5 % of the quota is free. With less than this fraction in use, it has another cause.
const ALARM_SHARE_MIN: f64 = 0.9;
/// A device should be replaced when its remaining life falls below this many days.
const LIFE_DAYS_MIN: u64 = 180;
/// Writes by other programs are reported if they exceed both this average rate and twice the member's own writes.
const OTHER_BYTES_PER_S: u64 = (4 << 20) / 60;
/// Minimum running time before the average write rate is evaluated, because a machine writes heavily while it is being
/// set up.
const OTHER_WRITERS_AFTER_S: u64 = 3600;

pub(crate) const SLOW_DEVICE: &str =
    "Stop other programs that write to it, or replace it. Check the kernel log for I/O errors.";
const WORN: &str = "Keep backups on another device, and replace this one soon. `bramblectl top` shows which keys are written most.";
/// Deleted keys take space until they are compacted.
pub(crate) const DELETE_KEYS: &str = "`bramblectl du` shows what fills the store. To make room in it, delete keys, and \
     then run `bramblectl compaction REVISION` with the revision that `bramblectl status` shows. Under Kubernetes, \
     deleting objects is enough.";

/// Says how to make room below a member's quota, and how to double the quota.
pub(crate) fn quota_advice(facts: &Facts, member: u64, data: Usage) -> String {
    let seen = facts.observations.get(&member);
    let quota = seen.and_then(|seen| seen.settings.as_ref()?.values.get("quota-backend-bytes"));
    let sudo = if seen.is_some_and(|seen| seen.is_in_image) { "" } else { "sudo " };
    let command =
        format!("{sudo}bramblectl config set quota-backend-bytes {}MiB", (2 * data.limit).div_ceil(1 << 20));

    let raise = match quota.map(|quota| quota.source) {
        Some(SettingSource::Cluster | SettingSource::Default) => format!("run `{command}`"),
        Some(SettingSource::Board) => format!(
            "run `{command}`. A member's own --quota-backend-bytes overrides that, so also remove it from the flags and \
             variables of each member that has it, and restart that member"
        ),
        // etcd and earlier versions have no settings for the whole cluster.
        None => "restart each member with a larger --quota-backend-bytes".to_owned(),
    };
    format!("{DELETE_KEYS} To raise the quota instead, {raise}.")
}

/// Returns the usage of the quota, if that is why a member has raised this alarm.
pub(crate) fn full_quota(facts: &Facts, alarm: &AlarmFacts) -> Option<Usage> {
    let data = facts.member(alarm.member)?.report.as_ref()?.resources.data;
    (!alarm.is_corrupt && alarm.clears_itself && data.share() >= Some(ALARM_SHARE_MIN)).then_some(data)
}

pub(crate) fn withdrawn(network: &Network<'_>) -> Vec<Finding> {
    let finding =
        |(id, seen): (&u64, &Observations)| Some(lack_of_space(&network.facts.name(*id), seen)?.about(*id));
    network.observations.iter().filter_map(finding).collect()
}

/// Reports that the member `name` has stopped replicating, or has declined a snapshot, because its disk is full.
pub fn lack_of_space(name: &str, seen: &Observations) -> Option<Finding> {
    let problem = match seen.snapshot_needs_bytes {
        Some(_) => "is too full for the leader's snapshot",
        None if seen.is_withdrawn => "is full",
        None => return None,
    };
    let text = format!("The disk of {name} {problem}, so the other members continue without it");

    let needed = size(seen.snapshot_needs_bytes.unwrap_or(0).max(seen.disk_reserve.resume_bytes));
    let mut advice = format!(
        "Free up disk space. {DELETE_KEYS} The member catches up and serves again once {needed} is free. If neither \
         helps, replace the member."
    );
    if !seen.replaced_stores.is_empty() {
        let stores =
            seen.replaced_stores.iter().map(|(folder, bytes)| format!("{folder} ({})", size(*bytes)));
        advice += &format!(
            " Its data directory holds replaced data, which you can move to another disk: {}.",
            list(&stores.collect::<Vec<_>>())
        );
    }
    Some(Finding::new(Severity::Outage, "disk full", text, advice))
}

pub(crate) fn inodes(name: &str, seen: &Observations) -> Vec<Finding> {
    let Some(free) = seen.free_inodes.filter(|free| *free < FREE_INODES_MIN) else { return Vec::new() };
    let text = format!("The file system of {name} has only {free} free inodes");
    let advice = "Delete files; `du --inodes` finds them. Without inodes, the disk counts as full.";
    vec![Finding::new(Severity::Warning, "inodes", text, advice)]
}

pub(crate) fn is_stalled(network: &Network<'_>, report: &MemberReport) -> bool {
    let is_saturated = saturation::load(network) == Load::Saturating;
    report.log_wait_s >= if is_saturated { SATURATED_STALL_S } else { STALL_S }
}

/// Returns whether a device's flush latency is too high.
pub fn is_slow(facts: &DeviceFacts) -> bool {
    slowness(facts).is_some_and(|(severity, _)| severity > Severity::Ok)
}

/// Returns the severity of the flush latency, and the measurement that determined the severity.
fn slowness(facts: &DeviceFacts) -> Option<(Severity, String)> {
    let recent = facts.flush_recent_s.map(|mean_s| {
        (Severity::of(mean_s, FLUSH_RECENT_S), format!("the last flushes took {} each", latency(mean_s)))
    });
    let p99 = (facts.flushes >= FLUSHES_MIN).then(|| {
        let value = format!("p99 flush latency {} in the last 10 min", latency(facts.flush_p99_s));
        (Severity::of(facts.flush_p99_s, FLUSH_P99_S), value)
    });
    recent.into_iter().chain(p99).max_by_key(|(severity, _)| *severity)
}

pub(crate) fn check(network: &Network<'_>, member: &MemberFacts, report: &MemberReport) -> Vec<Finding> {
    let facts = network.facts;
    let name = &member.name;
    let own = &report.resources.device;
    let subject = format!("The {} of {name}", device(&own.media));
    let is_leader = report.election.as_ref().is_some_and(|known| known.leader == Some(member.id));
    let slow_advice = if is_leader && facts.members.len() > 1 {
        format!("{SLOW_DEVICE} `bramblectl move-leader ID` makes another member the leader.")
    } else {
        SLOW_DEVICE.to_owned()
    };

    let mut found = Vec::new();
    if let Some(kernel_name) = &own.name {
        let profile = if own.media.is_empty() { "default" } else { &own.media };
        found.push(Finding::ok("card", format!("{kernel_name}, device profile {profile}")));
    }
    if is_stalled(network, report) {
        let text = format!("{subject} is slow: one write has taken {} so far", latency(report.log_wait_s));
        found.push(Finding::new(Severity::Outage, "log", text, &slow_advice));
    }

    found.push(match slowness(own) {
        Some((severity, value)) => {
            let problem = format!("{subject} is slow");
            match saturation::load_on(network, member) {
                Load::Normal => Finding::graded(severity, "flush time", value, problem, &slow_advice),
                Load::Saturating => Finding::ok("flush time", format!("{value}, under saturation")),
                Load::WasSaturating(ago_s) => {
                    let advice = saturation::advice_after(ago_s);
                    Finding::graded(severity.min(Severity::Warning), "flush time", value, problem, &advice)
                }
            }
        }
        None => Finding::unknown(
            "flush time",
            "too few flushes to measure",
            "`bramblectl doctor` on that machine measures it.",
        ),
    });

    found.extend(own.settings.iter().filter_map(|setting| device_setting(name, setting)));
    // The NOSPACE alarm already reports this.
    if !facts.alarms.iter().any(|alarm| alarm.member == member.id && !alarm.is_corrupt) {
        found.extend(quota(facts, member, report.resources.data));
        found.extend(free_space(name, &report.resources, facts.disk_reserve(member.id)));
    }

    found.extend(other_writers(&subject, own));
    found.extend(life(&subject, own));
    found
}

/// Evaluates a p99 flush latency measured on the machine `name`. `value` is the measurement as text.
pub fn flush_time(name: &str, p99_s: f64, value: String) -> Finding {
    let problem = format!("The disk of {name} is slow");
    Finding::graded(Severity::of(p99_s, FLUSH_P99_S), "flush time", value, problem, SLOW_DEVICE)
}

/// Evaluates a mount or partition setting on the machine `name`; `None` if this version does not recognize the setting.
pub fn device_setting(name: &str, setting: &DeviceSetting) -> Option<Finding> {
    let (check, severity, fine) = match setting.name.as_str() {
        "barriers" => ("flushes", Severity::Fault, "reach the device"),
        "journal" => ("journal", Severity::Warning, "holds no file data"),
        "alignment" => ("alignment", Severity::Warning, "the partition is aligned"),
        "in_memory" => ("in memory", Severity::Warning, "the data is on a disk"),
        _ => return None,
    };
    let Some(problem) = &setting.problem else { return Some(Finding::ok(check, fine)) };
    let (cause, advice) = problem.split_once("; ").unwrap_or((problem, "see the manual's page on devices"));
    Some(Finding::new(severity, check, format!("On {name}, {cause}"), format!("To fix it, {advice}.")))
}

fn quota(facts: &Facts, member: &MemberFacts, data: Usage) -> Option<Finding> {
    // All members have the same data, so the alarm of one with the same quota has said it all.
    let mut full_quotas = facts.alarms.iter().filter_map(|alarm| full_quota(facts, alarm));
    if full_quotas.any(|full| full.limit == data.limit) {
        return None;
    }

    let share = data.share()?;
    Some(Finding::graded(
        Severity::of(share, QUOTA_SHARES),
        "size",
        format!("{} of {}", size(data.used), size(data.limit)),
        format!("The data of {} uses {:.0} % of its quota", member.name, (share * 100.0).floor()),
        &format!("At the quota, puts are refused. {}", quota_advice(facts, member.id, data)),
    ))
}

fn free_space(name: &str, resources: &Resources, reserve: DiskReserve) -> Option<Finding> {
    let has_small_volume = reserve.resume_bytes < DiskReserve::default().resume_bytes;
    let headroom_bytes = if has_small_volume { reserve.bytes } else { HEADROOM_BYTES_MIN };
    resources.free_bytes.map(|free| {
        Finding::graded(
            if free.saturating_sub(reserve.bytes) < headroom_bytes {
                Severity::Warning
            } else {
                Severity::Ok
            },
            "free space",
            format!("{} free", size(free)),
            format!("The disk of {name} is nearly full"),
            &format!("Free up disk space. Below {}, it stops accepting writes.", size(reserve.bytes)),
        )
    })
}

fn other_writers(subject: &str, facts: &DeviceFacts) -> Option<Finding> {
    let today = facts.written?;
    let is_heavy = facts.media != "ssd"
        && today.running_s >= OTHER_WRITERS_AFTER_S
        && today.other_bytes > (OTHER_BYTES_PER_S * today.running_s).max(2 * today.own_bytes);
    Some(Finding::graded(
        if is_heavy { Severity::Warning } else { Severity::Ok },
        "other writers",
        format!("{} today, and {} by Bramble", size(today.other_bytes), size(today.own_bytes)),
        format!("{subject} is being worn out by other programs"),
        "Run `iotop -aoP` on that machine to identify them.",
    ))
}

fn life(subject: &str, facts: &DeviceFacts) -> Option<Finding> {
    if let Some(tenths) = facts.emmc_tenths {
        return Some(emmc_life(subject, tenths));
    }

    let days = facts.life_left_days?;
    let severity = match days {
        0 => Severity::Fault,
        1..LIFE_DAYS_MIN => Severity::Warning,
        _ => Severity::Ok,
    };
    let value = format!("about {days} days left at the write rate of the last 30 days");
    Some(Finding::graded(severity, "life left", value, format!("{subject} is wearing out"), WORN))
}

/// Evaluates [`DeviceFacts::emmc_tenths`]. `subject` is the start of the message, such as `The eMMC of pi-1`.
pub fn emmc_life(subject: &str, tenths: u8) -> Finding {
    let value = format!("up to {} % used, according to the device", tenths.min(10) * 10);
    let severity = Severity::of(tenths.into(), [9.0, 11.0]);
    Finding::graded(severity, "life left", value, format!("{subject} is wearing out"), WORN)
}
