//! Finds the files of a unit, and reads the lines of their `[Service]` sections.
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::UnitError;
use super::environment_file::Comments;

/// The search path, highest precedence first.
const DIRECTORIES: [&str; 8] = [
    "etc/systemd/system.control",
    "run/systemd/system.control",
    "etc/systemd/system",
    "run/systemd/system",
    "run/systemd/generator",
    "usr/local/lib/systemd/system",
    "usr/lib/systemd/system",
    "lib/systemd/system",
];

/// The first version in which a comment always ends with its line.
const SINGLE_LINE_COMMENTS_SINCE: u32 = 254;

/// One `KEY=VALUE` of a `[Service]` section.
pub(super) struct Directive {
    pub(super) file: PathBuf,
    pub(super) line: usize,
    pub(super) key: String,
    pub(super) value: String,
}

/// The files of one machine.
#[derive(Clone, Copy)]
pub(super) struct Files<'a> {
    pub(super) root: &'a Path,
}

impl Files<'_> {
    /// Returns `None` if the file does not exist.
    pub(super) fn read(self, path: &Path) -> Result<Option<Vec<u8>>, UnitError> {
        match fs::read(self.at(path)) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if is_missing(&error) => Ok(None),
            Err(source) => Err(UnitError::Unreadable { path: path.to_owned(), source }),
        }
    }

    fn names(self, dir: &Path) -> Result<Vec<String>, UnitError> {
        let entries = match fs::read_dir(self.at(dir)) {
            Ok(entries) => entries,
            Err(error) if is_missing(&error) => return Ok(Vec::new()),
            Err(source) => return Err(UnitError::Unreadable { path: dir.to_owned(), source }),
        };
        let mut names: Vec<_> =
            entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
        names.sort();
        Ok(names)
    }

    fn at(self, path: &Path) -> PathBuf {
        self.root.join(path.strip_prefix("/").unwrap_or(path))
    }

    pub(super) fn main_file(self, unit: &str) -> Option<PathBuf> {
        let mut paths = DIRECTORIES.iter().map(|dir| PathBuf::from(format!("/{dir}/{unit}.service")));
        paths.find(|path| self.at(path).exists())
    }

    /// Returns the drop-ins in the order in which they apply. One hides those with its name and a lower precedence.
    pub(super) fn drop_ins(self, unit: &str) -> Result<Vec<PathBuf>, UnitError> {
        let mut by_name = BTreeMap::new();
        for prefix in [format!("{unit}."), String::new()] {
            for dir in DIRECTORIES.map(|dir| PathBuf::from(format!("/{dir}/{prefix}service.d"))) {
                for name in self.names(&dir)? {
                    if name.ends_with(".conf") && !name.starts_with('.') {
                        by_name.entry(name.clone()).or_insert(dir.join(name));
                    }
                }
            }
        }
        Ok(by_name.into_values().collect())
    }

    /// Returns the files that a path with a `*` in its last part stands for.
    pub(super) fn matches(self, pattern: &Path) -> Result<Vec<PathBuf>, UnitError> {
        let name = pattern.file_name().unwrap_or_default().to_string_lossy();
        let (Some(dir), Some((start, end))) = (pattern.parent(), name.split_once('*')) else {
            return Ok(vec![pattern.to_owned()]);
        };

        let mut names = self.names(dir)?;
        names.retain(|name| name.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)));
        names.retain(|name| !name.starts_with('.') || start.starts_with('.'));
        Ok(names.iter().map(|name| dir.join(name)).collect())
    }

    /// The version of systemd is in the name of its shared library.
    pub(super) fn comments(self) -> Comments {
        let multiarch = format!("/usr/lib/{}-linux-gnu/systemd", std::env::consts::ARCH);
        let dirs = [multiarch.as_str(), "/usr/lib/systemd", "/usr/lib64/systemd", "/lib/systemd"];
        let mut names = dirs.into_iter().flat_map(|dir| self.names(Path::new(dir)).unwrap_or_default());
        let version =
            names.find_map(|name| name.strip_prefix("libsystemd-shared-")?.get(..3)?.parse::<u32>().ok());

        match version {
            Some(version) if version < SINGLE_LINE_COMMENTS_SINCE => Comments::Continue,
            _ => Comments::EndWithTheLine,
        }
    }
}

fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

pub(super) fn directives(file: &Path, text: &str) -> Vec<Directive> {
    let mut directives = Vec::new();
    let mut is_in_service = false;
    let mut joined = String::new();

    // The empty line ends a continuation at the end of the file.
    for (index, line) in text.trim_start_matches('\u{feff}').lines().chain([""]).enumerate() {
        if line.trim_start().starts_with(['#', ';']) {
            continue;
        }
        joined += line;
        let backslashes = line.len() - line.trim_end_matches('\\').len();
        if backslashes % 2 == 1 {
            joined.pop();
            joined.push(' ');
            continue;
        }

        let whole = std::mem::take(&mut joined);
        if whole.trim().starts_with('[') {
            is_in_service = whole.trim() == "[Service]";
        } else if is_in_service && let Some((key, value)) = whole.split_once('=') {
            directives.push(Directive {
                file: file.to_owned(),
                line: index + 1,
                key: key.trim().to_owned(),
                value: value.trim().to_owned(),
            });
        }
    }
    directives
}
