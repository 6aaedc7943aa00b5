//! Treats `--initial-cluster` as a list of address hints once a member has data.
use std::sync::Arc;

use crate::config::{Config, InitialMember, Settings};

/// Returns the members listed in `--initial-cluster`. If the list serves only as address hints, it is removed from the
/// settings so that it cannot be used to bootstrap a membership.
pub(super) fn take_hints(config: &mut Config) -> Vec<InitialMember> {
    if config.initial_cluster_is_hint {
        std::mem::take(&mut config.cluster.initial)
    } else {
        config.cluster.initial.clone()
    }
}

/// Returns the settings for a running member, with the hints added to the addresses to try.
pub(super) fn with_hints(config: &Settings, hints: &[InitialMember]) -> Arc<Settings> {
    let mut hinted = config.clone();
    let is_new =
        |hint: &&InitialMember| config.cluster.initial.iter().all(|known| known.peer_urls != hint.peer_urls);
    hinted.cluster.initial.extend(hints.iter().filter(is_new).cloned());
    Arc::new(hinted)
}
