//! Decides by which retention rule a member prunes the backups that all members share.
//!
//! | the owner has set | the rule keeps |
//! |---|---|
//! | a rule for the cluster, or on any member | all that any of those keeps |
//! | none, but a removed member had one | all that this one or the default keeps |
//! | none | what the default keeps |
//!
//! Nothing is pruned as long as any member that has run has never reported whether it has a rule.

use std::collections::BTreeMap;

use bramble_setup::shared::{StoredSettings, names};

use crate::cluster::Cluster;
use crate::cluster::membership::settings_exchange::union;

/// Returns the rule; `None` if nothing may be pruned. `applied` is the rule of this member's settings, also if it is the default.
pub(super) async fn current(cluster: &Cluster, applied: String) -> Option<String> {
    let mut others = cluster.replica.raft.members().peers;
    others.remove(&cluster.replica.ids.member);

    // If this update cannot be stored, the rules apply all the same, and the status reports the error.
    let _ = cluster.settings.update(|stored| move_departed(stored, |id| others.contains_key(&id))).await;

    let stored = cluster.settings.stored();
    let silent = others.iter().find(|(id, peer)| peer.instance != 0 && !stored.rules.contains_key(id));
    if let Some((_, peer)) = silent {
        tracing::info!(
            member = peer.name,
            "no backup is pruned until the named member has reported its retention rule, which may keep \
             more backups; start that member, or upgrade it"
        );
        return None;
    }

    let is_set = cluster.settings.applied().live.resolved.values.contains_key(names::KEEP);
    choose(&stored, applied, is_set)
}

fn move_departed(stored: &mut StoredSettings, is_member: impl Fn(u64) -> bool) {
    let departed: BTreeMap<_, _> = stored.rules.extract_if(.., |id, _| !is_member(*id)).collect();
    stored.memory.departed_rule = union(departed.values().flatten().chain(&stored.memory.departed_rule));
}

fn choose(stored: &StoredSettings, applied: String, is_set: bool) -> Option<String> {
    let mut rules: Vec<&String> = stored.rules.values().flatten().collect();
    rules.extend(stored.record.values.get(names::KEEP));
    if is_set {
        rules.push(&applied);
    } else if rules.is_empty() {
        rules.push(&applied);
        rules.extend(&stored.memory.departed_rule);
    }
    union(rules)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEFAULT: &str = "last=24,daily=7";

    #[test]
    fn a_prune_keeps_what_any_rule_of_the_owner_keeps() {
        for (own, of_cluster, of_member, of_removed, rule) in [
            (None, None, None, None, DEFAULT),
            (None, None, Some("daily=60"), None, "last=1,daily=60"),
            (None, None, Some("3"), None, "3"),
            (Some("3"), None, None, None, "3"),
            (Some("3"), None, Some("daily=60"), None, "last=3,daily=60"),
            (Some("3"), Some("weekly=4"), None, None, "last=3,weekly=4"),
            (None, None, None, Some("daily=60"), "last=24,daily=60"),
            (None, None, None, Some("3"), DEFAULT),
            (Some("3"), None, None, Some("daily=60"), "3"),
        ] {
            let mut stored = StoredSettings::default();
            stored
                .record
                .values
                .extend(of_cluster.map(|rule: &str| (names::KEEP.to_owned(), rule.to_owned())));
            stored.rules = [(1, of_member.map(str::to_owned)), (2, of_removed.map(str::to_owned))].into();
            move_departed(&mut stored, |id| id == 1);

            let chosen = choose(&stored, own.unwrap_or(DEFAULT).to_owned(), own.is_some());
            assert_eq!(chosen.as_deref(), Some(rule), "{own:?} {of_cluster:?} {of_member:?} {of_removed:?}");
        }
    }
}
