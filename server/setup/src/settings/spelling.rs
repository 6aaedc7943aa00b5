//! The ways in which people write a flag's value.
use std::path::Path;

use super::table::{Flag, ValueKind};

/// Normalizes common alternative spellings of a value. `home` is the home directory of the server's account.
pub fn as_meant(flag: &Flag, text: &str, home: Option<&Path>) -> String {
    // Environment files may have Windows line endings.
    let text = text.trim();
    let is_path = flag.name.ends_with("-file") || flag.name.ends_with("-dir") || flag.name == "log-partition";

    match flag.kind {
        ValueKind::Bool => match text.to_ascii_lowercase().as_str() {
            "yes" | "on" => "true".to_owned(),
            "no" | "off" => "false".to_owned(),
            lower => if boolean(lower).is_some() { lower } else { text }.to_owned(),
        },
        ValueKind::Choice(choices) => {
            let known = choices.iter().find(|choice| choice.eq_ignore_ascii_case(text));
            known.map_or_else(|| text.to_owned(), ToString::to_string)
        }
        ValueKind::List if flag.name == "log-outputs" => {
            list(text).iter().map(|output| in_home(output, home)).collect::<Vec<_>>().join(",")
        }
        ValueKind::Urls => list(text).iter().map(|url| url_as_meant(url)).collect::<Vec<_>>().join(","),
        ValueKind::List if flag.name == "initial-cluster" => {
            let member = |word: &String| match word.split_once('=') {
                Some((name, url)) => format!("{}={}", name.trim(), url_as_meant(url.trim())),
                None => word.clone(),
            };
            list(text).iter().map(member).collect::<Vec<_>>().join(",")
        }
        _ if is_path => in_home(text, home),
        _ => text.to_owned(),
    }
}

/// Expands a leading `~` or `$HOME` to the home directory. The shell expands them on a command line, but not in a
/// config file or a systemd unit. Without this step, the data would end up in a directory named `~`.
pub fn in_home(path: &str, home: Option<&Path>) -> String {
    let rest = ["~", "$HOME", "${HOME}"].iter().find_map(|home| path.strip_prefix(home));
    let rest = rest.filter(|rest| rest.is_empty() || rest.starts_with('/'));
    match rest.zip(home) {
        Some((rest, home)) => format!("{}{rest}", home.display()),
        None => path.to_owned(),
    }
}

/// Normalizes a URL for comparison between members: lower-case scheme and no trailing slash.
pub fn url_as_meant(url: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else { return url.to_owned() };
    let scheme = scheme.to_ascii_lowercase();
    let rest = if scheme.starts_with("http") { rest.strip_suffix('/').unwrap_or(rest) } else { rest };
    format!("{scheme}://{rest}")
}

/// Removes the quotes that `docker --env-file` leaves around a value.
pub fn unquoted(value: &str) -> &str {
    let trimmed = value.trim();
    ['"', '\''].iter().find_map(|quote| trimmed.strip_prefix(*quote)?.strip_suffix(*quote)).unwrap_or(value)
}

/// Parses a boolean in Go's syntax.
pub fn boolean(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// Splits a comma-separated list, trims the items and drops empty ones.
pub fn list(text: &str) -> Vec<String> {
    text.split(',').map(str::trim).filter(|word| !word.is_empty()).map(str::to_owned).collect()
}
