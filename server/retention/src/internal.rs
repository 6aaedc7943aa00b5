//! What Bramble's own programs share. **Unstable:** any release may change or remove these items.
use crate::History;

/// Like [`History::includes`], for all timelines of the incarnation whose hash begins with these digits.
pub fn includes_incarnation(history: &History, digits: &str, revision: i64) -> bool {
    let is_named = |name: &str| name.strip_prefix("cluster-").is_some_and(|hash| hash.starts_with(digits));
    history.earlier.iter().any(|(name, last)| is_named(name) && revision <= *last)
}
