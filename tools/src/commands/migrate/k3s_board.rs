//! Finds what keeps both `migrate` and `connect` from changing the k3s on this machine.
use super::contents::KeyDigest;
use super::program::Supervisor;
use crate::cli::report::Failure;
use crate::files::{durable, installation, unit};
use crate::k3s::agent::{self, AgentBoard};
use crate::k3s::config::K3sConfig;
use crate::k3s::conflict::{DatastoreSummary, TwoDatastores};
use crate::k3s::datastore::{Backend, ETCD_DATABASE, OwnDatastore};
use crate::k3s::exchange::K3sToken;
use crate::kine;
use crate::machine::service_member::ServiceStore;

/// Fails if this board is an agent, and not ready to become a server.
pub(super) async fn refuse_agent(config: &K3sConfig, supervisor: &Supervisor) -> Result<(), Failure> {
    for unit in agent::units()? {
        let is_in_use =
            supervisor.unit_is("is-active", &unit).await? || supervisor.unit_is("is-enabled", &unit).await?;
        let has_data = matches!(store_of_k3s(supervisor).await, Ok(Some(_)));

        let board = AgentBoard { unit, is_in_use, has_server: config.has_server, has_data };
        if let Some(refusal) = board.refusal() {
            return Err(Failure::new(refusal));
        }
    }
    Ok(())
}

/// Fails if the service has the data of a k3s, although k3s has a datastore of its own.
pub(super) async fn refuse_two_datastores(
    config: &K3sConfig,
    supervisor: &Supervisor,
) -> Result<(), Failure> {
    let Some(own) = OwnDatastore::of(config) else { return Ok(()) };
    let Some(store) = store_of_k3s(supervisor).await? else { return Ok(()) };

    let token = K3sToken::read(config)?;
    let server_dir = config.server_dir();
    let conflict = TwoDatastores {
        of_k3s: summary(&own),
        own,
        has_server: config.has_server,
        aside: durable::unused(server_dir.parent().unwrap_or(&server_dir), "server.aside"),
        server_dir,
        has_only_token: token.is_only_in_file(&store.bootstrap),
        data_dir: token.data_dir,
        of_bramble: store.summary,
        members: store.members,
        is_member_running: supervisor.unit_is("is-active", unit::BRAMBLE).await?,
    };
    Err(Failure::new(conflict.to_string()))
}

/// Returns the service's store if a k3s has used it.
async fn store_of_k3s(supervisor: &Supervisor) -> Result<Option<ServiceStore>, Failure> {
    let Some(service) = installation::settings()? else { return Ok(None) };
    let is_running = supervisor.unit_is("is-active", unit::BRAMBLE).await?;
    Ok(ServiceStore::read(service, is_running).await?.filter(|store| !store.bootstrap.is_empty()))
}

fn summary(own: &OwnDatastore) -> DatastoreSummary {
    let keys = if own.backend == Backend::Etcd {
        KeyDigest::of_etcd(&own.path.join(ETCD_DATABASE)).map(|digest| digest.count())
    } else {
        kine::count_keys(&own.path)
    };
    DatastoreSummary { keys: keys.ok(), written_at_s: own.written_at_s() }
}
