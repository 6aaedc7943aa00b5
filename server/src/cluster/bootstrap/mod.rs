//! Decides at startup whether a member founds a cluster, joins one or already belongs to one.
mod etcd_election;
mod first_membership;
pub(crate) mod force_new;
pub(crate) mod founding;
pub(crate) mod join;
pub(crate) mod join_error;
pub(crate) mod rejoin;
pub(crate) mod starting_member;
