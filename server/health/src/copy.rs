//! Reports members that are copying the cluster's data from the leader.
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::facts::{MemberFacts, Seat};
use crate::finding::{Finding, Severity};
use crate::network::Network;
use crate::observations::WastedSnapshots;
use crate::text::size;

/// The progress of a snapshot from the leader. It is displayed as the end of a sentence that begins with "it is".
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct DataCopy {
    /// What the member is doing.
    pub stage: CopyStage,
    /// The bytes that have arrived.
    pub received_bytes: u64,
    /// The leader's estimate of the size; 0 if it gave none.
    pub expected_bytes: u64,
}

/// A stage of a [`DataCopy`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum CopyStage {
    /// The member has no data, and the leader has contacted it.
    Waiting,
    /// The member verifies the snapshot, and builds its store from it.
    Installing,
    /// The snapshot arrives.
    #[default]
    #[serde(other)]
    Receiving,
}

impl DataCopy {
    /// Describes a copy.
    pub fn new(stage: CopyStage, received_bytes: u64, expected_bytes: u64) -> DataCopy {
        DataCopy { stage, received_bytes, expected_bytes }
    }
}

impl fmt::Display for DataCopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let received = size(self.received_bytes);
        match self.stage {
            CopyStage::Waiting => write!(f, "waiting for the leader to send the data"),
            CopyStage::Receiving if self.received_bytes < self.expected_bytes => {
                write!(
                    f,
                    "copying the data from the leader ({received} of about {})",
                    size(self.expected_bytes)
                )
            }
            CopyStage::Receiving => write!(f, "copying the data from the leader ({received} so far)"),
            CopyStage::Installing => write!(f, "installing its copy of the data ({received})"),
        }
    }
}

pub(crate) fn check(network: &Network<'_>) -> Vec<Finding> {
    let members = network.facts.members.iter();
    members.flat_map(|member| [outrun(network, member), finding(network, member)]).flatten().collect()
}

fn outrun(network: &Network<'_>, member: &MemberFacts) -> Option<Finding> {
    let WastedSnapshots { count, next_in_s } = network.wasted_snapshots(member)?;
    let next = match next_in_s {
        Some(seconds) => format!("The next one is sent within {seconds} s, or when writes slow down"),
        None => "The leader is sending another".to_owned(),
    };

    let text = format!("{} cannot keep up: it has fallen behind again after {count} snapshots", member.name);
    let advice = format!("Check the speed of its link to the leader, and of its disk. {next}.");
    Some(Finding::new(Severity::Fault, "lag", text, advice).about(member.id))
}

fn finding(network: &Network<'_>, member: &MemberFacts) -> Option<Finding> {
    let name = &member.name;
    let copy = network.copy(member);
    let activity = match copy {
        Some(copy) => copy.to_string(),
        None if member.seat == Seat::Joining && network.is_running(member) => "copying the data".to_owned(),
        None => return None,
    };

    let (severity, consequence) = match member.seat {
        Seat::Voter => (Severity::Outage, "cannot serve"),
        Seat::Learner => (Severity::Warning, "cannot serve"),
        Seat::Joining => (Severity::Warning, "cannot vote or serve"),
    };
    let advice = match member.seat {
        _ if copy.is_some_and(|copy| copy.stage == CopyStage::Waiting) => {
            "If this lasts, the leader's log says why."
        }
        // A member without data does not know whether it was added as a learner.
        Seat::Joining if network.facts.voters().count() > 0 => "It will be promoted to voter automatically.",
        _ => "Keep it running, and use the other members meanwhile.",
    };

    let text = format!("{name} is {activity}, and {consequence} until it has caught up");
    Some(Finding::new(severity, "lag", text, advice).about(member.id))
}
