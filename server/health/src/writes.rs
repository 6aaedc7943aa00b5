//! Checks for members that have not been able to commit writes for longer than the request timeout.
use serde::{Deserialize, Serialize};

use crate::facts::MemberFacts;
use crate::finding::{Finding, Severity};
use crate::network::Network;
use crate::storage;
use crate::text::list;

/// A stall explains the failures of clients for this long, because their finding outlasts them.
const EXPLAINS_FOR_S: u64 = 30;

/// A member's writes have made no progress for longer than the request timeout.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct WriteStall {
    /// What they wait for.
    pub cause: StallCause,
    /// Seconds without progress.
    pub for_s: u64,
    /// Whether the member is the leader, and the writes of the other members wait too.
    pub stops_cluster: bool,
}

/// What a member's writes wait for. Causes come before their consequences.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum StallCause {
    /// A write to its log does not finish.
    Disk,
    /// Committed entries are not applied.
    Apply,
    /// Its log is full.
    LogFull,
    /// It is the leader, and no majority acknowledges its entries.
    Quorum,
    /// It is a follower, and gets no committed entries.
    Leader,
    /// A cause that this version does not know.
    #[default]
    #[serde(other)]
    Other,
}

impl StallCause {
    /// Returns whether the cause is in the member's own storage.
    pub fn is_storage(self) -> bool {
        matches!(self, StallCause::Disk | StallCause::Apply | StallCause::LogFull)
    }

    /// Describes the cause, as the end of a sentence about the member.
    pub fn reason(self) -> &'static str {
        match self {
            StallCause::Disk => "a write to its disk hangs",
            StallCause::Apply => "applying committed entries to its store hangs",
            StallCause::LogFull => "its log is full, and cannot be purged",
            StallCause::Quorum => "no majority of the voters acknowledges its entries",
            StallCause::Leader => "it gets no committed entries from the leader",
            StallCause::Other => "its writes make no progress",
        }
    }
}

pub(crate) fn check(network: &Network<'_>) -> Vec<Finding> {
    let with_stall = |member| Some((member, network.stall(member)?));
    let mut stalled: Vec<_> = network.facts.members.iter().filter_map(with_stall).collect();
    if network.has_stalled_leader() {
        stalled.retain(|(_, stall)| stall.cause != StallCause::Leader);
    }

    stalled.sort_by_key(|(_, stall)| stall.cause);
    stalled.into_iter().map(|(member, stall)| finding(network, member, stall)).collect()
}

fn finding(network: &Network<'_>, member: &MemberFacts, stall: WriteStall) -> Finding {
    let name = &member.name;
    let reason = stall.cause.reason();
    let text = if stall.stops_cluster {
        format!("No member can commit writes, because the leader {name} cannot: {reason}")
    } else {
        format!("{name} cannot commit writes: {reason}")
    };

    let advice = match stall.cause {
        StallCause::Disk => {
            format!("Check the kernel log of {name} for I/O errors, and replace its disk if it has any.")
        }
        StallCause::Apply => {
            format!(
                "A very large delete ends by itself. Otherwise check the kernel log of {name} for I/O errors."
            )
        }
        StallCause::LogFull => format!(
            "The log is purged once the store is flushed. Check the free space of {name}, its log, and its kernel log \
             for I/O errors."
        ),
        StallCause::Quorum | StallCause::Leader | StallCause::Other => advice_for_failures(network),
    };
    Finding::new(Severity::Outage, "writes", text, advice).about(member.id).since(Some(stall.for_s))
}

/// Returns the advice for requests that fail for no reason in the member itself. The network is suspected only if no
/// disk is, and no voter is copying the data.
pub(crate) fn advice_for_failures(network: &Network<'_>) -> String {
    let has_hung = |member: &&MemberFacts| {
        let ago_s = network.observations.get(&member.id).and_then(|seen| seen.storage_stalled_ago_s);
        ago_s.is_some_and(|ago_s| ago_s <= EXPLAINS_FOR_S)
            || member.report.as_ref().is_some_and(|report| storage::is_stalled(network, report))
    };
    let hung = list(network.facts.members.iter().filter(has_hung).map(|member| &member.name));
    let copying =
        list(network.facts.voters().filter(|voter| network.copy(voter).is_some()).map(|voter| &voter.name));

    if !hung.is_empty() {
        format!(
            "Writes have been waiting for the storage of {hung}. Check the kernel log there for I/O errors."
        )
    } else if !copying.is_empty() && network.has_stalled_leader() {
        format!(
            "Writes resume once the data is copied to {copying}, or once an up-to-date voter returns. A restart of the \
             leader would begin the copy again."
        )
    } else {
        "If no other finding explains this, check that member's log, and that large packets pass between the machines \
         (MTU)."
            .to_owned()
    }
}
