//! Checks that the members send their backups to the same URL.
use std::collections::BTreeMap;

use crate::finding::{Finding, Severity};
use crate::network::Network;
use crate::text::list;

/// A restore reads one URL, so it misses what another member has saved at another. A member without a URL is no such risk.
pub(crate) fn check(network: &Network<'_>) -> Option<Finding> {
    let mut names_by_url: BTreeMap<&str, Vec<&String>> = BTreeMap::new();
    for member in &network.facts.members {
        let backups = member.report.as_ref().and_then(|report| report.resources.backups.as_ref());
        if let Some(target) = backups.and_then(|backups| backups.url.as_ref()) {
            names_by_url.entry(&target.place).or_default().push(&member.name);
        }
    }
    if names_by_url.len() < 2 {
        return None;
    }

    let groups: Vec<String> =
        names_by_url.into_iter().map(|(url, names)| format!("{} to {url}", list(names))).collect();
    let text = format!(
        "The members send their backups to different destinations ({}), so the one that you restore from may lack the \
         newest changes",
        groups.join("; ")
    );
    let advice = if network.observations.values().any(|seen| seen.is_in_image) {
        "Give all containers the same ETCD_BACKUP_TO."
    } else {
        "Choose one URL, and run `sudo bramblectl backup setup URL` with it on a board that now uses a different one."
    };
    Some(Finding::new(Severity::Warning, "backup destinations", text, advice))
}
