//! k3s's settings. Flags override configuration files, which override environment variables.
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bramble_setup::internal::socket::ENDPOINT;
use bramble_setup::systemd::{self, Unit};
use serde_json::Value;

use super::installation::{CLUSTER_WIDE, K3sFlags};
use super::link::CERTIFICATE_DIR;
use super::{MANUAL, UNIT};
use crate::cli::report::Failure;
use crate::files::durable;

const CONFIG: &str = "/etc/rancher/k3s/config.yaml";
const DATA_DIR: &str = "/var/lib/rancher/k3s";
/// The name of the drop-in file. k3s reads its drop-ins in alphabetical order, and the last value wins.
const DROP_IN: &str = "zz-bramble.yaml";
const SHORT_NAMES: [(&str, &str); 3] = [("d", "data-dir"), ("s", "server"), ("t", "token")];

pub(crate) struct K3sConfig {
    pub(crate) unit: Unit,
    in_files: K3sFlags,
    pub(crate) drop_in: PathBuf,
}

impl K3sConfig {
    pub(crate) fn read() -> Result<K3sConfig, Failure> {
        let unit = Unit::read(UNIT)?.unwrap_or_default();
        let main =
            unit.variable("K3S_CONFIG_FILE").or(unit.flag("config")).or(unit.flag("c")).unwrap_or(CONFIG);
        if !main.starts_with('/') {
            return Err(Failure::new(format!("the k3s configuration is not a local file: follow {MANUAL}")));
        }

        let folder = PathBuf::from(format!("{main}.d"));
        let is_yaml = |name: &String| [".yaml", ".yml"].iter().any(|end| name.to_lowercase().ends_with(end));
        let drop_ins = durable::names(&folder)?.into_iter().filter(is_yaml).map(|name| folder.join(name));
        let mut in_files = K3sFlags::new();
        for path in [PathBuf::from(main)].into_iter().chain(drop_ins).filter(|path| path.is_file()) {
            let read = add_file(&mut in_files, &durable::read(&path)?.unwrap_or_default());
            read.map_err(|why| Failure::new(format!("cannot read {}: {why}", path.display())))?;
        }
        Ok(K3sConfig { unit, in_files, drop_in: folder.join(DROP_IN) })
    }

    /// Returns the last value of a setting, or `None` if it is unset or empty.
    pub(crate) fn text(&self, name: &str, variable: &str) -> Option<&str> {
        let short = SHORT_NAMES.iter().find(|(_, long)| *long == name);
        let flag = self.unit.flag(name).or_else(|| self.unit.flag(short?.0));
        let in_files = self.in_files.get(name).and_then(|values| values.last()).map(String::as_str);
        flag.or(in_files).or(self.unit.variable(variable)).filter(|text| !text.is_empty())
    }

    pub(crate) fn is_on(&self, name: &str, variable: &str) -> bool {
        let is_true = |text| crate::cli::boolean::parse_bool(text) == Ok(true);
        self.unit.flag(name) == Some("") || self.text(name, variable).is_some_and(is_true)
    }

    pub(crate) fn server_dir(&self) -> PathBuf {
        Path::new(self.text("data-dir", "K3S_DATA_DIR").unwrap_or(DATA_DIR)).join("server")
    }

    pub(crate) fn token_file(&self) -> PathBuf {
        self.server_dir().join("token")
    }

    /// Returns the token that k3s prefers to its token file.
    pub(crate) fn configured_token(&self) -> Result<Option<String>, Failure> {
        match self.text("token-file", "K3S_TOKEN_FILE") {
            Some(path) => durable::read(Path::new(path)),
            None => Ok(self.text("token", "K3S_TOKEN").map(str::to_owned)),
        }
    }

    pub(crate) fn uses_bramble(&self) -> bool {
        let certificate = self.text("datastore-certfile", "K3S_DATASTORE_CERTFILE");
        self.text("datastore-endpoint", "K3S_DATASTORE_ENDPOINT") == Some(ENDPOINT)
            || certificate.is_some_and(|path| Path::new(path).starts_with(CERTIFICATE_DIR))
    }

    /// Returns the settings on which all servers must agree.
    pub(crate) fn cluster_wide_flags(&self) -> K3sFlags {
        let values = |name: &str| {
            let flags = all_values(self.unit.arguments(), name);
            if flags.is_empty() { self.in_files.get(name).cloned() } else { Some(flags) }
        };
        CLUSTER_WIDE.into_iter().filter_map(|name| Some((name.to_owned(), values(name)?))).collect()
    }
}

/// Returns the values of a flag that may be repeated.
fn all_values(arguments: &[String], name: &str) -> Vec<String> {
    let flags_with_values = arguments.chunk_by(|_, next| !next.starts_with('-'));
    flags_with_values.filter_map(|words| systemd::flag(words, name)).map(str::to_owned).collect()
}

/// The first line of a YAML parser error. The remaining lines quote the file, which may contain the token.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
struct YamlError(String);

/// Adds the settings in the first document of a file. A `+` after a key appends to its values.
fn add_file(settings: &mut K3sFlags, text: &str) -> Result<(), YamlError> {
    let options = serde_saphyr::options! { duplicate_keys: serde_saphyr::DuplicateKeyPolicy::LastWins };
    let first_line = |error: serde_saphyr::Error| YamlError(error.to_string().lines().take(1).collect());
    let documents: Vec<BTreeMap<String, Value>> =
        serde_saphyr::from_multiple_with_options(text, options).map_err(first_line)?;

    for (key, value) in documents.into_iter().take(1).flatten() {
        let name = key.trim_end_matches('+');
        let name = SHORT_NAMES.iter().find(|(short, _)| *short == name).map_or(name, |(_, long)| long);

        let values = settings.entry(name.to_owned()).or_default();
        if !key.ends_with('+') {
            values.clear();
        }
        values.extend(texts(value));
    }
    Ok(())
}

fn texts(value: Value) -> Vec<String> {
    match value {
        Value::Array(items) => items.into_iter().flat_map(texts).collect(),
        Value::Object(_) => Vec::new(),
        Value::Null => vec![String::new()],
        Value::String(text) => vec![text],
        other => vec![other.to_string()],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(files: &[&str]) -> K3sConfig {
        let mut in_files = K3sFlags::new();
        files.iter().for_each(|text| add_file(&mut in_files, text).expect("YAML"));
        K3sConfig { unit: Unit::default(), in_files, drop_in: PathBuf::new() }
    }

    #[test]
    fn the_data_directory_is_found_however_it_is_written() {
        for empty in ["", "# nothing\n", "---\n", "data-dir:\n"] {
            assert_eq!(config(&[empty]).server_dir(), Path::new(DATA_DIR).join("server"));
        }
        for text in [
            "\"data-dir\": '/old'\ndata-dir: /d # disk\n",
            "---\ndata-dir: /d\n---\n",
            "data-dir: /d\r\n---\r\ndata-dir: /second\r\n",
            "d: /d\n",
            "data-dir:\n  - /old\n  - /d\n",
        ] {
            assert_eq!(config(&[text]).server_dir(), Path::new("/d/server"), "{text}");
        }
    }

    #[test]
    fn only_cluster_wide_settings_are_collected_with_all_their_values() {
        let files = ["disable: [traefik]\ntoken: plum\nsecrets-encryption: true\n", "disable+: servicelb\n"];
        let flags = config(&files).cluster_wide_flags();
        assert_eq!(Vec::from_iter(flags.keys()), ["disable", "secrets-encryption"]);
        assert_eq!(flags["disable"], ["traefik", "servicelb"]);

        let words = ["server", "--disable", "a", "--disable-agent", "--disable=b"].map(String::from);
        assert_eq!(all_values(&words, "disable"), ["a", "b"]);
    }
}
