//! The SSH key and the known hosts in the service's home directory, by their paths there.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use bramble_setup::{layout, portable};

use super::account;
use super::atomic_file::AtomicFile;
use crate::cli::report::Failure;

const KNOWN_HOSTS: &str = ".ssh/known_hosts";

pub(crate) fn read() -> BTreeMap<String, String> {
    let read = |name: &str| account::read_found(&Path::new(layout::SERVICE_DIR).join(name)).ok();
    portable::SSH_FILES.into_iter().filter_map(|name| Some((name.to_owned(), read(name)?))).collect()
}

/// Writes the keys and the hosts that are missing, and returns the names of their files. The caller has the service's rights.
pub(crate) fn add(files: &BTreeMap<String, String>) -> Result<Vec<&'static str>, Failure> {
    let home = Path::new(layout::SERVICE_DIR);
    let mut written = Vec::new();
    for name in portable::SSH_FILES {
        let path = home.join(name);
        let Some(given) = files.get(name) else { continue };

        // A public key that does not match its private key makes `ssh` fail.
        let is_of_other_key = name.strip_suffix(".pub").is_some_and(|private| !written.contains(&private));
        let text = match fs::read_to_string(&path) {
            Ok(known) if name == KNOWN_HOSTS => with_new_lines(&known, given),
            _ if path.exists() || is_of_other_key => None,
            _ => Some(given.clone()),
        };
        let Some(text) = text else { continue };

        fs::DirBuilder::new().recursive(true).mode(0o700).create(home.join(".ssh"))?;
        let mut file = AtomicFile::create(&path)?;
        file.write_all(text.as_bytes())?;
        file.finish()?;
        written.push(name);
    }
    Ok(written)
}

/// Returns `None` if there are none.
fn with_new_lines(known: &str, given: &str) -> Option<String> {
    let new: Vec<_> = given.lines().filter(|line| !known.lines().any(|own| own == *line)).collect();
    (!new.is_empty()).then(|| known.lines().chain(new).map(|line| format!("{line}\n")).collect())
}
