//! Partitions the process's file descriptors, so that clients cannot use up the descriptors that storage and peers
//! need.
//!
//! ```text
//!   RLIMIT_NOFILE ─┬─ open before startup      the program's own, and the listeners
//!                  ├─ reserved                table files, log, snapshots, backups, runtimes, peers
//!                  ├─ health probes           on the metrics listeners, and on full client listeners
//!                  └─ clients                 the rest
//! ```
use bramble_core::engine::rocks::open_files_max;
use rustix::process::{Resource, getrlimit};

use super::budget::{KINDS, Kind, Limit};
use super::memory::engine_profile;
use crate::config::Config;

/// Reserved for the log, the engine's metadata files, files in use by a flush or a compaction, snapshots, backups,
/// the pipes to `bramblectl`, certificates, name resolution and Raft's runtime.
const OWN: usize = 56;
/// Descriptors reserved for peers: three connections in each direction for each of eight other members.
const PEERS: usize = 48;
/// A larger reserve for peers, in case non-members fill the peer listeners, which accept up to 256 connections. This
/// reserve applies only if the open file limit is at least `AMPLE_LIMIT`.
const PEERS_AND_NON_MEMBERS: usize = PEERS / 2 + 256;
const AMPLE_LIMIT: usize = 1024;
/// Descriptors used by the runtime of each connection worker thread.
const PER_WORKER: usize = 4;
/// The connections that a client listener still accepts at its limit, for health probes and the administrator. This is also
/// the minimum number of connections for the metrics listeners.
pub(crate) const PROBES: usize = 16;
/// How many of those are for the administrator.
pub(crate) const ADMINISTRATORS: usize = 4;
/// The member refuses to start if it cannot serve at least this many clients.
const CLIENTS_MIN: usize = 16;

/// Advice on raising the open file limit.
const RAISE: &str = "raise it with LimitNOFILE= in the systemd unit, `ulimit -n` in a shell, or `--ulimit nofile=` for a \
                     container";

/// The open file limit is too low for a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the open file limit (RLIMIT_NOFILE) is {limit}, and this member needs at least {needed}; {RAISE}")]
pub struct TooFewDescriptors {
    limit: usize,
    needed: usize,
}

/// The allocation of file descriptors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Descriptors {
    limit: usize,
    /// The lowest open file limit that the member can run with.
    needed: usize,
    /// Maximum number of connections across all client listeners.
    pub(crate) clients: usize,
    /// Maximum number of connections across all metrics listeners.
    pub(crate) metrics: usize,
}

impl Descriptors {
    /// Partitions the descriptors that this process has not used yet. Must be called before the data directory is
    /// opened.
    pub(crate) fn of_process(config: &Config) -> Descriptors {
        let limit = getrlimit(Resource::Nofile).current.and_then(|limit| usize::try_from(limit).ok());
        let open = std::fs::read_dir("/proc/self/fd").map_or(0, Iterator::count);
        let workers = std::thread::available_parallelism().map_or(1, usize::from);
        Descriptors::divide(config, limit.unwrap_or(usize::MAX), open, workers)
    }

    fn divide(config: &Config, limit: usize, open: usize, workers: usize) -> Descriptors {
        let if_any = |urls: usize, descriptors: usize| if urls == 0 { 0 } else { descriptors };
        let client_urls = config.listen_client.len() + config.listen_client_http.len();
        let metrics_urls = config.listen_metrics.len();
        let reserved = usize::from(open_files_max(engine_profile(config.profile), limit as u64))
            + OWN
            + if_any(
                config.cluster.listen.len(),
                if limit < AMPLE_LIMIT { PEERS } else { PEERS_AND_NON_MEMBERS },
            )
            + if_any(client_urls + metrics_urls, workers * PER_WORKER)
            + if_any(client_urls, PROBES);

        let spare = limit.saturating_sub(open + reserved);
        let metrics = if_any(metrics_urls, (spare / 16).max(PROBES));
        let needed = open + reserved + if_any(metrics_urls, PROBES) + if_any(client_urls, CLIENTS_MIN);
        Descriptors { limit, needed, clients: spare.saturating_sub(metrics), metrics }
    }

    /// Checks that the open file limit is high enough for the member to run.
    pub(crate) fn check(&self) -> Result<(), TooFewDescriptors> {
        let Descriptors { limit, needed, .. } = *self;
        if limit < needed { Err(TooFewDescriptors { limit, needed }) } else { Ok(()) }
    }

    /// Returns a log message that states the limit and how to raise it.
    pub(crate) fn advice(&self) -> String {
        format!(
            "the open file limit (RLIMIT_NOFILE) is {}, and the rest is reserved for storage and peers; {RAISE}",
            self.limit
        )
    }
}

/// Caps a budget's connection limit at `connections`. One client address may use 95 % of the connections, so other
/// clients can still connect.
pub(crate) fn capped(mut limits: [Limit; KINDS.len()], connections: usize) -> [Limit; KINDS.len()] {
    let limit = &mut limits[Kind::Connections as usize];
    if connections < limit.all {
        limit.all = connections;
        limit.one = connections - connections / 20;
    }
    limits
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{ListenUrl, Profile};

    #[test]
    fn clients_get_what_storage_and_peers_leave() {
        let single = Config::default();
        let mut member = Config { listen_metrics: vec![ListenUrl::localhost(2381)], ..Config::default() };
        member.cluster.listen = vec![ListenUrl::localhost(2380)];
        let pi = Config { profile: Profile::Pi, ..member.clone() };
        let embedded = Config { listen_client: Vec::new(), ..Config::default() };

        let cases = [
            (&single, 1024, Ok((670, 0))),
            (&member, 256, Ok((30, 16))),
            (&member, 1024, Ok((366, 24))),
            (&pi, 1024, Ok((486, 32))),
            (&member, 40_000, Ok((36_666, 2444))),
            (&member, 200, Err(242)),
            (&embedded, 130, Ok((0, 0))),
            (&embedded, 129, Err(130)),
        ];

        for (config, limit, expected) in cases {
            let divided = Descriptors::divide(config, limit, 10, 4);
            let found = divided.check().map(|()| (divided.clients, divided.metrics));
            assert_eq!(found.map_err(|error| error.needed), expected, "{limit}");
        }
    }
}
