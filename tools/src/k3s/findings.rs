//! What the doctor and the status say about the k3s on this machine.
use bramble_health::{Finding, Severity};

use super::CONNECT;
use super::datastore::Backend;

/// The name of the finding that k3s does not use the member.
pub(crate) const DATASTORE: &str = "k3s datastore";
const ELECTIONS: &str = "k3s elections";

/// How an installed server relates to the member on its machine.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct K3sUsage {
    /// The datastore that k3s uses instead of the member.
    pub(crate) own: Option<Backend>,
    pub(crate) has_elections_off: bool,
    /// Whether the member has the data of a k3s.
    pub(crate) has_data: bool,
    pub(crate) members: usize,
    pub(crate) servers: u64,
}

impl K3sUsage {
    pub(crate) fn finding(self) -> Option<Finding> {
        let elections = format!(
            "Run `{CONNECT}`, and restart k3s. If you have set leader-elect=false yourself, take it out of k3s's settings."
        );

        match self {
            K3sUsage { own: Some(backend), has_data: true, .. } => Some(problem(
                Severity::Fault,
                DATASTORE,
                format!(
                    "k3s on this machine uses {} instead of Bramble, so its changes are in no backup",
                    backend.name()
                ),
                format!("Run `{CONNECT}`. It describes both datastores, and prints the way to each."),
            )),
            K3sUsage { own: None, has_elections_off: true, servers: servers @ 2.., .. } => Some(problem(
                Severity::Fault,
                ELECTIONS,
                format!("k3s on this machine has its leader elections off, but is one of {servers} servers"),
                elections,
            )),
            K3sUsage { own: None, has_elections_off: true, members: members @ 2.., .. } => Some(problem(
                Severity::Warning,
                ELECTIONS,
                format!(
                    "k3s on this machine has its leader elections off, which is unsafe once another of the {members} \
                     boards runs a server"
                ),
                elections,
            )),
            _ => None,
        }
    }
}

fn problem(severity: Severity, check: &'static str, text: String, advice: String) -> Finding {
    Finding { check, severity, member: None, is_local: true, text, advice, since_s: None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unused_data_and_unsafe_elections_are_reported() {
        let single = K3sUsage { own: None, has_elections_off: true, has_data: true, members: 1, servers: 1 };
        let on_sqlite = K3sUsage { own: Some(Backend::Sqlite), ..single };
        let cases = [
            (single, None),
            (K3sUsage { members: 3, ..single }, Some((ELECTIONS, Severity::Warning))),
            (K3sUsage { servers: 2, ..single }, Some((ELECTIONS, Severity::Fault))),
            (K3sUsage { members: 3, servers: 3, has_elections_off: false, ..single }, None),
            (on_sqlite, Some((DATASTORE, Severity::Fault))),
            (K3sUsage { has_data: false, members: 3, ..on_sqlite }, None),
        ];

        for (usage, expected) in cases {
            assert_eq!(usage.finding().map(|found| (found.check, found.severity)), expected, "{usage:?}");
        }
    }
}
