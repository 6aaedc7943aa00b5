//! Parts of printed commands, which must work in any terminal, whatever its working directory is.
use std::path::{Path, PathBuf};

use bramble_store::shell;

use crate::installation::Installation;
use crate::layout::sudo;

/// Returns the path without reference to the working directory.
pub fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

/// Returns how a command of `bramblectl` begins that connects to the member in this directory.
pub fn bramblectl_for(data_dir: &Path, installation: &Installation) -> String {
    let sudo = sudo(data_dir);
    if installation.uses(data_dir) {
        return format!("{sudo}bramblectl");
    }
    format!("{sudo}{} bramblectl", shell::command("ETCD_DATA_DIR={}", &[&absolute(data_dir)]))
}
