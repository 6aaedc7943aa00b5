//! Clusters: whole members that reach each other over a network in memory, which loses, delays, repeats and
//! cuts off messages, while their machines fail as a single one does.
//!
//! ```text
//!   world ─ orders ─► Supervisor of each machine ─► Machine, Life
//!                                                      │ PeerNet
//!                             Net: links, partitions ◄─┘─► RaftInvariants: leaders and entries in the messages
//! ```
//! Clients, watchers, the recorded truth and its checkers are those of the world with one member.
mod addresses;
mod bad_leader;
mod disaster;
mod fault_plan;
mod grid;
mod half_dead;
mod heal;
mod late_writes;
mod lease_outages;
mod left_behind;
mod liveness;
mod net;
mod network_faults;
mod overload;
mod pauses;
mod probe;
mod raft_invariants;
pub mod setup;
mod sick_minority;
mod sickness;
mod slowness;
mod stalls;
mod streams;
mod supervisor;
mod watchdogs;
mod witness;
mod witnessed;
mod world;

pub use bad_leader::{CELLS as BAD_LEADER_CELLS, live as live_with_bad_leader};
pub use fault_plan::{ClusterFault, Shape};
pub use grid::live as live_in_grid;
pub use half_dead::{CELLS as HALF_DEAD_CELLS, live as live_half_dead};
pub use network_faults::NetworkFault;
pub use overload::live as live_with_overload;
pub use pauses::Pauses;
pub use sick_minority::live as live_with_sick_minority;
pub use stalls::live as live_with_stalls;
pub use witnessed::WitnessFault;
pub use world::{live, live_with_witness};
