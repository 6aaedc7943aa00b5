//! The health model of a cluster.
//!
//! ```text
//!   members ─ peer connections ─► Facts ─► assess ─► Assessment ─► page, doctor, status, log, metrics
//! ```
//! [`Facts::assess`] is a pure function, and the only place that decides what is wrong with a cluster.
//!
//! **This crate has no stable API.**
#![warn(unreachable_pub)]

mod assessment;
mod backup_errors;
mod backups;
mod certificates;
mod changes;
mod cluster;
mod copy;
mod destinations;
mod facts;
mod finding;
mod kubernetes;
mod machine;
mod network;
mod observations;
mod outcomes;
mod pod;
mod ranking;
mod reachability;
mod saturation;
mod setting_facts;
mod settings;
mod shared_settings;
mod sickness;
mod storage;
mod store;
mod summary;
#[cfg(test)]
mod tests;
pub mod text;
mod witness;
mod writes;

pub use assessment::{Assessment, MemberRole, MemberState, MemberStatus};
use backup_errors::QuotedErrors;
pub use backups::{BACKUPS_IN_MEMORY_ADVICE, BackupRow, NO_BACKUPS, SCHEDULE_IN_IMAGE, is_backup_fault};
pub use certificates::certificate;
pub use facts::*;
pub use finding::{Finding, Severity};
pub use kubernetes::{API_SERVERS, KUBE_SYSTEM, UNUSED_KUBERNETES};
pub use machine::throttling;
use network::Network;
pub use observations::*;
pub use ranking::{Gain, LeaderScore, Ranking, Storage, Voter, rank};
pub use reachability::{RECONNECT_TIME, why_no_leader};
pub use setting_facts::{SettingFact, SettingSource, SettingsFacts, SettingsObstacle};
pub use storage::{device_setting, emmc_life, flush_time, is_slow, lack_of_space};
pub use store::damage;
pub use summary::{HealthSummary, SharedAdvice, lacks_quorum};
use witness::WitnessViews;

impl Facts {
    /// Evaluates the facts and returns the findings.
    pub fn assess(&self) -> Assessment {
        let mut network = Network::of(self);
        let mut findings: Vec<_> =
            WitnessViews::of(&network).and_then(|witness| witness.headline()).into_iter().collect();
        findings.extend(storage::withdrawn(&network));
        findings
            .extend(self.members.iter().filter_map(|member| Some(network.sickness(member)?.finding(member))));
        findings.extend(reachability::check(&network));
        findings.extend(store::waiting_outsiders(&network));
        findings.extend(writes::check(&network));
        findings.extend(saturation::check(&network));
        findings.extend(copy::check(&network));

        let mut quoted = QuotedErrors::default();
        let local: Vec<_> =
            self.members.iter().flat_map(|member| check_member(&network, member, &mut quoted)).collect();
        network.note_outages(findings.iter().chain(&local));

        findings.extend(cluster::check(&network));
        findings.extend(backups::different_keys(&network));
        findings.extend(destinations::check(&network));
        findings.extend(backups::ended(&network));
        findings.extend(shared_settings::of_cluster(&network));
        findings.extend(kubernetes::unused_data(&network));
        findings.extend(certificates::rotation(&network));
        findings.extend(certificates::issued(&network));
        findings.extend(local);
        pod::adapt_advice(&network, &mut findings);

        for found in findings.iter_mut().filter(|found| found.severity > Severity::Ok) {
            found.since_s = found.since_s.or(self.ongoing_s.get(&found.key()).copied());
        }

        let members = self.members.iter().map(|member| (member.id, status(&network, member, &findings)));
        Assessment {
            members: members.collect(),
            leader: network.leader.map(|leader| leader.id),
            tolerated_failures: witness::tolerated_failures(&network),
            has_witness: WitnessViews::voting(&network).is_some(),
            findings,
        }
    }

    /// Describes the newest backup at each destination of the cluster.
    pub fn newest_backups(&self) -> Vec<String> {
        let network = Network::of(self);
        let known = backups::of_cluster(&network).into_iter().map(|found| found.text);
        known.chain(backups::of_silent_members(&network)).collect()
    }

    /// Describes the same for a table.
    pub fn backup_rows(&self) -> Vec<BackupRow> {
        backups::rows(&Network::of(self))
    }
}

/// Makes the checks that concern only this member.
fn check_member(network: &Network<'_>, member: &MemberFacts, quoted: &mut QuotedErrors) -> Vec<Finding> {
    let Some(report) = &member.report else { return Vec::new() };
    let seen = network.observations.get(&member.id).cloned().unwrap_or_default();
    let own = [
        store::check(&member.name, &seen),
        settings::check(&member.name, &seen),
        shared_settings::of_member(&member.name, &seen),
        certificates::check(member, report),
        storage::check(network, member, report),
        storage::inodes(&member.name, &seen),
        machine::check(network.facts, member, report),
        reachability::round_trips(network, member, report),
        backups::check(member, report, &seen, quoted),
        outcomes::check(network, &member.name, &seen),
        outcomes::unreported(network, member, report),
    ];

    // A sick member has one finding, which names the cause.
    let is_explained = |found: &Finding| network.sickness(member).is_some_and(|it| it.explains(found));
    let unexplained = own.into_iter().flatten().filter(|found| !is_explained(found));
    unexplained.map(|found| found.in_section_of(member.id)).collect()
}

fn status(network: &Network<'_>, member: &MemberFacts, findings: &[Finding]) -> MemberStatus {
    let state = if !network.is_running(member) {
        if member.has_started { MemberState::Unreachable } else { MemberState::NotStarted }
    } else if network.fails_clients(member) {
        MemberState::NotServing
    } else if findings.iter().any(|found| found.member == Some(member.id) && found.severity > Severity::Ok) {
        MemberState::Warning
    } else {
        MemberState::Healthy
    };

    let role = match member.seat {
        _ if network.leader.is_some_and(|leader| leader.id == member.id) => MemberRole::Leader,
        Seat::Voter => MemberRole::Follower,
        Seat::Joining => MemberRole::Joining,
        Seat::Learner => MemberRole::Learner,
    };
    let blocked = |other: &MemberFacts| Some((other.id, network.failure(member, other)?.reason));

    MemberStatus {
        role,
        state,
        lag: network.lag(member),
        seen_s: network.seen_s(member).map(|seen_s| seen_s as u64),
        cannot_reach: network.facts.members.iter().filter_map(blocked).collect(),
    }
}
