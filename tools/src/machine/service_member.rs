//! Questions to the member on this machine, and to the store of the service.
use std::path::{Path, PathBuf};

use bramble_core::data_dir::DirectoryState;
use bramble_core::data_dir::marker::Marker;
use bramble_core::data_dir::peers::PeerNote;
use bramble_core::disk::real::RealDisk;
use bramble_core::repair::Examination;
use bramble_core::types::{self, KeyRange};
use bramble_health::KUBE_SYSTEM;
use bramble_proto::etcdserverpb::{
    DeleteRangeRequest, Member, MemberListRequest, RangeRequest, RangeResponse,
};
use bramble_setup::host::socket;
use bramble_setup::service::ServiceSettings;
use bramble_setup::startup::StoreSummary;
use bramble_setup::startup::evidence::last_write;
use bramble_setup::{layout, printed};

use crate::cli::report::Failure;
use crate::client::Connection;
use crate::client::session::Session;
use crate::files::account;
use crate::k3s::config::K3sConfig;
use crate::k3s::credentials::{NewerFiles, StoredCredentials};
use crate::k3s::tokens::{self, BootstrapKeys};
use crate::kubernetes::conflict::{DatastoreSummary, OtherDatastore, TwoDatastores};

/// More keys than k3s ever has under its prefix.
const KEYS_MAX: i64 = 1_000;

pub(crate) struct LocalCluster {
    session: Session,
    may_be_stale: bool,
}

/// What the service's data directory holds.
pub(crate) struct ServiceStore {
    pub(crate) bootstrap: BootstrapKeys,
    has_kube_system: bool,
    summary: DatastoreSummary,
    members: usize,
    data_dir: PathBuf,
    is_running: bool,
}

/// Returns the connection to the service's member, whatever else runs on this machine.
pub(crate) fn connection(service: &ServiceSettings) -> Connection {
    let dir = service.data_dir();
    if let Ok(endpoint) = account::read_found(&dir.join(layout::ENDPOINT)) {
        return Connection {
            endpoints: vec![endpoint],
            cacert: Some(dir.join(layout::CA)),
            cert: Some(dir.join(layout::ADMIN)),
            key: Some(dir.join(layout::ADMIN)),
            ..Connection::default()
        };
    }

    let listeners = service.value("listen-client-urls").unwrap_or_default();
    let endpoint =
        if socket::is_among(&listeners) { Some(socket::ENDPOINT) } else { listeners.split(',').next() };
    match endpoint {
        None | Some("") => Connection::default(),
        Some(endpoint) => Connection { endpoints: vec![endpoint.to_owned()], ..Connection::default() },
    }
}

impl LocalCluster {
    pub(crate) async fn open(connection: &Connection) -> Result<LocalCluster, Failure> {
        let session = Session::open(connection, &connection.endpoints).await?;
        Ok(LocalCluster { session, may_be_stale: false })
    }

    /// Accepts the member's own view, which needs no quorum.
    pub(crate) fn serializable(self) -> LocalCluster {
        LocalCluster { may_be_stale: true, ..self }
    }

    pub(crate) fn endpoint(&self) -> &str {
        self.session.endpoint()
    }

    pub(crate) async fn members(&self) -> Result<Vec<Member>, Failure> {
        let request = self.session.request(MemberListRequest { linearizable: !self.may_be_stale });
        let listed = self.session.with_deadline(self.session.cluster().member_list(request)).await;
        Ok(listed.map_err(Failure::from)?.members)
    }

    pub(crate) async fn bootstrap_keys(&self) -> Result<BootstrapKeys, Failure> {
        let found = self.range(&KeyRange::of_prefix(tokens::PREFIX)).await?;
        Ok(BootstrapKeys::among(found.kvs.into_iter().map(|kv| kv.key)))
    }

    /// Returns the files that keep a k3s with this token from starting on this data.
    pub(crate) async fn newer_files_of_k3s(
        &self,
        config: &K3sConfig,
        token: &str,
    ) -> Result<Option<NewerFiles>, Failure> {
        let key = tokens::bootstrap_key(token).into();
        let found = self.read(RangeRequest { key, ..RangeRequest::default() }).await?;

        match found.kvs.first().and_then(|kv| StoredCredentials::decrypt(&kv.value, token)) {
            Some(stored) => stored.newer_files(&config.server_dir()),
            None => Ok(None),
        }
    }

    /// Returns the store's revision if it holds a Kubernetes cluster.
    pub(crate) async fn kubernetes_revision(&self) -> Result<Option<i64>, Failure> {
        let found = self.range(&KeyRange::of_key(KUBE_SYSTEM)).await?;
        Ok((found.count > 0).then(|| found.header.unwrap_or_default().revision))
    }

    pub(crate) async fn count(&self, prefix: &str) -> Result<u64, Failure> {
        Ok(self.range(&KeyRange::of_prefix(prefix)).await?.count.unsigned_abs())
    }

    pub(crate) async fn has_key(&self, key: &str) -> Result<bool, Failure> {
        Ok(self.range(&KeyRange::of_key(key)).await?.count > 0)
    }

    pub(crate) async fn delete(&self, key: &str) -> Result<(), Failure> {
        let request =
            self.session.request(DeleteRangeRequest { key: key.to_owned().into(), ..Default::default() });
        self.session.with_deadline(self.session.kv().delete_range(request)).await.map_err(Failure::from)?;
        Ok(())
    }

    async fn range(&self, keys: &KeyRange) -> Result<RangeResponse, Failure> {
        let (key, range_end) = keys.to_wire();
        let range = RangeRequest {
            // Servers reject an empty key.
            key: if key.is_empty() { "\0".into() } else { key },
            range_end,
            keys_only: true,
            limit: KEYS_MAX,
            ..RangeRequest::default()
        };
        self.read(range).await
    }

    async fn read(&self, range: RangeRequest) -> Result<RangeResponse, Failure> {
        let range = RangeRequest { serializable: self.may_be_stale, ..range };
        let answer = self.session.with_deadline(self.session.kv().range(self.session.request(range))).await;
        answer.map_err(Failure::from)
    }
}

impl ServiceStore {
    /// Returns the store if it holds a Kubernetes cluster, which no import may replace.
    ///
    /// # Errors
    /// There is a store that cannot be read.
    pub(crate) async fn of_kubernetes(
        service: &ServiceSettings,
        is_running: bool,
    ) -> Result<Option<ServiceStore>, Failure> {
        let dir = service.data_dir();
        if !has_store(dir)? {
            return Ok(None);
        }

        let (read, advice) = if is_running {
            (ServiceStore::ask(service).await, "Run `sudo systemctl stop bramble`".to_owned())
        } else {
            (
                ServiceStore::examine(dir),
                format!("To put it aside, run `{}`", printed::command("set-aside", dir)),
            )
        };
        let store = read.map_err(|failure| {
            failure.reworded(|text| {
                format!(
                    "cannot tell whether the store in {} has data of Kubernetes: {text}. {advice}, and repeat this command",
                    dir.display()
                )
            })
        })?;

        // k3s writes its keys before its API server starts.
        Ok((store.has_kube_system || !store.bootstrap.is_empty()).then_some(store))
    }

    /// Returns the refusal to replace this store by `other`.
    pub(crate) fn conflict_with(self, other: OtherDatastore) -> Failure {
        let conflict = TwoDatastores {
            other,
            data_dir: self.data_dir,
            of_bramble: self.summary,
            members: self.members,
            is_member_running: self.is_running,
        };
        Failure::new(conflict.to_string())
    }

    async fn ask(service: &ServiceSettings) -> Result<ServiceStore, Failure> {
        let cluster = LocalCluster::open(&connection(service)).await?;
        let bootstrap = cluster.bootstrap_keys().await?;
        let has_kube_system = cluster.kubernetes_revision().await?.is_some();
        let keys = Some(cluster.count("").await?);
        let members = cluster.members().await?.len();

        let _owner = account::act_for_data_dir(service.data_dir(), None)?;
        let written_at_s = last_write::read(&RealDisk, service.data_dir());
        Ok(ServiceStore {
            bootstrap,
            summary: DatastoreSummary { keys, written_at_s },
            has_kube_system,
            members,
            data_dir: service.data_dir().to_owned(),
            is_running: true,
        })
    }

    fn examine(dir: &Path) -> Result<ServiceStore, Failure> {
        let _owner = account::act_for_data_dir(dir, None)?;
        let scratch = tempfile::tempdir()?;
        let examination = Examination::without_writing(dir, None, scratch.path())?;
        let state = examination.state(&scratch.path().join("state"))?;
        let found = state.range(&types::RangeRequest::new(KeyRange::of_prefix(tokens::PREFIX)))?;
        let namespace = state.range(&types::RangeRequest::new(KeyRange::of_key(KUBE_SYSTEM)))?;

        Ok(ServiceStore {
            bootstrap: BootstrapKeys::among(found.kvs.into_iter().map(|kv| kv.key)),
            summary: DatastoreSummary {
                keys: StoreSummary::of(&state).map(|summary| summary.keys),
                written_at_s: last_write::read(&RealDisk, dir),
            },
            members: recorded_peers(dir)? + 1,
            has_kube_system: !namespace.kvs.is_empty(),
            data_dir: dir.to_owned(),
            is_running: false,
        })
    }
}

fn has_store(dir: &Path) -> Result<bool, Failure> {
    let _owner = account::act_for_data_dir(dir, None)?;
    Ok(DirectoryState::inspect(&RealDisk, dir)?.has_store())
}

/// The caller acts as the owner of the directory.
fn recorded_peers(dir: &Path) -> Result<usize, Failure> {
    Ok(PeerNote::read(&RealDisk, dir, Marker::Peers)?.map_or(0, |note| note.others.len()))
}

/// Refuses a migration unless the service's store belongs to this board alone, because a migration replaces that store
/// or retires it. In a cluster from `bramble init`, it also refuses a store with keys, because those are never left
/// from a trial import.
pub(crate) async fn refuse_shared_store(service: &ServiceSettings, back: bool) -> Result<(), Failure> {
    let data_dir = service.data_dir();
    if !layout::has_settings(data_dir) || !has_store(data_dir)? {
        let _owner = account::act_for_data_dir(data_dir, None)?;
        return refuse_peers(recorded_peers(data_dir)?);
    }

    let unknown = |failure: Failure| {
        failure.reworded(|text| {
            format!(
                "the service is a member of a cluster, and does not say which data that cluster has \
                 ({text}). Run `sudo systemctl start --no-block bramble`, and repeat this command once \
                 `sudo bramblectl status` shows that it serves"
            )
        })
    };
    let cluster = LocalCluster::open(&connection(service)).await.map_err(unknown)?;
    refuse_peers(cluster.members().await.map_err(unknown)?.len().saturating_sub(1))?;

    if !back && cluster.count("").await.map_err(unknown)? > 0 {
        return Err(Failure::new(format!(
            "the service's cluster has keys, which a migration would replace. To put them aside, run `sudo systemctl stop \
             bramble` and `{}`, and repeat this command",
            printed::command("set-aside", data_dir)
        )));
    }
    Ok(())
}

fn refuse_peers(others: usize) -> Result<(), Failure> {
    if others == 0 {
        return Ok(());
    }
    Err(Failure::new(format!(
        "this board is one of {} members, and a migration would take it out of its cluster. Remove the others with `sudo \
         bramblectl member remove ID`, repeat this command, and then invite them again",
        others + 1
    )))
}
