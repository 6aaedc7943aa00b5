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

use super::table::{self, FLAGS, Flag, Policy, ValueKind};
use super::{spelling, vital};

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

/// What a config file says. The server does not start with `errors`; other readers still get the valid settings.
#[derive(Default)]
pub struct ConfigFile {
    /// Of several settings for one flag, the last one counts.
    pub settings: Vec<FileSetting>,
    /// What the owner should correct, although the server starts.
    pub warnings: Vec<FileWarning>,
    /// What stops the server.
    pub errors: Vec<FileError>,
}

/// The value of one flag.
pub struct FileSetting {
    /// The flag.
    pub flag: &'static Flag,
    /// The key as written, including its block name.
    pub key: String,
    /// The value, as a command line would have it.
    pub text: String,
}

/// A key that corresponds to no flag.
pub struct UnknownKey {
    /// The key as written, including its block name.
    pub key: String,
    /// The key that was probably meant.
    pub nearest: Option<&'static str>,
}

/// A part of the file that may not do what its author expects.
pub enum FileWarning {
    /// The key is safe to ignore.
    Ignored(UnknownKey),
    /// Two keys give one flag different values.
    Conflict {
        /// The key that counts.
        winner: String,
        /// The other one.
        loser: String,
    },
    /// This former name of `trusted-ca-file` takes effect, although etcd ignores it.
    FormerCaKey(String),
}

/// A part of the file that cannot be used.
pub enum FileError {
    /// The text is not YAML, or a value has the wrong shape.
    Malformed(String),
    /// The key may be a security setting, or may specify the location of data, listeners or members.
    Unknown(UnknownKey),
}

impl ConfigFile {
    /// Reads the text of a file.
    pub fn parse(text: &str) -> ConfigFile {
        let mut file = ConfigFile::default();
        let nodes = match top_level(text) {
            Ok(nodes) => nodes,
            Err(error) => return ConfigFile { errors: vec![error], ..file },
        };

        let mut entries = Vec::new();
        for (key, node) in nodes {
            match (BLOCKS.iter().find(|(block, _)| *block == key), table::find(&key)) {
                (Some((_, keys)), _) => entries.extend(file.read_block(&key, keys, node)),
                (None, Some(flag)) => {
                    entries.push(FileEntry { flag, is_synonym: flag.name != key, key, node })
                }
                (None, None) => file.add_unknown(key, &node),
            }
        }

        // Some setup guides set both `ca-file` and `trusted-ca-file`. The key that etcd reads takes precedence, regardless
        // of order.
        entries.sort_by_key(|entry| entry.is_synonym);
        for entry in entries {
            match entry.text() {
                Ok(text) if text.is_empty() => {}
                Ok(text) if entry.is_synonym => file.add_synonym(entry.with_text(text)),
                Ok(text) => file.settings.push(entry.with_text(text)),
                Err(error) => file.errors.push(error),
            }
        }
        file
    }

    fn read_block(
        &mut self,
        block: &str,
        keys: &[(&'static str, &'static str)],
        node: Node,
    ) -> Vec<FileEntry> {
        let nodes = match node {
            Node::Map(nodes) => nodes,
            Node::Unset => Vec::new(),
            _ => {
                self.errors.push(FileError::Malformed(format!("{block} must contain `key: value` lines")));
                Vec::new()
            }
        };

        let mut entries = Vec::new();
        for (key, node) in nodes {
            let spelt = format!("{block}.{key}");
            // Some setup guides use the flag's name or a former name as the key, such as `peer-client-cert-auth` or
            // `ca-file`.
            let meant = table::find(&key).map(|flag| flag.name);
            let known = keys.iter().find(|(inside, _)| *inside == key);
            let synonym = || keys.iter().find(|(inside, name)| meant == Some(inside) || meant == Some(name));
            match known.or_else(synonym).and_then(|(_, name)| table::find(name)) {
                Some(flag) => entries.push(FileEntry { flag, key: spelt, is_synonym: known.is_none(), node }),
                None => {
                    let nearest = table::nearest(&key, keys.iter().map(|(inside, _)| *inside));
                    self.errors.push(FileError::Unknown(UnknownKey { key: spelt, nearest }));
                }
            }
        }
        entries
    }

    fn add_synonym(&mut self, synonym: FileSetting) {
        let flag = synonym.flag;
        let Some(earlier) = self.settings.iter().rfind(|setting| setting.flag.name == flag.name) else {
            if flag.name.ends_with("trusted-ca-file") {
                self.warnings.push(FileWarning::FormerCaKey(synonym.key.clone()));
            }
            return self.settings.push(synonym);
        };

        let meant = spelling::as_meant(flag, &synonym.text, None);
        if meant == spelling::as_meant(flag, &earlier.text, None) {
            return;
        }

        // Client certificates are required if either of the two keys is set to true.
        let wins = flag.name.ends_with("cert-auth") && spelling::boolean(&meant) == Some(true);
        let (winner, loser) = if wins { (&synonym, earlier) } else { (earlier, &synonym) };
        self.warnings.push(FileWarning::Conflict { winner: winner.key.clone(), loser: loser.key.clone() });
        if wins {
            self.settings.push(synonym);
        }
    }

    fn add_unknown(&mut self, key: String, node: &Node) {
        let unknown = UnknownKey { nearest: table::nearest(&key, key_names()), key };
        if is_safe_to_ignore(&unknown, node) {
            self.warnings.push(FileWarning::Ignored(unknown));
        } else {
            self.errors.push(FileError::Unknown(unknown));
        }
    }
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

impl FileEntry {
    /// Returns the value as a command line would have it; empty if the key sets nothing.
    fn text(&self) -> Result<String, FileError> {
        let FileEntry { flag, key, .. } = self;
        match &self.node {
            Node::Unset => Ok(String::new()),
            Node::Scalar(text) if flag.kind == ValueKind::Duration => Ok(with_unit(text)),
            Node::Scalar(text) => Ok(text.clone()),
            Node::List(items) if matches!(flag.kind, ValueKind::Urls | ValueKind::List) => {
                Ok(items.join(","))
            }
            Node::List(_) => Err(FileError::Malformed(format!("{key} takes one value, not a list"))),
            // An etcd block whose settings are not supported.
            Node::Map(entries) if flag.policy == Policy::Refused => {
                Ok(entries.iter().map(|(key, _)| key.as_str()).collect::<Vec<_>>().join(","))
            }
            Node::Map(_) => Err(FileError::Malformed(format!("{key} takes a value, not a block"))),
        }
    }

    fn with_text(self, text: String) -> FileSetting {
        FileSetting { flag: self.flag, key: self.key, text }
    }
}

/// In etcd's config file, a duration that is a plain integer counts nanoseconds.
fn with_unit(duration: &str) -> String {
    let digits_only = !duration.is_empty() && duration.bytes().all(|byte| byte.is_ascii_digit());
    if digits_only { format!("{duration}ns") } else { duration.to_owned() }
}

fn top_level(text: &str) -> Result<Vec<(String, Node)>, FileError> {
    // YAML also treats a lone carriage return as a line break. Without this conversion, the first comment would extend
    // to the end of the file.
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n");
    if text.lines().all(|line| line.trim().is_empty() || line.trim_start().starts_with('#')) {
        return Ok(Vec::new());
    }

    match serde_saphyr::from_str(&text)
        .map_err(|error| FileError::Malformed(first_line(&error.to_string())))?
    {
        Node::Map(entries) => Ok(entries),
        Node::Unset => Ok(Vec::new()),
        _ => Err(FileError::Malformed("expected `flag: value` lines".to_owned())),
    }
}

/// Returns the first line of a parser error, which contains the position. The remaining lines quote the source.
fn first_line(error: &str) -> String {
    let line = error.lines().next().unwrap_or_default();
    let line = line.strip_prefix("error: ").unwrap_or(line);
    // Strips the part of the parser's message that is meant for developers.
    line.split(", set DuplicateKeyPolicy").next().unwrap_or(line).to_owned()
}

fn key_names() -> impl Iterator<Item = &'static str> {
    FLAGS.iter().map(|flag| flag.name).chain(BLOCKS.iter().map(|(block, _)| *block))
}

fn is_safe_to_ignore(unknown: &UnknownKey, node: &Node) -> bool {
    match node {
        Node::Unset => true,
        // A block may contain any setting.
        Node::Map(_) => false,
        Node::Scalar(_) | Node::List(_) => !vital::is_vital(&unknown.key, unknown.nearest),
    }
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
