//! How the list names an action, and how the owner names revisions.
//!
//! Which changes form an action depends on their times and on what is compacted, so the next command may group them
//! differently. A listed ID therefore ends in a checksum of its changes, unless the action is one whole transaction.
use std::fmt;
use std::ops::RangeInclusive;

use super::journal::Journal;

const CHECKSUM_DIGITS: usize = 6;

/// `REVISION` or `FIRST-LAST`, with `.CHECKSUM` if it was listed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ActionId {
    pub(super) revisions: RangeInclusive<i64>,
    pub(super) checksum: Option<u32>,
}

impl ActionId {
    /// Names exactly these changes. There must be at least one.
    pub(super) fn of(journal: &Journal, indexes: &[usize]) -> ActionId {
        let revisions = || indexes.iter().map(|index| journal.changes[*index].revision);
        let revisions = revisions().min().unwrap_or(0)..=revisions().max().unwrap_or(0);

        let is_certain = revisions.start() == revisions.end() && journal.last_missing(&revisions).is_none();
        ActionId { revisions, checksum: (!is_certain).then(|| checksum_of(journal, indexes)) }
    }

    pub(super) fn parse(text: &str) -> Option<ActionId> {
        let (revisions, checksum) = match text.split_once('.') {
            Some((revisions, digits)) if digits.len() == CHECKSUM_DIGITS => {
                (revisions, Some(u32::from_str_radix(digits, 16).ok()?))
            }
            Some(_) => return None,
            None => (text, None),
        };
        let (first, last) = revisions.split_once('-').unwrap_or((revisions, revisions));
        Some(ActionId { revisions: first.parse().ok()?..=last.parse().ok()?, checksum })
    }

    /// Names exactly these revisions, as ranges with commas in between.
    pub(super) fn list_of(revisions: impl Iterator<Item = i64>) -> String {
        let mut revisions: Vec<i64> = revisions.collect();
        revisions.sort_unstable();
        revisions.dedup();

        let runs = revisions.chunk_by(|one, next| one + 1 == *next);
        let ids = runs.map(|run| ActionId { revisions: run[0]..=run[run.len() - 1], checksum: None });
        ids.map(|id| id.to_string()).collect::<Vec<_>>().join(",")
    }
}

impl fmt::Display for ActionId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}", self.revisions.start())?;
        if self.revisions.start() != self.revisions.end() {
            write!(out, "-{}", self.revisions.end())?;
        }
        self.checksum.map_or(Ok(()), |checksum| write!(out, ".{checksum:0CHECKSUM_DIGITS$x}"))
    }
}

/// Returns a checksum that does not depend on the order of the changes, because the sources order the changes of one
/// transaction differently.
pub(super) fn checksum_of(journal: &Journal, indexes: &[usize]) -> u32 {
    let of_change = |index: &usize| {
        let change = &journal.changes[*index];
        crc32c::crc32c_append(crc32c::crc32c(&change.revision.to_le_bytes()), &change.key)
    };
    indexes.iter().map(of_change).fold(0, u32::wrapping_add) % (1 << (4 * CHECKSUM_DIGITS))
}
