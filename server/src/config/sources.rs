//! Reads settings from the config file, the environment and the flags, in order of increasing precedence.
//!
//! All three sources use the names in the flag table and yield text, so a value has the same meaning in each. Their syntax
//! is in `bramble_setup`, which `bramblectl` uses too.
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use bramble_setup::settings::Variables;
use bramble_setup::settings::flags::{self, Argument, FlagVariable};

use super::error::ConfigError;
use super::invitation::Invitation;
use super::origin::Origin;
pub(crate) use super::origin::{Given, Source};
use super::table::{self, FLAGS, Flag};
use super::urls::{self, ListenUrl};
use super::values;

/// A message to log once logging is set up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// Logged at level info.
    Info(String),
    /// Logged at level warn.
    Warn(String),
}

impl Notice {
    /// Writes the message to the log.
    pub fn log(&self) {
        match self {
            Notice::Info(text) => tracing::info!("{text}"),
            Notice::Warn(text) => tracing::warn!("{text}"),
        }
    }
}

/// All configured values, keyed by flag name.
#[derive(Clone, Default)]
pub(crate) struct Sources {
    given: BTreeMap<&'static str, Given>,
    /// The values from the config file, before any overrides.
    from_file: BTreeMap<&'static str, Given>,
    /// Messages to log.
    pub notices: Vec<Notice>,
    /// The invitation that this machine uses to join a cluster.
    pub invitation: Option<Invitation>,
    /// See [`super::Config::peer_address_is_derived`].
    pub(super) peer_address_is_derived: bool,
    /// Set for a member of a cluster created with `bramble init`.
    pub(super) secure: Option<super::SecureSetup>,
    /// The flags that decide who may connect, from before any of them was derived.
    pub(super) access: Option<bramble_setup::settings::access::AccessFlags>,
    /// See `Settings::terms`.
    pub(super) terms: Option<bramble_setup::store_terms::StoreTerms>,
    /// See `Settings::is_incomplete`.
    pub(super) is_incomplete: bool,
    /// See [`bramble_setup::startup::Surroundings::other_data`].
    pub(super) other_data: Option<PathBuf>,
    /// See [`bramble_setup::startup::Surroundings::has_lost_set_up`].
    pub(super) has_lost_set_up: bool,
    /// See [`super::Settings::take_question`].
    pub(super) question: Option<String>,
    /// The data directory if no flag names one; `None` = derived from the member's name.
    pub(super) default_data_dir: Option<PathBuf>,
    /// For the status of the member.
    pub(super) container_problems: Vec<bramble_health::ContainerProblem>,
    /// The variables for backups that are not those of flags.
    pub(super) backup_variables: Variables,
    /// Whether the cluster has settings, which may name the destination that the member's own lack.
    pub(super) has_cluster_settings: bool,
    /// Whether a simulation connects the members, so that they need no listeners.
    pub(super) has_own_transport: bool,
}

/// The actions requested on the command line, as opposed to settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Asked {
    /// `--help` or `-h`.
    pub help: bool,
    /// `--help-all`.
    pub help_all: bool,
    /// `--version` or `-v`.
    pub version: bool,
    /// `--check-config`.
    pub check_config: bool,
}

impl Sources {
    /// The value of a flag, if it was set anywhere.
    pub(crate) fn get(&self, name: &str) -> Option<&Given> {
        self.given.get(name)
    }

    /// Iterates over all flags that were set, with their values.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&'static Flag, &Given)> {
        FLAGS.iter().filter_map(|flag| Some((flag, self.given.get(flag.name)?)))
    }

    /// Returns the value of a flag, if it is set and not empty.
    pub(super) fn text(&self, name: &str) -> Option<String> {
        self.get(name).map(|given| given.text.clone()).filter(|text| !text.is_empty())
    }

    /// Returns the value of a flag in the config file, even if it was overridden.
    pub(super) fn in_file(&self, name: &str) -> Option<&str> {
        self.from_file.get(name).map(|given| given.text.as_str())
    }

    /// Whether a boolean flag was set to true.
    pub(super) fn is_on(&self, name: &str) -> bool {
        self.get(name).and_then(|given| values::boolean(&given.text)).unwrap_or(false)
    }

    /// Returns a flag's value as an integer between `min` and `max`, if the flag was set.
    ///
    /// # Errors
    /// Fails if the value is out of range.
    pub(super) fn number(&self, name: &str, min: u64, max: u64) -> Result<Option<u64>, ConfigError> {
        let Some(given) = self.get(name) else { return Ok(None) };
        match values::count(&given.text) {
            Some(number) if (min..=max).contains(&number) => Ok(Some(number)),
            _ => Err(values::bad(given, format!("an integer from {min} to {max}"))),
        }
    }

    /// Returns the flag's integer, or else the `current` value, which a program may have set. Either must be in `range`.
    pub(super) fn number_or(
        &self,
        name: &str,
        current: usize,
        range: RangeInclusive<usize>,
    ) -> Result<usize, ConfigError> {
        let (min, max) = range.clone().into_inner();
        match self.number(name, min as u64, max as u64)? {
            Some(given) => Ok(given as usize),
            None if range.contains(&current) => Ok(current),
            None => Err(ConfigError::of_field(name, current, &format!("an integer from {min} to {max}"))),
        }
    }

    /// Whether `--log-format=json` is set.
    pub(super) fn logs_json(&self) -> bool {
        self.text("log-format").as_deref() == Some("json")
    }

    /// Overwrites `setting` with the flag's boolean, if the flag was set.
    pub(super) fn set_bool(&self, name: &str, setting: &mut bool) {
        if let Some(value) = self.get(name).and_then(|given| values::boolean(&given.text)) {
            *setting = value;
        }
    }

    /// Refuses the flags that describe a part of the settings, because the program has set that part in `field` of its
    /// `Config`. Such flags only make sense together, and replacing the part would silently drop what they omit, such as
    /// the trusted CA.
    pub(super) fn refuse_beside(
        &self,
        field: &str,
        describes: impl Fn(&str) -> bool,
    ) -> Result<(), ConfigError> {
        match self.iter().find(|(flag, _)| describes(flag.name)) {
            Some((_, given)) => Err(ConfigError::Contradiction(format!(
                "{} and `Config::{field}` are both set; use only flags for these settings, or only the field",
                given.origin
            ))),
            None => Ok(()),
        }
    }

    /// Overwrites `setting` with the flag's duration, if the flag was set.
    pub(super) fn set_duration(&self, name: &str, setting: &mut Duration) {
        if let Some(duration) = self.get(name).and_then(|given| values::duration(&given.text)) {
            *setting = duration;
        }
    }

    /// Returns the listen URLs, without duplicates; `None` if there are none.
    ///
    /// # Errors
    /// Fails if a URL is malformed.
    pub(super) fn listen_urls(&self, name: &str) -> Result<Option<Vec<ListenUrl>>, ConfigError> {
        let Some(given) = self.get(name) else { return Ok(None) };
        let mut urls: Vec<ListenUrl> = Vec::new();
        for url in values::list(&given.text) {
            let parsed = url.parse::<ListenUrl>();
            let wanted = |why| values::bad(given, format!("a list of listen URLs: {why}"));
            let url = parsed.map_err(wanted)?;
            // Binding a duplicate URL would fail with "address in use".
            if !urls.iter().any(|other| other.is_as(&url)) {
                urls.push(url);
            }
        }
        Ok(Some(urls).filter(|urls| !urls.is_empty()))
    }

    /// Returns the advertised URLs, without duplicates; `None` if there are none.
    ///
    /// # Errors
    /// Fails if a URL is malformed.
    pub(super) fn advertised_urls(&self, name: &str) -> Result<Option<Vec<String>>, ConfigError> {
        let Some(given) = self.get(name) else { return Ok(None) };
        let mut urls: Vec<String> = Vec::new();
        for url in values::list(&given.text) {
            urls::check_advertised(&url)
                .map_err(|why| values::bad(given, format!("a list of URLs: {why}")))?;
            if !urls.contains(&url) {
                urls.push(url);
            }
        }
        Ok(Some(urls).filter(|urls| !urls.is_empty()))
    }

    /// Sets a value, overriding one from a source with lower precedence.
    pub(crate) fn lay_over(&mut self, flag: &'static Flag, text: String, origin: Origin) {
        let stronger = Given { text: values::as_meant(flag, &text), origin };
        if matches!(stronger.origin.source, Source::File(_)) {
            self.from_file.insert(flag.name, stronger.clone());
        }

        let Some(weaker) = self.given.insert(flag.name, stronger) else { return };
        let winner = &self.given[flag.name];
        let from_both = weaker.origin.source == Source::Env && winner.origin.source == Source::Flag;
        if from_both && weaker.text != winner.text {
            self.notices.push(Notice::Warn(format!(
                "{} and {} are both set; the flag takes precedence",
                weaker.origin, winner.origin
            )));
        }
    }

    /// Adds a value with the lowest precedence: any other source overrides it.
    pub(super) fn lay_under(&mut self, flag: &'static Flag, text: &str, origin: Origin) {
        if self.text(flag.name).is_none() {
            self.given.insert(flag.name, Given { text: values::as_meant(flag, text), origin });
        }
    }

    pub(super) fn unset(&mut self, name: &str) {
        self.given.remove(name);
    }

    /// Sets a flag that `init` or `join` implies, unless it is already set.
    pub(super) fn derive(&mut self, name: &str, text: &str) {
        if let Some(flag) = table::find(name) {
            self.lay_under(flag, text, Origin { name: name.to_owned(), source: Source::Flag });
        }
    }

    /// Adds a notice if environment variables or flags are combined with a config file. Bramble applies them, whereas
    /// etcd would ignore them.
    pub(super) fn note_beside_file(&mut self) {
        let Some(file) = self.text("config-file") else { return };
        let mut overriding = Vec::new();
        let mut added = Vec::new();
        for (flag, given) in self.iter().filter(|(flag, _)| flag.name != "config-file") {
            match self.in_file(flag.name) {
                Some(text) if text == given.text => {}
                Some(_) => overriding.push(given.origin.to_string()),
                None => added.push(given.origin.to_string()),
            }
        }

        if !overriding.is_empty() {
            let names = overriding.join(", ");
            self.notices.push(Notice::Warn(format!(
                "these settings override {file} (etcd would ignore them): {names}"
            )));
        }

        if !added.is_empty() {
            let names = added.join(", ");
            self.notices.push(Notice::Info(format!(
                "these settings apply in addition to {file} (etcd would ignore them): {names}"
            )));
        }
    }

    /// Reads the environment. An empty variable counts as not set, as in etcd.
    pub(crate) fn read_env(&mut self, variables: impl Iterator<Item = (String, String)>) {
        let mut unknown = Vec::new();
        let mut variables: Vec<_> = variables.collect();
        variables.sort();

        for (variable, value) in variables {
            match flags::variable(&variable, &value) {
                Some(FlagVariable::Flag { flag, text }) => {
                    let name = variable["ETCD_".len()..].replace('_', "-").to_ascii_lowercase();
                    self.lay_over(flag, text.to_owned(), Origin { name, source: Source::Env });
                }
                Some(FlagVariable::Ignored(flag)) => {
                    let meant = table::env_name(flag.name);
                    self.notices.push(Notice::Warn(format!(
                        "{variable} is ignored, as in etcd, and does not enable certificate verification; set \
                         {meant} instead"
                    )));
                }
                Some(FlagVariable::Unknown) => unknown.push(variable),
                None => {}
            }
        }

        if !unknown.is_empty() {
            self.notices.push(Notice::Warn(format!(
                "ignoring unknown environment variables: {}",
                unknown.join(", ")
            )));
        }
    }
}

/// Returns the value of an environment variable, unless it is empty.
pub(super) fn variable<'a>(variables: &'a [(String, String)], wanted: &str) -> Option<&'a str> {
    let (_, value) = variables.iter().find(|(name, value)| name == wanted && !value.trim().is_empty())?;
    Some(value)
}

/// A flag on the command line, with its spelling and its value.
#[derive(Clone, Debug)]
pub(crate) struct Word {
    /// The flag.
    pub flag: &'static Flag,
    /// The flag's name as written on the command line. It may be a former name of the flag.
    pub name: String,
    /// The value.
    pub text: String,
}

impl Word {
    pub(super) fn new(name: &str, text: &str) -> Result<Word, ConfigError> {
        let flag = table::find(name).ok_or_else(|| unknown_flag(name))?;
        Ok(Word { flag, name: name.to_owned(), text: text.to_owned() })
    }
}

/// Splits a command line (without the program's name) into flags and values.
///
/// # Errors
/// Fails on an unknown flag, an argument that is not a flag, or a final flag that lacks its value.
pub(crate) fn read_argv(argv: &[String]) -> Result<(Asked, Vec<Word>), ConfigError> {
    let mut asked = Asked::default();
    let mut words = Vec::new();
    match argv {
        [word] if word == "help" => asked.help = true,
        // When combined with other flags, `-v` is a legacy flag that has no effect.
        [word] if ["version", "-v"].contains(&word.as_str()) => asked.version = true,
        _ => {}
    }

    if asked != Asked::default() {
        return Ok((asked, words));
    }

    for argument in flags::arguments(argv) {
        match argument {
            Argument::Flag { flag, name, text } => {
                words.push(Word { flag, name: name.to_owned(), text: text.to_owned() });
            }
            Argument::OtherFlag { name: "help" | "h", .. } => asked.help = true,
            Argument::OtherFlag { name: "help-all", .. } => asked.help_all = true,
            Argument::OtherFlag { name: "version", text } => asked.version |= text != Some("false"),
            Argument::OtherFlag { name: "check-config", text } => asked.check_config = text != Some("false"),
            Argument::OtherFlag { name, .. } => return Err(unknown_flag(name)),
            Argument::NoValue(flag) => return Err(ConfigError::NeedsValue { name: flag.name }),
            Argument::Positional(word) => return Err(not_a_flag(word)),
        }
    }
    Ok((asked, words))
}

fn not_a_flag(word: &str) -> ConfigError {
    match word {
        "gateway" | "grpc-proxy" => ConfigError::Subcommand(word.to_owned()),
        _ => ConfigError::NotAFlag(word.to_owned()),
    }
}

fn unknown_flag(name: &str) -> ConfigError {
    let names = FLAGS.iter().map(|flag| flag.name).chain(["help", "version", "check-config"]);
    ConfigError::UnknownFlag { name: name.to_owned(), nearest: table::nearest(name, names) }
}
