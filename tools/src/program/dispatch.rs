//! Calls the function of each command, with the rights that it needs.
use std::path::Path;

use bramble_machine::ForeignPath;
use bramble_setup::host::container;
use clap_complete::Shell;

use super::needs::needs;
use super::output_of;
use crate::cli::format::Format;
use crate::cli::program_name::etcd_name;
use crate::cli::report::{CommandResult, Failure, done};
use crate::commands::backup_setup::BackupCommand;
use crate::commands::etcd::print::{Digits, Printer};
use crate::commands::etcd::{self, Ctl};
use crate::commands::program::{Command, CommandLine};
use crate::commands::snapshot::ImageCommand;
use crate::commands::{command_line, help, import, repair, set_aside, status};
use crate::context::Context;
use crate::files::account::act_for_data_dir;
use crate::files::handover::Handover;
use crate::files::new_store::check_mounted;
use crate::machine::listeners::add_tls_listener;

/// The version of etcd's API, as `etcdctl version` prints it.
const API_VERSION: &str = "3.7";
/// The version of etcd's tools that the program stands in for.
const ETCD_VERSION: &str = "3.7.4";

/// Runs a command as the owner of its data directory.
pub(super) async fn run(line: CommandLine, context: Context) -> CommandResult {
    let prints_for_itself = matches!(
        line.command,
        Command::Etcd(_) | Command::Version | Command::Completion { .. } | Command::Man { .. }
    );
    if let (Command::Image(ImageCommand::Cat(cat)), Format::Yaml) = (&line.command, line.output) {
        return cat.print_object(context).await;
    }
    if !prints_for_itself || line.output == Format::Yaml {
        // An unsupported format must be refused before the command does anything.
        output_of(line.output)?;
    }
    let Some(dir) = needs(&line.command, context).data_dir else { return call(line, context).await };

    let mut handover = None;
    if dir.creates_files {
        check_mounted(dir.path)?;
        if container::volume().is_some()
            && let Some(foreign) = ForeignPath::for_data(dir.path)
        {
            return Err(Failure::new(foreign.to_string()));
        }
        handover = Handover::prepare(dir.path, context)?;
    }
    let _acting = act_for_data_dir(dir.path, dir.log_partition)?;

    let report = call(line, context).await?;
    handover.iter().try_for_each(Handover::finish)?;
    Ok(report)
}

async fn call(line: CommandLine, context: Context) -> CommandResult {
    let connection = &line.connection;
    let output = output_of(line.output);
    match line.command {
        Command::Etcd(verb) => {
            let digits = if line.hex { Digits::Hex } else { Digits::Plain };
            verb.run(&Ctl { connection, context, printer: Printer::new(line.output, digits) }).await?;
            Ok(None)
        }
        Command::Version => print_version(),
        Command::Completion { shell } => print_completion(shell),
        Command::Man { folder } => write_manual(&folder),

        Command::Status(arguments) => status::run(&arguments, connection, output?, context).await,
        Command::Doctor(doctor) => doctor.run(connection, context).await,
        Command::Page(page) => page.run(connection).await,
        Command::Du(du) => du.run(connection, context).await,
        Command::Top(top) => top.run(connection, output?).await,
        Command::Cert(verb) => verb.run(connection, context).await,
        Command::Witness(verb) => verb.run(connection).await,
        Command::InviteFirst { boards } => etcd::invite_first(connection, boards).await,
        Command::AddTlsListener => add_tls_listener(context),
        Command::DerivePeerCertificate(derive) => derive.run(),
        Command::Migrate(migrate) if migrate.needs_member() => migrate.copy_back(connection, output?).await,
        Command::Migrate(migrate) => migrate.run(output?, context).await,
        Command::Connect(connect) => connect.run(connection, output?, context).await,

        Command::Snapshot(verb) => verb.run(connection, context).await,
        Command::Config(command) => command.run(connection, context).await,
        Command::Backup(BackupCommand::Worker) => super::worker::run(context).await,
        Command::Backup(command) => command.run(connection, context).await,
        Command::Undo(undo) => undo.run(connection, context).await,
        Command::Changes(changes) => changes.run(connection, context).await,
        Command::Image(command) => command.run(connection, output?, context).await,

        Command::Import {
            source,
            data_dir,
            bump_revision,
            keep_revisions,
            skip_hash_check,
            accept_loss,
            etcdutl,
        } => {
            let raise = if keep_revisions { 0 } else { bump_revision };
            etcdutl.check(raise, &data_dir)?;
            let options = import::Options { raise, skip_hash_check, accepts_loss: accept_loss };
            done(import::run(&source, &data_dir, options, connection, context).await?)
        }
        Command::Log(verb) => verb.run(output?),
        Command::Check { data_dir, log_partition } => {
            let checked = repair::run_with_keys(&data_dir, log_partition.as_deref(), false);
            repair::with_advice(checked, &data_dir, connection).await
        }
        Command::Repair { data_dir, log_partition, accept_loss } => {
            let repaired = repair::repair(&data_dir, log_partition.as_deref(), accept_loss);
            repair::with_advice(repaired, &data_dir, connection).await
        }
        Command::NewStore(consent) => consent.run(),
        Command::Rebuild(rebuild) => rebuild.run(connection, context).await,
        Command::Recover(recover) => recover.run(),
        Command::SetAside { data_dir, marker: Some(name), .. } => {
            set_aside::unusable_marker(&data_dir, &name)
        }
        Command::SetAside { data_dir, restore_etcd: true, .. } => set_aside::restore_etcd(&data_dir),
        Command::SetAside { data_dir, if_superseded: true, .. } => set_aside::if_superseded(&data_dir),
        Command::SetAside { data_dir, .. } => set_aside::run(&data_dir),
        Command::Keep { data_dir, drill: true, .. } => set_aside::drill(&data_dir),
        Command::Keep { data_dir, consent, .. } => {
            set_aside::survey_and_keep(&data_dir, consent, connection, context).await
        }
    }
}

fn print_version() -> CommandResult {
    match etcd_name() {
        Some(name) => println!("{name} version: {ETCD_VERSION}"),
        None => println!("bramblectl version: {}", env!("CARGO_PKG_VERSION")),
    }
    println!("API version: {API_VERSION}");
    Ok(None)
}

fn print_completion(shell: Shell) -> CommandResult {
    // Generate into a buffer, because the completion generator panics if a write fails.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut CommandLine::program(), "bramblectl", &mut script);
    print!("{}", String::from_utf8_lossy(&script));
    Ok(None)
}

fn write_manual(folder: &Path) -> CommandResult {
    let command = help::with_flag_groups(command_line::with_etcdctl_flags(CommandLine::program()));
    match clap_mangen::generate_to(command, folder) {
        Ok(()) => Ok(None),
        Err(why) => Err(Failure::new(format!("cannot write to {}: {why}", folder.display()))),
    }
}
