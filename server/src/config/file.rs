//! etcd's config file: YAML (or JSON) whose keys are the flags' names, with three nested blocks.
//!
//! ```yaml
//! name: pi
//! listen-client-urls: https://127.0.0.1:2379,https://10.0.0.7:2379
//! advertise-client-urls: https://10.0.0.7:2379
//! client-transport-security:
//!   cert-file: /etc/bramble/server.crt
//!   key-file: /etc/bramble/server.key
//! ```
//! Scalars are kept as written: `name: 007` stays `007`. etcd ignores unknown keys, but Bramble rejects an unknown key
//! unless it is safe to ignore. For example, a misspelt `cert-fil` must not result in a listener without TLS.
use std::fmt;

use serde::de::{self, Deserializer, MapAccess, SeqAccess, Visitor};

use super::error::ConfigError;
use super::origin::{Origin, Source};
use super::sources::{Notice, Sources, Word};
use super::table::{self, FLAGS, Flag, Group, Policy, ValueKind};
use super::values;

/// The nested blocks of the file: each block's name, and its (key, flag) pairs.
const BLOCKS: &[(&str, &[(&str, &str)])] = &[
    (
        "client-transport-security",
        &[
            ("cert-file", "cert-file"),
            ("key-file", "key-file"),
            ("client-cert-file", "client-cert-file"),
            ("client-key-file", "client-key-file"),
            ("client-cert-auth", "client-cert-auth"),
            ("trusted-ca-file", "trusted-ca-file"),
            ("auto-tls", "auto-tls"),
            ("allowed-cn", "client-cert-allowed-cn"),
            ("allowed-hostname", "client-cert-allowed-hostname"),
            ("skip-client-san-verification", "peer-skip-client-san-verification"),
            ("crl-file", "client-crl-file"),
        ],
    ),
    (
        "peer-transport-security",
        &[
            ("cert-file", "peer-cert-file"),
            ("key-file", "peer-key-file"),
            ("client-cert-file", "peer-client-cert-file"),
            ("client-key-file", "peer-client-key-file"),
            ("client-cert-auth", "peer-client-cert-auth"),
            ("trusted-ca-file", "peer-trusted-ca-file"),
            ("auto-tls", "peer-auto-tls"),
            ("allowed-cn", "peer-cert-allowed-cn"),
            ("allowed-hostname", "peer-cert-allowed-hostname"),
            ("skip-client-san-verification", "peer-skip-client-san-verification"),
            ("crl-file", "peer-crl-file"),
        ],
    ),
    ("socket-options", &[("reuse-port", "socket-reuse-port"), ("reuse-address", "socket-reuse-address")]),
];

/// An unknown key that contains one of these strings is never ignored.
const VITAL: &[&str] = &[
    "allow",
    "auth",
    "backup",
    "ca-",
    "ca_",
    "cafile",
    "cert",
    "cipher",
    "cluster",
    "crl",
    "data",
    "discovery",
    "encrypt",
    "key",
    "listen",
    "password",
    "secur",
    "ssl",
    "tls",
    "token",
    "url",
    "whitelist",
];

/// Reads the config file, if a flag or variable names one, and lays the variables and then the flags over it.
pub(super) fn with_overrides(flags: &[Word], variables: &[(String, String)]) -> Result<Sources, ConfigError> {
    let mut sources = Sources::default();
    let in_flags = flags.iter().rfind(|word| word.flag.name == "config-file").map(|word| &word.text);
    let in_env = variables.iter().find(|(name, _)| name == "ETCD_CONFIG_FILE").map(|(_, path)| path);
    if let Some(path) = in_flags.or(in_env).filter(|path| !path.is_empty()) {
        read(&values::in_home(path.trim()), &mut sources)?;
    }

    sources.read_env(variables.iter().cloned());
    for word in flags.iter().cloned() {
        sources.lay_over(word.flag, word.text, Origin { name: word.name, source: Source::Flag });
    }
    sources.note_beside_file();
    Ok(sources)
}

/// Reads the file's settings, which variables and flags override.
///
/// # Errors
/// The file cannot be read, is not a YAML map, or has an unknown key that must not be ignored.
pub fn read(path: &str, sources: &mut Sources) -> Result<(), ConfigError> {
    let text = std::fs::read_to_string(path)
        .map_err(|error| ConfigError::FileUnreadable { path: path.to_owned(), why: error.to_string() })?;
    // YAML also treats a lone carriage return as a line break. Without this conversion, the first comment would extend
    // to the end of the file.
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n");
    let mut entries = Vec::new();

    for (key, node) in parse(path, &text)? {
        match (BLOCKS.iter().find(|(block, _)| *block == key), table::find(&key)) {
            (Some((_, keys)), _) => entries.extend(read_block(path, &key, keys, node)?),
            (None, Some(flag)) => entries.push(FileEntry { flag, is_synonym: flag.name != key, key, node }),
            (None, None) => sources.notices.push(unknown_key(path, &key, &node)?),
        }
    }

    // Some setup guides set both `ca-file` and `trusted-ca-file`. The key that etcd reads takes precedence, regardless
    // of order.
    entries.sort_by_key(|entry| entry.is_synonym);
    entries.into_iter().try_for_each(|entry| set(path, entry, sources))
}

/// A key of the file and its value.
struct FileEntry {
    flag: &'static Flag,
    /// The key as written, including its block name.
    key: String,
    /// Whether the key differs from current etcd's name for the flag.
    is_synonym: bool,
    node: Node,
}

fn parse(path: &str, text: &str) -> Result<Vec<(String, Node)>, ConfigError> {
    let malformed = |why: String| ConfigError::FileMalformed { path: path.to_owned(), why };
    if text.lines().all(|line| line.trim().is_empty() || line.trim_start().starts_with('#')) {
        return Ok(Vec::new());
    }
    match serde_saphyr::from_str(text).map_err(|error| malformed(first_line(&error.to_string())))? {
        Node::Map(entries) => Ok(entries),
        Node::Unset => Ok(Vec::new()),
        _ => Err(malformed("expected `flag: value` lines".to_owned())),
    }
}

/// Returns the first line of a parser error, which contains the position. The remaining lines quote the source.
fn first_line(error: &str) -> String {
    let line = error.lines().next().unwrap_or_default();
    let line = line.strip_prefix("error: ").unwrap_or(line);
    // Strips the part of the parser's message that is meant for developers.
    line.split(", set DuplicateKeyPolicy").next().unwrap_or(line).to_owned()
}

fn read_block(
    path: &str,
    block: &str,
    keys: &[(&'static str, &'static str)],
    node: Node,
) -> Result<Vec<FileEntry>, ConfigError> {
    let entries = match node {
        Node::Map(entries) => entries,
        Node::Unset => Vec::new(),
        _ => return Err(malformed(path, format!("{block} must contain `key: value` lines"))),
    };

    let entry = |(key, node): (String, Node)| {
        let spelt = format!("{block}.{key}");
        // Some setup guides use the flag's name or a former name as the key, such as `peer-client-cert-auth` or
        // `ca-file`.
        let meant = table::find(&key).map(|flag| flag.name);
        let known = keys.iter().find(|(inside, _)| *inside == key);
        let synonym = || keys.iter().find(|(inside, name)| meant == Some(inside) || meant == Some(name));
        match known.or_else(synonym).and_then(|(_, name)| table::find(name)) {
            Some(flag) => Ok(FileEntry { flag, key: spelt, is_synonym: known.is_none(), node }),
            None => {
                let nearest = table::nearest(&key, keys.iter().map(|(inside, _)| *inside));
                Err(ConfigError::UnknownKey { path: path.to_owned(), key: spelt, nearest })
            }
        }
    };
    entries.into_iter().map(entry).collect()
}

fn set(path: &str, entry: FileEntry, sources: &mut Sources) -> Result<(), ConfigError> {
    let FileEntry { flag, key: name, is_synonym, node } = entry;
    let origin = Origin { name: name.clone(), source: Source::File(path.to_owned()) };
    let text = match node {
        Node::Unset => return Ok(()),
        Node::Scalar(text) => text,
        Node::List(items) if matches!(flag.kind, ValueKind::Urls | ValueKind::List) => items.join(","),
        Node::List(_) => return Err(malformed(path, format!("{name} takes one value, not a list"))),
        // An etcd block whose settings are not supported.
        Node::Map(entries) if flag.policy == Policy::Refused => {
            if entries.is_empty() {
                return Ok(());
            } else {
                entries.into_iter().map(|(key, _)| key).collect::<Vec<_>>().join(",")
            }
        }
        Node::Map(_) => return Err(malformed(path, format!("{name} takes a value, not a block"))),
    };

    let text = if flag.kind == ValueKind::Duration { values::nanoseconds_as_go(&text) } else { text };
    if text.is_empty() {
        return Ok(());
    }

    if is_synonym && let Some(given) = sources.get(flag.name) {
        let meant = values::as_meant(flag, &text);
        if meant == given.text {
            return Ok(());
        }

        // Client certificates are required if either of the two keys is set to true.
        let wins = flag.name.ends_with("cert-auth") && values::boolean(&meant) == Some(true);
        let (winner, loser) = if wins { (&origin, &given.origin) } else { (&given.origin, &origin) };
        let both = format!("config file {path}: {} and {} differ; using the former", winner.name, loser.name);
        sources.notices.push(Notice::Warn(both));
        if !wins {
            return Ok(());
        }
    } else if is_synonym && flag.name.ends_with("trusted-ca-file") {
        let effect =
            "is treated as trusted-ca-file, so clients need a certificate from this CA; etcd ignores it";
        sources.notices.push(Notice::Warn(format!("{origin} {effect}")));
    }
    sources.lay_over(flag, text, origin);
    Ok(())
}

fn malformed(path: &str, why: String) -> ConfigError {
    ConfigError::FileMalformed { path: path.to_owned(), why }
}

fn key_names() -> impl Iterator<Item = &'static str> {
    FLAGS.iter().map(|flag| flag.name).chain(BLOCKS.iter().map(|(block, _)| *block))
}

/// Returns a warning for an unknown key that is safe to ignore.
///
/// # Errors
/// Fails if the key may be a security setting, or may specify the location of data, listeners or members.
fn unknown_key(path: &str, key: &str, node: &Node) -> Result<Notice, ConfigError> {
    let nearest = table::nearest(key, key_names());
    let is_tuning = |flag: &Flag| {
        flag.policy == Policy::Accepted || matches!(flag.group, Group::Log | Group::Monitor | Group::Raft)
    };
    let lower_case = key.to_ascii_lowercase();

    let is_safe = match node {
        Node::Unset => true,
        // A block may contain any setting.
        Node::Map(_) => false,
        Node::Scalar(_) | Node::List(_) => {
            !VITAL.iter().any(|word| lower_case.contains(word))
                && nearest.is_none_or(|name| table::find(name).is_some_and(is_tuning))
        }
    };
    let error = ConfigError::UnknownKey { path: path.to_owned(), key: key.to_owned(), nearest };
    if is_safe { Ok(Notice::Warn(format!("{error} (the key is ignored)"))) } else { Err(error) }
}

/// A YAML node, with scalars kept as written.
#[derive(Debug, PartialEq)]
enum Node {
    Unset,
    Scalar(String),
    List(Vec<String>),
    Map(Vec<(String, Node)>),
}

impl<'de> de::Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Node, D::Error> {
        deserializer.deserialize_any(NodeVisitor)
    }
}

struct NodeVisitor;

impl<'de> Visitor<'de> for NodeVisitor {
    type Value = Node;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value, a list or a block")
    }
    fn visit_unit<E>(self) -> Result<Node, E> {
        Ok(Node::Unset)
    }
    fn visit_none<E>(self) -> Result<Node, E> {
        Ok(Node::Unset)
    }
    fn visit_bool<E>(self, value: bool) -> Result<Node, E> {
        Ok(Node::Scalar(value.to_string()))
    }
    fn visit_i64<E>(self, value: i64) -> Result<Node, E> {
        Ok(Node::Scalar(value.to_string()))
    }
    fn visit_u64<E>(self, value: u64) -> Result<Node, E> {
        Ok(Node::Scalar(value.to_string()))
    }
    fn visit_f64<E>(self, value: f64) -> Result<Node, E> {
        Ok(Node::Scalar(value.to_string()))
    }
    fn visit_str<E>(self, value: &str) -> Result<Node, E> {
        Ok(Node::Scalar(value.to_owned()))
    }
    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Node, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element::<String>()? {
            list.push(item);
        }
        Ok(Node::List(list))
    }
    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Node, A::Error> {
        let mut map = Vec::new();
        while let Some(key) = entries.next_key::<String>()? {
            let takes_list =
                table::find(&key).is_none_or(|flag| matches!(flag.kind, ValueKind::Urls | ValueKind::List));
            // Deserializing as a string keeps a scalar as written: `007`, not 7.
            let value = if takes_list {
                entries.next_value()?
            } else {
                entries.next_value::<Option<String>>()?.map_or(Node::Unset, Node::Scalar)
            };
            map.push((key, value));
        }
        Ok(Node::Map(map))
    }
}
