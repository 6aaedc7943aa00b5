//! `bramble --check-config`: loads the configuration as at startup, and prints any problems.
use std::process::ExitCode;

use crate::config::command_line::settings_beside;
use crate::config::{Config, InvalidSettings, Notice, ServerCommand, Settings};
use crate::node::{Node, RestartEffects};
use bramble_machine::media::MissingDisk;
use bramble_setup::host::waiting::WaitingMember;
use bramble_setup::installation::Installation;
use bramble_setup::printed;
use bramble_setup::startup::{HELD_UP_STATUS, StartVerdict};

use crate::program::{cgroup, logging};

/// Why there is nothing to check.
enum NoSettings {
    Invalid(InvalidSettings),
    OnMissingDisk(MissingDisk),
}

/// Prints the result. Succeeds only if a start with these settings would serve the member's clients.
pub(super) fn run(line: &ServerCommand, argv: &[String], installation: &Installation) -> ExitCode {
    let mut config = match settings_to_check(line, argv, installation) {
        Ok(settings) => settings,
        Err(NoSettings::Invalid(invalid)) => {
            invalid.all().iter().for_each(|error| eprintln!("bramble: {error}"));
            return ExitCode::from(invalid.first().exit_code());
        }
        Err(NoSettings::OnMissingDisk(missing)) => {
            eprintln!("bramble: the member would wait: {missing}");
            return ExitCode::from(HELD_UP_STATUS);
        }
    };

    let effects = RestartEffects::of(&config);
    let mut notices = config.take_notices();
    notices.extend(cgroup::apply(&mut config));
    notices.extend(Node::warnings(&config).into_iter().map(Notice::Warn));
    notices.extend(effects.notices);
    for notice in &notices {
        match notice {
            Notice::Info(text) => println!("note: {text}"),
            Notice::Warn(text) => println!("warning: {text}"),
        }
    }

    let mut problems = Node::builder().settings(config.clone()).problems();
    problems.extend(logging::check(&config.log).err().map(|error| error.to_string()));
    problems.extend(effects.lockouts);
    if problems.is_empty() {
        match verdict(&config) {
            Ok((verdict @ StartVerdict::Refuse(_), _)) => {
                problems.push(format!("unless a peer has its data, the member would {verdict}"))
            }
            Ok((verdict, waiting)) => return report(&config, &verdict, waiting),
            Err(error) => problems.push(error.to_string()),
        }
    }
    problems.iter().for_each(|problem| eprintln!("bramble: {problem}"));
    ExitCode::FAILURE
}

/// Root, without another argument or a data directory of its own, means the service.
fn settings_to_check(
    line: &ServerCommand,
    argv: &[String],
    installation: &Installation,
) -> Result<Settings, NoSettings> {
    let own = read_settings(line, installation)?;
    let names_nothing = argv.len() == 2
        && ["ETCD_DATA_DIR", "ETCD_CONFIG_FILE"].iter().all(|name| std::env::var_os(name).is_none());
    let means_service = names_nothing && rustix::process::geteuid().is_root() && !own.data_dir.exists();
    let service = match installation.settings() {
        Ok(Some(service)) if means_service => service,
        _ => return Ok(own),
    };

    println!("note: these are the settings of the service bramble");
    let words = [&argv[..1], service.unit().arguments(), &argv[1..]].concat();
    let mut variables = service.unit().variables().clone();
    variables.extend(
        std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?))),
    );
    let line = ServerCommand::parse(&words, variables.into_iter()).map_err(NoSettings::Invalid)?;
    read_settings(&line, installation)
}

fn read_settings(line: &ServerCommand, installation: &Installation) -> Result<Settings, NoSettings> {
    match line.missing_disk(installation) {
        Some(missing) => Err(NoSettings::OnMissingDisk(missing)),
        None => settings_beside(line, installation).map_err(NoSettings::Invalid),
    }
}

/// Prints what the member would do with its valid settings.
fn report(config: &Config, verdict: &StartVerdict, waiting: Option<WaitingMember>) -> ExitCode {
    let forecast = format!("judging by its data directory and backups, the member would {verdict}");
    let obstacle = match (waiting, verdict) {
        // It has asked the other machines, so it knows better.
        (Some(member), _) => format!("the member runs, and waits: {}", member.reason),
        (None, StartVerdict::Wait(_) | StartVerdict::Excluded(_)) => {
            let doctor = printed::command("doctor", &config.data_dir);
            println!(
                "note: the start also asks the other machines, and may then join them. `{doctor}` asks them too"
            );
            forecast
        }
        (None, _) => {
            print!("note: {forecast}\n{}", summary(config));
            return ExitCode::SUCCESS;
        }
    };

    eprintln!("bramble: the configuration is valid, but {obstacle}");
    ExitCode::from(HELD_UP_STATUS)
}

/// Summarizes the effective configuration, so that the operator notices a forgotten file or environment variable.
fn summary(config: &Config) -> String {
    let urls = |urls: &[crate::config::ListenUrl]| {
        urls.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
    };
    let members = if config.cluster.listen.is_empty() {
        "no other members".to_owned()
    } else {
        format!("other members at {}", urls(&config.cluster.listen))
    };

    format!(
        "the configuration is valid: {} would serve clients at {} and {members}, with its data in {}\n",
        config.name,
        urls(&config.listen_client),
        config.data_dir.display()
    )
}

/// Returns the verdict without any peer's answer, and the member that waits in the directory.
fn verdict(config: &Settings) -> Result<(StartVerdict, Option<WaitingMember>), Box<dyn std::error::Error>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let verdict = runtime.block_on(Node::builder().settings(config.clone()).verdict());
    let waiting = runtime.block_on(WaitingMember::of(&config.data_dir));

    // The search for backups may still hang.
    runtime.shutdown_background();
    Ok((verdict?, waiting))
}
