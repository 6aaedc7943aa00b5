//! Detects which datastore k3s uses, by the same rules as k3s.
use bramble_setup::internal::socket::ENDPOINT;

use super::MANUAL;

/// k3s uses its embedded etcd if this directory exists under `db/etcd`, regardless of its settings.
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

/// The settings and files that determine the datastore.
#[derive(Clone, Debug, Default)]
pub(crate) struct K3sFacts {
    /// The member count of the embedded etcd, or `None` if its write-ahead log does not exist.
    pub(crate) etcd_members: Option<usize>,
    pub(crate) has_sqlite: bool,
    pub(crate) endpoint: Option<String>,
    /// Whether `--datastore-endpoint` is set on the command line, which overrides all configuration files.
    pub(crate) has_endpoint_flag: bool,
    pub(crate) cluster_init: bool,
    /// Whether the `server` setting points to another server.
    pub(crate) joins: bool,
    /// Whether etcd or the API server is disabled on this node, which means that another server runs it.
    pub(crate) has_split_roles: bool,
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
