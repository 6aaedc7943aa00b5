//! Finds the datastore of MicroK8s, and plans its migration.
use std::path::{Path, PathBuf};

use super::action::{Action, OldStore};
use super::api::KubeApi;
use super::contents::LiveStore;
use super::program::{self, Invocation, Supervisor};
use super::service::{BrambleService, ENDPOINT};
use super::{Distribution, Procedure};
use crate::cli::report::Failure;
use crate::client::Connection;
use crate::files::{durable, unit};

const SNAP_DATA: &str = "/var/snap/microk8s/current";
const SNAP_MANIFEST: &str = "/snap/microk8s/current/meta/snap.yaml";
const KUBELITE: &str = "microk8s.daemon-kubelite";
pub(super) const KUBELITE_UNIT: &str = "snap.microk8s.daemon-kubelite";
const DQLITE: &str = "microk8s.daemon-k8s-dqlite";
const ARGUMENTS: &str = "args/kube-apiserver";
/// The file that stores the API server's previous `--etcd-servers` value, for use by `--back`.
const EARLIER: &str = "args/etcd-servers.before-bramble";
const DEFAULT_LINE: &str = "--etcd-servers=\"unix://${SNAP_DATA}/var/kubernetes/backend/kine.sock:12379\"\n";
/// If this file exists, dqlite's service exits immediately.
const NO_DQLITE: &str = "var/lock/no-k8s-dqlite";
/// The argument files of the components that use leader election.
const ELECTING: [&str; 2] = ["args/kube-controller-manager", "args/kube-scheduler"];
const NO_ELECTIONS: &str =
    "# A single node needs no leader elections, and they double the writes.\n--leader-elect=false\n";
/// Every cluster has this key.
const FIRST_NAMESPACE: &str = "/registry/namespaces/kube-system";
const MANUAL: &str = "microk8s.md in Bramble's manual";

/// The settings and files that determine the datastore.
#[derive(Clone, Debug, Default)]
struct Microk8sFacts {
    /// The value of `--etcd-servers`.
    endpoint: Option<String>,
    /// The number of dqlite members or the number of Kubernetes nodes, whichever is greater.
    nodes: usize,
    is_worker: bool,
    is_strictly_confined: bool,
    /// Whether dqlite is disabled, in which case a different server is listening on its socket.
    is_dqlite_disabled: bool,
}

/// Why this MicroK8s setup cannot be migrated automatically.
#[derive(Debug, thiserror::Error)]
enum UnsupportedMicrok8s {
    #[error(
        "this is one of several nodes, but this command migrates only a single node: see \"Several nodes\" in {}",
        MANUAL
    )]
    SeveralNodes,
    #[error(
        "MicroK8s uses {endpoint}, which is neither dqlite nor set by this command: see \"From etcd\" in {}",
        MANUAL
    )]
    ExternalDatastore { endpoint: String },
    #[error("{}/{} has no --etcd-servers: is MicroK8s installed, and 1.23 or newer?", SNAP_DATA, ARGUMENTS)]
    NoEndpoint,
    #[error(
        "this snap has strict confinement, so it cannot reach Bramble's socket: use TCP, as in \"Several nodes\" in {}",
        MANUAL
    )]
    StrictConfinement,
}

/// Returns the endpoint of dqlite; `None` if Bramble is the datastore.
fn detect(facts: &Microk8sFacts) -> Result<Option<&str>, UnsupportedMicrok8s> {
    match facts.endpoint.as_deref() {
        Some(ENDPOINT) => Ok(None),
        _ if facts.is_strictly_confined => Err(UnsupportedMicrok8s::StrictConfinement),
        _ if facts.is_worker || facts.nodes > 1 => Err(UnsupportedMicrok8s::SeveralNodes),
        Some(endpoint) if endpoint.contains("/kine.sock") && !facts.is_dqlite_disabled => Ok(Some(endpoint)),
        Some(endpoint) => Err(UnsupportedMicrok8s::ExternalDatastore { endpoint: endpoint.into() }),
        None => Err(UnsupportedMicrok8s::NoEndpoint),
    }
}

fn path(name: &str) -> PathBuf {
    Path::new(SNAP_DATA).join(name)
}

fn text(name: &str) -> Result<String, Failure> {
    Ok(durable::read(&path(name))?.unwrap_or_default())
}

fn is_endpoint_line(line: &str) -> bool {
    line.trim_start().split(['=', ' ']).next() == Some("--etcd-servers")
}

fn endpoint(arguments: &str) -> Option<String> {
    let line = arguments.lines().rfind(|line| is_endpoint_line(line))?;
    let words = shlex::split(line).unwrap_or_else(|| line.split_whitespace().map(str::to_owned).collect());
    let value = bramble_setup::systemd::flag(&words, "etcd-servers")?;
    Some(value.replace("${SNAP_DATA}", SNAP_DATA).replace("$SNAP_DATA", SNAP_DATA))
}

/// Replaces the line that contains `--etcd-servers`.
fn with_endpoint_line(arguments: &str, new: &str) -> String {
    arguments.split_inclusive('\n').map(|line| if is_endpoint_line(line) { new } else { line }).collect()
}

/// Plans the migration; `None` if MicroK8s already uses the target datastore.
pub(super) async fn plan(back: bool, supervisor: &Supervisor) -> Result<Option<Procedure>, Failure> {
    let kubectl = Invocation::of(&["microk8s", "kubectl"]);
    let nodes = KubeApi { kubectl: &kubectl, supervisor }.nodes().await;
    let members = text("var/kubernetes/backend/cluster.yaml")?.matches("Address:").count();
    let manifest = durable::read(Path::new(SNAP_MANIFEST))?.unwrap_or_default();
    let facts = Microk8sFacts {
        endpoint: endpoint(&text(ARGUMENTS)?),
        is_strictly_confined: manifest.lines().any(|line| line.trim_end() == "confinement: strict"),
        nodes: members.max(*nodes.as_ref().unwrap_or(&0)),
        is_worker: path("var/lock/clustered.lock").exists(),
        is_dqlite_disabled: path(NO_DQLITE).exists(),
    };

    let dqlite = detect(&facts)?;
    if back != dqlite.is_none() {
        return Ok(None);
    }

    ["snap", "microk8s"].into_iter().try_for_each(program::require)?;
    let bramble = BrambleService::gather(back, supervisor).await?;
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
        (Some(dqlite), Ok(_)) => plan_there(&mut procedure, dqlite, &bramble)?,
        (Some(_), Err(Failure { code, text })) => {
            let text = format!("the API does not answer: {text}; run `microk8s start`, and try again");
            return Err(Failure { code, text });
        }
        // Migrating back must also work while MicroK8s is broken.
        (None, nodes) => plan_back(&mut procedure, nodes.is_ok(), &bramble)?,
    }

    procedure
        .actions
        .extend([Action::control("snap", "start", KUBELITE, Some("stop")), Action::CompareObjects]);
    Ok(Some(procedure))
}

/// Makes dqlite equal to the cluster behind `connection`, and returns the number of keys.
pub(super) async fn copy_back(connection: &Connection, supervisor: &Supervisor) -> Result<usize, Failure> {
    // A running API server would write to one of the two.
    if supervisor.unit_is("is-active", KUBELITE_UNIT).await? {
        return Err(Failure::new(format!(
            "the API server is running: run `snap stop {KUBELITE}` on all nodes"
        )));
    }

    let member = connection.endpoints.first().ok_or_else(|| Failure::new("--endpoints is empty"))?;
    let bramble = LiveStore::connect_as(connection, member, supervisor).await?;
    if !bramble.has_key(FIRST_NAMESPACE).await? {
        return Err(Failure::new(format!(
            "{member} has no Kubernetes data, so a copy would empty dqlite: name a member of the cluster with --endpoints"
        )));
    }

    let dqlite = endpoint(DEFAULT_LINE).expect("the line has an endpoint");
    bramble.copy_to(&LiveStore::connect(&dqlite, supervisor).await?).await
}

fn edit_elections(purpose: &str, change: impl Fn(&str) -> String) -> Result<Vec<Action>, Failure> {
    let existing = ELECTING.into_iter().map(path).filter(|file| file.exists());
    existing.map(|file| Action::configure(&file, purpose, |text| Some(change(text)))).collect()
}

fn plan_there(procedure: &mut Procedure, dqlite: &str, bramble: &BrambleService) -> Result<(), Failure> {
    let Procedure { actions, switch, notes, .. } = procedure;
    let earlier =
        text(ARGUMENTS)?.lines().rfind(|line| is_endpoint_line(line)).map(|line| format!("{line}\n"));
    let order = format!("# Written by `bramblectl migrate`.\n{}", unit::START_ORDER);
    actions.extend(bramble.prepare()?);
    actions.extend([Action::ListObjects, Action::control("snap", "stop", KUBELITE, Some("start"))]);
    actions.extend(bramble.take_over(OldStore::Dqlite(dqlite.into()), KUBELITE_UNIT, order)?);
    actions
        .extend(edit_elections("disable leader election", |text| durable::with_block(text, NO_ELECTIONS))?);
    actions.push(Action::configure(&path(EARLIER), "save the current endpoint for --back", |_| earlier)?);
    *switch = actions.len();

    actions.extend([
        Action::configure(&path(ARGUMENTS), "use Bramble", |text| {
            Some(with_endpoint_line(text, &format!("--etcd-servers={ENDPOINT}\n")))
        })?,
        Action::control("snap", "stop", DQLITE, Some("start")),
        Action::configure(&path(NO_DQLITE), "disable dqlite", |_| Some(String::new()))?,
    ]);

    *notes = bramble.notes();
    notes.extend([
        "`microk8s join`, `remove-node` and `dbctl` need dqlite, and do not work with Bramble.".into(),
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
    actions.extend(bramble.ensure_active());
    actions.extend([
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
        Some(with_endpoint_line(text, &line))
    })?);
    actions.push(Action::configure(&path(EARLIER), "no longer needed", |_| None)?);
    actions.extend(edit_elections("restore the leader election settings", durable::without_block)?);

    let (retire, note) = bramble.retire(KUBELITE_UNIT)?;
    actions.extend(retire);
    *notes = vec![
        note,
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
        let on_bramble = with_endpoint_line(DEFAULT_LINE, &format!("--etcd-servers {ENDPOINT}\n"));
        let cases = [
            (DEFAULT_LINE, 1, false, Ok(Some(socket))),
            (&on_bramble, 2, false, Ok(None)),
            (DEFAULT_LINE, 3, false, Err("Several nodes")),
            (DEFAULT_LINE, 0, true, Err("Several nodes")),
            ("--etcd-servers='https://127.0.0.1:12379'", 1, false, Err("From etcd")),
            ("#--etcd-servers=x\n--etcd-servers-overrides=x", 0, false, Err("no --etcd-servers")),
        ];

        for (arguments, nodes, is_worker, expected) in cases {
            let facts = Microk8sFacts {
                endpoint: endpoint(arguments),
                nodes,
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
