//! Finds the account, other than the operator, that decides what a path leads to.
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use bramble_setup::layout::is_operator;

/// The number of symbolic links that Linux follows.
const LINKS_MAX: u32 = 40;
/// Bramble's directories are far less deep.
const DEPTH_MAX: u32 = 8;
const WRITABLE_BY_OTHERS: u32 = 0o022;
const STICKY: u32 = 0o1000;

/// The owner of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FileOwner {
    pub(super) user: u32,
    pub(super) group: u32,
}

impl FileOwner {
    /// Returns `None` for root.
    pub(super) fn of(file: &Metadata) -> Option<FileOwner> {
        (file.uid() != 0).then(|| FileOwner { user: file.uid(), group: file.gid() })
    }
}

/// Returns the owners of the symbolic links that `path` leads through, except root.
pub(super) fn link_owners(path: &Path) -> Vec<FileOwner> {
    let mut owners = Vec::new();
    let mut links_left = LINKS_MAX;
    follow(path, &mut owners, &mut links_left);
    owners
}

fn follow(path: &Path, owners: &mut Vec<FileOwner>, links_left: &mut u32) {
    let prefixes: Vec<_> = path.ancestors().collect();
    for prefix in prefixes.into_iter().rev() {
        // A trailing slash would make the kernel follow the link.
        let prefix = prefix.components().as_path();
        if let (Ok(link), Ok(target)) = (prefix.symlink_metadata(), prefix.read_link())
            && *links_left > 0
        {
            *links_left -= 1;
            owners.extend(FileOwner::of(&link));
            follow(&prefix.with_file_name("").join(target), owners, links_left);
        }
    }
}

/// Returns the first account, other than the operator, that has a symbolic link on `path`.
pub(super) fn foreign_link(path: &Path) -> Option<FileOwner> {
    link_owners(path).into_iter().find(|owner| !is_operator(owner.user))
}

/// Returns the account that has made a data directory its own. `None` if that is root.
pub(super) fn of_data_dir(dir: &Path) -> Option<FileOwner> {
    let found = dir.metadata().ok();
    let owner = found.as_ref().and_then(FileOwner::of);
    if let Some(linker) = foreign_link(dir).filter(|linker| owner.is_none_or(|it| it.user != linker.user)) {
        return Some(linker);
    }

    // A server that runs as root may have its store in anyone's directory, such as a container's volume. The owner could
    // not open all of that store.
    let is_planted = |entry: &Metadata| entry.is_symlink() && entry.uid() != 0;
    if store_has(dir, |file| file.uid() == 0) && !tree_has(dir, is_planted) {
        return None;
    }
    if found?.mode() & WRITABLE_BY_OTHERS == 0 {
        return owner;
    }

    // Links and subdirectories redirect what is done in the directory. Plain files do not.
    let entries = fs::read_dir(dir).ok()?.flatten().filter_map(|entry| entry.metadata().ok());
    let planter = entries.filter(|entry| !entry.is_file()).find_map(|entry| FileOwner::of(&entry));
    let store_owner = dir.join("IDENTITY").symlink_metadata().ok().and_then(|file| FileOwner::of(&file));
    store_owner.or(owner).or(planter)
}

/// Returns whether the log or the engine of a data directory has a file for which `is_wanted` holds.
pub(super) fn store_has(dir: &Path, is_wanted: impl Fn(&Metadata) -> bool + Copy) -> bool {
    let mut entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.any(|entry| {
        let name = entry.file_name();
        let is_of_store = name == "log" || name.as_encoded_bytes().starts_with(b"engine");
        is_of_store && entry.file_type().is_ok_and(|kind| kind.is_dir()) && tree_has(&entry.path(), is_wanted)
    })
}

/// Returns the owner of the nearest directory above `path`. `None` if that is root.
pub(super) fn of_enclosing_dir(path: &Path) -> Option<FileOwner> {
    FileOwner::of(&path.ancestors().skip(1).find_map(|dir| dir.metadata().ok())?)
}

/// Returns whether a tree has an entry for which `is_wanted` holds, or may have one. Follows no links.
pub(super) fn tree_has(dir: &Path, is_wanted: impl Fn(&Metadata) -> bool + Copy) -> bool {
    search(dir, is_wanted, DEPTH_MAX)
}

fn search(dir: &Path, is_wanted: impl Fn(&Metadata) -> bool + Copy, depth_left: u32) -> bool {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_name() != "lost+found").any(|entry| {
        let Ok(found) = entry.metadata() else { return false };
        is_wanted(&found)
            || found.is_dir() && (depth_left == 0 || search(&entry.path(), is_wanted, depth_left - 1))
    })
}

/// Returns whether only root and the operator can change or replace a file.
pub(crate) fn is_of_operator(path: &Path) -> bool {
    let is_closed = |path: &Path| {
        let Ok(found) = path.metadata() else { return false };
        let others = if found.gid() == 0 { 0o002 } else { WRITABLE_BY_OTHERS };
        let guards_its_entries = found.is_dir() && found.mode() & STICKY != 0;
        is_operator(found.uid()) && (found.mode() & others == 0 || guards_its_entries)
    };
    foreign_link(path).is_none() && path.canonicalize().is_ok_and(|real| real.ancestors().all(is_closed))
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::{PermissionsExt, lchown, symlink};

    use super::*;

    const SERVICE: u32 = 4321;
    const OTHER: u32 = 4322;

    /// Each entry is a file, a directory with a slash and a mode, or a link with `>`; and then its owner.
    type Entries<'a> = &'a [(&'a str, u32)];

    fn tree(entries: Entries<'_>) -> Option<tempfile::TempDir> {
        if !rustix::process::geteuid().is_root() {
            crate::skip::skip("changing the owner of a file needs root", "run the tests as root");
            return None;
        }

        let root = tempfile::tempdir().expect("a directory");
        for (entry, owner) in entries {
            let name = entry.split(['>', ' ']).next().unwrap_or_default();
            let path = root.path().join(name);
            if let Some((_, target)) = entry.split_once('>') {
                symlink(target, &path).expect("a link");
            } else if let Some((_, mode)) = entry.split_once("/ ") {
                let mode = u32::from_str_radix(mode, 8).expect("a mode");
                fs::create_dir(&path).expect("a directory");
                fs::set_permissions(&path, Permissions::from_mode(mode)).expect("its mode");
            } else {
                fs::write(&path, "").expect("a file");
            }
            lchown(&path, Some(*owner), Some(*owner)).expect("this is root");
        }
        Some(root)
    }

    #[test]
    fn a_data_directory_is_controlled_by_whoever_can_redirect_it() {
        let cases: &[(Entries<'_>, Option<u32>)] = &[
            (&[], None),
            (&[("d/ 700", 0)], None),
            (&[("d/ 700", SERVICE)], Some(SERVICE)),
            (&[("d/ 700", SERVICE), ("d/backup.image", 0)], Some(SERVICE)),
            (&[("d/ 700", SERVICE), ("d/log/ 700", SERVICE), ("d/log/1.seg", 0)], None),
            (
                &[("d/ 700", SERVICE), ("d/log/ 700", 0), ("d/log/1.seg", 0), ("d/LOCK>x", SERVICE)],
                Some(SERVICE),
            ),
            (&[("d/ 777", OTHER), ("d/IDENTITY", SERVICE)], Some(SERVICE)),
            (&[("d/ 755", 0), ("d/photos/ 700", OTHER)], None),
            (&[("d/ 770", 0), ("d/LOCK>x", SERVICE)], Some(SERVICE)),
            (&[("real/ 700", SERVICE), ("d>real", 0)], Some(SERVICE)),
            (&[("real/ 700", 0), ("d>real", OTHER)], Some(OTHER)),
            (&[("real/ 700", SERVICE), ("far>real", OTHER), ("d>far", 0)], Some(OTHER)),
            (&[("d>d", 0)], None),
        ];

        for (entries, expected) in cases {
            let Some(root) = tree(entries) else { return };
            for name in ["d", "d/"] {
                let found = of_data_dir(&root.path().join(name));
                assert_eq!(found.map(|owner| owner.user), *expected, "{name} in {entries:?}");
            }
        }
    }

    #[test]
    fn a_file_is_the_operators_if_nobody_else_can_replace_it() {
        let cases: &[(Entries<'_>, bool)] = &[
            (&[("d/ 755", 0), ("d/f", 0)], true),
            (&[("d/ 1777", 0), ("d/f", 0)], true),
            (&[("d/ 777", 0), ("d/f", 0)], false),
            (&[("d/ 755", 0), ("d/f", OTHER)], false),
            (&[("d/ 755", OTHER), ("d/f", 0)], false),
            (&[("real/ 755", 0), ("real/f", 0), ("d>real", OTHER)], false),
        ];

        for (entries, expected) in cases {
            let Some(root) = tree(entries) else { return };
            assert_eq!(is_of_operator(&root.path().join("d/f")), *expected, "{entries:?}");
        }
    }
}
