//! Adds variables to the service's settings, and removes them again.
use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use bramble_setup::service::{SETTINGS_FILE, ServiceSettings};

use crate::cli::report::Failure;
use crate::files::account;
use crate::files::atomic_file::AtomicFile;

pub(crate) type Variables = BTreeMap<String, String>;

/// Adds the variables under a comment. With a secret among them, the file is closed to other users.
pub(crate) fn append(comment: &str, variables: &Variables) -> Result<(), Failure> {
    let _root = account::as_root()?;
    let mut text = read()?;
    text.extend(lines_of(comment, variables).into_bytes());

    let has_secret = variables.keys().any(|name| !name.starts_with("ETCD_"));
    write(&text, has_secret)?;

    // The settings that the program began with do not have these lines.
    let read = ServiceSettings::read()?.map(|service| service.variables()).unwrap_or_default();
    match variables.iter().find(|(name, value)| read.get(*name) != Some(value)) {
        Some((name, _)) => Err(Failure::new(format!(
            "systemd does not read {name} as it was added to {SETTINGS_FILE}; check the lines before it for an open quote"
        ))),
        None => Ok(()),
    }
}

/// Removes those of the variables that [`append`] has added under a comment for which `is_wanted` holds, and returns
/// their names.
pub(crate) fn remove(comment: &str, is_wanted: fn(&str) -> bool) -> Result<Vec<String>, Failure> {
    let _root = account::as_root()?;
    let mut kept = Vec::new();
    let mut removed = Vec::new();
    let mut is_under_comment = false;

    for line in read()?.split_inclusive(|byte| *byte == b'\n') {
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
        write(&kept, false)?;
    }
    Ok(removed)
}

fn real_path() -> PathBuf {
    Path::new(SETTINGS_FILE).canonicalize().unwrap_or_else(|_| SETTINGS_FILE.into())
}

fn read() -> io::Result<Vec<u8>> {
    if real_path().exists() { fs::read(real_path()) } else { Ok(Vec::new()) }
}

fn write(text: &[u8], has_secret: bool) -> Result<(), Failure> {
    let mut file = AtomicFile::create(&real_path())?;
    if has_secret {
        file.keep_owner()?;
    } else {
        file.keep_owner_and_mode(0o644)?;
    }
    file.write_all(text)?;
    Ok(file.finish()?)
}

/// The empty line ends a continued one.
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
