//! Reads the server's command line and its `ETCD_*` variables.
//!
//! Flags follow Go's rules: one dash or two; `--flag=value` or `--flag value`, where the value may begin with a dash; a
//! boolean without a value is true, and does not consume the next argument; the last occurrence wins, unless
//! the server refuses to repeat that flag.
use std::collections::BTreeMap;
use std::path::Path;

use super::config_file::ConfigFile;
use super::spelling;
use super::table::{self, Flag, ValueKind};

/// One or two words of a command line.
#[allow(missing_docs, reason = "the names of the fields suffice")]
pub enum Argument<'a> {
    /// A flag of the table. `name` may be a former one.
    Flag { flag: &'static Flag, name: &'a str, text: &'a str },
    /// A flag of the table that ends the command line, although it needs a value.
    NoValue(&'static Flag),
    /// Any other flag, with what follows its `=`.
    OtherFlag { name: &'a str, text: Option<&'a str> },
    /// A word that is neither a flag nor a value.
    Positional(&'a str),
}

/// An `ETCD_*` variable that has a value.
#[allow(missing_docs, reason = "the names of the fields suffice")]
pub enum FlagVariable<'a> {
    /// It sets a flag.
    Flag { flag: &'static Flag, text: &'a str },
    /// It is a former name of this flag, and has no effect.
    Ignored(&'static Flag),
    /// It corresponds to no flag.
    Unknown,
}

/// Splits a command line without the program's name.
pub fn arguments(words: &[String]) -> Vec<Argument<'_>> {
    let mut arguments = Vec::new();
    let mut words = words.iter().map(String::as_str);
    while let Some(word) = words.next() {
        let body = word.strip_prefix("--").or_else(|| word.strip_prefix('-'));
        let Some(body) = body.filter(|body| !body.is_empty()) else {
            arguments.push(Argument::Positional(word));
            continue;
        };

        let (name, text) = body.split_once('=').map_or((body, None), |(name, text)| (name, Some(text)));
        let Some(flag) = table::find(name) else {
            arguments.push(Argument::OtherFlag { name, text });
            continue;
        };

        let is_switch = matches!(flag.kind, ValueKind::Bool | ValueKind::Ignored);
        arguments.push(match text.or_else(|| if is_switch { Some("true") } else { words.next() }) {
            Some(text) => Argument::Flag { flag, name, text },
            None => Argument::NoValue(flag),
        });
    }
    arguments
}

/// Returns what a variable means to the server. An empty one counts as not set, as in etcd.
pub fn variable<'a>(name: &str, value: &'a str) -> Option<FlagVariable<'a>> {
    let text = spelling::unquoted(value);
    if !name.starts_with("ETCD_") || text.trim().is_empty() || name == "ETCD_UNSUPPORTED_ARCH" {
        return None;
    }

    Some(match table::find_env(name) {
        // etcd and earlier Bramble versions ignore these variables, so honouring them would lock out existing clients.
        Some(flag) if ["ETCD_CA_FILE", "ETCD_PEER_CA_FILE"].contains(&name) => FlagVariable::Ignored(flag),
        Some(flag) => FlagVariable::Flag { flag, text },
        None => FlagVariable::Unknown,
    })
}

/// The flags of another process. What the server would refuse is left out, because it reports that itself.
#[derive(Clone, Default)]
pub struct FlagValues(BTreeMap<&'static str, String>);

impl FlagValues {
    /// Reads a command line, and the variables that it overrides. `home` is the home directory of the process.
    pub fn of_command(
        words: &[String],
        variables: &BTreeMap<String, String>,
        home: Option<&Path>,
    ) -> FlagValues {
        let mut values = BTreeMap::new();
        for (name, value) in variables {
            if let Some(FlagVariable::Flag { flag, text }) = variable(name, value) {
                values.insert(flag.name, spelling::as_meant(flag, text, home));
            }
        }
        for argument in arguments(words) {
            if let Argument::Flag { flag, text, .. } = argument {
                values.insert(flag.name, spelling::as_meant(flag, text, home));
            }
        }
        FlagValues(values)
    }

    /// Reads the text of a config file.
    pub fn of_file(text: &str, home: Option<&Path>) -> FlagValues {
        let settings = ConfigFile::parse(text).settings.into_iter();
        FlagValues(settings.map(|it| (it.flag.name, spelling::as_meant(it.flag, &it.text, home))).collect())
    }

    /// Adds the flags that only `weaker` has.
    pub fn over(self, mut weaker: FlagValues) -> FlagValues {
        weaker.0.extend(self.0);
        weaker
    }

    /// Returns the value of a flag, if it is set and not empty.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(table::find(name)?.name).map(String::as_str).filter(|text| !text.is_empty())
    }

    /// Returns the flags under the names of their variables.
    pub fn into_variables(self) -> BTreeMap<String, String> {
        self.0.into_iter().map(|(name, text)| (table::env_name(name), text)).collect()
    }
}
