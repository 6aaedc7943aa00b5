//! Detects which datastore k3s uses, by the same rules as k3s, and plans the migration.
use std::path::Path;

use super::action::{Action, OldStore, SQLITE_FILES, snapshot_path};
use super::api::KubeApi;
use super::contents::etcd_members;
use super::files::{self, Edit};
use super::k3s_config::K3sConfig;
use super::k3s_link::{K3sLink, ORIGIN};
use super::program::{self, Invocation, Supervisor};
use super::service::{BrambleService, ENDPOINT};
use super::{Distribution, Procedure, journal, token, unit};
use crate::cli::report::Failure;

pub(super) const UNIT: &str = "k3s";
/// k3s uses its embedded etcd if this directory exists under `db/etcd`, regardless of its settings.
pub(super) const ETCD_LOG: &str = "member/wal";
pub(super) const ETCD_DATABASE: &str = "member/snap/db";
const KUBECONFIG: &str = "/etc/rancher/k3s/k3s.yaml";
pub(super) const MANUAL: &str = "k3s.md in Bramble's manual";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Backend {
    Sqlite,
    Etcd,
    Bramble,
}

impl Backend {
    pub(super) fn name(self) -> &'static str {
        match self {
            Backend::Sqlite => "SQLite",
            Backend::Etcd => "embedded etcd",
            Backend::Bramble => "Bramble",
        }
    }
}

/// The settings and files that determine the datastore.
#[derive(Clone, Debug, Default)]
struct K3sFacts {
    /// The member count of the embedded etcd, or `None` if its write-ahead log does not exist.
    etcd_members: Option<usize>,
    has_sqlite: bool,
    endpoint: Option<String>,
    /// Whether `--datastore-endpoint` is set on the command line, which overrides all configuration files.
    has_endpoint_flag: bool,
    cluster_init: bool,
    /// Whether the `server` setting points to another server.
    joins: bool,
    /// Whether etcd or the API server is disabled on this node, which means that another server runs it.
    has_split_roles: bool,
}

/// Why this k3s setup cannot be migrated automatically.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum UnsupportedK3s {
    // The endpoint may include a password, so it is not shown.
    #[error(
        "k3s has a datastore-endpoint that this command did not set, and other servers may share that datastore: \
         see \"From an external datastore\" in {}",
        MANUAL
    )]
    ExternalDatastore,
    #[error(
        "k3s is configured with server, disable-etcd or disable-apiserver, so it is one of several servers: see \
         \"Several servers\" in {}; if it is the only one, remove that setting",
        MANUAL
    )]
    SeveralServers,
    #[error(
        "the embedded etcd has {members} members, but this command migrates only a single server: see \
         \"Several servers\" in {}",
        MANUAL
    )]
    SeveralMembers { members: usize },
    #[error(
        "k3s.service has the flag --datastore-endpoint, which would override the new configuration: remove it"
    )]
    EndpointFlag,
    #[error(
        "k3s has cluster-init set, so its next start converts SQLite to etcd: restart k3s, or remove that setting"
    )]
    PendingConversion,
    #[error("k3s has no datastore on this machine: run the command on the server, after its first start")]
    NoDatastore,
    #[error(
        "k3s {version} cannot use a datastore on a unix socket: upgrade to 1.33.10, 1.34.6, 1.35.3 or later first"
    )]
    TooOld { version: String },
    #[error(
        "`k3s --version` prints no version, so it is unknown whether k3s can use Bramble's socket: see {}",
        MANUAL
    )]
    UnknownVersion,
}

/// Checks the output of `k3s --version` for a release that includes kine 0.14.13, which added `unix://` endpoints.
fn check_version(output: &str) -> Result<(), UnsupportedK3s> {
    let version = output.split([' ', '+', '-', '\n']).nth(2).unwrap_or_default().trim_start_matches('v');
    let numbers: Vec<u32> = version.split('.').map_while(|number| number.parse().ok()).collect();
    let [major, minor, patch] = numbers[..] else { return Err(UnsupportedK3s::UnknownVersion) };

    match (major, minor, patch) {
        (1, 33, 10..) | (1, 34, 6..) | (1, 35, 3..) | (1, 36.., _) | (2.., ..) => Ok(()),
        _ => Err(UnsupportedK3s::TooOld { version: version.into() }),
    }
}

fn detect(facts: &K3sFacts) -> Result<Backend, UnsupportedK3s> {
    refuse_several(facts.etcd_members.unwrap_or(1))?;
    match facts {
        K3sFacts { etcd_members: None, endpoint: Some(endpoint), .. } if endpoint == ENDPOINT => {
            Ok(Backend::Bramble)
        }
        K3sFacts { etcd_members: None, endpoint: Some(_), .. } => Err(UnsupportedK3s::ExternalDatastore),
        K3sFacts { joins: true, .. } | K3sFacts { has_split_roles: true, .. } => {
            Err(UnsupportedK3s::SeveralServers)
        }
        K3sFacts { has_endpoint_flag: true, .. } => Err(UnsupportedK3s::EndpointFlag),
        K3sFacts { etcd_members: Some(_), .. } => Ok(Backend::Etcd),
        K3sFacts { has_sqlite: true, cluster_init: true, .. } => Err(UnsupportedK3s::PendingConversion),
        K3sFacts { has_sqlite: true, .. } => Ok(Backend::Sqlite),
        _ => Err(UnsupportedK3s::NoDatastore),
    }
}

pub(super) fn refuse_several(members: usize) -> Result<(), UnsupportedK3s> {
    if members <= 1 { Ok(()) } else { Err(UnsupportedK3s::SeveralMembers { members }) }
}

impl K3sConfig {
    /// Names the datastore other than Bramble that k3s uses, if it has one.
    pub(super) async fn other_datastore(
        &self,
        supervisor: &Supervisor,
    ) -> Result<Option<&'static str>, Failure> {
        Ok(match self.facts(supervisor).await? {
            K3sFacts { etcd_members: Some(_), .. } => Some(Backend::Etcd.name()),
            K3sFacts { has_endpoint_flag: true, .. } => return Err(UnsupportedK3s::EndpointFlag.into()),
            _ if self.uses_bramble() => None,
            K3sFacts { endpoint: Some(_), .. } => return Err(UnsupportedK3s::ExternalDatastore.into()),
            K3sFacts { has_sqlite, .. } => has_sqlite.then_some(Backend::Sqlite.name()),
        })
    }

    fn kubectl(&self) -> Invocation {
        let mut kubectl = Invocation::of(&["k3s", "kubectl"]);
        let file = self.text("write-kubeconfig", "K3S_KUBECONFIG_OUTPUT").unwrap_or(KUBECONFIG);
        // The user's own KUBECONFIG may point to a different cluster.
        if Path::new(file).exists() {
            kubectl.variables.insert("KUBECONFIG".into(), file.into());
        }
        kubectl
    }

    async fn facts(&self, supervisor: &Supervisor) -> Result<K3sFacts, Failure> {
        let db = self.server_dir().join("db");
        let mut members = None;
        if db.join("etcd").join(ETCD_LOG).is_dir() {
            // Retry on error, because a running etcd may overwrite a page while it is being read.
            let count = || etcd_members(&db.join("etcd").join(ETCD_DATABASE));
            if count().is_err() {
                supervisor.pause(std::time::Duration::from_secs(1)).await?;
            }
            members = Some(count().or_else(|_| count())?);
        }

        Ok(K3sFacts {
            etcd_members: members,
            has_sqlite: db.join(SQLITE_FILES[0]).is_file(),
            endpoint: self.text("datastore-endpoint", "K3S_DATASTORE_ENDPOINT").map(str::to_owned),
            has_endpoint_flag: self.unit.flag("datastore-endpoint").is_some(),
            cluster_init: self.is_on("cluster-init", "K3S_CLUSTER_INIT"),
            joins: self.text("server", "K3S_URL").is_some(),
            has_split_roles: self.is_on("disable-etcd", "") || self.is_on("disable-apiserver", ""),
        })
    }

    /// Returns the command that restores the embedded etcd, with the service's arguments and environment variables.
    fn restore(&self) -> Invocation {
        let path = format!("--cluster-reset-restore-path={}", snapshot_path().display());
        let mut restore = Invocation::of(&["k3s", "server", "--cluster-reset", &path]);
        restore.private =
            self.unit.arguments().iter().skip_while(|word| *word != "server").skip(1).cloned().collect();
        // Otherwise k3s would look for the snapshot file in the S3 bucket.
        restore.private.extend(self.is_on("etcd-s3", "").then(|| "--etcd-s3=false".into()));
        restore.variables = self.unit.variables().clone();
        restore
    }
}

/// Plans the migration; `None` if k3s already uses the target datastore.
pub(super) async fn plan(back: bool, supervisor: &Supervisor) -> Result<Option<Procedure>, Failure> {
    let config = K3sConfig::read()?;
    let facts = config.facts(supervisor).await?;
    if !back && facts.etcd_members.is_none() && config.uses_bramble() {
        return Ok(None);
    }

    let backend = detect(&facts)?;
    if back != (backend == Backend::Bramble) {
        return Ok(None);
    }

    program::require("k3s")?;
    if !back {
        let output = supervisor.run(&Invocation::of(&["k3s", "--version"])).await?;
        check_version(&String::from_utf8_lossy(&output))?;
    }

    let bramble = BrambleService::gather(back, supervisor).await?;
    let is_active = supervisor.unit_is("is-active", UNIT).await?;
    let mut procedure = Procedure {
        distribution: Distribution::K3s,
        back,
        from: backend.name().into(),
        to: Backend::Bramble.name().into(),
        kubectl: config.kubectl(),
        actions: Vec::new(),
        switch: 0,
        notes: Vec::new(),
    };

    if back {
        procedure.actions.extend(bramble.ensure_active());
        // Migrating back must also work while k3s is broken.
        let api = KubeApi { kubectl: &procedure.kubectl, supervisor };
        if is_active && api.nodes().await.is_ok() {
            procedure.actions.push(Action::ListObjects);
        }
        procedure.actions.push(Action::control("systemctl", "stop", UNIT, is_active.then_some("start")));
        plan_back(&mut procedure, &config, &bramble)?;
    } else {
        procedure
            .actions
            .extend((!is_active).then(|| Action::control("systemctl", "start", UNIT, Some("stop"))));
        plan_there(&mut procedure, backend, &config, &bramble)?;
    }

    procedure
        .actions
        .extend([Action::control("systemctl", "start", UNIT, Some("stop")), Action::CompareObjects]);
    Ok(Some(procedure))
}

fn plan_there(
    procedure: &mut Procedure,
    from: Backend,
    config: &K3sConfig,
    bramble: &BrambleService,
) -> Result<(), Failure> {
    let server = config.server_dir();
    let Procedure { actions, switch, notes, .. } = procedure;
    let db = server.join("db");
    let old = match from {
        Backend::Etcd => OldStore::Etcd(db.join("etcd")),
        _ => OldStore::Sqlite(db.join(SQLITE_FILES[0])),
    };

    actions.extend(bramble.prepare()?);
    actions.extend([Action::ListObjects, Action::control("systemctl", "stop", UNIT, Some("start"))]);
    let link = K3sLink::Socket { origin: from };
    actions.extend(bramble.take_over(old, UNIT, link.unit_drop_in())?);
    let text = link.settings()?;
    actions
        .push(Action::configure(&config.drop_in, "use Bramble, without leader elections", |_| Some(text))?);
    *notes = bramble.notes();
    notes.push(token::note(&config.token_file()));
    notes.push(
        "k3s does not back up Bramble: its snapshot schedule and `k3s etcd-snapshot` work only with embedded etcd."
            .into(),
    );

    if from == Backend::Etcd {
        let to = files::unused(&db, "before-migration");
        notes.push(format!("The old etcd is kept in {}.", to.display()));
        notes.push(
            "Nodes keep the finalizer wrangler.cattle.io/managed-etcd-controller. Before you delete a node, remove it \
             with `k3s kubectl edit node NAME`."
                .into(),
        );
        actions.push(Action::MoveAside { dir: db, names: vec!["etcd".into()], to });
    }

    notes.push(bramble.growth_note().into());
    notes.push("To migrate back, keeping all later changes: sudo bramblectl migrate k3s --back".into());
    *switch = actions.len() - 1;
    Ok(())
}

fn plan_back(procedure: &mut Procedure, config: &K3sConfig, bramble: &BrambleService) -> Result<(), Failure> {
    let text = files::read(&config.drop_in)?.unwrap_or_default();
    let origin = text.lines().find_map(|line| line.strip_prefix(ORIGIN));
    let Some(to) = [Backend::Sqlite, Backend::Etcd].into_iter().find(|to| Some(to.name()) == origin) else {
        return Err(Failure::new(format!(
            "{} does not name the earlier datastore: add the line `{ORIGIN}SQLite` or `{ORIGIN}embedded etcd`",
            config.drop_in.display()
        )));
    };

    let db = config.server_dir().join("db");
    let actions = &mut procedure.actions;
    let names = match to {
        Backend::Etcd => vec!["etcd".to_owned()],
        _ => SQLITE_FILES.map(String::from).into(),
    };

    if names.iter().any(|name| files::exists(&db.join(name))) {
        actions.push(Action::MoveAside {
            dir: db.clone(),
            names,
            to: files::unused(&db, "before-migration"),
        });
    }

    let leave = Action::configure(&config.drop_in, &format!("use {}", to.name()), |_| None)?;
    if to == Backend::Etcd {
        // k3s restores a snapshot only if no datastore endpoint is set. Prevent k3s from starting in the meantime,
        // because a reboot would otherwise start an empty cluster.
        let guard = format!(
            "# Run `bramblectl migrate k3s --back` again.\n[Unit]\nAssertPathExists=!{}\n",
            journal::FOLDER
        );
        let guard = Edit::of(&unit::drop_in(UNIT, "bramble-restore"), |_| Some(guard))?;
        let name = files::read(&db.join("etcd/name"))?;

        actions.extend([
            Action::Configure {
                edit: guard.clone(),
                purpose: "prevent k3s from starting during the restore".into(),
            },
            leave,
            Action::RestoreEtcd { dir: db, name, restore: config.restore() },
            Action::Configure { edit: guard.reversed(), purpose: "the restore is complete".into() },
        ]);
    } else {
        actions.extend([Action::ExportSqlite { dir: db }, leave]);
    }

    procedure.switch = actions.len() - 1;
    let (retire, note) = bramble.retire(UNIT)?;
    actions.extend(retire);
    procedure.to = to.name().into();
    procedure.notes = vec![note];
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_datastore_is_the_one_that_k3s_chooses() {
        let sqlite = || K3sFacts { has_sqlite: true, ..K3sFacts::default() };
        let etcd = || K3sFacts { etcd_members: Some(1), cluster_init: true, ..sqlite() };
        let endpoint = |url: &str| Some(url.to_owned());
        let cases = [
            (sqlite(), Ok(Backend::Sqlite)),
            (etcd(), Ok(Backend::Etcd)),
            (K3sFacts { endpoint: endpoint(ENDPOINT), ..etcd() }, Ok(Backend::Etcd)),
            (K3sFacts { endpoint: endpoint(ENDPOINT), cluster_init: true, ..sqlite() }, Ok(Backend::Bramble)),
            (
                K3sFacts { endpoint: endpoint("mysql://u:secret@db"), ..sqlite() },
                Err("From an external datastore"),
            ),
            (K3sFacts { etcd_members: Some(3), ..etcd() }, Err("3 members")),
            (K3sFacts { joins: true, ..etcd() }, Err("Several servers")),
            (K3sFacts { has_split_roles: true, ..etcd() }, Err("Several servers")),
            (K3sFacts { has_endpoint_flag: true, ..etcd() }, Err("would override")),
            (K3sFacts { cluster_init: true, ..sqlite() }, Err("converts SQLite")),
            (K3sFacts::default(), Err("no datastore")),
        ];

        for (facts, expected) in cases {
            match (detect(&facts).map_err(|error| error.to_string()), expected) {
                (Err(text), Err(part)) => assert!(text.contains(part) && !text.contains("secret"), "{text}"),
                (found, expected) => assert_eq!(found, expected.map_err(str::to_owned), "{facts:?}"),
            }
        }
    }

    #[test]
    fn only_releases_that_know_unix_sockets_are_migrated() {
        let check = |version| {
            check_version(&format!("k3s version v{version}+k3s1 (0123abcd)\ngo version go1.25.7\n"))
        };
        for version in ["1.33.10", "1.34.6", "1.35.3", "1.36.0-rc1"] {
            assert_eq!(check(version), Ok(()));
        }
        for version in ["1.32.13", "1.33.9", "1.34.5", "1.35.2"] {
            assert_eq!(check(version), Err(UnsupportedK3s::TooOld { version: version.into() }));
        }
        assert_eq!(check("dev"), Err(UnsupportedK3s::UnknownVersion));
    }
}
