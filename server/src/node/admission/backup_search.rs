//! Looks for the backups of a member that has no data, without hanging together with their storage.
use std::sync::Arc;
use std::time::Duration;

use bramble_setup::startup::evidence::start_facts;
use bramble_setup::startup::{IfBlank, Lineage, Situation};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::backups::blank;
use crate::cluster::origin::placement::placement_from_flags;
use crate::config::Settings;
use crate::threads::Threads;

/// After this time, the member says why it waits, and notices the operator's consent or restore.
const ANSWER_WITHIN: Duration = Duration::from_secs(20);

/// A search that takes longer goes on, and the next attempt waits for the same one. So a slow storage is read to the end,
/// and one that hangs holds only one thread.
#[derive(Default)]
pub(in crate::node) struct BackupSearch(JoinSet<Result<Vec<Lineage>, String>>);

impl BackupSearch {
    /// Adds the backups to the situation of a member that would create a cluster, if they can change the verdict.
    pub(in crate::node) async fn add_to(
        &mut self,
        situation: &mut Situation,
        config: &Settings,
        threads: &Arc<dyn Threads>,
    ) {
        let may_stop_start = matches!(situation.if_blank, IfBlank::Refuse | IfBlank::Restore);
        if situation.state.has_store() || !may_stop_start || config.as_recorded().destinations.is_empty() {
            return;
        }

        if self.0.is_empty() {
            tracing::info!("this member has no data, and looks for its backups");
            self.0.spawn(find(config.clone(), threads.clone()));
        }

        let found = match timeout(ANSWER_WITHIN, self.0.join_next()).await {
            Ok(Some(Ok(found))) => found,
            Ok(_) => Err("the search has panicked".to_owned()),
            Err(_) => Err("their storage has not answered yet".to_owned()),
        };
        start_facts::add_backups(situation, found);
    }
}

async fn find(config: Settings, threads: Arc<dyn Threads>) -> Result<Vec<Lineage>, String> {
    let own = blank::StoreId { cluster: placement_from_flags(&config).cluster, incarnation: blank::NO_STORE };
    blank::find(&config, own, &threads).await.map_err(|error| error.to_string())
}
