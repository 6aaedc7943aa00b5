//! k3s's settings. Those of its files come before those of its command line, so lists add up, and otherwise the last value
//! wins (`configfilearg.Parser.Parse`). A variable counts only if neither has the setting.
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bramble_setup::host::socket::ENDPOINT;
use bramble_setup::systemd::{self, Unit};
use serde_json::Value;

use super::cluster_wide::{ONLY_VARIABLES, is_cluster_wide};
use super::{MANUAL, UNIT, agent};
use crate::cli::report::Failure;
use crate::files::durable;

/// Where `connect` puts the client certificate.
pub(crate) const CERTIFICATE_DIR: &str = "/etc/bramble";
const DATA_DIR: &str = "/var/lib/rancher/k3s";
/// k3s reads its drop-ins in alphabetical order (`configfilearg.dotDFiles`).
const DROP_IN: &str = "zz-bramble.yaml";
/// The agent token has a file of its own, because it is secret, and must stay after `migrate --back`.
const AGENT_TOKEN_DROP_IN: &str = "zz-bramble-agent-token.yaml";

/// These and [`VARIABLES`] are from `cmds.ServerFlags`.
const SHORT_NAMES: [(&str, &str); 6] = [
    ("c", "config"),
    ("d", "data-dir"),
    ("i", "node-ip"),
    ("o", "write-kubeconfig"),
    ("s", "server"),
    ("t", "token"),
];
/// The variables that are not named after their settings.
const VARIABLES: [(&str, &str); 5] = [
    ("K3S_CONFIG_FILE", "config"),
    ("K3S_KUBECONFIG_GROUP", "write-kubeconfig-group"),
    ("K3S_KUBECONFIG_MODE", "write-kubeconfig-mode"),
    ("K3S_KUBECONFIG_OUTPUT", "write-kubeconfig"),
    ("K3S_URL", "server"),
];

/// Settings with all their values. A flag that is only named has an empty value. A setting that exists only as a variable
/// has the name of that variable.
pub(crate) type K3sFlags = BTreeMap<String, Vec<String>>;

#[derive(Default)]
pub(crate) struct K3sConfig {
    /// The unit is empty unless a server is installed.
    pub(crate) unit: Unit,
    pub(crate) has_server: bool,
    in_files: K3sFlags,
    /// What the files say without Bramble's drop-in. Unlike the unit, they outlive another run of the installer.
    pub(crate) in_owners_files: K3sFlags,
    pub(crate) main_file: PathBuf,
    pub(crate) drop_in: PathBuf,
}

impl K3sConfig {
    pub(crate) fn read() -> Result<K3sConfig, Failure> {
        K3sConfig::of_program("k3s", UNIT)
    }

    /// RKE2 reads its settings with the same code, under its own name.
    pub(crate) fn of_program(program: &str, unit: &str) -> Result<K3sConfig, Failure> {
        let server = Unit::read(unit)?.filter(|unit| !agent::is_agent(unit));
        let has_server = server.is_some();
        let unit = server.unwrap_or_default();

        // The order is that of `configfilearg.Parser.findConfigFileFlag`.
        let default = default_file(program);
        let in_variable = unit.variable(&format!("{}_CONFIG_FILE", program.to_uppercase()));
        let main = in_variable.or(unit.flag("config")).or(unit.flag("c")).unwrap_or(&default);
        if !main.starts_with('/') {
            return Err(Failure::new(format!(
                "k3s's configuration is not a file with an absolute path on this machine, so this command cannot read or extend it. \
                 Give k3s such a file, or see {MANUAL}"
            )));
        }

        let main_file = PathBuf::from(main);
        let folder = PathBuf::from(format!("{main}.d"));
        let is_yaml = |name: &String| [".yaml", ".yml"].iter().any(|end| name.to_lowercase().ends_with(end));
        let drop_ins = durable::names(&folder)?.into_iter().filter(is_yaml).map(|name| folder.join(name));
        let paths: Vec<_> = [main_file.clone()].into_iter().chain(drop_ins).collect();

        let drop_in = folder.join(DROP_IN);
        let in_files = read_files(paths.iter())?;
        let in_owners_files = read_files(paths.iter().filter(|path| **path != drop_in))?;
        Ok(K3sConfig { unit, has_server, in_files, in_owners_files, main_file, drop_in })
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

    /// Each start fills `tls` (`deps.GenServerDeps`).
    pub(crate) fn has_started(&self) -> bool {
        self.server_dir().join("tls").is_dir()
    }

    /// k3s uses this file unless its settings have a token (`cluster.storageBootstrap`).
    pub(crate) fn token_file(&self) -> PathBuf {
        self.server_dir().join("token")
    }

    /// Returns the token that k3s prefers to its token file. A file wins over a value (`server.run`).
    pub(crate) fn configured_token(&self) -> Result<Option<String>, Failure> {
        match self.text("token-file", "K3S_TOKEN_FILE") {
            Some(path) => durable::read(Path::new(path)),
            None => Ok(self.text("token", "K3S_TOKEN").map(str::to_owned)),
        }
    }

    /// Without this setting, each start resets the agents' password to the server's (`deps.getNodePass`).
    pub(crate) fn agent_token(&self) -> Result<Option<String>, Failure> {
        match self.text("agent-token-file", "K3S_AGENT_TOKEN_FILE") {
            Some(path) => Ok(durable::read(Path::new(path))?.map(|text| text.trim().to_owned())),
            None => Ok(self.text("agent-token", "K3S_AGENT_TOKEN").map(str::to_owned)),
        }
    }

    pub(crate) fn agent_token_drop_in(&self) -> PathBuf {
        self.drop_in.with_file_name(AGENT_TOKEN_DROP_IN)
    }

    pub(crate) fn endpoint(&self) -> Option<&str> {
        self.text("datastore-endpoint", "K3S_DATASTORE_ENDPOINT")
    }

    /// Returns whether the settings name Bramble. An embedded etcd takes precedence all the same.
    pub(crate) fn uses_bramble(&self) -> bool {
        let certificate = self.text("datastore-certfile", "K3S_DATASTORE_CERTFILE");
        self.endpoint() == Some(ENDPOINT)
            || certificate.is_some_and(|path| Path::new(path).starts_with(CERTIFICATE_DIR))
    }

    /// Returns whether the scheduler or a controller manager works without a leader election.
    pub(crate) fn has_elections_off(&self) -> bool {
        let settings = self.with_unit(&self.in_files);
        ["kube-controller-manager-arg", "kube-scheduler-arg", "kube-cloud-controller-manager-arg"]
            .iter()
            .filter_map(|name| settings.get(*name))
            .flatten()
            .any(|value| value.trim_start_matches('-') == "leader-elect=false")
    }

    /// Returns all settings but those of Bramble's drop-in.
    pub(crate) fn owners_settings(&self) -> K3sFlags {
        self.with_unit(&self.in_owners_files)
    }

    fn with_unit(&self, in_files: &K3sFlags) -> K3sFlags {
        let mut settings = in_files.clone();
        add_arguments(&mut settings, self.unit.arguments());
        add_variables(&mut settings, self.unit.variables());
        settings
    }
}

pub(crate) fn default_file(program: &str) -> String {
    format!("/etc/rancher/{program}/config.yaml")
}

fn read_files<'a>(paths: impl Iterator<Item = &'a PathBuf>) -> Result<K3sFlags, Failure> {
    let mut settings = K3sFlags::new();
    for path in paths.filter(|path| path.is_file()) {
        let read = add_file(&mut settings, &durable::read(path)?.unwrap_or_default());
        read.map_err(|why| Failure::new(format!("cannot read {}: {why}", path.display())))?;
    }
    Ok(settings)
}

fn long_name(name: &str) -> &str {
    SHORT_NAMES.iter().find(|(short, _)| *short == name).map_or(name, |(_, long)| long)
}

fn add_arguments(settings: &mut K3sFlags, arguments: &[String]) {
    for words in arguments.chunk_by(|_, next| !next.starts_with('-')) {
        let name = words[0].trim_start_matches('-').split('=').next().unwrap_or_default();
        if let Some(value) = systemd::flag(words, name) {
            settings.entry(long_name(name).to_owned()).or_default().push(value.to_owned());
        }
    }
}

fn add_variables(settings: &mut K3sFlags, variables: &BTreeMap<String, String>) {
    for (variable, value) in variables {
        let Some(words) = variable.strip_prefix("K3S_") else { continue };
        let name = match VARIABLES.iter().find(|(known, _)| *known == variable.as_str()) {
            Some((_, name)) => (*name).to_owned(),
            None if ONLY_VARIABLES.contains(&variable.as_str()) => variable.clone(),
            None => words.to_lowercase().replace('_', "-"),
        };

        // No cluster-wide flag has a variable, so k3s ignores a variable that is named after one.
        if !is_cluster_wide(&name) {
            settings.entry(name).or_insert_with(|| vec![value.clone()]);
        }
    }
}

/// The first line of a YAML parser error. The remaining lines quote the file, which may contain the token.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
struct YamlError(String);

/// Adds the settings in the first document of a file. A `+` after a key appends to its values
/// (`configfilearg.readConfigFile`).
fn add_file(settings: &mut K3sFlags, text: &str) -> Result<(), YamlError> {
    let options = serde_saphyr::options! { duplicate_keys: serde_saphyr::DuplicateKeyPolicy::LastWins };
    let first_line = |error: serde_saphyr::Error| YamlError(error.to_string().lines().take(1).collect());
    let documents: Vec<BTreeMap<String, Value>> =
        serde_saphyr::from_multiple_with_options(text, options).map_err(first_line)?;

    for (key, value) in documents.into_iter().take(1).flatten() {
        let name = long_name(key.trim_end_matches('+'));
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
        K3sConfig { in_files, ..K3sConfig::default() }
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
    fn files_and_flags_add_up_and_variables_come_last() {
        let mut settings = config(&["disable: [a]\nnode-name: b\n", "disable+: c\n"]).in_files;
        let words = ["server", "--disable", "d", "--secrets-encryption", "--disable=e", "-d", "/f"];
        add_arguments(&mut settings, &words.map(String::from));

        let variables = ["K3S_NODE_NAME", "K3S_KUBECONFIG_MODE", "K3S_CLUSTER_CIDR", "HTTP_PROXY"];
        add_variables(&mut settings, &variables.map(|name| (name.to_owned(), "g".to_owned())).into());

        let found = settings.iter().map(|(name, values)| format!("{name}={}", values.join(",")));
        assert_eq!(
            Vec::from_iter(found),
            [
                "data-dir=/f",
                "disable=a,c,d,e",
                "node-name=b",
                "secrets-encryption=",
                "write-kubeconfig-mode=g"
            ]
        );
    }
}
