//! Reads the command line and the environment of a systemd service from its files.
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::files;
use crate::cli::report::Failure;

/// The systemd unit search path, highest precedence first.
const FOLDERS: [&str; 5] = [
    "/etc/systemd/system",
    "/run/systemd/system",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
];

#[derive(Debug, Default)]
pub(super) struct UnitFile {
    /// The words of `ExecStart=` after the program, with variables expanded.
    pub(super) arguments: Vec<String>,
    pub(super) variables: BTreeMap<String, String>,
    pub(super) user: Option<String>,
}

/// Returns the path of a drop-in for a service.
pub(super) fn drop_in(unit: &str, name: &str) -> PathBuf {
    format!("{}/{unit}.service.d/{name}.conf", FOLDERS[0]).into()
}

impl UnitFile {
    /// Reads a service with its drop-ins and environment files; `None` if there is no unit file.
    pub(super) fn read(unit: &str) -> Result<Option<UnitFile>, Failure> {
        let mut paths = FOLDERS.iter().map(|folder| PathBuf::from(format!("{folder}/{unit}.service")));
        let Some(main) = paths.find(|path| path.exists()) else { return Ok(None) };
        let mut drop_ins = BTreeMap::new();
        for folder in FOLDERS.iter().rev().map(|folder| PathBuf::from(format!("{folder}/{unit}.service.d"))) {
            let names = files::names(&folder)?.into_iter().filter(|name| name.ends_with(".conf"));
            drop_ins.extend(names.map(|name| (name.clone(), folder.join(name))));
        }

        let mut text = String::new();
        for path in [main].into_iter().chain(drop_ins.into_values()) {
            text += &(files::read(&path)?.unwrap_or_default() + "\n\n");
        }
        UnitFile::parse(&text, files::read).map(Some)
    }

    fn parse(
        text: &str,
        read: impl Fn(&Path) -> Result<Option<String>, Failure>,
    ) -> Result<UnitFile, Failure> {
        let mut unit = UnitFile::default();
        let mut command = String::new();
        let mut environment_files = Vec::new();
        for (key, value) in assignments(text) {
            match key.as_str() {
                "ExecStart" => command = value,
                "User" => unit.user = Some(value).filter(|user| !user.is_empty()),
                "Environment" if value.is_empty() => unit.variables.clear(),
                "Environment" => unit.variables.extend(assignments(&words(&value).join("\n"))),
                "EnvironmentFile" if value.is_empty() => environment_files.clear(),
                "EnvironmentFile" => environment_files.push(PathBuf::from(value.trim_start_matches('-'))),
                _ => {}
            }
        }

        // Environment files override `Environment=`, regardless of the order of the directives.
        for path in environment_files {
            let assigned = assignments(&read(&path)?.unwrap_or_default());
            unit.variables.extend(assigned.into_iter().map(|(key, value)| (key, words(&value).join(" "))));
        }
        unit.arguments = words(&command).iter().skip(1).flat_map(|word| unit.expand(word)).collect();
        Ok(unit)
    }

    /// A standalone `$NAME` is expanded and split into words; `${NAME}` is expanded anywhere.
    fn expand(&self, word: &str) -> Vec<String> {
        match word.strip_prefix('$').filter(|name| !name.starts_with('{')) {
            Some(name) => words(self.variable(name).unwrap_or_default()),
            None => {
                let replace = |word: String, (name, value): (&String, &String)| {
                    word.replace(&format!("${{{name}}}"), value)
                };
                vec![self.variables.iter().fold(word.to_owned(), replace)]
            }
        }
    }

    /// Returns the value of a variable, or `None` if it is unset or empty.
    pub(super) fn variable(&self, name: &str) -> Option<&str> {
        self.variables.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// Returns the last value of a flag, or an empty string if the flag is given without a value.
    pub(super) fn flag(&self, name: &str) -> Option<&str> {
        flag(&self.arguments, name)
    }
}

/// Returns the last value of a flag in `arguments`, following Go's flag parsing rules.
pub(super) fn flag<'a>(arguments: &'a [String], name: &str) -> Option<&'a str> {
    arguments.iter().enumerate().rev().find_map(|(at, word)| {
        let rest = word.strip_prefix('-')?.trim_start_matches('-').strip_prefix(name)?;
        let next = arguments.get(at + 1).filter(|next| !next.starts_with('-'));
        if rest.is_empty() { Some(next.map_or("", String::as_str)) } else { rest.strip_prefix('=') }
    })
}

/// Splits text as a shell does; falls back to splitting at white space if a quote is not closed.
pub(super) fn words(text: &str) -> Vec<String> {
    shlex::split(text).unwrap_or_else(|| text.split_whitespace().map(str::to_owned).collect())
}

/// Returns the `KEY=VALUE` assignments, joining continuation lines and skipping comments.
fn assignments(text: &str) -> Vec<(String, String)> {
    let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';'])).collect();
    let joined = (lines.join("\n") + "\n").replace("\\\n", " ");
    let pairs = joined.lines().filter_map(|line| line.split_once('='));
    pairs.map(|(key, value)| (key.trim().to_owned(), value.trim().to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unit_is_read_as_the_installer_of_k3s_writes_it() {
        let text = "[Service]\nEnvironmentFile=-/k3s.env\nEnvironment=DIR=/old \"MORE=--a -b=1\"\n\
                    ExecStart=/usr/local/bin/k3s \\\n    server \\\n\t'--data-dir' \\\n# no\n\t'${DIR}/k3s' \\\n\
                    \t'--cluster-init' $MORE $NONE \\\n\nUser=root\n";
        let unit = UnitFile::parse(text, |_| Ok(Some("#DIR=/no\nDIR='/my disk'\n".into()))).expect("read");
        assert_eq!(unit.arguments, ["server", "--data-dir", "/my disk/k3s", "--cluster-init", "--a", "-b=1"]);
        let flags = ["data-dir", "cluster-init", "b", "data", "server"].map(|name| unit.flag(name));
        assert_eq!(flags, [Some("/my disk/k3s"), Some(""), Some("1"), None, None]);
        assert_eq!(unit.user.as_deref(), Some("root"));
    }
}
