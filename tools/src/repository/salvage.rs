//! Judges the rest of a damaged backup, and reports what it lacks.
use bramble_core::snapshot::image::{Salvaged, Totals};

use super::no_state::lost_users;
use crate::cli::report::Failure;

/// What the rest of a damaged backup is measured against.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Salvage {
    /// The revision that is taken instead if the rest has nothing after it.
    pub(super) intact_revision: Option<i64>,
    pub(super) may_be_open: bool,
}

impl Salvage {
    /// Returns false if the intact state is the better one.
    pub(super) fn accepts(self, salvaged: &Salvaged) -> Result<bool, Failure> {
        let lacks_changes = !salvaged.lost_revisions.is_empty();
        if lacks_changes && self.intact_revision >= Some(salvaged.last_revision) {
            return Ok(false);
        }
        if salvaged.lost_authentication && !self.may_be_open { Err(lost_users()) } else { Ok(true) }
    }
}

pub(super) fn report_loss(salvaged: &Salvaged, whole: &Totals) {
    for revisions in &salvaged.lost_revisions {
        eprintln!(
            "Warning: changes from revision {} to {} are lost. A key that was last written then is missing or has a stale \
             value, and one that was deleted then may be back.",
            revisions.start(),
            revisions.end()
        );
    }

    let left = &salvaged.totals;
    for (name, left, whole) in [
        ("key", left.keys, whole.keys),
        ("lease", left.leases, whole.leases),
        ("user", left.users, whole.users),
        ("role", left.roles, whole.roles),
    ] {
        if left != whole {
            eprintln!(
                "Warning: what is left of the damaged backup has {} instead of {whole}.",
                bramble_health::text::count(left, name)
            );
        }
    }
    if salvaged.lost_authentication {
        eprintln!(
            "Warning: authentication is disabled, because the user root is lost. Keep clients away until you have enabled it."
        );
    }
}
