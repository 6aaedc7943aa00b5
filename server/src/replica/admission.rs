//! Admission control for proposals. Proposals are delayed when they arrive faster than entries can be
//! applied or the log can be purged.
//!
//! ```text
//!   ring of the log  0 ─────────────── 75 % ──────── 90 % ──── 100 %
//!                      at once          slowed down    held
//! ```
use bramble_store::log::Usage;

/// Maximum number of committed entries waiting for the apply thread. Above this limit, proposals wait.
const UNAPPLIED_MAX: u64 = 5000;

/// The admission decision for a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// The proposal proceeds immediately.
    Free,
    /// The proposal is delayed a little, so that the log is purged faster than it grows.
    Slowed,
    /// The proposal waits: the log's ring buffer is full and must be purged first.
    Full,
    /// The proposal waits: too many committed entries are waiting to be applied.
    Behind,
}

/// Returns the admission decision, based on the number of committed but unapplied entries and on how full the log's
/// ring buffer is.
pub(crate) fn admission(unapplied: u64, log: &Usage) -> Admission {
    match () {
        () if unapplied > UNAPPLIED_MAX => Admission::Behind,
        () if log.is_above(90) => Admission::Full,
        () if log.is_above(75) => Admission::Slowed,
        () => Admission::Free,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ring_is_kept_from_filling_up_and_the_applier_from_falling_behind() {
        let of = |unapplied, used_bytes, spare_bytes| {
            let ring_bytes = 1000;
            let most_bytes = 1000 + spare_bytes;
            let all = Usage { used_bytes, owed_bytes: used_bytes - spare_bytes, ..Usage::default() };
            admission(unapplied, &Usage { ring_bytes, most_bytes, ..all })
        };

        let cases = [
            (0, 0, Admission::Free),
            (0, 749, Admission::Free),
            (0, 750, Admission::Slowed),
            (0, 899, Admission::Slowed),
            (0, 900, Admission::Full),
            (0, 2000, Admission::Full),
            (5000, 0, Admission::Free),
            (5001, 0, Admission::Behind),
            (5000, 800, Admission::Slowed),
        ];

        for (unapplied, used_bytes, expected) in cases {
            assert_eq!(of(unapplied, used_bytes, 0), expected, "{unapplied} unapplied, {used_bytes} of 1000");
            assert_eq!(of(unapplied, used_bytes + 5000, 5000), expected, "with 5000 kept for others");
        }
    }
}
