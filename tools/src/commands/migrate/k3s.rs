//! Detects which datastore k3s uses, by the same rules as k3s, and plans the migration.
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde_json::Value;

use bramble_setup::systemd::Unit;

use super::action::{Action, OldStore, SQLITE_FILES, snapshot_path};
use super::api::KubeApi;
use super::contents::etcd_members;
use super::files::{self, Edit};
use super::program::{self, Invocation, Supervisor};
use super::service::{BrambleService, ENDPOINT};
use super::{Distribution, Procedure, journal, token, unit};
use crate::cli::report::Failure;

pub(super) const UNIT: &str = "k3s";
/// k3s uses its embedded etcd if this directory exists under `db/etcd`, regardless of its settings.
pub(super) const ETCD_LOG: &str = "member/wal";
pub(super) const ETCD_DATABASE: &str = "member/snap/db";
/// Where `connect` puts the client certificate.
pub(super) const CERTIFICATE_DIR: &str = "/etc/bramble";
const CONFIG: &str = "/etc/rancher/k3s/config.yaml";
const KUBECONFIG: &str = "/etc/rancher/k3s/k3s.yaml";
const DATA_DIR: &str = "/var/lib/rancher/k3s";
/// The name of the drop-in file. k3s reads its drop-ins in alphabetical order, and the last value wins.
const DROP_IN: &str = "zz-bramble.yaml";
/// The prefix of the drop-in line that records the previous datastore.
const ORIGIN: &str = "# --back returns to: ";
const SLOW_ELECTION: &str = "\
# k3s renews a lease of its own every 2 s. Remove these lines before you add a second server.
[Service]
Environment=CATTLE_ELECTION_RETRY_PERIOD=60s CATTLE_ELECTION_RENEW_DEADLINE=150s CATTLE_ELECTION_LEASE_DURATION=180s
";
const MANUAL: &str = "k3s.md in Bramble's manual";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Backend {
    Sqlite,
    Etcd,
    Bramble,
}

impl Backend {
    fn name(self) -> &'static str {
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

/// The k3s settings. Flags override configuration files, which override environment variables.
pub(super) struct K3sConfig {
    unit: Unit,
    in_files: BTreeMap<String, String>,
    pub(super) drop_in: PathBuf,
}

impl K3sConfig {
    pub(super) fn read() -> Result<K3sConfig, Failure> {
        let unit = Unit::read(UNIT)?.unwrap_or_default();
        let main =
            unit.variable("K3S_CONFIG_FILE").or(unit.flag("config")).or(unit.flag("c")).unwrap_or(CONFIG);
        if !main.starts_with('/') {
            return Err(Failure::new(format!("the k3s configuration is not a local file: follow {MANUAL}")));
        }

        let folder = PathBuf::from(format!("{main}.d"));
        let is_yaml = |name: &String| [".yaml", ".yml"].iter().any(|end| name.to_lowercase().ends_with(end));
        let drop_ins = files::names(&folder)?.into_iter().filter(is_yaml).map(|name| folder.join(name));
        let mut in_files = BTreeMap::new();
        for path in [PathBuf::from(main)].into_iter().chain(drop_ins).filter(|path| path.is_file()) {
            let read = scalars(&files::read(&path)?.unwrap_or_default());
            in_files
                .extend(read.map_err(|why| Failure::new(format!("cannot read {}: {why}", path.display())))?);
        }
        Ok(K3sConfig { unit, in_files, drop_in: folder.join(DROP_IN) })
    }

    /// Returns the value of a setting, or `None` if it is unset or empty.
    fn text(&self, name: &str, variable: &str) -> Option<&str> {
        let in_files = self.in_files.get(name).map(String::as_str);
        self.unit.flag(name).or(in_files).or(self.unit.variable(variable)).filter(|text| !text.is_empty())
    }

    fn is_on(&self, name: &str, variable: &str) -> bool {
        let is_true = |text| crate::cli::boolean::parse_bool(text) == Ok(true);
        self.unit.flag(name) == Some("") || self.text(name, variable).is_some_and(is_true)
    }

    fn server_dir(&self) -> PathBuf {
        let dir = self.unit.flag("d").or(self.text("data-dir", "K3S_DATA_DIR"));
        Path::new(dir.unwrap_or(DATA_DIR)).join("server")
    }

    pub(super) fn token_file(&self) -> PathBuf {
        self.server_dir().join("token")
    }

    pub(super) fn is_migrated(&self) -> bool {
        self.text("datastore-endpoint", "K3S_DATASTORE_ENDPOINT") == Some(ENDPOINT)
    }

    pub(super) fn uses_bramble(&self) -> bool {
        let certificate = self.text("datastore-certfile", "K3S_DATASTORE_CERTFILE");
        self.is_migrated() || certificate.is_some_and(|path| Path::new(path).starts_with(CERTIFICATE_DIR))
    }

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
            joins: self.unit.flag("s").or(self.text("server", "K3S_URL")).is_some(),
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

/// The first line of a YAML parser error. The remaining lines quote the file, which may contain the token.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
struct YamlError(String);

/// Returns the scalar (non-list) settings in a file. A `+` after a key appends to a list.
fn scalars(text: &str) -> Result<Vec<(String, String)>, YamlError> {
    let options = serde_saphyr::options! { duplicate_keys: serde_saphyr::DuplicateKeyPolicy::LastWins };
    let first_line = |error: serde_saphyr::Error| YamlError(error.to_string().lines().take(1).collect());
    let settings: Option<BTreeMap<String, Value>> =
        serde_saphyr::from_str_with_options(text, options).map_err(first_line)?;
    let scalar = |(key, value): (String, Value)| {
        let text = match value {
            Value::Array(_) | Value::Object(_) => return None,
            Value::Null => String::new(),
            Value::String(text) => text,
            other => other.to_string(),
        };
        Some((key.trim_end_matches('+').to_owned(), text))
    };
    Ok(settings.into_iter().flatten().filter_map(scalar).collect())
}

fn drop_in_text(from: Backend) -> String {
    format!(
        "# Written by `bramblectl migrate k3s`.\n{ORIGIN}{}\n\
         datastore-endpoint: {ENDPOINT}\n\
         # k3s turns leader elections on for any etcd. A single server needs none, and they double the writes.\n\
         # Remove these lines before you add a second server.\n\
         kube-controller-manager-arg+:\n  - leader-elect=false\n\
         kube-scheduler-arg+:\n  - leader-elect=false\n\
         kube-cloud-controller-manager-arg+:\n  - leader-elect=false\n",
        from.name()
    )
}

/// Plans the migration; `None` if k3s already uses the target datastore.
pub(super) async fn plan(back: bool, supervisor: &Supervisor) -> Result<Option<Procedure>, Failure> {
    let config = K3sConfig::read()?;
    let backend = detect(&config.facts(supervisor).await?)?;
    if back != (backend == Backend::Bramble) {
        return Ok(None);
    }

    program::require("k3s")?;
    if !back {
        let output = supervisor.run(&Invocation::of(&["k3s", "--version"])).await?;
        check_version(&String::from_utf8_lossy(&output))?;
    }

    let bramble = BrambleService::gather(supervisor).await?;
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
    actions.extend(bramble.take_over(old, UNIT, &format!("{SLOW_ELECTION}{}", token::unit_line()))?);
    let text = drop_in_text(from);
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
    fn configuration_files_are_read() {
        let pair = |key: &str, value: &str| (key.to_owned(), value.to_owned());
        for empty in ["", "# nothing\n", "---\n"] {
            assert_eq!(scalars(empty), Ok(Vec::new()));
        }
        assert_eq!(scalars(&drop_in_text(Backend::Etcd)), Ok(vec![pair("datastore-endpoint", ENDPOINT)]));
        let text = "cluster-init: true\ndisable: [a]\nserver:\n\"data-dir\": '/old'\ndata-dir: /d # disk\n";
        let read = vec![pair("cluster-init", "true"), pair("data-dir", "/d"), pair("server", "")];
        assert_eq!(scalars(text), Ok(read));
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
