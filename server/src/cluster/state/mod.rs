//! The state that the other folders of `cluster` share.
mod acquaintances;
pub(crate) mod address_book;
mod cluster;
pub(crate) mod connectivity;
pub(crate) mod contacts;
pub(crate) mod incoming_image;
pub(crate) mod invitations;
pub(crate) mod members;
pub(crate) mod own_health;
pub(crate) mod rows;
pub(crate) mod shared_settings;

pub(crate) use cluster::{Cluster, ClusterParts};
