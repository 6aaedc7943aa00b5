//! Adds variables to a service's settings, replaces them, and removes them again.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use bramble_setup::service::{SETTINGS_FILE, ServiceSettings};
use bramble_setup::systemd;

use crate::cli::report::Failure;
use crate::files::account;
use crate::files::atomic_file::AtomicFile;

pub(crate) use bramble_setup::settings::Variables;

/// How the variables in a file are to change.
pub(crate) struct SettingsChange {
    pub(crate) set: Variables,
    pub(crate) unset: Vec<String>,
}

impl SettingsChange {
    pub(crate) fn is_empty(&self) -> bool {
        self.set.is_empty() && self.unset.is_empty()
    }

    pub(crate) fn applied_to(&self, present: &Variables) -> Variables {
        let mut variables = present.clone();
        variables.retain(|name, _| !self.unset.contains(name));
        variables.extend(self.set.clone());
        variables
    }

    /// The former lines become comments, because older backups may need what they hold.
    fn applied_to_text(&self, text: &[u8], comment: &str) -> Vec<u8> {
        let mut changed = Vec::new();
        for line in text.split_inclusive(|byte| *byte == b'\n') {
            let name = assigned_name(&String::from_utf8_lossy(line));
            if name.is_some_and(|name| self.set.contains_key(&name) || self.unset.contains(&name)) {
                changed.extend(b"# Formerly: ");
            }
            changed.extend(line);
        }

        if !self.set.is_empty() {
            changed.extend(lines_of(comment, &self.set).into_bytes());
        }
        changed
    }
}

/// Returns the name that a line assigns. Returns `None` for an assignment that continues on the next line; such an
/// assignment stays in the file, and a later one overrides it.
fn assigned_name(line: &str) -> Option<String> {
    let (name, value) = line.split_once('=')?;
    let is_complete = systemd::value_of(&format!("{}\nNEXT=next", value.trim_end_matches('\n')))? == "next";
    is_complete.then(|| name.trim().to_owned())
}

/// The text of a file before a change.
pub(crate) struct FormerSettings {
    file: PathBuf,
    text: Vec<u8>,
}

impl FormerSettings {
    /// Writes the text again. The lines that set the variables `except` become comments.
    pub(crate) fn put_back(&self, except: &[String]) -> Result<(), Failure> {
        let change = SettingsChange { set: Variables::new(), unset: except.to_vec() };
        write(&self.file, &change.applied_to_text(&self.text, ""), false)
    }
}

/// Changes a file, and closes it to other users. `read_back` returns the variables that its unit then gets; if those are
/// not the new ones, or if it fails, the file gets its former text again.
pub(crate) fn replace(
    file: &Path,
    comment: &str,
    change: &SettingsChange,
    read_back: impl Fn() -> Result<Variables, Failure>,
) -> Result<FormerSettings, Failure> {
    let former = FormerSettings { file: file.to_owned(), text: read(file)? };
    write(file, &change.applied_to_text(&former.text, comment), true)?;
    keep_if_read(former, &change.set, read_back())
}

fn keep_if_read(
    former: FormerSettings,
    set: &Variables,
    read: Result<Variables, Failure>,
) -> Result<FormerSettings, Failure> {
    let problem = match read {
        Err(failure) => failure,
        Ok(read) => match set.iter().find(|(name, value)| read.get(*name) != Some(value)) {
            None => return Ok(former),
            Some((name, _)) => Failure::new(format!(
                "systemd would not read {name} from {}; check that file for an open quote, and the unit for another \
                 EnvironmentFile=",
                former.file.display()
            )),
        },
    };
    former.put_back(&[])?;
    Err(problem.reworded(|text| format!("{text}\nNo setting was changed.")))
}

/// Adds the variables under a comment. With a secret among them, the file is closed to other users.
pub(crate) fn append(comment: &str, variables: &Variables) -> Result<FormerSettings, Failure> {
    let _root = account::as_root()?;
    let former = FormerSettings { file: SETTINGS_FILE.into(), text: read(SETTINGS_FILE.as_ref())? };
    let mut text = former.text.clone();
    text.extend(lines_of(comment, variables).into_bytes());

    let has_secret = variables.keys().any(|name| !name.starts_with("ETCD_"));
    write(&former.file, &text, has_secret)?;
    keep_if_read(former, variables, of_service())
}

/// Reads the service's variables again. The settings that the program began with do not have its changes.
pub(super) fn of_service() -> Result<Variables, Failure> {
    Ok(ServiceSettings::read()?.map(|service| service.unit().variables().clone()).unwrap_or_default())
}

/// Removes those of the variables that [`append`] has added under a comment for which `is_wanted` holds, and returns
/// their names.
pub(crate) fn remove(comment: &str, is_wanted: fn(&str) -> bool) -> Result<Vec<String>, Failure> {
    let _root = account::as_root()?;
    let mut kept = Vec::new();
    let mut removed = Vec::new();
    let mut is_under_comment = false;

    for line in read(SETTINGS_FILE.as_ref())?.split_inclusive(|byte| *byte == b'\n') {
        let text = String::from_utf8_lossy(line);
        match text.split_once("=\"").filter(|_| is_under_comment) {
            Some((name, _)) if is_wanted(name) => removed.push(name.to_owned()),
            Some(_) => kept.extend(line),
            None => {
                is_under_comment = text == format!("# {comment}\n");
                kept.extend(line);
            }
        }
    }

    if !removed.is_empty() {
        write(SETTINGS_FILE.as_ref(), &kept, false)?;
    }
    Ok(removed)
}

fn real_path(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.into())
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    if path.exists() { fs::read(path) } else { Ok(Vec::new()) }
}

fn write(path: &Path, text: &[u8], has_secret: bool) -> Result<(), Failure> {
    let mut file = AtomicFile::create(&real_path(path))?;
    if has_secret {
        file.keep_owner()?;
    } else {
        file.keep_owner_and_mode(0o644)?;
    }
    file.write_all(text)?;
    Ok(file.finish()?)
}

/// Returns the lines for these variables. They begin with an empty line, which ends a last line of the file that is
/// continued with a backslash.
pub(crate) fn lines_of(comment: &str, variables: &Variables) -> String {
    let mut text = format!("\n\n# {comment}\n");
    for (name, value) in variables {
        let escaped = ['\\', '"', '$', '`']
            .iter()
            .fold(value.clone(), |text, it| text.replace(*it, &format!("\\{it}")));
        text += &format!("{name}=\"{escaped}\"\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaced_lines_become_comments_unless_they_continue() {
        let change = SettingsChange {
            set: [("A", "it's $5"), ("B", "2")]
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .into(),
            unset: vec!["C".to_owned()],
        };
        let changed = change.applied_to_text(b"#A=0\n A = '1'\r\nB='two\nlines'\nAB=3\nC=4", "New.");

        let expected = "#A=0\n# Formerly:  A = '1'\r\nB='two\nlines'\nAB=3\n# Formerly: C=4\n\n# New.\nA=\"it's \\$5\"\nB=\"2\"\n";
        assert_eq!(String::from_utf8_lossy(&changed), expected);
    }
}
