//! The size of the heaviest default tests. It uses only `std`, so the tests of every crate include it with `#[path]`.

/// Returns whether `BRAMBLE_FULL_SIZE=1` is set, as in the release check.
pub fn is_full() -> bool {
    std::env::var("BRAMBLE_FULL_SIZE").is_ok_and(|value| value == "1")
}

/// Returns a number of rounds, or of the events that they must reach: `full` at the full size, and otherwise a tenth.
pub fn scaled(full: u64) -> u64 {
    if is_full() { full } else { full.div_ceil(10) }
}
