//! Measures the stores under real, idle control planes, all at the same time.
use std::fs::File;
use std::time::{Duration, Instant};

use bramble_bench::control_plane::{NODE, Plane};
use bramble_bench::disk::{Disk, IoCounts};
use bramble_bench::versus::{Column, Figures, ProcessUsage, Rival, Running, free_ports};
use bramble_bench::{BenchError, memory_figures};
use bramble_proto::etcdserverpb::RangeRequest;
use bramble_proto::etcdserverpb::kv_client::KvClient;

use crate::Entrant;
use crate::session::{self, Session};

pub const IDLE: &str = "under an idle control plane";
pub const WITH_ELECTIONS: &str = "with elections";

/// The API server renews its endpoint in the store, which must not be loopback. Nothing connects to it.
pub const API_SERVER_FLAGS: &str = "--advertise-address=192.0.2.1 --authorization-mode=Node,RBAC";
/// What kubeadm and k3s set, and kine's default.
const PROGRESS: &str = "--watch-progress-notify-interval=5s";
/// The controller manager creates this object once its controllers run.
const SERVICE_ACCOUNT: &str = "/registry/serviceaccounts/default/default";
/// A control plane has settled if it makes no more revisions than this in a window. An idle one makes 14 with elections.
const SETTLED_REVISIONS: i64 = 20;
const WINDOW: Duration = Duration::from_secs(10);
const SETTLED_WITHIN: Duration = Duration::from_secs(300);
/// The node renews its lease every 10 s, so it must have done so in a measurement of this length.
const RENEWED_WITHIN: Duration = Duration::from_secs(30);

/// A store and its control plane. The fields are dropped in this order.
struct Site {
    plane: Plane,
    server: Running,
    disk: Disk,
    column: Column,
}

/// The counters of a site at one moment.
struct Reading {
    at: Instant,
    revision: i64,
    /// The revision at which the node last renewed its lease.
    renewed: Option<i64>,
    asked: IoCounts,
    store: ProcessUsage,
    plane_cpu_s: f64,
}

impl Site {
    async fn start(mut entrant: Entrant, disk: Disk, session: &Session<'_>) -> Result<Site, BenchError> {
        entrant.programs.bramble_flags.push(PROGRESS.into());
        entrant.programs.etcd_flags.push(PROGRESS.into());
        let server = session::start(&entrant, &disk).await?;

        let mut plane = Plane::new(&session.line.control_plane, free_ports(1)?[0])?;
        plane.start_api_server(&format!("--etcd-servers={} {API_SERVER_FLAGS}", server.url()))?;
        Ok(Site { plane, server, disk, column: entrant.column })
    }

    /// Returns the revision of the store, and that of a key if it exists.
    async fn revisions(&self, key: &str) -> Result<(i64, Option<i64>), BenchError> {
        let get = RangeRequest { key: key.to_owned().into(), ..RangeRequest::default() };
        let answer = KvClient::new(self.server.connect().await?).range(get).await?.into_inner();
        Ok((answer.header.map_or(0, |header| header.revision), answer.kvs.first().map(|kv| kv.mod_revision)))
    }

    /// Reads the counters, after the file system has written its dirty data: kine leaves that to the kernel.
    async fn read(&mut self) -> Result<Reading, BenchError> {
        let (revision, renewed) = self.revisions(&format!("/registry/leases/kube-node-lease/{NODE}")).await?;
        rustix::fs::syncfs(File::open(self.disk.files())?).map_err(std::io::Error::from)?;
        let asked = self.disk.device().io_counts()?;
        let store = self.server.process_usage()?;
        Ok(Reading { at: Instant::now(), revision, renewed, asked, store, plane_cpu_s: self.plane.cpu_s()? })
    }
}

impl Reading {
    fn since(&self, before: &Reading) -> Result<Figures, BenchError> {
        let length = self.at - before.at;
        let asked = self.asked - before.asked;
        if length >= RENEWED_WITHIN && self.renewed == before.renewed {
            return Err("the node did not renew its lease".into());
        }

        let minutes = length.as_secs_f64() / 60.0;
        let store_s = self.store.cpu_s - before.store.cpu_s;
        let plane_s = self.plane_cpu_s - before.plane_cpu_s;
        let mut figures = Figures::from([
            ("device MB/day", asked.bytes as f64 / 1e6 / minutes * 1440.0),
            ("flushes/min", asked.flushes as f64 / minutes),
            ("revisions/min", (self.revision - before.revision) as f64 / minutes),
            ("CPU s, store", store_s),
            ("CPU s, control plane", plane_s),
            ("CPU s, together", store_s + plane_s),
        ]);
        figures.extend(memory_figures!(self.store, ""));
        Ok(figures)
    }
}

/// Returns the stores: kine and Bramble without leader elections, etcd and the first Bramble with them.
fn entrants(all: &[Entrant]) -> Vec<Entrant> {
    let mut chosen = Vec::new();
    for entrant in all {
        let rival = entrant.column.rival;
        if matches!(rival, Rival::Bramble | Rival::Kine) {
            chosen.push(entrant.clone());
        }
        if matches!(rival, Rival::Bramble | Rival::Etcd) && entrant.column.variant.is_empty() {
            chosen.push(Entrant {
                column: Column { rival, variant: WITH_ELECTIONS.into() },
                ..entrant.clone()
            });
        }
    }
    chosen
}

/// Runs the part. A store that fails is left out with a note.
pub async fn measure(session: &mut Session<'_>) -> Result<(), BenchError> {
    session.progress("Idle: starting the control planes");
    let mut sites = Vec::new();
    for entrant in entrants(session.entrants) {
        let column = entrant.column.clone();
        match Site::start(entrant, session.disk()?, session).await {
            Ok(site) => sites.push((site, ())),
            Err(why) => session.failed(IDLE, &column, &why),
        }
    }

    let complete = async |site: &mut Site, ()| {
        let elections = site.column.variant == WITH_ELECTIONS;
        // A single k3s server holds a lease of its own on any etcd endpoint, but none on SQLite.
        let k3s_lease = !elections && site.column.rival == Rival::Bramble;

        site.plane.until_ready().await?;
        site.plane.start_controllers(&format!("--leader-elect={elections}"))?;
        site.plane.start_node(&format!("--k3s-lease={k3s_lease}"))
    };
    let sites = each(session, sites, complete).await;
    let sites = settle(session, sites).await;
    let sites = each(session, sites, async |site, ()| site.read().await).await;
    if !sites.is_empty() {
        session.progress(&format!("Idle: settled; measuring for {:?}", session.line.idle_seconds));
        tokio::time::sleep(session.line.idle_seconds).await;
    }

    for (site, figures) in each(session, sites, async |site, before| site.read().await?.since(&before)).await
    {
        session.report.add(IDLE, site.column.clone(), figures);
    }
    Ok(())
}

/// Waits until all control planes have finished their startup work.
async fn settle(session: &mut Session<'_>, sites: Vec<(Site, ())>) -> Vec<(Site, ())> {
    let begun = Instant::now();
    let look = async |site: &mut Site, (before, _): (Option<i64>, bool)| {
        site.plane.check()?;
        let (revision, account) = site.revisions(SERVICE_ACCOUNT).await?;
        let is_settled = before.is_some_and(|before| revision - before <= SETTLED_REVISIONS);
        if !is_settled && begun.elapsed() > SETTLED_WITHIN {
            return Err(format!("the control plane did not settle within {SETTLED_WITHIN:?}").into());
        }
        Ok((account.map(|_| revision), is_settled))
    };

    let mut sites: Vec<_> = sites.into_iter().map(|(site, ())| (site, (None, false))).collect();
    while sites.iter().any(|(_, (_, is_settled))| !is_settled) {
        tokio::time::sleep(WINDOW).await;
        sites = each(session, sites, look).await;
    }
    sites.into_iter().map(|(site, _)| (site, ())).collect()
}

/// Runs a step on each site with the result of its previous step; stops the sites on which it fails.
async fn each<A, B>(
    session: &mut Session<'_>,
    sites: Vec<(Site, A)>,
    step: impl AsyncFn(&mut Site, A) -> Result<B, BenchError>,
) -> Vec<(Site, B)> {
    let mut remaining = Vec::new();
    for (mut site, previous) in sites {
        match step(&mut site, previous).await {
            Ok(result) => remaining.push((site, result)),
            Err(why) => session.failed(IDLE, &site.column, &why),
        }
    }
    remaining
}
