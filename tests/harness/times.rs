//! Time limits that the product promises. The machine of a gate may be busy, so there they only catch what
//! hangs. It uses only `std`, so the tests of `server` include it with `#[path]`.
use std::time::Duration;

/// How long something may take on a busy machine before it counts as hanging.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Whether tests check the promised times. `BRAMBLE_TIMES=1` says that the machine does nothing else.
pub fn are_judged() -> bool {
    std::env::var("BRAMBLE_TIMES").is_ok_and(|value| value == "1")
}

/// Returns the limit for something that is promised within `time`.
pub fn promised(time: Duration) -> Duration {
    if are_judged() { time } else { time.max(PATIENCE) }
}
