//! The commands and flags of `bramblectl`.
// The doc comments of arguments are also the text of `--help`, so their URLs cannot be Markdown links.
#![allow(rustdoc::bare_urls)]
#![allow(missing_docs, reason = "a doc comment would replace the help of what is flattened")]
use std::path::PathBuf;

use clap::{Arg, ArgAction, CommandFactory, Parser, Subcommand};
use clap_complete::Shell;

use super::backup_setup::BackupCommand;
use super::etcd::print::Format;
use super::etcdutl_flags::EtcdutlFlags;
use super::help::HELP_ALL;
use super::{cert, doctor, etcd, import, log, migrate, page, recover, snapshot, status, usage, witness};
use crate::cli::confirm::Consent;
use crate::client::Connection;

/// Administers Bramble members. Uses etcd's v3 API, so it works with etcd members too.
#[derive(Parser)]
// Commands may be abbreviated, as in etcdctl: `compact`, `end health`.
#[command(name = "bramblectl", version, infer_subcommands = true)]
pub struct CommandLine {
    #[command(subcommand)]
    pub command: Command,
    #[command(flatten)]
    pub connection: Connection,
    #[arg(short = 'd', long = "discovery-srv", global = true, hide = true, value_parser = refuse_discovery)]
    _discovery_srv: Option<String>,
    #[arg(long = "discovery-srv-name", global = true, hide = true)]
    _discovery_srv_name: Option<String>,
    #[arg(long = "insecure-discovery", global = true, hide = true)]
    _insecure_discovery: bool,
    /// Output format
    #[arg(
        short,
        long,
        visible_short_alias = 'w',
        visible_alias = "write-out",
        env = "ETCDCTL_WRITE_OUT",
        global = true,
        value_enum,
        ignore_case = true,
        default_value_t = Format::Simple
    )]
    pub output: Format,
    /// Prints bytes in hexadecimal
    #[arg(long, env = "ETCDCTL_HEX", global = true)]
    pub hex: bool,
    /// Accepted and ignored, for scripts written for etcdctl
    #[arg(long = "debug", global = true, hide = true)]
    _debug: bool,
}

#[derive(Subcommand)]
pub enum Command {
    /// Diagnoses this machine and its cluster, or the cluster at --endpoints, and suggests fixes. Exit code 0: all
    /// checks passed; 1: warnings; 2: faults or outages
    Doctor(doctor::Doctor),
    /// Shows the members and their problems; exit code 1 if an endpoint does not answer or reports an error
    Status(status::StatusArguments),
    /// Serves the status page to a browser on this machine, or at the other end of an SSH tunnel
    Page(page::PageArguments),
    /// Shows what fills a store or a backup, by kind, namespace or prefix; lists the largest keys
    Du(usage::Du),
    /// Shows what is written most, by kind, namespace or prefix, and by key; watches for a while
    Top(usage::Top),
    /// Creates a data directory from a running or stopped etcd, k3s or MicroK8s, or from a snapshot of etcd or Bramble
    Import {
        /// A snapshot (`etcdctl snapshot save`), the data directory of a stopped etcd or of Bramble on a read-only card,
        /// the database of k3s (state.db), or the endpoint of a running etcd, k3s or MicroK8s (http://HOST:PORT, https://HOST:PORT, unix://PATH)
        source: PathBuf,
        /// The new data directory: must be missing or empty
        #[arg(long, env = "ETCD_DATA_DIR")]
        data_dir: PathBuf,
        /// Bumps the revision by this amount and compacts all history, so that clients that watched the old cluster
        /// must list and watch again
        #[arg(long, default_value_t = import::RAISE, value_parser = clap::value_parser!(i64).range(0..))]
        bump_revision: i64,
        /// Keeps revisions and history: use this for a copy of the old cluster, never for its replacement
        #[arg(long, conflicts_with = "bump_revision")]
        keep_revisions: bool,
        /// Accepts a file that does not end with its SHA-256, such as a copy of etcd's own (member/snap/db)
        #[arg(long)]
        skip_hash_check: bool,
        /// Accepts the directory of an etcd member whose cluster has other voters, although those may have later writes
        #[arg(long)]
        accept_loss: bool,
        #[command(flatten)]
        etcdutl: EtcdutlFlags,
    },
    /// Client certificates: issue, renew, list, revoke, rotate-ca
    #[command(subcommand)]
    Cert(cert::CertCommand),
    /// The third vote of a cluster of two members: add, remove
    #[command(subcommand)]
    Witness(witness::WitnessVerb),
    /// Moves the k3s or MicroK8s on this machine to Bramble, or back; rolls back on any failure
    Migrate(migrate::Migrate),
    /// Points the k3s or MicroK8s on this machine to the cluster's data, without an import
    Connect(migrate::Connect),
    /// For `bramble init --service`: prints the command that adds up to so many boards
    #[command(hide = true)]
    InviteFirst { boards: u8 },
    /// For `bramble init --service`: lets a service that has only its socket listen with TLS too
    #[command(hide = true)]
    AddTlsListener,
    /// For the Helm chart: derives the members' certificate from a secret that they share
    #[command(hide = true)]
    DerivePeerCertificate(super::peer_certificate::DerivePeerCertificate),
    /// Backups of the whole state: save, restore, status, verify, diff
    #[command(subcommand)]
    Snapshot(snapshot::Verb),
    /// The settings of the whole cluster: shows each value and who differs, or changes one
    Config(super::config::ConfigCommand),
    /// Scheduled backups: set them up, change their passphrase, and check that the newest can be restored
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Takes back one action, such as a deleted namespace or a bad apply; lists them without an argument
    Undo(super::undo::command::Undo),
    /// Lists what has changed and when, and prints the command that undoes a mass deletion
    Changes(super::undo::changes::ListChanges),
    #[command(flatten)]
    Image(snapshot::ImageCommand),
    /// Checks a data directory for damage and changes nothing; exit code 3 if it is damaged
    Check {
        /// The data directory of a stopped server
        #[arg(long, env = "ETCD_DATA_DIR")]
        data_dir: PathBuf,
        /// The partition that holds the log, if the server runs with this flag
        #[arg(long, env = "ETCD_LOG_PARTITION")]
        log_partition: Option<PathBuf>,
    },
    /// Reads the write-ahead log of a stopped server
    #[command(subcommand)]
    Log(log::LogVerb),
    /// Replaces a member's damaged data with a copy from the other members
    ///
    /// Checks that the other members serve, stops the service, moves the data to a subdirectory, and starts the service
    /// again. Stop a member that is not the service yourself
    Rebuild(super::rebuild::Rebuild),
    /// Shows what a repair of a data directory would lose; repairs it with --accept-loss.
    /// Exit code 0: not damaged, or repaired; 1: cannot be repaired; 3: damaged, and nothing was changed
    Repair {
        /// The data directory of a stopped server
        #[arg(long, env = "ETCD_DATA_DIR")]
        data_dir: PathBuf,
        /// The partition that holds the log, if the server runs with this flag
        #[arg(long, env = "ETCD_LOG_PARTITION")]
        log_partition: Option<PathBuf>,
        /// Repairs the only copy of the data, discarding what is unreadable; keeps the damaged files
        #[arg(long)]
        accept_loss: bool,
    },
    /// Recovers a member whose cluster has permanently lost quorum
    ///
    /// Shows the state of the member; --single makes it a single-member cluster
    Recover(recover::Recover),
    /// Moves a member's data to a subdirectory, so that it joins the cluster of its peers
    SetAside {
        /// The data directory of a server that is stopped or waiting
        #[arg(long, env = "ETCD_DATA_DIR")]
        data_dir: PathBuf,
        /// Also puts back etcd's files as they were before the import, so that etcd can start on them
        #[arg(long)]
        restore_etcd: bool,
        /// Leaves it to the member, which moves its data only when it finds the other cluster serving
        #[arg(long, conflicts_with = "restore_etcd")]
        if_superseded: bool,
        /// Moves only this damaged or unreadable marker file, for which the member waits
        #[arg(long, value_name = "NAME", conflicts_with_all = ["restore_etcd", "if_superseded"])]
        marker: Option<String>,
    },
    /// Lets a member serve its own data after it has yielded to another cluster; stop that cluster first
    Keep {
        /// The data directory of a server that is stopped or waiting
        #[arg(long, env = "ETCD_DATA_DIR")]
        data_dir: PathBuf,
        /// Lets a store that was restored for a member of a larger cluster serve alone, as a copy
        #[arg(long)]
        drill: bool,
        #[command(flatten)]
        consent: Consent,
    },
    /// Lets a member without data create an empty store, once, although something suggests that it has had one
    NewStore(super::new_store::NewStore),
    /// Shows the version of this program and of the etcd API that it uses
    Version,
    /// Prints a completion script for a shell
    Completion {
        /// The shell
        shell: Shell,
    },
    /// Writes the manual pages, one for each command
    #[command(hide = true)]
    Man {
        /// An existing directory
        folder: PathBuf,
    },
    #[command(flatten)]
    Etcd(etcd::Verb),
}

impl CommandLine {
    /// Returns the parser.
    pub fn program() -> clap::Command {
        let help_all = Arg::new(HELP_ALL).long(HELP_ALL).action(ArgAction::HelpLong);
        CommandLine::command().arg(help_all.help("Print help with all commands and shared flags"))
    }
}

fn refuse_discovery(domain: &str) -> Result<String, &'static str> {
    if domain.is_empty() {
        Ok(String::new())
    } else {
        Err("DNS discovery is not supported; list the members in --endpoints")
    }
}
