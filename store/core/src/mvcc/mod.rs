//! Keys and their history: reads at a revision, and writes that append to the history.
//!
//! ```text
//!   idx  k ‖ key                         → revision, create, version, lease   the newest version of a live key
//!   idx  o ‖ key ‖ newest revision first → create, version, lease             its older versions, and tombstones
//!   rev  main ‖ sub                      → the record                         the content of each version
//! ```
//! Invariants:
//! - every version is in both column families or in neither; both rows are written or erased in the same batch;
//! - no row at or above the compaction revision is ever erased;
//! - the current revision is stored in its own row and never derived from other rows, because a compaction may erase
//!   the last history row.
//!
//! This module does not manage leases: a write reports the keys whose lease changed, and `state` updates the leases.
mod answer_budget;
pub(crate) mod bucket_tree;
mod buffered_page;
mod change_log;
mod changes;
pub mod check;
mod compaction;
mod count;
pub(crate) mod count_buckets;
mod encoded_page;
mod hash_kv;
mod history;
mod live_keys;
mod page;
mod page_counts;
mod range;
mod record_reader;
mod state_view;
mod txn;
mod write;

pub use answer_budget::AnswerBudget;
pub(crate) use answer_budget::{BudgetCheck, GroupBudget, Stopped, UNLIMITED};
pub use buffered_page::BufferedPage;
pub(crate) use change_log::ChangeLog;
pub use change_log::OmittedChanges;
pub(crate) use changes::ChangeLimits;
pub(crate) use compaction::{Passed, Progress, check_floor, outlives, scrub};
pub use encoded_page::EncodedPage;
pub(crate) use history::HistoryRow;
pub use page::{Page, PageRequest, PageSize};
pub(crate) use page_counts::PageCounts;
pub(crate) use state_view::StateView;
pub(crate) use txn::{check_read, check_reads, run, verdicts, walk_taken};
pub(crate) use write::{LeaseMove, Sink, WriteTxn, take_back};
