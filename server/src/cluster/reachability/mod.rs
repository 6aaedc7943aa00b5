//! Which members reach each other, how healthy they are, and which of them should lead.
mod announcements;
pub(crate) mod health;
pub(crate) mod hello;
pub(crate) mod leadership;
pub(crate) mod review;
mod setting_facts;
mod slow_leader;
pub(crate) mod successor;
