//! Checks whether the k3s on this machine uses the service's member as it should.
use bramble_health::Finding;
use bramble_health::internal::API_SERVERS;
use bramble_setup::internal::socket;

use crate::cli::report::Failure;
use crate::client::Connection;
use crate::files::installation;
use crate::k3s::config::K3sConfig;
use crate::k3s::datastore::OwnDatastore;
use crate::k3s::findings::K3sUsage;
use crate::k3s::tokens::KeptTokens;
use crate::machine::service_member::{self, LocalCluster};

/// Returns `None` also if this user cannot read k3s's files.
pub(crate) async fn problem() -> Option<Finding> {
    let service = installation::settings().ok()??;
    let config = K3sConfig::read().ok().filter(|config| config.has_server)?;

    // A stopped member cannot be asked, but it keeps a token only for a k3s that has used it.
    let known = K3sUsage {
        own: OwnDatastore::of(&config).map(|own| own.backend),
        has_elections_off: config.uses_bramble() && config.has_elections_off(),
        has_data: KeptTokens::read(service.data_dir()).current().is_some(),
        ..K3sUsage::default()
    };
    if known.own.is_none() && !known.has_elections_off {
        return None;
    }

    ask(&service_member::connection(service), known).await.unwrap_or(known).finding()
}

/// Like [`problem`], if `connection` leads to the service's member.
pub(crate) async fn problem_at(connection: &Connection) -> Option<Finding> {
    let own = service_member::connection(installation::settings().ok()??).endpoints;
    let is_local = |endpoint: &String| own.contains(endpoint) || endpoint == socket::ENDPOINT;
    if connection.endpoints.iter().any(is_local) { problem().await } else { None }
}

async fn ask(connection: &Connection, known: K3sUsage) -> Result<K3sUsage, Failure> {
    let cluster = LocalCluster::open(connection).await?.serializable();
    Ok(K3sUsage {
        has_data: !cluster.bootstrap_keys().await?.is_empty(),
        members: cluster.members().await?.len(),
        servers: cluster.count(API_SERVERS).await?,
        ..known
    })
}
