//! What Bramble's own programs share. **Unstable:** any release may change or remove these items.
use std::time::Duration;

/// How long a slow link may take to replace a lost connection. Its round trip is still reported for this time.
pub const RECONNECT_TIME: Duration = Duration::from_secs(10);
