//! The tests that start other processes: the `bramble` program, a shell for its completions, and this program again.
#[path = "common/address.rs"]
mod address;
#[path = "../../tests/harness/child.rs"]
mod child;
mod config_process;
mod config_table;
mod container;
mod process_state;
#[path = "../../tests/harness/skip.rs"]
mod skip;
#[path = "../../tests/harness/times.rs"]
mod times;
