//! The program: parses the command line, provides what the command needs, runs it, and prints its result.
mod dispatch;
mod environment;
mod needs;
mod own_backups;
#[cfg(test)]
mod tests;
mod worker;

use std::path::Path;
use std::process::ExitCode;

use bramble_setup::installation::Installation;
use bramble_setup::redact::without_secrets;
use bramble_setup::settings::Variables;
use bramble_setup::shared::names;
use clap::parser::ValueSource;
use clap::{ArgMatches, FromArgMatches};

use crate::cli::format::Format;
use crate::cli::output;
use crate::cli::report::{CommandResult, Failure, Output, Report, done};
use crate::client::Connection;
use crate::commands::backup_setup::BackupCommand;
use crate::commands::etcdutl_flags::behind_the_command;
use crate::commands::program::{Command, CommandLine};
use crate::commands::status::stopped::StoppedMember;
use crate::commands::status::waiting::LocalWait;
use crate::commands::suggestions::with_suggestions;
use crate::commands::{command_line, etcd_only, help};
use crate::context::Context;
use crate::files::arguments::act_for_arguments;
use crate::machine::first_start::FirstStart;
use crate::machine::local_setup::connect_as_timer;
use crate::machine::pod::connect_as_pod;
use crate::machine::{local_member, service_settings};
use needs::{MemberUse, needs};

/// The arguments for a data directory and for a client's certificates.
const PATHS_WITH_OWN_RULES: [&str; 5] = ["data_dir", "log_partition", "backup_dir", "dir", "target"];

/// Runs `bramblectl` with the arguments and the environment of this process. `--version` prints `version`.
pub fn main(version: &'static str) -> ExitCode {
    parse_and_run(version)
}

#[tokio::main(flavor = "current_thread")]
async fn parse_and_run(version: &'static str) -> ExitCode {
    // TLS connections use the process-wide crypto provider. Installation cannot fail, because no provider has been
    // installed yet.
    let _ = bramble_tls::provider().install_default();

    let context = Context::new(Installation::of_process(), own_variables());
    let code = match parse(version, context) {
        Ok(matches) => run(&matches, context).await,
        Err(code) => code,
    };
    output::exit_code(code)
}

/// Returns this process's environment, as far as it is text.
fn own_variables() -> Variables {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect()
}

/// Libraries look for their files where the process's environment says.
#[allow(unsafe_code)]
fn export_library_paths(command: &Command, context: Context) {
    // These make a backup with the service's settings.
    let is_setup = matches!(command, Command::Backup(BackupCommand::Setup(_) | BackupCommand::Passwd(_)));
    let service = context.service().ok().flatten().filter(|_| is_setup);

    for name in names::LIBRARY_PATHS.into_iter().filter(|name| std::env::var_os(name).is_none()) {
        let path = context.variable(name).or_else(|| service?.unit().variable(name));
        if let Some(path) = path.filter(|path| Path::new(path).exists()) {
            // SAFETY: no other thread runs yet.
            unsafe { std::env::set_var(name, path) };
        }
    }
}

/// After an error, which it prints, returns the exit code.
fn parse(version: &'static str, context: Context) -> Result<ArgMatches, ExitCode> {
    let program = etcd_only::with_commands(CommandLine::program().long_version(version));
    let program = help::with_flag_groups(command_line::with_etcdctl_flags(program));
    let program = help::with_examples(help::with_command_groups(program));

    let mut words = behind_the_command(&program, std::env::args_os().collect());
    if words.len() == 1 {
        words.push("-h".into());
    }

    let error = match program.clone().try_get_matches_from(&words) {
        Ok(matches) => return Ok(matches),
        Err(error) => error,
    };
    match own_backups::complete(&program, &words, &error, context) {
        Ok(Some(matches)) => Ok(matches),
        Ok(None) => {
            let words: Vec<_> = words.iter().map(|word| word.to_string_lossy().into_owned()).collect();
            Err(command_line::print_error(&with_suggestions(error, &CommandLine::program(), &words)))
        }
        Err(failure) => Err(finish(Err(failure), Format::Simple)),
    }
}

async fn run(matches: &ArgMatches, mut context: Context) -> ExitCode {
    let format = matches.get_one("output").copied().unwrap_or(Format::Simple);
    let line = CommandLine::from_arg_matches(matches);
    if let Ok(line) = &line {
        let adopt =
            |context| service_settings::adopt(matches, needs(&line.command, context).backups, context);
        match environment::with_secret_files(&line.command, context).and_then(adopt) {
            Ok(adopted) => context = adopted,
            Err(failure) => return finish(Err(failure), format),
        }
        export_library_paths(&line.command, context);
    }

    let _acting = match act_for_arguments(matches, &PATHS_WITH_OWN_RULES) {
        Ok(acting) => acting,
        Err(failure) => return finish(Err(failure), format),
    };

    match (etcd_only::run(matches), line) {
        (Some(result), _) => finish(result, format),
        (None, Ok(line)) => connect_and_run(line, matches, context).await,
        (None, Err(error)) => command_line::print_error(&error),
    }
}

async fn connect_and_run(mut line: CommandLine, matches: &ArgMatches, context: Context) -> ExitCode {
    if let Err(failure) = environment::apply(&mut line, matches, context) {
        return finish(Err(failure), line.output);
    }

    let member = needs(&line.command, context).member;
    let is_local =
        member != MemberUse::None && matches.value_source("endpoints") == Some(ValueSource::DefaultValue);
    let needs_local_member = is_local && member != MemberUse::Optional;
    let pending_start =
        if needs_local_member { FirstStart::wait(&line.connection, context).await } else { None };

    let is_local_status = is_local && matches!(line.command, Command::Status(_));
    if is_local_status && let Some(wait) = LocalWait::find(context).await {
        return finish(done(wait), line.output);
    }

    if member != MemberUse::None {
        connect_as_pod(&mut line.connection, is_local);
    }
    if is_local && let Err(failure) = find_local_member(&mut line.connection, member, context) {
        return finish(Err(failure), line.output);
    }
    if is_local_status && let Some(stopped) = StoppedMember::find(&line.connection, context).await {
        return finish(done(stopped), line.output);
    }
    if let Command::Doctor(doctor) = &mut line.command {
        doctor.choose_scope(matches);
    }

    let format = line.output;
    let connection = line.connection.clone();
    let code = finish(dispatch::run(line, context).await, format);

    // systemd keeps restarting a member that fails, so it may have run a moment ago.
    if is_local_status
        && code != ExitCode::SUCCESS
        && let Some(stopped) = StoppedMember::find(&connection, context).await
    {
        return finish(done(stopped), format);
    }
    if needs_local_member && code != ExitCode::SUCCESS {
        explain_failure(pending_start, context).await;
    }
    code
}

fn find_local_member(
    connection: &mut Connection,
    member: MemberUse,
    context: Context,
) -> Result<(), Failure> {
    if member != MemberUse::Local && connect_as_timer(connection, context) {
        return Ok(());
    }
    match local_member::complete(connection, context) {
        Err(error) if member == MemberUse::Optional => eprintln!("Note: {error}"),
        Err(error) => return Err(Failure::new(error.to_string())),
        Ok(()) if member == MemberUse::BackedUp => local_member::follow_named_dir(connection),
        Ok(()) => {}
    }
    Ok(())
}

/// A member that waits or is still starting may give its clients no reason.
async fn explain_failure(pending_start: Option<FirstStart>, context: Context) {
    if let Some(wait) = LocalWait::find(context).await {
        eprint!("{}", wait.text());
    } else if let Some(start) = pending_start {
        eprint!("{}", start.text());
    }
}

/// Returns the output format for Bramble's own commands.
fn output_of(format: Format) -> Result<Output, Failure> {
    match format {
        // Fall back to text output, because etcdctl users often set ETCDCTL_WRITE_OUT=table.
        Format::Simple | Format::Fields | Format::Table => Ok(Output::Text),
        Format::Json => Ok(Output::Json),
        Format::Protobuf | Format::Yaml => Err(Failure::with_code(
            command_line::USAGE_ERROR,
            "this command supports only text (-o simple) and JSON (-o json) output",
        )),
    }
}

/// Prints the result or the error, and returns the exit code.
fn finish(result: CommandResult, format: Format) -> ExitCode {
    let printed = result.and_then(|report| {
        let Some(report) = report else { return Ok(0) };
        match output_of(format)? {
            Output::Text => print!("{}", report.as_in_etcd(format).unwrap_or_else(|| report.text())),
            Output::Json => println!("{}", report.json()),
        }
        Ok(report.code())
    });

    ExitCode::from(printed.unwrap_or_else(|failure| {
        if !failure.text.is_empty() {
            eprintln!("Error: {}", without_secrets(&failure.text));
        }
        failure.code
    }))
}
