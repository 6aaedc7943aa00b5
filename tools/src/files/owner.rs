//! A released name, for programs that write into a service's directory as root. `bramblectl` does not: it acts as the
//! directory's owner, with [`account`](crate::account).
use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

use bramble_store::shell;

/// A data directory that belongs to a user other than root.
pub struct Owner {
    dir: PathBuf,
    user: u32,
    group: u32,
}

impl Owner {
    /// Records the owner of a directory. `None` if the owner is root, the directory does not exist, or this program is
    /// not running as root.
    pub fn of(dir: &Path) -> Option<Owner> {
        let found = fs::metadata(dir).ok().filter(|found| found.uid() != 0)?;
        let is_root = rustix::process::geteuid().is_root();
        is_root.then(|| Owner { dir: dir.to_owned(), user: found.uid(), group: found.gid() })
    }

    /// Changes the owner of all root-owned files in the directory to the directory's owner.
    ///
    /// # Errors
    /// `chown` failed; the message includes the command to run manually.
    pub fn take_back(&self) -> Result<(), String> {
        // The path may be a symbolic link to the directory.
        let given = self.dir.canonicalize().and_then(|dir| self.take(&dir));
        given.map_err(|error| {
            let Owner { dir, user, group } = self;
            let chown = shell::command("chown -R {} {}", &[&format!("{user}:{group}"), dir]);
            format!("the new files belong to root, so the server cannot open them ({error}): run `{chown}`")
        })
    }

    fn take(&self, path: &Path) -> io::Result<()> {
        let found = fs::symlink_metadata(path)?;
        if found.is_dir() {
            for entry in fs::read_dir(path)? {
                self.take(&entry?.path())?;
            }
        }
        match found.uid() {
            0 => lchown(path, Some(self.user), Some(self.group)),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_root_makes_belongs_to_the_directorys_owner() {
        let dir = tempfile::tempdir().expect("a directory");
        if !rustix::process::geteuid().is_root() {
            assert!(Owner::of(dir.path()).is_none(), "only root can give files away");
            return crate::skip::skip(
                "changing the owner of a directory needs root",
                "run the tests as root",
            );
        }

        assert!(Owner::of(dir.path()).is_none(), "it is root's");
        lchown(dir.path(), Some(1234), Some(1235)).expect("this is root");
        let link = dir.path().with_extension("link");
        std::os::unix::fs::symlink(dir.path(), &link).expect("made");

        let owner = Owner::of(&link).expect("it belongs to another user");
        // A restore puts another directory in its place.
        fs::remove_dir(dir.path()).expect("empty");
        fs::create_dir_all(dir.path().join("engine")).expect("made");
        fs::write(dir.path().join("engine/CURRENT"), "x").expect("written");
        std::os::unix::fs::symlink("/etc/passwd", dir.path().join("link")).expect("made");
        owner.take_back().expect("given");
        fs::remove_file(&link).expect("removed");
        for path in ["", "engine", "engine/CURRENT", "link"] {
            let found = fs::symlink_metadata(dir.path().join(path)).expect("there");
            assert_eq!((found.uid(), found.gid()), (1234, 1235), "{path}");
        }
        assert_eq!(fs::metadata("/etc/passwd").expect("there").uid(), 0);
    }
}
