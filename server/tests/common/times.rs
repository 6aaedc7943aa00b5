//! Time limits of tests.
use std::time::Duration;

/// How long a test waits for anything.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Returns the limit for something that is promised within so many seconds. It applies only with
/// `BRAMBLE_TIMES=1`, which says that the machine does nothing else.
pub fn promised(seconds: u64) -> Duration {
    let judged = std::env::var("BRAMBLE_TIMES").is_ok_and(|value| value == "1");
    if judged { Duration::from_secs(seconds) } else { PATIENCE }
}
