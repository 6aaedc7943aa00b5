//! Checks a member's machine: memory, file descriptors, clock and CPU.
use crate::facts::{Facts, MemberFacts, MemberReport};
use crate::finding::{Finding, Severity};
use crate::sickness::PAUSE_ADVICE;
use crate::text::{duration, latency, size};

/// A clock that shows a date before 2024 has not been set since boot.
const CLOCK_SET_FROM_S: u64 = 1_704_067_200;
/// Warning and fault thresholds for the offset between a member's clock and its peers' clocks.
const CLOCK_OFFSET_S: [f64; 2] = [3.0, 60.0];
/// Thresholds for timer delays, as multiples of the election timeout. After a delay of one election timeout, peers
/// consider the member down.
const TIMER_DELAYS: [f64; 2] = [1.0, 5.0];
/// A Raspberry Pi throttles its CPU at or above this temperature.
const HOT_CELSIUS: f64 = 80.0;

pub(crate) const THROTTLING_ADVICE: &str =
    "Use the board's recommended power supply and a short cable, and cool the board.";

pub(crate) fn is_clock_set(clock_s: u64) -> bool {
    clock_s >= CLOCK_SET_FROM_S
}

fn timer_delay(report: &MemberReport) -> Option<Severity> {
    (report.election_timeout_s > 0.0)
        .then(|| Severity::of(report.timer_delay_s / report.election_timeout_s, TIMER_DELAYS))
}

/// Returns whether the member has lately not run for an election timeout, which is enough to end its connections.
pub(crate) fn has_paused(report: &MemberReport) -> bool {
    timer_delay(report) > Some(Severity::Ok)
}

pub(crate) fn check(facts: &Facts, member: &MemberFacts, report: &MemberReport) -> Vec<Finding> {
    let name = &member.name;
    let resources = &report.resources;
    let memory = resources.memory.share().map(|share| {
        Finding::graded(
            Severity::of(share, [0.9, 1.0]),
            "memory",
            format!("{} of {}", size(resources.memory.used), size(resources.memory.limit)),
            format!("{name} is near its memory limit"),
            "Raise --memory-max, or look for clients with many watches.",
        )
    });

    let descriptors = resources.descriptors.share().map(|share| {
        Finding::graded(
            Severity::of(share, [0.8, 0.95]),
            "file descriptors",
            format!("{} of {}", resources.descriptors.used, resources.descriptors.limit),
            format!("{name} is running out of file descriptors"),
            "Raise LimitNOFILE= in its unit, or look for clients that leak connections.",
        )
    });

    let processor = timer_delay(report).map(|severity| {
        let value =
            format!("timers were up to {} late in the last two minutes", latency(report.timer_delay_s));
        Finding::graded(severity, "processor", value, format!("{name} did not run for a while"), PAUSE_ADVICE)
    });
    let heat = processor.as_ref().map(|_| throttling(name, &resources.throttled, resources.celsius));
    [memory, descriptors, clock(facts, member, report), processor, heat].into_iter().flatten().collect()
}

fn clock(facts: &Facts, member: &MemberFacts, report: &MemberReport) -> Option<Finding> {
    let advice =
        "Check `timedatectl` on that machine. Certificates, tokens and backup schedules depend on the clock.";
    if !is_clock_set(report.clock_s?) {
        let text = format!("The clock of {} is not set: it shows {}", member.name, year(report.clock_s?));
        return Some(Finding::new(Severity::Fault, "clock", text, advice));
    }

    // Use the median as the reference, so that all members agree on whose clock is wrong.
    let is_set =
        |other: &&MemberFacts| other.report.as_ref().and_then(|it| it.clock_s).is_some_and(is_clock_set);
    let mut offsets: Vec<_> =
        facts.members.iter().filter(is_set).filter_map(|other| other.clock_offset_s).collect();
    offsets.sort_unstable();

    let offset_s = member.clock_offset_s? - offsets.get(offsets.len() / 2)?;
    let severity = Severity::of(offset_s.abs() as f64, CLOCK_OFFSET_S);
    if severity == Severity::Ok {
        return Some(Finding::ok(
            "clock",
            if offsets.len() > 1 { "in sync with the other members" } else { "is set" },
        ));
    }

    let direction = if offset_s < 0 { "behind" } else { "ahead of" };
    let text = format!(
        "The clock of {} is {} {direction} the other members",
        member.name,
        duration(offset_s.unsigned_abs())
    );
    Some(Finding::new(severity, "clock", text, advice))
}

/// Returns the year of a Unix time; near the turn of a year it may be off by one.
pub(crate) fn year(clock_s: u64) -> u64 {
    1970 + clock_s / 31_556_952
}

/// Evaluates the CPU throttling causes and the temperature of the machine `name`.
pub fn throttling(name: &str, reasons: &[String], celsius: Option<f64>) -> Finding {
    let heat = celsius.map_or_else(String::new, |celsius| format!(" at {celsius:.0} °C"));
    if !reasons.is_empty() {
        let text = format!("The CPU of {name} is throttled{heat}: {}", reasons.join(", "));
        Finding::new(Severity::Warning, "throttling", text, THROTTLING_ADVICE)
    } else if celsius >= Some(HOT_CELSIUS) {
        let text = format!("The CPU of {name} is about to be throttled{heat}");
        Finding::new(Severity::Warning, "throttling", text, "Cool the board.")
    } else if celsius.is_none() {
        Finding::unknown(
            "throttling",
            "none reported, and the machine has no temperature sensor",
            "A virtual machine's host may know.",
        )
    } else {
        Finding::ok("throttling", format!("none reported{heat}"))
    }
}
