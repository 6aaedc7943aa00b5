//! Durable file operations. Each function is safe to repeat after a crash.
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use bramble_core::disk::with_suffix;
use serde::{Deserialize, Serialize};

use super::atomic_file::AtomicFile;
use crate::cli::report::Failure;

/// The marker lines that enclose the settings that a migration adds to a file.
const BEGIN: &str = "# Begin of `bramblectl migrate`; --back removes these lines.\n";
const END: &str = "# End of `bramblectl migrate`.\n";
/// The entries that remain in a data directory when its store is moved: SSH keys and previously moved stores.
const STAYS: [&str; 7] =
    [".", "lost+found", "old-", "aside-", "before-migration-", "after-migration-", "rolled-back-"];

pub(crate) fn failed<'a>(call: &'static str, path: &'a Path) -> impl Fn(io::Error) -> Failure + 'a {
    move |error| Failure::from(error).reworded(|text| format!("cannot {call} {}: {text}", path.display()))
}

/// Returns the text of a file; `None` if it is missing.
pub(crate) fn read(path: &Path) -> Result<Option<String>, Failure> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some).map_err(failed("read", path)),
    }
}

/// Returns the sorted entry names of a directory, which need not exist.
pub(crate) fn names(dir: &Path) -> Result<Vec<String>, Failure> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(failed("list", dir))?,
    };
    let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let mut names = names.collect::<io::Result<Vec<_>>>().map_err(failed("list", dir))?;
    names.sort();
    Ok(names)
}

/// Returns the names of the entries in a data directory that belong to the store.
pub(crate) fn store_names(dir: &Path) -> Result<Vec<String>, Failure> {
    let mut names = names(dir)?;
    names.retain(|name| !STAYS.iter().any(|prefix| name.starts_with(prefix)));
    Ok(names)
}

/// Returns the first unused path in the sequence that starts with `DIR/PREFIX-1`.
pub(crate) fn unused(dir: &Path, prefix: &str) -> PathBuf {
    let mut paths = (1_u32..).map(|number| dir.join(format!("{prefix}-{number}")));
    paths.find(|path| !exists(path)).unwrap_or_default()
}

pub(crate) fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

fn sync_parent(path: &Path) -> Result<(), Failure> {
    let parent = path.parent().unwrap_or(path);
    File::open(parent).and_then(|dir| dir.sync_all()).map_err(failed("sync", parent))
}

/// Creates a directory with the given mode. Missing parent directories are created with mode 0755.
pub(crate) fn create_dir(dir: &Path, mode: u32) -> Result<(), Failure> {
    if dir.is_dir() {
        return Ok(());
    }
    dir.parent().map_or(Ok(()), |parent| create_dir(parent, 0o755))?;
    fs::create_dir(dir).map_err(failed("create", dir))?;
    fs::set_permissions(dir, Permissions::from_mode(mode)).map_err(failed("create", dir))?;
    sync_parent(dir)
}

/// Removes a file or directory tree, if it exists.
pub(crate) fn remove(path: &Path) -> Result<(), Failure> {
    match path.symlink_metadata() {
        Err(_) => return Ok(()),
        Ok(found) if found.is_dir() => fs::remove_dir_all(path).map_err(failed("remove", path))?,
        Ok(_) => fs::remove_file(path).map_err(failed("remove", path))?,
    }
    sync_parent(path)
}

/// Moves the named entries from `from` into the directory `to`, skipping any that do not exist. Never overwrites
/// anything.
pub(crate) fn move_names(from: &Path, names: &[String], to: &Path) -> Result<(), Failure> {
    for name in names.iter().filter(|name| exists(&from.join(name))) {
        let old = from.join(name);
        let new = to.join(name);
        if exists(&new) {
            let old = old.display();
            let new = new.display();
            return Err(Failure::new(format!(
                "cannot move {old}: {new} already exists; move it out of the way first"
            )));
        }

        create_dir(to, 0o700)?;
        fs::rename(&old, &new).map_err(failed("move", &old))?;
        sync_parent(&new)?;
        sync_parent(&old)?;
    }
    Ok(())
}

/// Moves everything in `aside` back into `dir`, and removes `aside`.
pub(crate) fn move_back(aside: &Path, dir: &Path) -> Result<(), Failure> {
    move_names(aside, &names(aside)?, dir)?;
    remove(aside)
}

/// Replaces a file atomically. An existing file keeps its owner and mode; a new file is created with `mode`.
pub(crate) fn write(path: &Path, text: &str, mode: u32) -> Result<(), Failure> {
    path.parent().map_or(Ok(()), |parent| create_dir(parent, 0o755))?;
    let mut file = AtomicFile::create(path)?;
    file.keep_owner_and_mode(mode)?;
    file.write_all(text.as_bytes()).map_err(failed("write", path))?;
    Ok(file.finish()?)
}

/// A change to a configuration file. `None` means that the file does not exist.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Edit {
    pub(crate) path: PathBuf,
    before: Option<String>,
    pub(crate) after: Option<String>,
    /// The parent directories that the edit has to create, innermost first.
    new_dirs: Vec<PathBuf>,
}

impl Edit {
    pub(crate) fn of(path: &Path, change: impl FnOnce(&str) -> Option<String>) -> Result<Edit, Failure> {
        // Edits the target of a symbolic link, so that the link is preserved.
        let path = if path.is_symlink() { path.canonicalize()? } else { path.to_owned() };
        let before = read(&path)?;
        let after = change(before.as_deref().unwrap_or_default());
        let new_dirs = path.ancestors().skip(1).take_while(|dir| !dir.exists()).map(Path::to_owned).collect();
        Ok(Edit { path, before, after, new_dirs })
    }

    pub(crate) fn changes(&self) -> bool {
        self.before != self.after
    }

    /// Returns the inverse of this edit.
    pub(crate) fn reversed(&self) -> Edit {
        let before = self.after.clone();
        let after = self.before.clone();
        Edit { path: self.path.clone(), before, after, new_dirs: Vec::new() }
    }

    /// Returns whether the file differs from its original contents. The user may have edited it further.
    pub(crate) fn is_applied(&self) -> bool {
        read(&self.path).is_ok_and(|now| now != self.before && now.is_some() == self.after.is_some())
    }

    pub(crate) fn apply(&self) -> Result<(), Failure> {
        self.set(self.after.as_deref())
    }

    pub(crate) fn revert(&self) -> Result<(), Failure> {
        self.set(self.before.as_deref())?;
        // A directory is kept if other files have been added to it.
        self.new_dirs.iter().for_each(|dir| drop(fs::remove_dir(dir)));
        Ok(())
    }

    fn set(&self, text: Option<&str>) -> Result<(), Failure> {
        let now = read(&self.path)?;
        if now.as_deref() == text {
            return Ok(());
        }

        if let Some(edited) = now.as_ref().filter(|_| now != self.before && now != self.after) {
            let copy = with_suffix(&self.path, ".edited");
            write(&copy, edited, 0o600)?;
            eprintln!(
                "Warning: {} was edited during the migration; the edited version is saved as {}",
                self.path.display(),
                copy.display()
            );
        }
        text.map_or_else(|| remove(&self.path), |text| write(&self.path, text, 0o644))
    }
}

/// Appends a marked block of lines to the text, replacing any existing block.
pub(crate) fn with_block(text: &str, lines: &str) -> String {
    let text = without_block(text);
    let newline = if text.is_empty() || text.ends_with('\n') { "" } else { "\n" };
    format!("{text}{newline}{BEGIN}{lines}{END}")
}

pub(crate) fn without_block(text: &str) -> String {
    let parts = text.split_once(BEGIN).and_then(|(head, rest)| Some((head, rest.split_once(END)?.1)));
    parts.map_or_else(|| text.to_owned(), |(head, tail)| format!("{head}{tail}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_is_replaced_and_removed_alone() {
        let edited = with_block("A=1", "B=2\n") + "C=3\n";
        assert_eq!(without_block(&edited), "A=1\nC=3\n");
        assert_eq!(with_block(&edited, "B=4\n"), format!("A=1\nC=3\n{BEGIN}B=4\n{END}"));
    }

    #[test]
    fn a_reverted_edit_keeps_what_the_user_wrote_meanwhile() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("default");
        write(&path, "old", 0o640).expect("written");
        let edit = Edit::of(&path, |_| Some("new".into())).expect("read");
        edit.apply().expect("written");
        fs::write(&path, "by hand").expect("written");
        edit.revert().expect("written");
        assert_eq!(fs::read_to_string(&path).expect("there"), "old");
        assert_eq!(fs::metadata(&path).expect("there").permissions().mode() & 0o777, 0o640);
        assert_eq!(fs::read_to_string(dir.path().join("default.edited")).expect("there"), "by hand");
    }
}
