//! Finds the datastore of MicroK8s, and plans its migration.
use bramble_health::KUBE_SYSTEM;

use super::action::{Action, OldStore};
use super::api::KubeApi;
use super::contents::LiveStore;
use super::program::{self, Invocation, Supervisor};
use super::service::{BrambleService, ENDPOINT, kubernetes_store};
use super::{Distribution, Procedure};
use crate::cli::report::Failure;
use crate::client::Connection;
use crate::commands::undo::kubernetes::uid_of;
use crate::context::Context;
use crate::files::{durable, unit};
use crate::kubernetes::conflict::{DatastoreSummary, OtherDatastore, last_write_s};
use crate::kubernetes::key_files;
use crate::kubernetes::microk8s::{
    self, ARGUMENTS, CONNECT, DQLITE, DQLITE_DIR, EARLIER, KUBELITE, KUBELITE_UNIT, MANUAL, NO_DQLITE,
    SNAP_DATA, endpoint, is_dqlite, path, text, with_datastore_lines,
};
use crate::machine::systemd;

const DEFAULT_LINE: &str = "--etcd-servers=\"unix://${SNAP_DATA}/var/kubernetes/backend/kine.sock:12379\"\n";
/// The label of a node that runs neither dqlite nor an API server.
const WORKER: &str = "node.kubernetes.io/microk8s-worker";

/// The settings and files that determine the datastore.
#[derive(Clone, Debug, Default)]
struct Microk8sFacts {
    /// The value of `--etcd-servers`.
    endpoint: Option<String>,
    uses_bramble: bool,
    /// The number of dqlite members or of nodes that are no workers, whichever is greater.
    control_planes: usize,
    is_worker: bool,
    is_strictly_confined: bool,
    /// Whether dqlite is disabled, in which case a different server is listening on its socket.
    is_dqlite_disabled: bool,
}

/// Why this MicroK8s setup cannot be migrated automatically.
#[derive(Debug, thiserror::Error)]
pub(super) enum UnsupportedMicrok8s {
    #[error(
        "this is one of several control plane nodes, but this command migrates only a single one: see \"Several nodes\" in {}",
        MANUAL
    )]
    SeveralNodes,
    #[error("this node is a worker, which has no datastore: run the command on the control plane node")]
    Worker,
    #[error(
        "the API server's flags name Bramble, but they were copied from another machine, and the API does not answer. On a new \
         card or a further member, run `{}`. If this node has joined without --worker, run `microk8s leave`, and join it again \
         with --worker",
        CONNECT
    )]
    CopiedFlags,
    #[error(
        "MicroK8s uses {endpoint}, which is neither dqlite nor set by this command: see \"From etcd\" in {}",
        MANUAL
    )]
    ExternalDatastore { endpoint: String },
    #[error("{}/{} has no --etcd-servers: is MicroK8s installed, and 1.23 or newer?", SNAP_DATA, ARGUMENTS)]
    NoEndpoint,
    #[error(
        "this snap has strict confinement, so it cannot reach Bramble's socket: use TLS, as in \"Several nodes\" in {}",
        MANUAL
    )]
    StrictConfinement,
}

/// Returns the endpoint of dqlite; `None` if Bramble is the datastore.
fn detect(facts: &Microk8sFacts) -> Result<Option<&str>, UnsupportedMicrok8s> {
    match facts.endpoint.as_deref() {
        _ if facts.is_worker => Err(UnsupportedMicrok8s::Worker),
        _ if facts.uses_bramble => Ok(None),
        _ if facts.is_strictly_confined => Err(UnsupportedMicrok8s::StrictConfinement),
        _ if facts.control_planes > 1 => Err(UnsupportedMicrok8s::SeveralNodes),
        Some(endpoint) if is_dqlite(endpoint) && !facts.is_dqlite_disabled => Ok(Some(endpoint)),
        Some(endpoint) => Err(UnsupportedMicrok8s::ExternalDatastore { endpoint: endpoint.into() }),
        None => Err(UnsupportedMicrok8s::NoEndpoint),
    }
}

/// Plans the migration; `None` if MicroK8s already uses the target datastore.
pub(super) async fn plan(
    back: bool,
    supervisor: &Supervisor,
    context: Context,
) -> Result<Option<Procedure>, Failure> {
    let kubectl = Invocation::of(&["microk8s", "kubectl"]);
    let nodes = KubeApi { kubectl: &kubectl, supervisor }.nodes_without(WORKER).await;
    let members = text("var/kubernetes/backend/cluster.yaml")?.matches("Address:").count();
    let arguments = text(ARGUMENTS)?;
    let facts = Microk8sFacts {
        endpoint: endpoint(&arguments),
        uses_bramble: microk8s::uses_bramble(&arguments),
        is_strictly_confined: microk8s::is_strictly_confined(),
        control_planes: members.max(*nodes.as_ref().unwrap_or(&0)),
        is_worker: microk8s::is_worker(),
        is_dqlite_disabled: path(NO_DQLITE).exists(),
    };

    let dqlite = detect(&facts)?;
    match (dqlite, back) {
        (Some(dqlite), false) => refuse_two_datastores(dqlite, nodes.is_ok(), supervisor, context).await?,
        (None, false) if nodes.is_err() && !unit::drop_in(KUBELITE_UNIT, unit::BRAMBLE).exists() => {
            return Err(UnsupportedMicrok8s::CopiedFlags.into());
        }
        (Some(_), true) | (None, false) => return Ok(None),
        // Only with TLS can other API servers use the store.
        (None, true) if facts.control_planes > 1 && facts.endpoint.as_deref() != Some(ENDPOINT) => {
            return Err(UnsupportedMicrok8s::SeveralNodes.into());
        }
        (None, true) => {}
    }

    ["snap", "microk8s"].into_iter().try_for_each(program::require)?;
    let bramble = BrambleService::gather(back, context).await?;
    let (from, to) = if back { ("Bramble", "dqlite") } else { ("dqlite", "Bramble") };
    let mut procedure = Procedure {
        distribution: Distribution::Microk8s,
        back,
        from: from.into(),
        to: to.into(),
        kubectl,
        actions: Vec::new(),
        switch: 0,
        notes: Vec::new(),
    };

    match (dqlite, nodes) {
        (Some(dqlite), Ok(_)) => plan_there(&mut procedure, dqlite, &bramble, context)?,
        (Some(_), Err(failure)) => {
            return Err(failure.reworded(|text| {
                format!("the API does not answer: {text}; run `microk8s start`, and try again")
            }));
        }
        // Migrating back must also work while MicroK8s is broken.
        (None, nodes) => plan_back(&mut procedure, nodes.is_ok(), &bramble)?,
    }

    procedure
        .actions
        .extend([Action::control("snap", "start", KUBELITE, Some("stop")), Action::CompareObjects]);
    Ok(Some(procedure))
}

/// Fails if the service holds a Kubernetes cluster. A new installation of the snap begins another on dqlite at once.
async fn refuse_two_datastores(
    dqlite: &str,
    api_answers: bool,
    supervisor: &Supervisor,
    context: Context,
) -> Result<(), Failure> {
    let Some(store) = kubernetes_store(context).await? else { return Ok(()) };

    let dir = path(DQLITE_DIR);
    let mut summary = DatastoreSummary { keys: None, written_at_s: last_write_s(&dir) };
    if api_answers && let Ok(live) = LiveStore::connect(dqlite, supervisor).await {
        summary.keys = live.digest(None).await.ok().map(|digest| digest.count());
    }

    Err(store.conflict_with(OtherDatastore {
        owner: "MicroK8s",
        description: format!("MicroK8s uses dqlite in {}: {summary}", dir.display()),
        retire: Vec::new(),
        connect: Some(CONNECT),
        import: "sudo bramblectl migrate microk8s".to_owned(),
        manual: MANUAL,
    }))
}

/// Makes dqlite equal to the cluster behind `connection`, and returns the number of keys.
pub(super) async fn copy_back(connection: &Connection, supervisor: &Supervisor) -> Result<usize, Failure> {
    // A running API server would write to one of the two.
    if systemd::is_started(KUBELITE_UNIT) {
        return Err(Failure::new(format!(
            "the API server is running, and its writes would be missing from the copy. Run `sudo snap stop {KUBELITE}` on all \
             nodes, and repeat this command"
        )));
    }

    let member = connection.endpoints.first().ok_or_else(|| Failure::new("--endpoints is empty"))?;
    let bramble = LiveStore::connect_as(connection, member, supervisor).await?;
    let Some(namespace) = bramble.value(KUBE_SYSTEM).await? else {
        return Err(Failure::new(format!(
            "{member} has no Kubernetes data, so a copy would empty dqlite: name a member of the cluster with --endpoints"
        )));
    };

    let socket = endpoint(DEFAULT_LINE).expect("the line has an endpoint");
    let dqlite = LiveStore::connect(&socket, supervisor).await?;
    if dqlite.value(KUBE_SYSTEM).await?.is_some_and(|own| uid_of(&own) != uid_of(&namespace)) {
        return Err(Failure::new(format!(
            "dqlite holds another Kubernetes cluster than {member}, and a copy would overwrite it. Run this on a node that \
             the cluster was migrated from. Or reduce the cluster to one member and one control plane node, and run `sudo \
             bramblectl migrate microk8s --back`, which keeps a copy of dqlite's files"
        )));
    }
    bramble.copy_to(&dqlite).await
}

fn edit_elections(purpose: &str, are_off: bool) -> Result<Vec<Action>, Failure> {
    let edits = microk8s::election_edits(are_off)?.into_iter();
    Ok(edits.map(|edit| Action::Configure { edit, purpose: purpose.into() }).collect())
}

fn plan_there(
    procedure: &mut Procedure,
    dqlite: &str,
    bramble: &BrambleService,
    context: Context,
) -> Result<(), Failure> {
    let Procedure { actions, switch, notes, .. } = procedure;
    let earlier = Some(microk8s::datastore_lines(&text(ARGUMENTS)?));
    let order = format!("# Written by `bramblectl migrate`.\n{}", unit::START_ORDER);
    actions.extend(bramble.prepare()?);
    actions.extend([Action::ListObjects, Action::control("snap", "stop", KUBELITE, Some("start"))]);
    actions.extend(bramble.take_over(OldStore::Dqlite(dqlite.into()), KUBELITE_UNIT, order)?);
    actions.extend(edit_elections("disable leader election", true)?);
    actions.push(Action::configure(&path(EARLIER), "save the current endpoint for --back", |_| earlier)?);
    *switch = actions.len();

    actions.extend([
        Action::configure(&path(ARGUMENTS), "use Bramble", |text| {
            Some(with_datastore_lines(text, &microk8s::socket_line()))
        })?,
        Action::control("snap", "stop", DQLITE, Some("start")),
        Action::configure(&path(NO_DQLITE), "disable dqlite", |_| Some(String::new()))?,
    ]);

    *notes = bramble.notes();
    notes.extend(key_files::advice(context));
    notes.extend([
        microk8s::ON_NODES.into(),
        "To migrate back, keeping all later changes: sudo bramblectl migrate microk8s --back".into(),
    ]);
    Ok(())
}

fn plan_back(procedure: &mut Procedure, api_answers: bool, bramble: &BrambleService) -> Result<(), Failure> {
    let Procedure { actions, switch, notes, .. } = procedure;
    let line = durable::read(&path(EARLIER))?.unwrap_or_else(|| DEFAULT_LINE.into());
    let Some(endpoint) = endpoint(&line) else {
        return Err(Failure::new(format!(
            "{SNAP_DATA}/{EARLIER} has no --etcd-servers: move that file away"
        )));
    };
    if !is_dqlite(&endpoint) {
        return Err(Failure::new(format!(
            "MicroK8s used {endpoint} before Bramble, and this command returns only to dqlite: see \"From etcd\" in {MANUAL}"
        )));
    }

    // After `connect`, dqlite may hold another cluster.
    let kept = durable::unused(&path("var/kubernetes"), "backend.before");
    let copy = Invocation::of(&["cp", "-aT", &path(DQLITE_DIR).to_string_lossy(), &kept.to_string_lossy()]);
    actions.extend(bramble.ensure_active());
    actions.extend([
        Action::Run { run: copy, undo: None },
        Action::configure(&path(NO_DQLITE), "enable dqlite", |_| None)?,
        Action::control("snap", "start", DQLITE, Some("stop")),
    ]);

    actions.extend(api_answers.then_some(Action::ListObjects));
    actions.extend([
        Action::control("snap", "stop", KUBELITE, Some("start")),
        Action::CopyToDqlite { endpoint },
    ]);
    *switch = actions.len();
    actions.push(Action::configure(&path(ARGUMENTS), "use dqlite", |text| {
        Some(with_datastore_lines(text, &line))
    })?);
    actions.push(Action::configure(&path(EARLIER), "no longer needed", |_| None)?);
    actions.extend(edit_elections("restore the leader election settings", false)?);

    let (retire, note) = bramble.retire(KUBELITE_UNIT)?;
    actions.extend(retire);
    *notes = vec![
note,
format!("dqlite's earlier files are kept in {}.", kept.display()),
        "dqlite has lower revisions than Bramble, so pods that watch the API may miss changes. Restart them: \
         microk8s stop && microk8s start"
            .into(),
    ];
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_single_node_with_dqlite_moves() {
        let socket = "unix:///var/snap/microk8s/current/var/kubernetes/backend/kine.sock:12379";
        let on_bramble = with_datastore_lines(DEFAULT_LINE, &format!("--etcd-servers {ENDPOINT}\n"));
        let cases = [
            (DEFAULT_LINE, 1, false, Ok(Some(socket))),
            (&on_bramble, 2, false, Ok(None)),
            (DEFAULT_LINE, 3, false, Err("Several nodes")),
            (DEFAULT_LINE, 0, true, Err("is a worker")),
            ("--etcd-servers='https://127.0.0.1:12379'", 1, false, Err("From etcd")),
            ("#--etcd-servers=x\n--etcd-servers-overrides=x", 0, false, Err("no --etcd-servers")),
        ];

        for (arguments, control_planes, is_worker, expected) in cases {
            let facts = Microk8sFacts {
                endpoint: endpoint(arguments),
                uses_bramble: microk8s::uses_bramble(arguments),
                control_planes,
                is_worker,
                is_dqlite_disabled: false,
                is_strictly_confined: false,
            };

            match (detect(&facts).map_err(|error| error.to_string()), expected) {
                (Err(text), Err(part)) => assert!(text.contains(part), "{text}"),
                (found, expected) => assert_eq!(found, expected.map_err(str::to_owned), "{facts:?}"),
            }
        }
    }

    #[test]
    fn a_strict_snap_is_refused() {
        let facts = Microk8sFacts {
            endpoint: endpoint(DEFAULT_LINE),
            is_strictly_confined: true,
            ..Microk8sFacts::default()
        };
        assert!(matches!(detect(&facts), Err(UnsupportedMicrok8s::StrictConfinement)));
    }
}
