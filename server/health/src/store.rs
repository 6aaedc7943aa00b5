//! Checks that a member serves the right store, and that the store is intact.
use crate::text::list;
use crate::{Finding, Observations, Severity};

pub(crate) fn check(name: &str, seen: &Observations) -> Vec<Finding> {
    let mut found: Vec<_> = seen.damage.iter().map(|what| damage(name, what)).collect();

    if !seen.rivals.is_empty() {
        found.push(Finding::new(
            Severity::Outage,
            "second cluster",
            format!("Two clusters accept writes: that of {name}, and another on its former peers at {}", list(&seen.rivals)),
            "Choose the one to keep. Stop all members of the other, run `bramblectl set-aside --data-dir DIR` on each, \
             and start them.",
        ));
    }

    found.extend(seen.unrestored_backups.iter().map(|commands| {
        Finding::new(
            Severity::Warning,
            "unrestored backups",
            format!(
                "{name} started with an empty store, but there are earlier backups that it did not restore"
            ),
            format!(
                "{commands} while the member is stopped. If the empty store is intended, set --if-blank=new."
            ),
        )
    }));
    found
}

/// Reports the damage that is on record for the machine `name`.
pub fn damage(name: &str, what: &str) -> Finding {
    Finding::new(
        Severity::Fault,
        "damage",
        format!("The data of {name} is damaged: {what}"),
        "Stop the member. `bramblectl repair --data-dir DIR` then shows how to rebuild, restore or repair it.",
    )
}
