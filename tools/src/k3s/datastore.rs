//! Detects which datastore k3s uses, by the rules of `cluster.assignManagedDriver`.
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use super::MANUAL;
use super::config::K3sConfig;

/// k3s uses its embedded etcd if this directory exists under `db/etcd`, regardless of its settings (`etcd.ETCD.IsInitialized`).
pub(crate) const ETCD_LOG: &str = "member/wal";
pub(crate) const ETCD_DATABASE: &str = "member/snap/db";
/// The files of k3s's SQLite database.
pub(crate) const SQLITE_FILES: [&str; 4] = ["state.db", "state.db-wal", "state.db-shm", "state.db-journal"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Backend {
    Sqlite,
    Etcd,
    Bramble,
}

impl Backend {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Backend::Sqlite => "SQLite",
            Backend::Etcd => "embedded etcd",
            Backend::Bramble => "Bramble",
        }
    }
}

/// Where `datastore-endpoint` points.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Endpoint {
    #[default]
    Unset,
    Bramble,
    Other,
}

/// A datastore in k3s's own directory.
pub(crate) struct OwnDatastore {
    pub(crate) backend: Backend,
    /// The file of SQLite, or the directory of etcd.
    pub(crate) path: PathBuf,
}

impl OwnDatastore {
    /// Returns the one that k3s uses, or would use at its next start.
    pub(crate) fn of(config: &K3sConfig) -> Option<OwnDatastore> {
        let db = config.server_dir().join("db");
        let etcd = db.join("etcd");
        let sqlite = db.join(SQLITE_FILES[0]);

        if etcd.join(ETCD_LOG).is_dir() {
            Some(OwnDatastore { backend: Backend::Etcd, path: etcd })
        } else if config.endpoint().is_none() && sqlite.is_file() {
            Some(OwnDatastore { backend: Backend::Sqlite, path: sqlite })
        } else {
            None
        }
    }

    /// Returns the Unix time of its last write.
    pub(crate) fn written_at_s(&self) -> Option<u64> {
        let files = if self.backend == Backend::Etcd {
            self.path.join(ETCD_LOG).read_dir().ok()?.flatten().map(|entry| entry.path()).collect()
        } else {
            // A reader also writes to the index of the log.
            vec![self.path.clone(), self.path.with_file_name(SQLITE_FILES[1])]
        };

        let modified = |file: &Path| file.metadata().ok()?.modified().ok();
        let newest = files.iter().filter_map(|file| modified(file)).max()?;
        Some(newest.duration_since(UNIX_EPOCH).ok()?.as_secs())
    }
}

/// The settings and files that determine the datastore.
#[derive(Clone, Debug, Default)]
pub(crate) struct K3sFacts {
    /// The member count of the embedded etcd, or `None` if its write-ahead log does not exist.
    pub(crate) etcd_members: Option<usize>,
    pub(crate) has_sqlite: bool,
    pub(crate) endpoint: Endpoint,
    /// Whether `--datastore-endpoint` is set on the command line, which overrides all configuration files.
    pub(crate) has_endpoint_flag: bool,
    pub(crate) cluster_init: bool,
    /// Whether the `server` setting points to another server.
    pub(crate) joins: bool,
    /// Whether etcd or the API server is disabled on this node, which means that another server runs it.
    pub(crate) has_split_roles: bool,
}

impl K3sFacts {
    pub(crate) fn of(config: &K3sConfig, etcd_members: Option<usize>) -> K3sFacts {
        K3sFacts {
            etcd_members,
            has_sqlite: config.server_dir().join("db").join(SQLITE_FILES[0]).is_file(),
            endpoint: match config.endpoint() {
                None => Endpoint::Unset,
                Some(_) if config.uses_bramble() => Endpoint::Bramble,
                Some(_) => Endpoint::Other,
            },
            has_endpoint_flag: config.unit.flag("datastore-endpoint").is_some(),
            cluster_init: config.is_on("cluster-init", "K3S_CLUSTER_INIT"),
            joins: config.text("server", "K3S_URL").is_some(),
            has_split_roles: config.is_on("disable-etcd", "") || config.is_on("disable-apiserver", ""),
        }
    }

    /// Fails if Bramble's drop-in would not count, or would take k3s away from an external datastore.
    pub(crate) fn refuse_other_endpoint(&self) -> Result<(), UnsupportedK3s> {
        match self {
            K3sFacts { has_endpoint_flag: true, .. } => Err(UnsupportedK3s::EndpointFlag),
            K3sFacts { endpoint: Endpoint::Other, .. } => Err(UnsupportedK3s::ExternalDatastore),
            _ => Ok(()),
        }
    }
}

/// Why this k3s setup cannot be migrated automatically.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UnsupportedK3s {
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
    // `etcd.ETCD.migrateFromSQLite` does that.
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
pub(crate) fn check_version(output: &str) -> Result<(), UnsupportedK3s> {
    let version = output.split([' ', '+', '-', '\n']).nth(2).unwrap_or_default().trim_start_matches('v');
    let numbers: Vec<u32> = version.split('.').map_while(|number| number.parse().ok()).collect();
    let [major, minor, patch] = numbers[..] else { return Err(UnsupportedK3s::UnknownVersion) };

    match (major, minor, patch) {
        (1, 33, 10..) | (1, 34, 6..) | (1, 35, 3..) | (1, 36.., _) | (2.., ..) => Ok(()),
        _ => Err(UnsupportedK3s::TooOld { version: version.into() }),
    }
}

pub(crate) fn detect(facts: &K3sFacts) -> Result<Backend, UnsupportedK3s> {
    refuse_several(facts.etcd_members.unwrap_or(1))?;
    match facts {
        K3sFacts { etcd_members: None, endpoint: Endpoint::Bramble, .. } => Ok(Backend::Bramble),
        K3sFacts { etcd_members: None, endpoint: Endpoint::Other, .. } => {
            Err(UnsupportedK3s::ExternalDatastore)
        }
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

pub(crate) fn refuse_several(members: usize) -> Result<(), UnsupportedK3s> {
    if members <= 1 { Ok(()) } else { Err(UnsupportedK3s::SeveralMembers { members }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_datastore_is_the_one_that_k3s_chooses() {
        let sqlite = || K3sFacts { has_sqlite: true, ..K3sFacts::default() };
        let etcd = || K3sFacts { etcd_members: Some(1), cluster_init: true, ..sqlite() };
        let cases = [
            (sqlite(), Ok(Backend::Sqlite)),
            (etcd(), Ok(Backend::Etcd)),
            (K3sFacts { endpoint: Endpoint::Bramble, ..etcd() }, Ok(Backend::Etcd)),
            (K3sFacts { endpoint: Endpoint::Bramble, cluster_init: true, ..sqlite() }, Ok(Backend::Bramble)),
            (K3sFacts { endpoint: Endpoint::Other, ..sqlite() }, Err("From an external datastore")),
            (K3sFacts { etcd_members: Some(3), ..etcd() }, Err("3 members")),
            (K3sFacts { joins: true, ..etcd() }, Err("Several servers")),
            (K3sFacts { has_split_roles: true, ..etcd() }, Err("Several servers")),
            (K3sFacts { has_endpoint_flag: true, ..etcd() }, Err("would override")),
            (K3sFacts { cluster_init: true, ..sqlite() }, Err("converts SQLite")),
            (K3sFacts::default(), Err("no datastore")),
        ];

        for (facts, expected) in cases {
            match (detect(&facts).map_err(|error| error.to_string()), expected) {
                (Err(text), Err(part)) => assert!(text.contains(part), "{text}"),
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
