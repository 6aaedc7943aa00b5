//! Time limits that the product promises. The machine of a gate may be busy, so there they only catch what
//! hangs.
use std::time::Duration;

use crate::skip::skip;

/// How long something may take on a busy machine before it counts as hanging.
const HANGS_AFTER: Duration = Duration::from_secs(60);

/// Whether tests check the promised times. `BRAMBLE_TIMES=1` says that the machine does nothing else.
pub fn are_judged() -> bool {
    std::env::var("BRAMBLE_TIMES").is_ok_and(|value| value == "1")
}

/// Returns whether the machine is idle; otherwise reports the test as skipped.
pub fn require_idle_machine() -> bool {
    let is_idle = are_judged();
    if !is_idle {
        skip("BRAMBLE_TIMES is not set", ".ci/release speed, or set BRAMBLE_TIMES=1 on an idle machine");
    }
    is_idle
}

/// Returns the limit for something that is promised within `time`.
pub fn promised(time: Duration) -> Duration {
    if are_judged() { time } else { time.max(HANGS_AFTER) }
}
