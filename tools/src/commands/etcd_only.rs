//! The commands that exist, or differ, only under the names `etcdctl` and `etcdutl`.
use std::path::{Path, PathBuf};

use bramble_core::data_dir::DirectoryState;
use bramble_core::disk::real::RealDisk;
use bramble_core::disk::{Disk, Open};
use bramble_core::engine::rocks::{Rocks, RocksOptions};
use bramble_core::snapshot::bbolt::Bbolt;
use bramble_core::snapshot::etcd::{Given, import};
use bramble_core::store;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches, Subcommand};
use serde_json::{Value, json};

use super::etcd::print::{Format, draw};
use crate::cli::program_name::etcd_name;
use crate::cli::report::{CommandResult, Failure, Report, done};
use crate::client::Connection;

#[derive(Subcommand)]
enum EtcdctlCommand {
    /// Not supported
    Check {
        #[arg(allow_hyphen_values = true, hide = true)]
        _arguments: Vec<String>,
    },
    /// Shows the connection flags
    Options,
}

#[derive(Subcommand)]
enum EtcdutlCommand {
    /// Prints the hash of the keys and their history in an etcd snapshot
    Hashkv {
        /// The snapshot
        file: PathBuf,
        /// Hashes up to this revision; 0: all revisions
        #[arg(long, default_value_t = 0)]
        rev: i64,
    },
    /// Changes nothing: a running member reclaims space by itself
    Defrag {
        /// The data directory
        #[arg(long)]
        data_dir: PathBuf,
    },
    /// Not supported
    Migrate {
        #[arg(allow_hyphen_values = true, hide = true)]
        _arguments: Vec<String>,
    },
}

/// Adds the commands to `program`, in place of those with the same names.
pub(crate) fn with_commands(program: Command) -> Command {
    let Some(name) = etcd_name() else { return program };
    let own = if name == "etcdctl" {
        EtcdctlCommand::augment_subcommands(Command::new(name))
    } else {
        // etcdutl waits this long for a lock on the database. These commands take none.
        let timeout = Arg::new("timeout").long("timeout").global(true).hide(true);
        EtcdutlCommand::augment_subcommands(Command::new(name).arg(timeout))
    };

    own.get_subcommands().cloned().fold(program.args(own.get_arguments()), |program, command| {
        let name = command.get_name().to_owned();
        match program.find_subcommand(&name) {
            Some(_) => program.mut_subcommand(name, |_| command),
            None => program.subcommand(command),
        }
    })
}

/// Runs the command, if it is one of these.
pub(crate) fn run(matches: &ArgMatches) -> Option<CommandResult> {
    Some(match etcd_name()? {
        "etcdctl" => EtcdctlCommand::from_arg_matches(matches).ok()?.run(),
        _ => EtcdutlCommand::from_arg_matches(matches).ok()?.run(),
    })
}

impl EtcdctlCommand {
    fn run(self) -> CommandResult {
        match self {
            EtcdctlCommand::Check { .. } => Err(Failure::new(
                "`check perf` and `check datascale` are not included: run etcd's own etcdctl against this server, or \
                 `bramblectl doctor`",
            )),
            EtcdctlCommand::Options => {
                let mut flags = Connection::augment_args(Command::new("etcdctl")).help_template("{options}");
                print!("The following options can be passed to any command:\n\n{}", flags.render_help());
                Ok(None)
            }
        }
    }
}

impl EtcdutlCommand {
    fn run(self) -> CommandResult {
        match self {
            EtcdutlCommand::Hashkv { file, rev } => done(
                hash(&file, rev)
                    .map_err(|failure| failure.reworded(|text| format!("{}: {text}", file.display())))?,
            ),
            EtcdutlCommand::Defrag { data_dir } => {
                if DirectoryState::inspect(&RealDisk, &data_dir)? == DirectoryState::Blank {
                    return Err(Failure::new(format!("{} has no data", data_dir.display())));
                }
                eprintln!(
                    "Note: nothing was changed. Bramble reclaims space while it runs, and at once on `etcdctl defrag`."
                );
                Ok(None)
            }
            EtcdutlCommand::Migrate { .. } => Err(Failure::new(
                "no version of etcd reads Bramble's data directory: run `etcdctl snapshot save`, and restore that with \
                 etcd's own etcdutl",
            )),
        }
    }
}

struct HistoryHash {
    hash: u32,
    revision: i64,
    compacted: i64,
}

fn hash(file: &Path, revision: i64) -> Result<HistoryHash, Failure> {
    let database = Bbolt::open(RealDisk.open(file, Open::Read)?)?;
    let scratch = tempfile::Builder::new().prefix("bramblectl-hashkv-").tempdir()?;
    let engine = Rocks::open(scratch.path(), RocksOptions::default())?;
    import(database, &engine, Given::default())?;

    let (_writer, reader) = store::open(engine)?;
    let view = reader.view();
    let (hash, revision) = view.hash_kv(revision)?;
    Ok(HistoryHash { hash, revision, compacted: view.compacted() })
}

impl Report for HistoryHash {
    fn text(&self) -> String {
        format!("{}, {}, {}\n", self.hash, self.revision, self.compacted)
    }

    fn json(&self) -> Value {
        json!({ "hash": self.hash, "hashRevision": self.revision, "compactRevision": self.compacted })
    }

    fn as_in_etcd(&self, format: Format) -> Option<String> {
        let HistoryHash { hash, revision, compacted } = self;
        match format {
            Format::Table => {
                let row = vec![hash.to_string(), revision.to_string(), compacted.to_string()];
                Some(draw(&["HASH", "HASH REVISION", "COMPACT REVISION"], &[row]))
            }
            Format::Fields => Some(format!(
                "\"Hash\" : {hash}\n\"Hash revision\" : {revision}\n\"Compact revision\" : {compacted}\n"
            )),
            Format::Simple | Format::Json | Format::Protobuf | Format::Yaml => None,
        }
    }
}
