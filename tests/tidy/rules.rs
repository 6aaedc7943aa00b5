//! The rules for the layout of the repository and the dependencies between modules.

/// The exact top level, without dotfiles and files that git ignores.
pub const TOP_LEVEL: &[&str] = &[
    "CHANGELOG.md",
    "Cargo.lock",
    "Cargo.toml",
    "LICENSE",
    "README.md",
    "bench",
    "proto",
    "server",
    "store",
    "tests",
    "tools",
];

/// The maximum number of lines in a file. Blank lines, inline tests and generated code do not count.
pub const FILE_LINES_MAX: usize = 600;

/// Forbids the files under `under`, except for those under `except`, to name these crates or modules in code.
pub struct Names {
    pub under: &'static [&'static str],
    pub except: &'static [&'static str],
    pub never: &'static [&'static str],
    pub because: &'static str,
}

impl Names {
    /// Whether the rule applies to this file.
    pub fn applies(&self, path: &str) -> bool {
        let among = |folders: &[&str]| folders.iter().any(|folder| path.starts_with(folder));
        path.ends_with(".rs") && among(self.under) && !among(self.except)
    }
}

/// Restrictions in addition to [`LAYERS`].
pub const NAMES: &[Names] = &[
    Names {
        under: &["store/", "server/", "tools/", "proto/", "bench/", "tests/"],
        except: &["store/core/src/engine/rocks", "store/bindgen/", "tests/tidy/"],
        never: &["rocksdb"],
        because: "only the engine module depends on RocksDB",
    },
    Names {
        under: &["store/", "server/", "tools/", "proto/", "bench/", "tests/"],
        except: &["server/src/raft/", "tests/tidy/"],
        never: &["openraft", "openraft_rt", "openraft_rt_tokio", "openraft_macros"],
        because: "only the raft module depends on openraft",
    },
    Names {
        under: &["store/core/src/", "store/src/"],
        except: &[],
        never: &["tokio", "tonic", "prost", "bramble_proto", "bramble_server", "rand", "getrandom"],
        because: "the store can be embedded without an async runtime, a network or randomness",
    },
    Names {
        under: &["store/core/src/mvcc/"],
        except: &[],
        never: &[
            "crate::lease",
            "crate::auth",
            "crate::watch",
            "crate::alarm",
            "crate::state",
            "crate::store",
        ],
        because: "sibling modules are independent; their parent combines them",
    },
    Names {
        under: &[
            "store/core/src/lease/",
            "store/core/src/auth/",
            "store/core/src/alarm",
            "store/core/src/members",
        ],
        except: &[],
        never: &["crate::mvcc", "crate::watch", "crate::state", "crate::store"],
        because: "sibling modules are independent; their parent combines them",
    },
    Names {
        under: &["store/core/src/log/", "store/core/src/disk/", "store/core/src/engine/"],
        except: &[],
        never: &["crate::mvcc", "crate::watch", "crate::lease", "crate::state", "crate::store"],
        because: "the storage layer does not interpret the bytes that it stores",
    },
    Names {
        under: &["server/src/rpc/"],
        except: &[],
        never: &["crate::raft", "crate::peer", "bramble_core::state", "bramble_core::engine"],
        because: "the services are the in-process client plus conversion",
    },
    Names {
        under: &["server/src/raft/"],
        except: &[],
        never: &["bramble_core::state"],
        because: "consensus is independent of the state machine",
    },
    Names {
        under: &[
            "server/src/backups/",
            "server/src/client/",
            "server/src/cluster/",
            "server/src/lease/",
            "server/src/limits/",
            "server/src/node/",
            "server/src/replica/",
            "server/src/upkeep/",
            "server/src/watch/",
        ],
        except: &[],
        never: &["bramble_proto"],
        because: "only rpc converts between protobuf messages and the store's types",
    },
    Names {
        under: &["server/src/"],
        // These need the date: logs and metrics, the lifetime of signed tokens and certificates, and the age
        // of a file of certificates.
        except: &[
            "server/src/program/logging/",
            "server/src/rpc/slow_log.rs",
            "server/src/metrics/",
            "server/src/auth/jwt",
            "server/src/tls",
            "server/src/calendar.rs",
        ],
        never: &["SystemTime", "UNIX_EPOCH"],
        because: "a board may boot without the date: leases, elections and files use the monotonic clock",
    },
    Names {
        under: &["tests/", "store/tests/", "server/tests/", "tools/tests/"],
        // These start cargo, build scripts or the simulation itself, which need the developer's variables.
        except: &[
            "tests/harness/child.rs",
            "tests/harness/tools.rs",
            "tests/embed/outside.rs",
            "tests/packages/",
            "tests/planted/",
            "tests/sim/runs.rs",
            "tests/tidy/",
        ],
        never: &["Command::new"],
        because: "`child::command` keeps the developer's variables and this machine's service out of a test",
    },
    Names {
        under: &["tools/", "bench/"],
        // It times the calls of the server's library.
        except: &["bench/scale/"],
        never: &["bramble_server"],
        because: "a tool must open data that the server cannot",
    },
];

/// Text that no Rust code may contain, with the reason.
pub const NEVER_ANYWHERE: &[(&str, &str)] = &[
    ("todo!(", "no unfinished code"),
    ("unimplemented!(", "no unfinished code"),
    ("#[ignore", "a test that does not run proves nothing"),
    (".unwrap()", "use expect, and say why it cannot fail"),
    ("#[doc(hidden)]", "make it private, or move it to a crate without a stable API"),
    ("#[deprecated", "delete it, and add an upgrade step if the manual has shown it"),
    ("mod internal;", "place items by their subject"),
    ("mod utils;", "name a module for its one job"),
    ("mod util;", "name a module for its one job"),
];

/// The store must not depend on crates whose names begin like this.
pub const STORE_DEPENDENCIES: &[&str] =
    &["tokio", "tonic", "prost", "bramble-proto", "bramble-server", "rand", "getrandom", "openraft", "hyper"];

/// Parts of paths that exist on one machine only, in lower case.
pub const PRIVATE_PATHS: &[&str] = &["/home/", "/root/", "/users/"];

/// The store gets time, threads and the network from outside. `store/core/src/disk` has the real disk.
pub const STORE_IS_DETERMINISTIC: Names = Names {
    under: &["store/core/src/", "store/src/"],
    except: &["store/core/src/engine/rocks"],
    never: &["Instant", "SystemTime", "thread::spawn", "std::net", "TcpStream", "UdpSocket"],
    because: "the same calls give the same results: no clock, no threads, no sockets",
};

/// The modules of a folder, from the top layer down. A module may use only the layers below its own, so modules of one
/// layer are independent and no cycle is possible. `server/docs/architecture.md` describes them.
pub struct Layers {
    pub folder: &'static str,
    pub layers: &'static [&'static [&'static str]],
}

pub const LAYERS: &[Layers] = &[
    Layers { folder: "server/src", layers: SERVER },
    Layers {
        folder: "server/src/cluster",
        layers: &[
            &["inbox", "withdrawal"],
            &["out_of_service"],
            &["bootstrap", "membership", "transfer"],
            &["reachability"],
            &["identity"],
            &["state"],
            &["call", "origin", "startup_inbox"],
            &["foreign_calls"],
        ],
    },
    Layers {
        folder: "server/src/http",
        layers: &[
            &["listener"],
            &["access", "http2", "routes"],
            &["gateway"],
            &["connection_limits", "json_error", "plain_text", "response_permit"],
        ],
    },
    Layers {
        folder: "server/health/src",
        layers: &[
            &["tests"],
            &["cluster", "outcomes", "reachability", "summary"],
            &["assessment", "writes"],
            &["backups", "certificates", "storage"],
            &[
                "changes",
                "copy",
                "destinations",
                "kubernetes",
                "machine",
                "pod",
                "saturation",
                "settings",
                "shared_settings",
                "store",
                "witness",
            ],
            &["backup_errors", "network"],
            &["sickness"],
            &["ranking"],
            &["facts"],
            &["finding", "observations"],
            &["setting_facts", "text"],
        ],
    },
    Layers {
        folder: "server/setup/src",
        layers: &[
            &["shared", "store_terms"],
            &["startup"],
            &["rollback"],
            &["operator"],
            &["printed"],
            &["installation", "portable", "redact", "set_up_record"],
            &["backups", "service"],
            &["account", "credentials", "initial_cluster"],
            &["administrator", "etcd_members", "host", "layout", "pasted", "settings", "systemd"],
        ],
    },
    Layers {
        folder: "tools/src",
        layers: &[
            &["testing"],
            &["program"],
            &["commands"],
            &["kine", "repository"],
            &["machine"],
            &["client"],
            &["kubernetes"],
            &["k3s"],
            &["files"],
            &["context"],
            &["cli"],
        ],
    },
];

const SERVER: &[&[&str]] = &[
    &["program", "testing"],
    &["node"],
    &["http"],
    &["rpc", "overview"],
    &["client"],
    &["backups"],
    &["cluster"],
    &["upkeep", "lease", "watch"],
    &["replica"],
    &["raft"],
    &["peer"],
    &["tls"],
    &["auth", "wear", "limits"],
    &["config"],
    &["metrics"],
    &["environment", "failure"],
    &["free_space"],
    &["calendar", "disk_budget", "error", "threads", "trace", "version", "wakeups"],
];

/// How many types of product code may share a name.
pub const SAME_TYPE_NAME_MAX: usize = 2;
