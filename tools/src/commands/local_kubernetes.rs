//! Checks whether the Kubernetes on this machine uses the service's member as it should.
use bramble_health::{API_SERVERS, Finding, Severity, UNUSED_KUBERNETES};
use bramble_setup::host::socket;
use bramble_setup::service::ServiceSettings;

use crate::cli::report::Failure;
use crate::client::Connection;
use crate::context::Context;
use crate::k3s::CONNECT;
use crate::k3s::config::K3sConfig;
use crate::k3s::datastore::OwnDatastore;
use crate::k3s::exchange::K3sToken;
use crate::k3s::findings::WithoutElections;
use crate::k3s::tokens::KeptTokens;
use crate::kubernetes::microk8s;
use crate::machine::service_member::{self, LocalCluster};

/// The name of [`UNUSED_KUBERNETES`] if k3s is the cause.
const K3S_DATASTORE: &str = "k3s datastore";

/// A distribution on this machine that runs on a datastore of its own. The members cannot see it while another API server
/// uses them.
struct Bypass {
    check: &'static str,
    distribution: &'static str,
    datastore: &'static str,
    /// The command that refuses to choose between the two.
    compare: &'static str,
}

impl Bypass {
    fn find(k3s: Option<&K3sConfig>) -> Option<Bypass> {
        if let Some(own) = k3s.and_then(OwnDatastore::of) {
            return Some(Bypass {
                check: K3S_DATASTORE,
                distribution: "k3s",
                datastore: own.backend.name(),
                compare: CONNECT,
            });
        }

        let endpoint = microk8s::endpoint(&microk8s::text(microk8s::ARGUMENTS).ok()?)?;
        let is_on_dqlite = microk8s::is_dqlite(&endpoint) && !microk8s::is_worker();
        is_on_dqlite.then_some(Bypass {
            check: UNUSED_KUBERNETES,
            distribution: "MicroK8s",
            datastore: "dqlite",
            compare: "sudo bramblectl migrate microk8s --dry-run",
        })
    }

    fn finding(self) -> Finding {
        let Bypass { check, distribution, datastore, compare } = self;
        let text = format!(
            "{distribution} on this machine uses {datastore} instead of Bramble, so its changes are in no backup"
        );
        let advice = format!("Run `{compare}`. It describes both datastores, and prints the way to each.");
        Finding {
            check,
            severity: Severity::Fault,
            member: None,
            is_local: true,
            text,
            advice,
            since_s: None,
        }
    }
}

/// Returns whether a check reports Kubernetes data that is not in use. This machine's finding names the cause, and so takes
/// the place of the members'.
pub(crate) fn reports_unused_data(check: &str) -> bool {
    [UNUSED_KUBERNETES, K3S_DATASTORE].contains(&check)
}

/// Returns `None` also if this user cannot read the distribution's files.
pub(crate) async fn problem(context: Context) -> Option<Finding> {
    let service = context.service().ok()??;
    let k3s = K3sConfig::read().ok().filter(|config| config.has_server);

    if let Some(bypass) = Bypass::find(k3s.as_ref()) {
        // A stopped member cannot be asked, but it keeps a token only for a k3s that has used it.
        let has_token = KeptTokens::read(service.data_dir()).current().is_some();
        return holds_kubernetes(service).await.unwrap_or(has_token).then(|| bypass.finding());
    }

    let k3s = k3s.filter(K3sConfig::uses_bramble)?;
    let cluster = open(service).await.ok()?;
    match newer_credentials(&k3s, &cluster, context).await {
        None if k3s.has_elections_off() => missing_elections(&cluster).await,
        found => found,
    }
}

async fn newer_credentials(k3s: &K3sConfig, cluster: &LocalCluster, context: Context) -> Option<Finding> {
    let token = K3sToken::read(k3s, context).ok()?;
    let newer = cluster.newer_files_of_k3s(k3s, token.in_use()?).await.ok()??;
    Some(newer.finding())
}

async fn missing_elections(cluster: &LocalCluster) -> Option<Finding> {
    let members = cluster.members().await.ok()?.len();
    WithoutElections { members, servers: cluster.count(API_SERVERS).await.ok()? }.finding()
}

/// Like [`problem`], if `connection` leads to the service's member.
pub(crate) async fn problem_at(connection: &Connection, context: Context) -> Option<Finding> {
    let own = service_member::connection(context.service().ok()??).endpoints;
    let is_local = |endpoint: &String| own.contains(endpoint) || endpoint == socket::ENDPOINT;
    if connection.endpoints.iter().any(is_local) { problem(context).await } else { None }
}

async fn open(service: &ServiceSettings) -> Result<LocalCluster, Failure> {
    Ok(LocalCluster::open(&service_member::connection(service)).await?.serializable())
}

/// k3s writes its keys before its API server starts.
async fn holds_kubernetes(service: &ServiceSettings) -> Result<bool, Failure> {
    let cluster = open(service).await?;
    Ok(cluster.kubernetes_revision().await?.is_some() || !cluster.bootstrap_keys().await?.is_empty())
}
