//! `bramble --check-config`: loads the configuration as at startup, and prints any problems.
use std::process::ExitCode;

use bramble_server::config::{Config, InvalidSettings, Notice, Settings};
use bramble_server::node::Node;
use bramble_setup::startup::StartVerdict;

use crate::{cgroup, logging};

/// Prints the result, and returns the exit status that the server would return if it were started with these settings.
pub fn run(read: Result<Settings, InvalidSettings>) -> ExitCode {
    let mut config = match read {
        Ok(settings) => settings,
        Err(invalid) => {
            invalid.all().iter().for_each(|error| eprintln!("bramble: {error}"));
            return ExitCode::from(invalid.first().exit_code());
        }
    };

    let mut notices = config.take_notices();
    notices.extend(cgroup::apply(&mut config));
    notices.extend(Node::warnings(&config).into_iter().map(Notice::Warn));
    for notice in &notices {
        match notice {
            Notice::Info(text) => println!("note: {text}"),
            Notice::Warn(text) => println!("warning: {text}"),
        }
    }

    let mut problems = Node::builder().settings(config.clone()).problems();
    problems.extend(logging::check(&config.log).err().map(|error| error.to_string()));
    if problems.is_empty() {
        match verdict(&config) {
            Ok(verdict @ StartVerdict::Refuse(_)) => {
                problems.push(format!("unless a peer has its data, the member would {verdict}"))
            }
            Ok(verdict) => {
                println!("note: judging by its data directory and backups, the member would {verdict}");
                print!("{}", summary(&config));
                return ExitCode::SUCCESS;
            }
            Err(error) => problems.push(error.to_string()),
        }
    }
    problems.iter().for_each(|problem| eprintln!("bramble: {problem}"));
    ExitCode::FAILURE
}

/// Summarizes the effective configuration, so that the operator notices a forgotten file or environment variable.
fn summary(config: &Config) -> String {
    let urls = |urls: &[bramble_server::config::ListenUrl]| {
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

fn verdict(config: &Settings) -> Result<StartVerdict, Box<dyn std::error::Error>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    Ok(runtime.block_on(Node::builder().settings(config.clone()).verdict())?)
}
