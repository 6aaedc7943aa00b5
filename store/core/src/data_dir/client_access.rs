//! What the clients of a store must show. A login is not listed here, because that is part of the replicated state.

/// What a store's members have required of their clients. The variants are ordered from open to closed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClientAccess {
    /// No certificate is on record as required.
    #[default]
    Open,
    /// A certificate from a CA that the operator names in the settings.
    OperatorCertificate,
    /// The cluster is from `bramble init`, whose settings and CAs are in the data directory.
    ClusterCertificate,
}

impl ClientAccess {
    /// Returns what is on record after a start whose listeners require `served`; that is `None` without listeners.
    ///
    /// The operator's flags may change from start to start. A cluster from `bramble init` stays one.
    #[must_use]
    pub fn after_start(self, served: Option<ClientAccess>) -> ClientAccess {
        if self == ClientAccess::ClusterCertificate { self } else { served.unwrap_or(self) }
    }

    /// Returns its line in a [`PeerNote`](super::peers::PeerNote).
    pub(super) fn line(self) -> &'static str {
        match self {
            ClientAccess::Open => "",
            ClientAccess::OperatorCertificate => "clients operator-ca\n",
            ClientAccess::ClusterCertificate => "clients cluster-ca\n",
        }
    }
}
