//! The integration tests of the benchmark tools, in one program.
mod card_reads;
mod cardsim;
mod cost;
mod idle;
mod kubernetes;
mod pi;
#[path = "../../tests/harness/skip.rs"]
mod skip;
