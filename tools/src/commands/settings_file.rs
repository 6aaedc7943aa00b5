//! Adds variables to the service's settings.
use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use bramble_setup::service::{SETTINGS_FILE, ServiceSettings};

use crate::cli::report::Failure;
use crate::files::account;
use crate::files::atomic_file::AtomicFile;

pub(crate) type Variables = BTreeMap<String, String>;

/// Adds the variables under a comment. With a secret among them, the file is closed to other users.
pub(crate) fn append(comment: &str, variables: &Variables) -> Result<(), Failure> {
    let _root = account::as_root()?;
    let path = Path::new(SETTINGS_FILE).canonicalize().unwrap_or_else(|_| SETTINGS_FILE.into());
    let mut text = if path.exists() { fs::read(&path)? } else { Vec::new() };
    text.extend(lines_of(comment, variables).into_bytes());

    let mut file = AtomicFile::create(&path)?;
    file.keep_owner_and_mode(0o644)?;
    let has_secret = variables.keys().any(|name| !name.starts_with("ETCD_"));
    if has_secret {
        fs::set_permissions(file.part(), fs::Permissions::from_mode(0o600))?;
    }
    file.write_all(&text)?;
    file.finish()?;

    // The settings that the program began with do not have these lines.
    let read = ServiceSettings::read()?.map(|service| service.variables()).unwrap_or_default();
    match variables.iter().find(|(name, value)| read.get(*name) != Some(value)) {
        Some((name, _)) => Err(Failure::new(format!(
            "systemd does not read {name} as it was added to {SETTINGS_FILE}; check the lines before it for an open quote"
        ))),
        None => Ok(()),
    }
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
