//! What Bramble's own programs share. **Unstable:** any release may change or remove these items.
pub use crate::files::{AbandonedMarker, is_abandoned_for};
pub use crate::history::includes_incarnation;
