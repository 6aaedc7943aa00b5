//! `bramblectl connect microk8s`: switches the API server to the cluster that the member holds. dqlite's files stay as they
//! are.
use super::{
    Connect, ConnectReport, ConnectStep, connectable_service, enabling, endpoints, preparing_tls,
    refuse_copy, verify_certificate,
};
use crate::cli::report::Failure;
use crate::client::Connection;
use crate::commands::migrate::api::KubeApi;
use crate::commands::migrate::microk8s::UnsupportedMicrok8s;
use crate::commands::migrate::program::{self, Invocation, Supervisor};
use crate::commands::migrate::service::kubernetes_store;
use crate::context::Context;
use crate::files::durable::Edit;
use crate::files::unit;
use crate::kubernetes::microk8s::{
    self, ARGUMENTS, DQLITE, DQLITE_DIR, EARLIER, KUBELITE, KUBELITE_UNIT, MANUAL, NO_DQLITE, path,
};
use crate::machine::service_member::LocalCluster;
use crate::machine::systemd;

const NO_CLUSTER: &str = "Bramble holds no Kubernetes cluster, so MicroK8s would start empty. On a new card, first run `sudo \
     bramblectl snapshot restore URL`. To move the cluster that MicroK8s has now, run `sudo bramblectl migrate microk8s`";

impl Connect {
    pub(super) async fn connect_microk8s(
        &self,
        connection: &Connection,
        supervisor: &Supervisor,
        context: Context,
    ) -> Result<ConnectReport, Failure> {
        let arguments = microk8s::text(ARGUMENTS)?;
        let start_order = start_order()?;
        if unit::start_order_repair(KUBELITE_UNIT)?.is_some() {
            // This repair must work while the member is stopped for a restore.
            let steps = Vec::from_iter(enabling().into_iter().chain(start_order));
            let mut report = self.perform("MicroK8s", &steps, connection, supervisor, context).await?;
            report.notes.push("If the members have changed too, repeat this command.".to_owned());
            return Ok(report);
        }

        let has_tls = connection.cert.is_some();
        refuse_unfit_node(&arguments, has_tls)?;
        refuse_copy(context)?;
        if kubernetes_store(context).await?.is_none() {
            return Err(Failure::new(NO_CLUSTER));
        }

        let service = connectable_service(connection, context)?;
        let cluster = LocalCluster::open(connection).await?;
        let revision = cluster.kubernetes_revision().await?.ok_or_else(|| Failure::new(NO_CLUSTER))?;
        let flags =
            if has_tls { microk8s::tls_lines(&endpoints(&cluster).await?)? } else { microk8s::socket_line() };

        // The API server keeps running until the member is known to accept it.
        let mut preparation = Vec::from_iter(enabling().into_iter().chain(start_order));
        if has_tls {
            preparation.extend(preparing_tls(service, "microk8s", microk8s::certificate_dir()));
        }
        let mut report = self.perform("MicroK8s", &preparation, connection, supervisor, context).await?;
        if has_tls && !self.dry_run {
            verify_certificate(connection, microk8s::certificate_dir()).await?;
        }

        let switch = switching(&arguments, &flags, has_tls)?;
        report.steps.extend(self.perform("MicroK8s", &switch, connection, supervisor, context).await?.steps);
        if !self.dry_run {
            verify_api(revision, supervisor).await?;
            report.notes.extend(notes(&arguments, has_tls));
        }
        Ok(report)
    }
}

fn refuse_unfit_node(arguments: &str, has_tls: bool) -> Result<(), Failure> {
    if microk8s::is_worker() {
        Err(UnsupportedMicrok8s::Worker.into())
    } else if microk8s::endpoint(arguments).is_none() {
        Err(UnsupportedMicrok8s::NoEndpoint.into())
    } else if microk8s::is_strictly_confined() && !has_tls {
        Err(UnsupportedMicrok8s::StrictConfinement.into())
    } else {
        ["snap", "microk8s"].into_iter().try_for_each(program::require)
    }
}

fn start_order() -> Result<Option<ConnectStep>, Failure> {
    let drop_in = unit::drop_in(KUBELITE_UNIT, unit::BRAMBLE);
    if drop_in.exists() {
        return Ok(unit::start_order_repair(KUBELITE_UNIT)?.map(ConnectStep::Write));
    }
    Ok(Some(ConnectStep::Write(Edit::of(&drop_in, |_| Some(unit::START_ORDER.to_owned()))?)))
}

/// The API server stops before the first edit. So after an interruption, it never runs with other flags than its file has.
fn switching(arguments: &str, flags: &str, has_tls: bool) -> Result<Vec<ConnectStep>, Failure> {
    // No other control plane can reach the socket.
    let mut edits = microk8s::election_edits(!has_tls)?;
    if !microk8s::uses_bramble(arguments) {
        edits.push(Edit::of(&path(EARLIER), |_| Some(microk8s::datastore_lines(arguments)))?);
    }
    edits.push(Edit::of(&path(ARGUMENTS), |text| Some(microk8s::with_datastore_lines(text, flags)))?);
    edits.push(Edit::of(&path(NO_DQLITE), |text| Some(text.to_owned()))?);
    edits.retain(Edit::changes);
    if edits.is_empty() && systemd::is_started(KUBELITE_UNIT) {
        return Ok(Vec::new());
    }

    let snap = |verb, service| ConnectStep::Run(Invocation::of(&["snap", verb, service]));
    let mut steps = vec![snap("stop", KUBELITE)];
    steps.extend(edits.into_iter().map(ConnectStep::Write));
    steps.extend([snap("stop", DQLITE), snap("start", KUBELITE)]);
    Ok(steps)
}

/// An import or a restore has raised the member's `revision` far above that of any dqlite.
async fn verify_api(revision: i64, supervisor: &Supervisor) -> Result<(), Failure> {
    let kubectl = Invocation::of(&["microk8s", "kubectl"]);
    let served = KubeApi { kubectl: &kubectl, supervisor }.revision().await;
    let problem = match served {
        Ok(served) if served >= revision => return Ok(()),
        Ok(served) => Failure::new(format!("the API reports revision {served}, and Bramble has {revision}")),
        Err(failure) => failure,
    };

    Err(problem.reworded(|text| {
        format!(
            "the settings of MicroK8s name Bramble, but {text}. Read `journalctl -u {KUBELITE_UNIT}`. A new card needs \
             the cluster's keys: see \"A new card\" in {MANUAL}. Then run `sudo snap stop {KUBELITE}`, and repeat this \
             command"
        )
    }))
}

/// `arguments` are those from before the switch.
fn notes(arguments: &str, has_tls: bool) -> Vec<String> {
    let mut notes = Vec::new();
    if !microk8s::uses_bramble(arguments) {
        notes.push(format!(
            "Nothing was imported, and {} is unchanged. \"Two datastores\" in {MANUAL} says how to return to it.",
            path(DQLITE_DIR).display()
        ));
        notes.push(format!(
            "If this is a new card, it needs the cluster's keys: see \"A new card\" in {MANUAL}."
        ));
    }
    if has_tls {
        notes.push(
            "Run this command on each control plane node, also after the members have changed.".to_owned(),
        );
    }
    notes.push(microk8s::ON_NODES.to_owned());
    notes
}
