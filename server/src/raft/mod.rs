//! Consensus. No other module uses openraft, so its API changes and bugs are contained here.
//!
//! The module has two interfaces to the rest of the server: encoded commands go in through [`Consensus::propose`], and
//! committed entries come out as [`Group`]s for the apply thread. Results are not returned through openraft; its errors
//! only indicate that a command was not appended, or may be lost.
//!
//! ```text
//! propose ─► Batches ─► openraft's core ─► LogStore ─► log thread (one write, one flush per batch)
//!                             │ committed
//!                             ▼
//!                        StateMachine ─► Group ─► apply thread
//! ```
//!
//! openraft runs on its own thread, so client requests cannot delay it. That thread blocks on the disk only in a
//! single-member cluster: see `single_member`.
mod applied;
mod backlog;
mod batches;
mod change;
mod consensus;
mod elections;
mod eligibility;
mod engine_turn;
mod flush_times;
mod forward;
mod gathering;
mod handover;
mod hedged;
mod held_answers;
mod image;
mod inbox;
mod known_commit;
mod lagging;
mod light_watch;
mod log_store;
mod log_thread;
mod machine;
mod messages;
mod network;
mod pair_quorum;
mod proposal_forwarder;
mod proposal_streams;
mod purge;
mod read_ahead;
mod read_index;
mod retention;
mod role;
mod runtime;
mod settings;
mod single_member;
mod slow_votes;
mod snapshot_backoff;
mod standing;
mod stored;
mod streamed_calls;
mod tail;
mod timers;
mod types;
mod witness;

pub(crate) use change::QuorumAck;
pub(crate) use change::{Change, ChangeError};
pub use consensus::StartError;
pub(crate) use consensus::{Alone, Consensus, Start};
pub(crate) use elections::Election;
pub(crate) use image::{Images, Offer};
pub(crate) use log_thread::{Notes, Occasion};
pub(crate) use machine::{Group, ImageInbox};
pub(crate) use machine::{GroupInbox, OnApplied};
pub(crate) use pair_quorum::FollowerTerm;
pub(crate) use read_index::ReadIndexClient;
pub(crate) use single_member::Executor;
pub(crate) use slow_votes::vote_timeout;
pub(crate) use standing::{ConsensusError, Standing};
pub(crate) use stored::{Arrived, Pace, Stored};
pub(crate) use tail::entry_bytes;
pub(crate) use types::OnCommit;
pub(crate) use witness::WitnessStatus;
