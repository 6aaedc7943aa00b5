//! Changes to who belongs to the cluster: members, the witness, the incarnation and client certificates.
pub(crate) mod certificates;
pub(crate) mod changes;
pub(crate) mod join_request;
pub(crate) mod naming;
pub(crate) mod reconcile;
pub(crate) mod rotation;
pub(crate) mod settings_change;
pub(crate) mod settings_exchange;
pub(crate) mod trust_exchange;
pub(crate) mod witness;
pub(crate) mod witness_rules;
