//! Reads the config file, and reports its problems.
use bramble_setup::settings::config_file::{ConfigFile, FileError, FileWarning, UnknownKey};
use bramble_setup::settings::spelling;

use super::error::ConfigError;
use super::origin::{Origin, Source};
use super::sources::{Notice, Sources, Word};
use super::table::ValueKind;
use super::variable_names;

/// These flags must not be repeated with different values. If the last value counted, as it does for etcd's flags, a
/// destination, a key or a rule for backups would be lost.
const FLAGS_FOR_ONE_VALUE: [&str; 4] = ["backup-dir", "backup-encrypt-to", "backup-keep", "backup-to"];

/// Reads the config file, if a flag or variable names one, and lays the variables and then the flags over it.
pub(super) fn with_overrides(flags: &[Word], variables: &[(String, String)]) -> Result<Sources, ConfigError> {
    refuse_repeated(flags)?;
    let mut sources = Sources::default();
    sources.notices.extend(variable_names::check(variables)?);

    let in_flags = flags.iter().rfind(|word| word.flag.name == "config-file").map(|word| word.text.as_str());
    let in_env = variables.iter().find(|(name, _)| name == "ETCD_CONFIG_FILE");
    if let Some(path) =
        in_flags.or(in_env.map(|(_, path)| spelling::unquoted(path))).filter(|path| !path.is_empty())
    {
        read(&spelling::in_home(path.trim(), std::env::home_dir().as_deref()), &mut sources)?;
    }

    sources.read_env(variables.iter().cloned());
    for word in flags.iter().cloned() {
        sources.lay_over(word.flag, word.text, Origin { name: word.name, source: Source::Flag });
    }
    sources.note_beside_file();
    Ok(sources)
}

fn refuse_repeated(flags: &[Word]) -> Result<(), ConfigError> {
    for name in FLAGS_FOR_ONE_VALUE {
        let words: Vec<&Word> = flags.iter().filter(|word| word.flag.name == name).collect();
        let Some(first) = words.first() else { continue };
        if words.iter().all(|word| word.text.trim() == first.text.trim()) {
            continue;
        }

        let advice = match first.flag.kind {
            ValueKind::List => "give it once, with commas between the values",
            _ => "it takes one destination, so name only one",
        };
        return Err(ConfigError::Contradiction(format!("--{name} is given with different values: {advice}")));
    }
    Ok(())
}

fn read(path: &str, sources: &mut Sources) -> Result<(), ConfigError> {
    let text = std::fs::read_to_string(path)
        .map_err(|error| ConfigError::FileUnreadable { path: path.to_owned(), why: error.to_string() })?;
    let file = ConfigFile::parse(&text);
    match file.errors.into_iter().next() {
        Some(FileError::Malformed(why)) => {
            return Err(ConfigError::FileMalformed { path: path.to_owned(), why });
        }
        Some(FileError::Unknown(key)) => return Err(unknown_key(path, key)),
        None => {}
    }

    sources.notices.extend(file.warnings.into_iter().map(|warning| Notice::Warn(describe(path, warning))));
    for setting in file.settings {
        let origin = Origin { name: setting.key, source: Source::File(path.to_owned()) };
        sources.lay_over(setting.flag, setting.text, origin);
    }
    Ok(())
}

fn unknown_key(path: &str, UnknownKey { key, nearest }: UnknownKey) -> ConfigError {
    ConfigError::UnknownKey { path: path.to_owned(), key, nearest }
}

fn describe(path: &str, warning: FileWarning) -> String {
    match warning {
        FileWarning::Ignored(key) => format!("{} (the key is ignored)", unknown_key(path, key)),
        FileWarning::Conflict { winner, loser } => {
            format!("config file {path}: {winner} and {loser} differ; using the former, so remove the latter")
        }
        FileWarning::FormerCaKey(key) => format!(
            "{key} in {path} is treated as trusted-ca-file, so clients need a certificate from this CA; \
             etcd ignores it. Rename the key, or remove it if clients have no certificates"
        ),
    }
}
