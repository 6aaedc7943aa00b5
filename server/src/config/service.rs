//! Relates a start to this machine's service. `sudo bramble init` and `join` begin a store that the service continues,
//! so they use the service's settings.
use std::path::Path;

use bramble_core::shell;
use bramble_setup::installation::Installation;
use bramble_setup::service::{SETTINGS_FILE, ServiceSettings, is_default_name};
use bramble_setup::startup::set_aside;
use bramble_setup::systemd::UnitError;
use bramble_setup::{layout, set_up_record};

use super::error::ConfigError;
use super::invited::{self, Subcommand};
use super::origin::{Origin, Source};
use super::sources::{self, Notice, Sources};
use super::{earlier_data, file, table};

/// The service of this machine, as far as this process can read its settings.
pub(super) struct Service<'a>(pub(super) &'a Installation);

impl Service<'_> {
    /// Returns the settings if this process may act for the service, which only root may.
    ///
    /// # Errors
    /// They cannot be read.
    pub(super) fn for_root(&self) -> Result<Option<&ServiceSettings>, ConfigError> {
        match self.0.settings() {
            _ if !is_root() => Ok(None),
            Ok(settings) => Ok(settings),
            Err(error) => Err(ConfigError::Contradiction(error.to_string())),
        }
    }

    /// Returns whether a member with this data directory is the service's.
    fn uses(&self, dir: &Path) -> bool {
        match self.0.settings() {
            Ok(_) => self.0.uses(dir),
            // The service itself cannot read a settings file that contains secrets, so it goes by the directory that
            // systemd names.
            Err(_) => std::env::var_os("STATE_DIRECTORY").is_some_and(|own| own == layout::SERVICE_DIR),
        }
    }

    /// Returns whether the member in `dir` is a service that `init` or `join` has set up. The service gets the record among
    /// its `variables`, also if it cannot read its settings.
    pub(super) fn is_set_up(&self, dir: &Path, variables: &[(String, String)]) -> bool {
        let is_in_settings =
            matches!(self.0.settings(), Ok(Some(settings)) if set_up_record::exists(settings));
        sources::variable(variables, set_up_record::VARIABLE).is_some() || is_in_settings && self.uses(dir)
    }

    /// Checks the start of a member in `dir`. `is_named` says whether the operator has chosen that directory.
    ///
    /// # Errors
    /// The service would begin an empty store because of a mistake in its settings.
    pub(super) fn check(
        &self,
        sources: &mut Sources,
        command: &Subcommand,
        dir: &Path,
        is_named: bool,
    ) -> Result<(), ConfigError> {
        if !self.uses(dir) {
            if !matches!(command, Subcommand::Start) && !earlier_data::has_any_data(dir) {
                self.warn_of_other_directory(sources, dir, is_named);
            }
            return Ok(());
        }

        sources.notices.extend(self.warnings().into_iter().map(Notice::Warn));
        let has_peers = matches!(command, Subcommand::Join { .. })
            || ["initial-cluster", "discovery-srv"].iter().any(|name| sources.text(name).is_some());
        if has_peers || earlier_data::has_any_data(dir) {
            return Ok(());
        }

        match self.0.settings() {
            Err(error @ UnitError::Encoding { .. }) => Err(ConfigError::Contradiction(error.to_string())),
            _ => refuse_beside_packaged_store(dir),
        }
    }

    fn warnings(&self) -> Vec<String> {
        match self.0.settings() {
            Ok(settings) => settings.iter().flat_map(|it| it.warnings()).map(|it| it.to_string()).collect(),
            Err(error) if !error.needs_sudo() => vec![error.to_string()],
            Err(_) => Vec::new(),
        }
    }

    fn warn_of_other_directory(&self, sources: &mut Sources, dir: &Path, is_named: bool) {
        if !self.0.exists() {
            return;
        }
        let own = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
        let own = own.display();

        if is_root() || is_named {
            sources.notices.push(Notice::Warn(format!(
                "the data goes to {own}, which the service bramble does not use. To run this member as the service, \
                 set its flags and ETCD_DATA_DIR in {SETTINGS_FILE}"
            )));
        } else {
            sources.question = Some(format!(
                "without sudo, the data goes to {own}, and the service bramble will not continue this \
                 member. To set up the member for the service, run this command with sudo. To use that \
                 directory all the same, add `{}`",
                shell::command("--data-dir={}", &[&dir])
            ));
        }
    }
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// The owner has changed the data directory in the settings, but has not moved the data.
fn refuse_beside_packaged_store(dir: &Path) -> Result<(), ConfigError> {
    let packaged = Path::new(layout::SERVICE_DIR);
    if !earlier_data::state(packaged).has_run() {
        return Ok(());
    }

    Err(ConfigError::Contradiction(format!(
        "the service's data directory {} is empty, but {} holds its store. To keep that store, stop the service and \
         run `{}`. To begin an empty one, run `{}`",
        dir.display(),
        packaged.display(),
        shell::command("sudo cp -a {} {}", &[&packaged.join("."), &dir]),
        set_aside(packaged)
    )))
}

/// Adds the service's settings under those of this command. They are not saved with the command's flags, so that the
/// service's files remain their only home.
///
/// # Errors
/// The service's settings are invalid, or contradict the command.
pub(super) fn lay_under(
    sources: &mut Sources,
    settings: &ServiceSettings,
    command: &Subcommand,
) -> Result<(), ConfigError> {
    let variables: Vec<_> = settings.unit().variables().clone().into_iter().collect();
    let (own_command, words) = invited::taken_off(settings.unit().arguments(), &variables)?;
    if matches!((&own_command, command), (Subcommand::Join { .. }, Subcommand::Init)) {
        return Err(ConfigError::Contradiction(format!(
            "the service is set to join a cluster: to create one instead, remove `join …` from {SETTINGS_FILE}"
        )));
    }

    let (_, flags) = sources::read_argv(&words)?;
    super::backups::add_variables(sources, &variables)?;
    let mut of_service = file::with_overrides(&flags, &variables)?;
    if has_name_of_unit(&of_service) {
        of_service.unset("name");
    }

    for (flag, given) in
        of_service.iter().filter(|(flag, _)| !["data-dir", "config-file"].contains(&flag.name))
    {
        let variable = table::env_name(flag.name);
        if let Some(own) = sources.get(flag.name).filter(|own| own.text != given.text) {
            let why = format!(
                "{} applies to this run only, because the service has {variable} with another value. To \
                 make the change last, edit that variable",
                own.origin
            );
            sources.notices.push(Notice::Warn(why));
        }
        let origin = Origin { name: variable, source: Source::File(SETTINGS_FILE.to_owned()) };
        sources.lay_under(flag, &given.text, origin);
    }
    Ok(())
}

/// Returns whether `--name` has the default of the systemd unit, which is the machine ID.
pub(super) fn has_name_of_unit(sources: &Sources) -> bool {
    sources.get("name").is_some_and(|name| name.origin.source == Source::Env && is_default_name(&name.text))
}
