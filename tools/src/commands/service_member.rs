//! Questions to the member on this machine.
use std::path::Path;

use bramble_proto::etcdserverpb::{Member, MemberListRequest, RangeRequest, RangeResponse};
use bramble_setup::layout;
use bramble_store::data_dir::peers::{PEERS, PeerNote};
use bramble_store::disk::real::RealDisk;

use crate::cli::report::Failure;
use crate::client::session::Session;
use crate::client::{Connection, local_member};
use crate::commands::etcd::CallFailure;
use crate::files::account;
use crate::k3s::tokens::BootstrapKeys;

/// More keys than k3s ever has under its prefix.
const KEYS_MAX: i64 = 1_000;

pub(crate) struct LocalCluster(Session);

impl LocalCluster {
    pub(crate) async fn open(connection: &Connection) -> Result<LocalCluster, Failure> {
        Ok(LocalCluster(Session::open(connection, &connection.endpoints).await?))
    }

    pub(crate) fn endpoint(&self) -> &str {
        self.0.endpoint()
    }

    pub(crate) async fn members(&self) -> Result<Vec<Member>, Failure> {
        let request = self.0.request(MemberListRequest { linearizable: true });
        let listed = self.0.with_deadline(self.0.cluster().member_list(request)).await;
        Ok(listed.map_err(CallFailure::from)?.members)
    }

    pub(crate) async fn bootstrap_keys(&self) -> Result<BootstrapKeys, Failure> {
        let found = self.keys("/bootstrap/", "/bootstrap0").await?;
        Ok(BootstrapKeys::among(found.kvs.into_iter().map(|kv| kv.key)))
    }

    async fn keys(&self, from: &'static str, to: &'static str) -> Result<RangeResponse, Failure> {
        let range = RangeRequest {
            key: from.into(),
            range_end: to.into(),
            keys_only: true,
            limit: KEYS_MAX,
            ..RangeRequest::default()
        };
        let answer = self.0.with_deadline(self.0.kv().range(self.0.request(range))).await;
        Ok(answer.map_err(CallFailure::from)?)
    }
}

/// A migration replaces the service's store, or retires it. So that store must be this board's alone. And in a cluster from
/// `bramble init`, keys are never those of a trial import.
pub(crate) async fn refuse_shared_store(data_dir: &Path, back: bool) -> Result<(), Failure> {
    if !layout::has_settings(data_dir) {
        let _owner = account::act_for_data_dir(data_dir, None)?;
        return refuse_peers(PeerNote::read(&RealDisk, data_dir, PEERS).map_or(0, |note| note.others.len()));
    }

    let unknown = |failure: Failure| {
        Failure::new(format!(
            "the service is a member of a cluster, and does not say what that holds ({}): run `sudo systemctl start \
             --no-block bramble`, and repeat this command once `sudo bramblectl status` shows that it serves",
            failure.text
        ))
    };
    let mut connection = Connection::default();
    local_member::complete(&mut connection)?;
    let cluster = LocalCluster::open(&connection).await.map_err(unknown)?;
    refuse_peers(cluster.members().await.map_err(unknown)?.len().saturating_sub(1))?;

    if !back && cluster.keys("\0", "\0").await.map_err(unknown)?.count > 0 {
        return Err(Failure::new(format!(
            "the service's cluster has keys, which a migration would replace. To put them aside, run `sudo systemctl stop \
             bramble` and `{}`, and repeat this command",
            layout::command("set-aside", data_dir)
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
