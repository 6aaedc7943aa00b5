//! Cluster management: bootstrap and joining, membership changes, and the handling of peer requests.
//!
//! ```text
//! start ─► startup_inbox, join, founding, etcd_election ─► this member's cluster and member ids
//! run   ─► inbox (peer requests) ─ membership, state_transfer, lease requests to the leader
//!       ─► reconcile, identity_exchange, hello, corruption_check (background tasks)
//! ```
mod address_book;
pub(crate) mod boot;
pub(crate) mod bootstrap;
mod call_error;
pub(crate) mod certificates;
mod connectivity;
pub(crate) mod contacts;
pub(crate) mod corruption_check;
pub(crate) mod etcd_cluster;
mod etcd_election;
pub(crate) mod etcd_handover;
pub(crate) mod force_new;
mod founding;
pub(crate) mod health;
pub(crate) mod hello;
mod identity;
pub(crate) mod identity_exchange;
#[cfg(test)]
mod identity_table;
mod ids;
pub(crate) mod inbox;
mod incoming_image;
pub(crate) mod invitations;
pub(crate) mod join;
mod join_request;
pub(crate) mod leadership;
pub(crate) mod members;
pub(crate) mod membership;
pub(crate) mod outdated;
pub(crate) mod reconcile;
pub(crate) mod restored;
pub(crate) mod startup_inbox;
mod state;
pub(crate) mod state_transfer;
mod versions;
pub(crate) mod witness;

pub(crate) use state::{Cluster, ClusterParts};
