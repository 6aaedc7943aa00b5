//! Reads the command line and the environment of the `bramble` program.
use std::path::Path;

use bramble_machine::media::{Kernel, MissingDisk};
use bramble_setup::installation::{self, Installation};
use bramble_setup::portable;
use bramble_setup::service::variable_of;
use bramble_setup::settings::access;
use bramble_setup::startup::consent;

use super::backups::{self, unusable_ping};
use super::container::ContainerImage;
use super::error::ConfigError;
use super::invited::{self, Subcommand};
use super::resolved::Settings;
use super::root_password::{self, RootPassword};
use super::service::Service;
use super::sources::{self, Asked, Sources, Word};
use super::{check, earlier_data, file, help, installed, secure, variable_names};

/// A command line that was split into flags. Their values are not checked yet.
#[derive(Default)]
pub struct ServerCommand {
    text: Option<String>,
    asked: Asked,
    command: Subcommand,
    flags: Vec<Word>,
    variables: Vec<(String, String)>,
    called_etcd: bool,
    logs_json: bool,
}

/// The errors in a command line, the environment or the config file.
#[derive(Debug)]
pub struct InvalidSettings {
    /// Never empty.
    errors: Vec<ConfigError>,
    logs_json: bool,
}

impl InvalidSettings {
    /// The first error.
    pub fn first(&self) -> &ConfigError {
        &self.errors[0]
    }

    /// All errors.
    pub fn all(&self) -> &[ConfigError] {
        &self.errors
    }

    /// Whether `--log-format=json` is set, so that the error must be printed as JSON.
    pub fn logs_json(&self) -> bool {
        self.logs_json
    }
}

impl ServerCommand {
    /// Splits a whole command line, program name first.
    ///
    /// # Errors
    /// Fails on an unknown flag or a malformed subcommand.
    pub fn parse(
        argv: &[String],
        env: impl Iterator<Item = (String, String)>,
    ) -> Result<ServerCommand, InvalidSettings> {
        let variables: Vec<_> = env.collect();
        let logs_json = asks_for_json(argv, &variables);
        let invalid = |error| InvalidSettings { errors: vec![error], logs_json };
        let called_etcd = argv.first().is_some_and(|program| program.rsplit('/').next() == Some("etcd"));
        let words = argv.get(1..).unwrap_or_default();

        if let Some(text) = installed::asked_for(words).map_err(invalid)? {
            return Ok(ServerCommand { text: Some(text), logs_json, ..ServerCommand::default() });
        }

        let command_name = words.first().map_or("", String::as_str);
        let (command, words) = invited::taken_off(words, &variables).map_err(invalid)?;
        let (asked, flags) = sources::read_argv(&words).map_err(invalid)?;
        let text = match asked {
            Asked { help_all: true, .. } => Some(help::all()),
            Asked { help: true, .. } => Some(help::of_command(command_name)),
            Asked { version: true, .. } => Some(help::version(called_etcd)),
            _ => None,
        };
        Ok(ServerCommand { text, asked, command, flags, variables, called_etcd, logs_json })
    }

    /// The text to print instead of starting a member, such as the help.
    pub fn text(&self) -> Option<&str> {
        self.text.as_deref()
    }

    /// Whether `--version` is set.
    pub fn asks_for_version(&self) -> bool {
        self.asked.version
    }

    /// Whether `--check-config` is set.
    pub fn only_checks(&self) -> bool {
        self.asked.check_config
    }

    /// Whether `--log-format=json` is set.
    pub(crate) fn logs_json(&self) -> bool {
        self.logs_json
    }

    /// Returns the disk without which the member's saved settings must not be read. Invalid settings are reported later.
    pub(crate) fn missing_disk(&self, installation: &Installation) -> Option<MissingDisk> {
        let sources = self.given_sources(ContainerImage::of(&self.variables).as_ref()).ok()?;
        let is_asked = matches!(self.command, Subcommand::Init | Subcommand::Join { client_tls: true, .. });
        let dir = secure::data_dir(&sources, &Service(installation), is_asked, self.called_etcd).ok()?;
        Kernel::default().missing_disk(&dir, sources.text("log-partition").as_deref().map(Path::new))
    }

    /// Resolves and checks the settings.
    ///
    /// # Errors
    /// Returns every invalid value, or else the first conflict between settings.
    pub fn settings(&self) -> Result<Settings, InvalidSettings> {
        self.settings_beside(&self.read_installation())
    }

    /// Like [`ServerCommand::settings`], for the program, which needs the installation again later.
    pub(crate) fn settings_beside(&self, installation: &Installation) -> Result<Settings, InvalidSettings> {
        let invalid = |error| InvalidSettings { errors: vec![error], logs_json: self.logs_json };
        let settings = self.resolve(&self.sources(installation).map_err(invalid)?)?;

        variable_names::refuse_password_as_passphrase(&self.variables, settings.remote_backup.as_ref())
            .map_err(invalid)?;
        Ok(settings)
    }

    fn read_installation(&self) -> Installation {
        let switch = self.variables.iter().find(|(name, _)| name == installation::SWITCH);
        Installation::read(switch.map(|(_, value)| value.as_str()))
    }

    /// Combines the file, the environment and the flags.
    fn given_sources(&self, image: Option<&ContainerImage>) -> Result<Sources, ConfigError> {
        let mut of_flags = self.variables.clone();
        of_flags.retain(|(name, _)| name != root_password::VARIABLE && name != root_password::FILE_VARIABLE);
        if image.is_some() {
            of_flags.retain(|(name, _)| !ContainerImage::checks_variable(name));
        }
        file::with_overrides(&self.flags, &of_flags)
    }

    /// Combines the given settings, what `init` and `join` imply, and the image's defaults.
    fn sources(&self, installation: &Installation) -> Result<Sources, ConfigError> {
        let image = ContainerImage::of(&self.variables);
        let mut sources = self.given_sources(image.as_ref())?;
        let names_directory = sources.text("data-dir").is_some();
        if let Some(image) = &image {
            let chosen = image.choose_data_dir(&mut sources, &self.command, self.called_etcd)?;
            image.check(&mut sources, &self.variables, &chosen)?;
        }

        backups::add_variables(&mut sources, &self.variables)?;
        let service = Service(installation);
        secure::complete(&mut sources, &self.command, &service, self.called_etcd)?;
        if let Subcommand::Join { invitation, .. } = &self.command {
            invited::complete(&mut sources, invitation, self.called_etcd)?;
        }

        let name = sources.text("name").unwrap_or_else(|| "default".to_owned());
        let dir = check::data_dir(&sources, &name, self.called_etcd);
        sources.has_cluster_settings = !super::live::recorded_in(&dir).is_empty();
        if !names_directory && image.is_none() {
            sources.other_data = earlier_data::beside_default(&dir, &name, self.called_etcd);
        }
        if let Some(image) = &image {
            image.check_default_listener(&sources, &self.variables, &dir)?;
            image.add_tls_listener(&mut sources);
        }
        // A listener without TLS counts as the operator's choice here, so the image's comes later.
        super::new_card::refuse_widening(&mut sources, &dir)?;
        if let Some(image) = &image {
            image.add_client_urls(&mut sources)?;
        }

        if matches!(self.command, Subcommand::Join { .. }) {
            let notice = invited::for_clients(&sources);
            sources.notices.extend(notice);
        }
        sources.has_lost_set_up = sources.secure.is_none() && service.is_set_up(&dir, &self.variables);
        service.check(&mut sources, &self.command, &dir, names_directory)?;
        Ok(sources)
    }

    pub(super) fn resolve(&self, sources: &Sources) -> Result<Settings, InvalidSettings> {
        let logs_json = sources.logs_json();
        let errors = check::wrong_values(sources);
        if !errors.is_empty() {
            return Err(InvalidSettings { errors, logs_json });
        }

        let defaults = Settings { called_etcd: self.called_etcd, ..Settings::default() };
        let invalid = |error| InvalidSettings { errors: vec![error], logs_json };
        let mut settings = check::settings(sources, defaults).map_err(invalid)?;
        settings.notices.extend(unusable_ping(&sources.backup_variables));

        let portable = portable::FLAGS
            .iter()
            .filter_map(|flag| Some((flag, sources.text(flag)?)))
            .filter(|(flag, value)| !consent::is_in_flag(flag, value))
            .map(|(flag, value)| (variable_of(flag), value));
        let access = sources.access.clone().unwrap_or_else(|| access::of_flags(|flag| sources.text(flag)));
        Ok(Settings {
            question: sources.question.clone(),
            has_lost_set_up: sources.has_lost_set_up,
            portable: Some(portable.collect()),
            access: Some(access),
            root_password: RootPassword::read(&self.variables).map_err(invalid)?,
            container_problems: sources.container_problems.clone(),
            ..settings
        })
    }
}

/// Like [`ServerCommand::settings`], with an installation that the program has read already.
///
/// # Errors
/// The settings are invalid.
pub(crate) fn settings_beside(
    command: &ServerCommand,
    installation: &Installation,
) -> Result<Settings, InvalidSettings> {
    command.settings_beside(installation)
}

/// Finds `--log-format=json` in arguments and environment variables that may be otherwise invalid.
fn asks_for_json(words: &[String], variables: &[(String, String)]) -> bool {
    let mut parts = words.iter().flat_map(|word| word.splitn(2, '='));
    let flag = parts.find(|part| ["--log-format", "-log-format"].contains(part)).and_then(|_| parts.next());
    let variable = variables.iter().find(|(name, _)| name == "ETCD_LOG_FORMAT");
    flag.or(variable.map(|(_, value)| value.as_str())) == Some("json")
}
