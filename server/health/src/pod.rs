//! Adapts the advice to members in pods, which have no `sudo`, and cannot be stopped for a command.
use crate::finding::{Finding, Severity};
use crate::network::Network;

pub(crate) const MISSING: &str = "Find its pod with `kubectl get pods`, and read `kubectl describe pod POD` and `kubectl logs POD`. \
     A pod that has lost its volume rejoins by itself while the others have a quorum.";
const NO_QUORUM: &str = "Bring the other pods back with their volumes; `kubectl get pods` shows them. If most volumes are \
     lost, follow \"Lost volumes\" in the manual's page on the Helm chart (helm.md).";

pub(crate) fn adapt_advice(network: &Network<'_>, findings: &mut [Finding]) {
    if !network.is_in_pods() {
        return;
    }

    for found in findings {
        found.advice = match (found.check, found.severity) {
            ("quorum", Severity::Outage) => NO_QUORUM.to_owned(),
            _ => found.advice.replace("`sudo ", "`kubectl exec POD -- "),
        };
    }
}

impl Network<'_> {
    pub(crate) fn is_in_pods(&self) -> bool {
        self.observations.values().any(|seen| seen.is_in_pod)
    }
}
