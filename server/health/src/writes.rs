//! Checks for members that have not been able to commit writes for longer than the request timeout.
use crate::facts::MemberFacts;
use crate::finding::{Finding, Severity};
use crate::network::Network;
use crate::observations::{StallCause, WriteStall};
use crate::storage;
use crate::text::list;

/// For how long after its end a stall is still named as the cause of failed requests. The finding about those requests
/// lasts longer than the failures themselves.
const EXPLAINS_FOR_S: u64 = 30;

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
                "If a client has just deleted very many keys, writes resume when that is done. Otherwise check the kernel log of {name} for I/O errors."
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
