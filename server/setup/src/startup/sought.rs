//! Rule 9: a young store yields if the members of another cluster keep calling its address.
//!
//! The first member of a cluster from `bramble init` has no other member in its settings. If it loses its directory while
//! the others are off, it creates new CAs and an empty store. Neither side can then verify the other.
//!
//! The callers cannot prove who they are, so they stop only a store that was created empty less than a day ago, and has
//! never had a
//! second member. `YOUNG` marks such a store. Any other one only reports them.
//!
//! A clock that was never set, or that shows a time before the creation, says nothing about a store's age. Such a store
//! is stopped only while no client has written to it.
use std::path::Path;
use std::time::Duration;

use bramble_core::data_dir::marker::Marker;
use bramble_core::data_dir::{DataDirError, note};
use bramble_core::disk::Disk;

use super::advice;
use super::facts::{Situation, TokenState};
use super::records::{YieldCause, YieldRecord};
use super::verdict::StartVerdict;

/// Longer than a power cut or a night keeps the other boards off.
pub const YOUTH: Duration = Duration::from_secs(24 * 3600);

/// Whether a store is young, as far as `YOUNG` and the clock tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Youth {
    /// It is, for this much longer.
    Lasts(Duration),
    /// The clock is wrong now, or was when the store was created.
    Unknown,
    /// It is not.
    Over,
}

/// Returns the content of `YOUNG` for a store that is created at this Unix time.
pub fn youth_record(now_s: u64) -> String {
    format!("{now_s}\n")
}

/// Returns whether the store in `dir` is young. Clocks that show less than `set_from_s` were never set.
pub fn youth(disk: &dyn Disk, dir: &Path, now_s: u64, set_from_s: u64) -> Youth {
    let Ok(created_s) = Marker::Young.text(disk, dir).trim_end().parse::<u64>() else { return Youth::Over };
    if created_s < set_from_s || now_s < created_s {
        return Youth::Unknown;
    }

    match YOUTH.saturating_sub(Duration::from_secs(now_s - created_s)) {
        Duration::ZERO => Youth::Over,
        left => Youth::Lasts(left),
    }
}

/// Records that the store in `dir` is no longer young, so that no caller stops it.
///
/// # Errors
/// The marker cannot be removed.
pub fn end_youth(disk: &dyn Disk, dir: &Path) -> Result<(), DataDirError> {
    if Marker::Young.exists(disk, dir) { note::remove(disk, dir, Marker::Young.name()) } else { Ok(()) }
}

/// Returns the record of a store that yields to callers.
pub fn yield_record() -> YieldRecord {
    YieldRecord { cause: YieldCause::Sought, ..YieldRecord::default() }
}

/// Returns whether a store has yielded to callers.
pub fn has_yielded(situation: &Situation) -> bool {
    situation.yielded.as_ref().is_some_and(|record| record.cause == YieldCause::Sought)
}

/// Decides the start of a store that has yielded in this way. An invitation is the operator's choice of the other cluster.
pub(super) fn decide(situation: &Situation) -> Option<StartVerdict> {
    if !has_yielded(situation) {
        return None;
    }

    Some(match situation.token {
        TokenState::Related | TokenState::Unrelated => StartVerdict::JoinByToken,
        _ => StartVerdict::Wait(advice::sought(situation)),
    })
}

#[cfg(test)]
mod tests {
    use bramble_core::disk::sim::SimDisk;

    use super::*;

    #[test]
    fn a_store_is_young_for_one_day_of_a_clock_that_can_be_trusted() {
        const SET_FROM_S: u64 = 500_000;
        const CREATED_S: u64 = 1_000_000;
        let disk = SimDisk::new(1);
        let dir = Path::new("/data");
        disk.create_dir(dir).expect("a directory");
        assert_eq!(youth(&disk, dir, CREATED_S, SET_FROM_S), Youth::Over, "a store of an earlier version");

        for (created_s, now_s, expected) in [
            (CREATED_S, CREATED_S + 86_399, Youth::Lasts(Duration::from_secs(1))),
            (CREATED_S, CREATED_S + 86_400, Youth::Over),
            (CREATED_S, CREATED_S - 1, Youth::Unknown),
            (CREATED_S, 60, Youth::Unknown),
            (30, 60, Youth::Unknown),
            (30, CREATED_S, Youth::Unknown),
            (CREATED_S, CREATED_S, Youth::Lasts(YOUTH)),
        ] {
            note::write(&disk, dir, Marker::Young.name(), &youth_record(created_s)).expect("written");
            assert_eq!(youth(&disk, dir, now_s, SET_FROM_S), expected, "created at {created_s}, now {now_s}");
        }

        end_youth(&disk, dir).expect("removed");
        assert_eq!(youth(&disk, dir, CREATED_S, SET_FROM_S), Youth::Over);
    }
}
