//! What the doctor and the status say about the k3s on this machine.
use bramble_health::{Finding, Severity};

use super::CONNECT;
use super::credentials::NewerFiles;

const ELECTIONS: &str = "k3s elections";
const CREDENTIALS: &str = "k3s credentials";

impl NewerFiles {
    pub(crate) fn finding(&self) -> Finding {
        Finding {
            check: CREDENTIALS,
            severity: Severity::Fault,
            member: None,
            is_local: true,
            text: self.problem(),
            advice: format!(
                "The data is intact. A rollback across a rotation of k3s's encryption keys or CAs has this effect. Run `sudo \
                 systemctl stop k3s`, and then `{CONNECT}`, which moves those files aside."
            ),
            since_s: None,
        }
    }
}

/// The cluster of a server whose leader elections are off.
#[derive(Clone, Copy)]
pub(crate) struct WithoutElections {
    pub(crate) members: usize,
    pub(crate) servers: u64,
}

impl WithoutElections {
    pub(crate) fn finding(self) -> Option<Finding> {
        let (severity, risk) = match self {
            WithoutElections { servers: servers @ 2.., .. } => (
                Severity::Fault,
                format!(
                    "but is one of {servers} servers, whose controllers then act on the same objects at once"
                ),
            ),
            WithoutElections { members: members @ 2.., .. } => (
                Severity::Warning,
                format!("which is unsafe once another of the {members} boards runs a server"),
            ),
            _ => return None,
        };

        let text = format!("k3s on this machine has its leader elections off, {risk}");
        let advice = format!(
            "Run `{CONNECT}`, and restart k3s. If you have set leader-elect=false yourself, take it out of k3s's settings."
        );
        Some(Finding {
            check: ELECTIONS,
            severity,
            member: None,
            is_local: true,
            text,
            advice,
            since_s: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_single_server_on_a_single_member_needs_no_elections() {
        let severity = |members, servers| Some(WithoutElections { members, servers }.finding()?.severity);

        assert_eq!(severity(1, 1), None);
        assert_eq!(severity(3, 1), Some(Severity::Warning));
        assert_eq!(severity(1, 2), Some(Severity::Fault));
    }
}
