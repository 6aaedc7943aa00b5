//! Names the voters whose own link or CPU is slow. Every peer measures a slow round trip to such a member, so only the
//! ranking can tell which end is at fault.
use std::collections::BTreeMap;
use std::time::Duration;

use crate::facts::{Facts, MemberFacts, MemberReport};
use crate::finding::{Finding, Severity};
use crate::ranking::{Voter, rank};
use crate::text::latency;

/// Warning and fault thresholds for the round-trip time, as fractions of the election timeout.
pub(crate) const ROUND_TRIP_SHARES: [f64; 2] = [0.25, 1.0];
/// Pauses are the cause if they explain at least one part in this many of a round trip.
const PAUSE_DIVISOR: u32 = 3;
/// A mean round trip that exceeds the minimum by less than this shows neither losses nor queues.
const STEADY_WITHIN: Duration = Duration::from_millis(25);

/// A member sees only that its timers were late. It cannot tell a freeze from a lack of CPU time, but the owner can.
pub(crate) const PAUSE_ADVICE: &str = "If that member was frozen, as by `docker pause` or a snapshot of its virtual machine, this finding ends by itself \
     within two minutes. Otherwise its machine lacks CPU time or swaps: move other programs off it, check its free \
     memory and its CPU limit, or raise --election-timeout on all members.";

/// Why a voter is much slower than the others.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Sickness {
    Link { round_trip: Duration, of_others: Duration },
    Loss { percent: u64 },
    Processor { pause: Duration },
}

/// Returns the sick voters, by ID.
pub(crate) fn diagnose(facts: &Facts) -> BTreeMap<u64, Sickness> {
    let voter = |member: &MemberFacts| {
        let reported =
            member.report.as_ref().map(|report| Voter::reported(report, facts.observations.get(&member.id)));
        (member.id, reported.unwrap_or_default())
    };
    let voters: BTreeMap<_, _> = facts.voters().map(voter).collect();
    let mut witnesses = facts.voters().filter_map(|member| member.report.as_ref()?.witness.as_ref());
    let ranking = rank(&voters, witnesses.any(|witness| witness.is_voter));

    let sickness = |(&id, voter): (&u64, &Voter)| {
        let round_trip = ranking.round_trip(id)?;
        let of_others = voters.keys().filter_map(|other| ranking.round_trip(*other)).min()?;
        if voter.pause() * PAUSE_DIVISOR >= round_trip {
            Some((id, Sickness::Processor { pause: voter.pause() }))
        } else if let Some(percent) = ranking.costly_loss_percent(id) {
            Some((id, Sickness::Loss { percent }))
        } else if is_only_distant(facts, id, round_trip) {
            None
        } else {
            Some((id, Sickness::Link { round_trip, of_others }))
        }
    };
    voters.iter().filter(|(id, _)| ranking.is_sick(**id)).filter_map(sickness).collect()
}

/// A member at another site is a poor leader, but nothing is wrong with it while the election timeout suits its distance.
fn is_only_distant(facts: &Facts, id: u64, round_trip: Duration) -> bool {
    let explains = |report: &MemberReport| {
        let minimum_s = report.links.iter().find(|link| link.to == id).and_then(|link| link.round_trip_s);
        minimum_s.is_some_and(|minimum_s| {
            round_trip.as_secs_f64() < minimum_s + STEADY_WITHIN.as_secs_f64()
                && minimum_s < report.election_timeout_s * ROUND_TRIP_SHARES[0]
        })
    };
    let mut reports = facts.voters().filter(|other| other.id != id).filter_map(|other| other.report.as_ref());
    reports.all(explains)
}

impl Sickness {
    pub(crate) fn finding(self, member: &MemberFacts) -> Finding {
        let name = &member.name;
        let link_advice =
            format!("Check the cable or the Wi-Fi signal of {name}, and what else uses its link.");
        let found = match self {
            Sickness::Link { round_trip, of_others } => {
                let text = format!(
                    "{name} has a slow link, or one that loses packets: its round trips take {} on average, and those \
                     of the others {}",
                    latency(round_trip.as_secs_f64()),
                    latency(of_others.as_secs_f64())
                );
                Finding::new(Severity::Warning, "round trips", text, link_advice)
            }
            Sickness::Loss { percent } => {
                let text = format!("{name} has a slow link: it loses about {percent} % of its packets");
                Finding::new(Severity::Warning, "round trips", text, link_advice)
            }
            Sickness::Processor { pause } => {
                let text = format!(
                    "{name} did not run for a while: its timers have lately been {} late on average",
                    latency(pause.as_secs_f64())
                );
                Finding::new(Severity::Warning, "processor", text, PAUSE_ADVICE)
            }
        };
        found.about(member.id)
    }

    /// Returns whether a check of the sick member measures only this cause, or its effect.
    pub(crate) fn explains(self, found: &Finding) -> bool {
        match self {
            Sickness::Link { .. } | Sickness::Loss { .. } => found.check == "round trips",
            Sickness::Processor { .. } => {
                ["processor", "round trips", "flush time", "log"].contains(&found.check)
            }
        }
    }
}
