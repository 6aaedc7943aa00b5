//! `bramblectl`: administers Bramble members.
// The doc comments of arguments are also the text of `--help`, so their URLs cannot be Markdown links.
#![allow(rustdoc::bare_urls)]
#[macro_use]
extern crate bramble_tools;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use bramble_setup::pasted::without_secrets;
use bramble_tools::account::{Acting, act_for_data_dir};
use bramble_tools::client::CallOptions;
use bramble_tools::client::Connection;
use bramble_tools::etcd::print::{Digits, Format, Printer};
use bramble_tools::etcd::{self, CallFailure, Ctl};
use bramble_tools::etcdutl_flags::{EtcdutlFlags, behind_the_command};
use bramble_tools::internal::{BackupCommand, Handover, LocalWait, act_for_arguments, add_tls_listener};
use bramble_tools::program_name::etcd_name;
use bramble_tools::report::{CommandResult, Failure, Output, Report, done};
use bramble_tools::{cert, etcd_only, local_member, set_aside, witness};
use bramble_tools::{command_line, doctor, help, import, log, migrate, recover, repair, snapshot, status};
use clap::parser::ValueSource;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;

/// The version of etcd's API, as `etcdctl version` prints it.
const API_VERSION: &str = "3.7";
/// The version of etcd's tools that the program stands in for.
const ETCD_VERSION: &str = "3.7.4";

/// Administers Bramble members. Uses etcd's v3 API, so it works with etcd members too.
#[derive(Parser)]
// Commands may be abbreviated, as in etcdctl: `compact`, `end health`.
#[command(name = "bramblectl", version, long_version = bramble_commit::version!(), infer_subcommands = true)]
struct CommandLine {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    connection: Connection,
    #[command(flatten)]
    call_options: CallOptions,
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
    output: Format,
    /// Prints bytes in hexadecimal
    #[arg(long, env = "ETCDCTL_HEX", global = true)]
    hex: bool,
    /// Accepted and ignored, for scripts written for etcdctl
    #[arg(long = "debug", global = true, hide = true)]
    _debug: bool,
}

#[derive(Subcommand)]
enum Command {
    /// Diagnoses this machine and its cluster, or the cluster at --endpoints, and suggests fixes. Exit code 0: all
    /// checks passed; 1: warnings; 2: faults or outages
    Doctor(doctor::Doctor),
    /// Shows the members and their problems; exit code 1 if an endpoint does not answer or reports an error
    Status,
    /// Serves the status page to a browser on this machine, or at the other end of an SSH tunnel
    Page(bramble_tools::page::PageArguments),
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
    /// Points a new k3s on this machine to the cluster, and gives its token to the backups
    Connect(migrate::Connect),
    /// For `bramble init --service`: prints the command that adds up to so many boards
    #[command(hide = true)]
    InviteFirst { boards: u8 },
    /// For `bramble init --service`: lets a service that has only its socket listen with TLS too
    #[command(hide = true)]
    AddTlsListener,
    /// Backups of the whole state: save, restore, status, verify, diff
    #[command(subcommand)]
    Snapshot(snapshot::Verb),
    /// Scheduled backups: set them up, and check that the newest can be restored
    #[command(subcommand)]
    Backup(BackupCommand),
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
    },
    /// Lets a member serve its own data after it has yielded to another cluster; stop that cluster first
    Keep {
        /// The data directory of a server that is stopped or waiting
        #[arg(long, env = "ETCD_DATA_DIR")]
        data_dir: PathBuf,
    },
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

/// The arguments for a data directory and for a client's certificates.
const PATHS_WITH_OWN_RULES: [&str; 5] = ["data_dir", "log_partition", "backup_dir", "dir", "target"];

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    bramble_tools::output::exit_code(parse_and_run().await)
}

async fn parse_and_run() -> ExitCode {
    // TLS connections use the process-wide crypto provider. Installation cannot fail, because no provider has been
    // installed yet.
    let _ = bramble_tls::provider().install_default();

    let program = etcd_only::with_commands(CommandLine::command());
    let program = help::with_flag_groups(command_line::with_etcdctl_flags(program));
    let program = help::with_examples(help::with_command_groups(program));
    let words = behind_the_command(&program, std::env::args_os().collect());
    let matches = match program.try_get_matches_from(words) {
        Ok(matches) => matches,
        Err(error) => return command_line::print_error(&error),
    };

    bramble_tools::service_settings::adopt(&matches);
    let _acting = match act_for_arguments(&matches, &PATHS_WITH_OWN_RULES) {
        Ok(acting) => acting,
        Err(failure) => return finish(Err(failure), Output::Text, Format::Simple),
    };

    if let Some(result) = etcd_only::run(&matches) {
        let format = matches.get_one("output").copied().unwrap_or(Format::Simple);
        return output_of(format).map_or_else(|code| code, |output| finish(result, output, format));
    }

    match CommandLine::from_arg_matches(&matches) {
        Ok(mut line) => {
            let is_local = connects(&line.command)
                && matches.value_source("endpoints") == Some(ValueSource::DefaultValue);
            if is_local
                && matches!(line.command, Command::Status)
                && let Some(wait) = LocalWait::find().await
            {
                return output_of(line.output)
                    .map_or_else(|code| code, |output| finish(done(wait), output, line.output));
            }

            if is_local && let Err(error) = local_member::complete(&mut line.connection) {
                // `doctor` can still check the machine without access to the member.
                if matches!(line.command, Command::Doctor(_)) {
                    eprintln!("Note: {error}");
                } else {
                    eprintln!("Error: {error}");
                    return ExitCode::FAILURE;
                }
            }

            // An explicit --data-dir selects the machine check, even if the environment sets endpoints.
            let names_directory = matches
                .subcommand_matches("doctor")
                .is_some_and(|doctor| doctor.value_source("data_dir") == Some(ValueSource::CommandLine));
            let has_endpoints = match matches.value_source("endpoints") {
                Some(ValueSource::CommandLine) => true,
                Some(ValueSource::EnvVariable) => !names_directory,
                _ => false,
            };

            if let Command::Doctor(doctor) = &mut line.command {
                doctor.is_machine_only = names_directory;
            }

            // A member that waits may give its clients no reason.
            let explains_failure = is_local && !matches!(line.command, Command::Doctor(_));
            let code = run(line, has_endpoints).await;
            if explains_failure
                && code != ExitCode::SUCCESS
                && let Some(wait) = LocalWait::find().await
            {
                eprint!("{}", wait.text());
            }
            code
        }
        Err(error) => command_line::print_error(&error),
    }
}

/// Returns whether a command connects to `--endpoints`.
fn connects(command: &Command) -> bool {
    match command {
        Command::Doctor(_)
        | Command::Status
        | Command::Page(_)
        | Command::Cert(_)
        | Command::Witness(_)
        | Command::InviteFirst { .. }
        | Command::Etcd(_) => true,
        Command::Migrate(migrate) => migrate.needs_member(),
        Command::Connect(connect) => connect.needs_member(),
        Command::Backup(command) => command.needs_member(),
        Command::Snapshot(snapshot::Verb::Save(save)) => save.needs_member(),
        Command::Snapshot(verb @ snapshot::Verb::Restore(_)) => verb.data_dir().is_none(),
        _ => false,
    }
}

async fn run(line: CommandLine, has_endpoints: bool) -> ExitCode {
    line.call_options.install();
    match line.command {
        Command::Etcd(verb) => etcd(&verb, &line.connection, line.output, line.hex).await,
        Command::Completion { shell } => {
            // Generate into a buffer, because the completion generator panics if a write fails.
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut CommandLine::command(), "bramblectl", &mut script);
            print!("{}", String::from_utf8_lossy(&script));
            ExitCode::SUCCESS
        }
        Command::Man { folder } => {
            let command = help::with_flag_groups(command_line::with_etcdctl_flags(CommandLine::command()));
            match clap_mangen::generate_to(command, &folder) {
                Ok(()) => ExitCode::SUCCESS,
                Err(why) => {
                    eprintln!("Error: cannot write to {}: {why}", folder.display());
                    ExitCode::FAILURE
                }
            }
        }
        Command::Version => {
            match etcd_name() {
                Some(name) => println!("{name} version: {ETCD_VERSION}"),
                None => println!("bramblectl version: {}", env!("CARGO_PKG_VERSION")),
            }
            println!("API version: {API_VERSION}");
            ExitCode::SUCCESS
        }
        // Checks the output format before the command does anything.
        own => match output_of(line.output) {
            Ok(output) => run_bramble(own, &line.connection, has_endpoints, output, line.output).await,
            Err(code) => code,
        },
    }
}

/// Runs one of Bramble's own commands: those that etcdctl lacks or implements differently. `has_endpoints` is true if
/// the user specified endpoints.
async fn run_bramble(
    command: Command,
    connection: &Connection,
    has_endpoints: bool,
    output: Output,
    format: Format,
) -> ExitCode {
    let handover = match written_dir(&command).map_or(Ok(None), Handover::prepare) {
        Ok(handover) => handover,
        Err(failure) => return finish(Err(failure), output, format),
    };
    let _acting = match act_for(&command) {
        Ok(acting) => acting,
        Err(failure) => return finish(Err(failure), output, format),
    };
    let result = match command {
        Command::Status => return status::run(connection, output).await,
        Command::Doctor(doctor) => doctor.run(connection, has_endpoints).await,
        Command::Import { source, data_dir, bump_revision, keep_revisions, skip_hash_check, etcdutl } => {
            let raise = if keep_revisions { 0 } else { bump_revision };
            let options = import::Options { raise, skip_hash_check };
            match etcdutl.check(raise, &data_dir) {
                Ok(()) => import::run(&source, &data_dir, options, connection).await.and_then(done),
                Err(failure) => Err(failure),
            }
        }
        Command::Migrate(migrate) if migrate.needs_member() => migrate.copy_back(connection, output).await,
        Command::Migrate(migrate) => migrate.run(output).await,
        Command::Connect(connect) => connect.run(connection, output).await,
        Command::AddTlsListener => add_tls_listener(),
        Command::InviteFirst { boards } => etcd::invite_first(connection, boards).await,
        Command::Page(page) => page.run(connection).await,
        Command::Cert(verb) => verb.run(connection).await,
        Command::Witness(verb) => verb.run(connection).await,
        Command::Snapshot(verb) => verb.run(connection).await,
        Command::Backup(command) => command.run(connection).await,
        Command::Image(command) => command.run_for(connection, output).await,
        Command::Log(verb) => verb.run(output),
        Command::Check { data_dir, log_partition } => {
            repair::run_with_keys(&data_dir, log_partition.as_deref(), false)
                .map_err(Into::into)
                .and_then(done)
        }
        Command::Repair { data_dir, log_partition, accept_loss } => {
            repair::repair(&data_dir, log_partition.as_deref(), accept_loss)
                .map_err(Into::into)
                .and_then(done)
        }
        Command::Recover(recover) => recover.run(),
        Command::SetAside { data_dir, restore_etcd: true, .. } => set_aside::restore_etcd(&data_dir),
        Command::SetAside { data_dir, if_superseded: true, .. } => set_aside::if_superseded(&data_dir),
        Command::SetAside { data_dir, .. } => set_aside::run(&data_dir),
        Command::Keep { data_dir } => set_aside::survey_and_keep(&data_dir, connection).await,
        Command::Etcd(_) | Command::Version | Command::Completion { .. } | Command::Man { .. } => Ok(None),
    };

    let result = result.and_then(|report| handover.iter().try_for_each(Handover::finish).map(|()| report));
    finish(result, output, format)
}

/// Returns the data directory in which a command creates files.
fn written_dir(command: &Command) -> Option<&Path> {
    match command {
        Command::Import { data_dir, .. }
        | Command::SetAside { data_dir, .. }
        | Command::Keep { data_dir }
        | Command::Repair { data_dir, accept_loss: true, .. } => Some(data_dir),
        Command::Recover(recover) => Some(recover.data_dir()),
        Command::Snapshot(verb) => verb.data_dir(),
        _ => None,
    }
}

/// Acts as the owner of the data directory that a command works in.
fn act_for(command: &Command) -> Result<Acting, Failure> {
    match command {
        Command::Import { data_dir, .. }
        | Command::SetAside { data_dir, .. }
        | Command::Keep { data_dir } => act_for_data_dir(data_dir, None),
        Command::Check { data_dir, log_partition } | Command::Repair { data_dir, log_partition, .. } => {
            act_for_data_dir(data_dir, log_partition.as_deref())
        }
        Command::Recover(recover) => act_for_data_dir(recover.data_dir(), recover.log_partition()),
        Command::Log(verb) => act_for_data_dir(verb.data_dir(), verb.log_partition()),
        Command::Snapshot(verb) => {
            verb.data_dir().map_or(Ok(Acting::default()), |dir| act_for_data_dir(dir, None))
        }
        _ => Ok(Acting::default()),
    }
}

async fn etcd(verb: &etcd::Verb, connection: &Connection, format: Format, hex: bool) -> ExitCode {
    let digits = if hex { Digits::Hex } else { Digits::Plain };
    let ctl = Ctl { connection, printer: Printer::new(format, digits) };
    match verb.run(&ctl).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(CallFailure { code, text }) => {
            text.iter().for_each(|text| eprintln!("Error: {text}"));
            ExitCode::from(code)
        }
    }
}

/// Returns the output format for Bramble's own commands, or an exit code if they do not support `format`.
fn output_of(format: Format) -> Result<Output, ExitCode> {
    match format {
        // Fall back to text output, because etcdctl users often set ETCDCTL_WRITE_OUT=table.
        Format::Simple | Format::Fields | Format::Table => Ok(Output::Text),
        Format::Json => Ok(Output::Json),
        Format::Protobuf => {
            eprintln!("Error: this command supports only text (-o simple) and JSON (-o json) output");
            Err(ExitCode::from(command_line::USAGE_ERROR))
        }
    }
}

/// Prints the result or the error, and returns the exit code.
fn finish(result: CommandResult, output: Output, format: Format) -> ExitCode {
    match result {
        Ok(None) => ExitCode::SUCCESS,
        Ok(Some(report)) => {
            match output {
                Output::Text => print!("{}", report.as_in_etcd(format).unwrap_or_else(|| report.text())),
                Output::Json => println!("{}", report.json()),
            }
            ExitCode::from(report.code())
        }
        Err(failure) => {
            eprintln!("Error: {}", without_secrets(&failure.text));
            ExitCode::from(failure.code)
        }
    }
}
