//! Renders the flag table: `--help`, `--help-all`, `--version`, and the table in `server/docs/flags.md`.
use std::fmt::Write;

use super::table::{self, ALIASES, FLAGS, Flag, Group, Policy};
use crate::version;

const ABOUT: &str = "\
Bramble is a replicated key-value store with etcd's API, for Kubernetes on small machines.
This program is the server, and bramblectl is its client. The status page is at the client URL, by
default http://127.0.0.1:2379. If clients need certificates, `bramblectl page` opens it.

";

pub(super) const USAGE: &str = "\
Usage:
  bramble [flags]                           start a member
  bramble init [flags]                      start a cluster with TLS for members and clients
  bramble join ADDRESS --token TOKEN        join a cluster; `init` and `bramblectl member invite` print this
  sudo bramble init|join … --service        the same, but return once the service runs the member
  bramble --check-config [flags]            check flags, environment and file; starts nothing
  bramble --version                         show the versions
";

pub(super) const SOURCES: &str = "
Write flags with one dash or two, as --flag=value or --flag value. Each flag is also an environment
variable (--data-dir is ETCD_DATA_DIR) and a key of the file that --config-file names. Flags override
variables, and variables override the file.
";

const INIT: &str = "\
Usage:
  sudo bramble init --service [flags]       create the cluster, and leave its member to the service
  bramble init [flags]                      create the cluster, and run its member in the foreground

Creates a new cluster with this machine as its first member. The member creates the cluster's
certificate authorities, and listens with TLS on all addresses: on port 2379 for clients, which need
a certificate, and on port 2380 for other members. It then prints the command that adds more machines.

Run it on one machine only. If the data directory has a store already, its data is kept. The flags are
saved in the data directory, so later starts need neither `init` nor the flags.

Flags:
  --service                                 return once the systemd service runs the member
  --name=pi-1                               name of the member [the host name]
  --data-dir=/var/lib/bramble               data directory [with sudo, that of the service]
  --initial-advertise-peer-urls=URL         where other members reach this one [detected]

Next steps:
  sudo bramblectl member invite             print a new command that adds a machine
  sudo bramblectl cert issue NAME           issue a certificate for a client
  sudo bramblectl backup setup URL          schedule encrypted backups
";

const JOIN: &str = "\
Usage:
  sudo bramble join ADDRESS --token TOKEN --service     join, and leave the member to the service
  bramble join ADDRESS --token TOKEN [flags]            join, and run the member in the foreground

Adds this machine to a running cluster. The new member copies the cluster's data, and votes once it
has caught up. If the cluster has its own certificate authorities, the member gets its certificates too.

To get the whole command, run `sudo bramblectl member invite` on a member. ADDRESS is the host name,
IP address or peer URL of that member. The token expires, and it ends when that member restarts.

No data is deleted. If the data directory has the store of another cluster, the join fails, and prints
the command that moves that store to a subdirectory.

Flags:
  --token=TOKEN                             the invitation; or set BRAMBLE_JOIN_TOKEN
  --service                                 return once the systemd service runs the member
  --name=pi-2                               name of the member [the host name]
  --data-dir=/var/lib/bramble               data directory [with sudo, that of the service]
  --initial-advertise-peer-urls=URL         where other members reach this one [detected]
";

const OTHER_FLAGS: &str = "\nThe other flags of a member work here too: bramble --help\n";

/// A flag, an example value, and a description.
type Example = (&'static str, &'static str, &'static str);

/// The most commonly used flags, grouped under headings.
const FIRST: &[(&str, &[Example])] = &[
    (
        "The member",
        &[
            ("name", "pi-1", "name of the member"),
            ("data-dir", "/var/lib/bramble", "data directory"),
            ("config-file", "/etc/bramble.yml", "settings as YAML or JSON"),
        ],
    ),
    (
        "Clients",
        &[
            ("listen-client-urls", "https://0.0.0.0:2379", "URLs to listen on for clients"),
            (
                "advertise-client-urls",
                "https://10.0.0.7:2379",
                "URLs advertised to clients; required with the flag above",
            ),
            ("cert-file", "server.crt", "certificate for https://"),
            ("key-file", "server.key", "private key of the certificate"),
            ("auto-tls", "true", "alternative: generate a self-signed certificate"),
            ("trusted-ca-file", "ca.crt", "require client certificates signed by this CA"),
            ("client-cert-auth", "true", "use the certificate's common name as the user name"),
        ],
    ),
    (
        "A cluster",
        &[
            ("listen-peer-urls", "https://10.0.0.7:2380", "URLs to listen on for peers"),
            ("initial-advertise-peer-urls", "https://10.0.0.7:2380", "URLs advertised to peers"),
            ("initial-cluster", "a=https://10.0.0.7:2380,b=…", "all members of a new cluster"),
            ("initial-cluster-state", "existing", "join an existing cluster, after `member add`"),
            ("peer-cert-file", "peer.crt", "certificate for peer connections"),
            ("peer-key-file", "peer.key", "private key of the certificate"),
            ("peer-trusted-ca-file", "ca.crt", "CA that signs the peer certificates"),
            ("heartbeat-interval", "300", "for slow networks: milliseconds between heartbeats"),
            ("election-timeout", "3000", "milliseconds without a heartbeat before an election"),
        ],
    ),
    (
        "Memory and disk",
        &[
            ("profile", "pi", "less memory, one hour of history"),
            ("memory-max", "128MiB", "memory limit"),
            ("media", "sd-a1", "device profile, if auto-detection is wrong"),
            ("quota-backend-bytes", "4GiB", "reject writes above this database size"),
            ("auto-compaction-retention", "1h", "compact older history"),
        ],
    ),
    (
        "Backups (`sudo bramblectl backup setup URL` sets these, and the encryption, for the service)",
        &[
            ("backup-to", "s3://my-bucket/home", "where to upload backups; file:///mnt/stick for a stick"),
            ("backup-schedule", "@daily", "when to make them, if not every hour"),
            ("backup-encrypt-to", "age1…", "public key to encrypt them with, or `passphrase`"),
        ],
    ),
    (
        "Monitoring",
        &[
            (
                "listen-metrics-urls",
                "http://127.0.0.1:2381",
                "/metrics and /health for Prometheus and probes",
            ),
            ("log-level", "debug", "minimum log level"),
            ("log-outputs", "/var/log/bramble.log", "log file"),
        ],
    ),
];

/// The text of `--help`, for a command line that begins with this word.
pub(super) fn of_command(word: &str) -> String {
    match word {
        "init" => format!("{INIT}{OTHER_FLAGS}"),
        "join" => format!("{JOIN}{OTHER_FLAGS}"),
        _ => help(),
    }
}

fn help() -> String {
    let mut text = format!("{ABOUT}{USAGE}");
    for (heading, flags) in FIRST {
        let _ = write!(text, "\n{heading}:\n");
        for (name, example, what) in *flags {
            let default = table::find(name).map_or("", |flag| flag.default);
            let example = format!("--{name}={example}");
            let default = match default {
                "" | "false" | "0" => String::new(),
                default => format!(" [{default}]"),
            };
            let _ = writeln!(text, "  {example:<54} {what}{default}");
        }
    }
    text + SOURCES + "\nAll flags, including those of etcd that have no effect: bramble --help-all\n"
}

/// The text of `--help-all`.
pub(crate) fn all() -> String {
    let mut text = format!(
        "{ABOUT}{USAGE}{SOURCES}
Flags marked (no effect) are accepted so that etcd's command lines work; flags marked (refused)
prevent startup. The description gives the reason.
"
    );

    for group in Group::ALL {
        let _ = write!(text, "\n{}:\n", group.title());
        for flag in in_group(group) {
            let _ = writeln!(text, "  --{} '{}'", flag.name, flag.default);
            let _ = writeln!(text, "    {}{}", mark(flag.policy), flag.note);
        }
    }

    text.push_str("\nOld names:\n");
    for (old, new) in ALIASES {
        let _ = writeln!(text, "  --{old} = --{new}");
    }
    text
}

/// The output of `--version`. When the program is invoked as `etcd`, scripts read the version from the first line.
pub(crate) fn version(called_etcd: bool) -> String {
    let etcd = format!("etcd Version: {}\n", version::ETCD_SERVER);
    let bramble = format!("bramble {}\n", version::BRAMBLE);
    if called_etcd { etcd + &bramble } else { bramble + &etcd }
}

/// The flag table as Markdown.
pub fn markdown() -> String {
    let mut text = String::new();
    for group in Group::ALL {
        let _ = write!(text, "### {}\n\n| flag and default | |\n|---|---|\n", group.title());

        // Flags with the same note share a row.
        let mut remaining: Vec<_> = in_group(group).collect();
        while let Some(&first) = remaining.first() {
            let same =
                remaining.extract_if(.., |flag| flag.note == first.note && flag.policy == first.policy);
            let names: Vec<_> = same.map(with_default).collect();
            let _ = writeln!(text, "| {} | {}{} |", names.join(", "), mark(first.policy), first.note);
        }
        text.push('\n');
    }

    let (promoted, renamed): (Vec<&(&str, &str)>, Vec<_>) =
        ALIASES.iter().partition(|(old, new)| old.strip_prefix("experimental-") == Some(new));
    text.push_str("### Old names\n\n");
    for (old, new) in renamed {
        let _ = writeln!(text, "- `--{old}` is `--{new}`.");
    }
    let promoted: Vec<_> = promoted.iter().map(|(_, new)| format!("`{new}`")).collect();
    let _ = writeln!(text, "- These also work with the prefix `--experimental-`: {}.", promoted.join(", "));
    text
}

fn with_default(flag: &Flag) -> String {
    if flag.default.is_empty() {
        format!("`--{}`", flag.name)
    } else {
        format!("`--{}={}`", flag.name, flag.default)
    }
}

pub(super) fn in_group(group: Group) -> impl Iterator<Item = &'static Flag> {
    FLAGS.iter().filter(move |flag| flag.group == group)
}

fn mark(policy: Policy) -> &'static str {
    match policy {
        Policy::Honoured => "",
        Policy::Accepted => "(no effect) ",
        Policy::Refused => "(refused) ",
    }
}
