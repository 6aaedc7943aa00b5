//! Compares `/etc/fstab` with what is mounted.
//!
//! A path lacks its disk if it leads through the mount point of an entry, and no disk is mounted there:
//!
//! | at the mount point | is a disk |
//! |---|---|
//! | nothing, or a mount that a later one hides | no |
//! | the directory itself, as systemd binds it for `ReadWritePaths=` | no |
//! | the trap of an automount | no |
//! | for a `bind` entry, its source | if that has its disk |
//! | any other file system, also further down the path | yes |
//!
//! Options such as `nofail` and `noauto` make no difference: they say when the disk is mounted, not where the data is.
//! Only file systems that the path leads through are touched, because any other may be a share that hangs.
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::{fmt, fs, io};

use bramble_core::shell;

use super::mounts::{MountTable, unescape};

/// The number of symbolic links that Linux follows.
const LINKS_MAX: usize = 40;

/// A line of `/etc/fstab` or `/proc/self/mounts`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MountLine {
    /// What is mounted, such as `UUID=…`.
    pub source: String,
    /// Where.
    pub point: PathBuf,
    /// The type, such as `ext4`.
    pub file_system: String,
    /// Whether the source is a directory.
    pub is_bind: bool,
}

impl MountLine {
    /// Returns the innermost mount above a path without links, other than the root file system.
    pub fn holding(path: &Path, table: &str) -> Option<MountLine> {
        let above = MountLine::all(table).filter(|line| path.starts_with(&line.point));
        above.max_by_key(|line| line.point.components().count())
    }

    /// Returns the lines that put a file system below the root directory.
    fn all(table: &str) -> impl Iterator<Item = MountLine> {
        table.lines().filter_map(MountLine::parse).filter(|line| {
            let is_file_system = !["swap", "ignore"].contains(&line.file_system.as_str());
            is_file_system && line.point.is_absolute() && line.point.parent().is_some()
        })
    }

    fn parse(line: &str) -> Option<MountLine> {
        let mut fields = line.split_whitespace().map(unescape);
        Some(MountLine {
            source: fields.next().filter(|source| !source.starts_with('#'))?,
            point: fields.next()?.into(),
            file_system: fields.next()?,
            is_bind: fields
                .next()
                .is_some_and(|options| options.split(',').any(|option| ["bind", "rbind"].contains(&option))),
        })
    }
}

/// An entry of `/etc/fstab` that a member needs, and that is not mounted. Its text is the reason for the wait.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingDisk {
    /// The mount point.
    pub point: PathBuf,
    /// The member's data directory or log.
    pub path: PathBuf,
}

impl fmt::Display for MissingDisk {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{} is in /etc/fstab, but is not mounted, so {} would have stale data or none. Connect the disk, and run \
             `{}`; the member then continues. If the disk is lost, stop the member, remove the disk's line from \
             /etc/fstab, and restore a backup",
            self.point.display(),
            self.path.display(),
            shell::command("sudo mount {}", &[&self.point])
        )
    }
}

/// Returns the outermost entry of `fstab` that a path needs, and that is not mounted. The path need not exist.
pub(super) fn unmounted_above(
    path: &Path,
    fstab: &str,
    read_mounts: &dyn Fn() -> Option<MountTable>,
) -> Option<PathBuf> {
    first_unmounted(path, MountLine::all(fstab).collect(), read_mounts)
}

fn first_unmounted(
    path: &Path,
    entries: Vec<MountLine>,
    read_mounts: &dyn Fn() -> Option<MountTable>,
) -> Option<PathBuf> {
    if entries.is_empty() {
        return None;
    }

    // The walk may trigger an automount, so the mounts are read after it.
    let route = FollowedPath::of(path, |_| true)?;
    if route.exists {
        let _ = fs::metadata(route.end.join("."));
    }
    let mounts = read_mounts()?;

    // `mount` follows the links in a mount point.
    let stops: Vec<_> = route.links.iter().chain([&route.end]).map(PathBuf::as_path).collect();
    let foreign = mounts.points_apart_from(&stops);
    let resolved =
        |entry: &MountLine| Some(FollowedPath::of(&entry.point, |step| !foreign.contains(&step))?.end);
    let mut listed: Vec<_> = entries.iter().filter_map(|entry| Some((resolved(entry)?, entry))).collect();
    listed.sort_by_key(|(point, _)| point.components().count());

    for stop in stops {
        for (point, entry) in listed.iter().filter(|(point, _)| stop.starts_with(point)) {
            let mut is_mounted = mounts.has_disk_between(point, stop);
            if entry.is_bind {
                let others = entries.iter().filter(|other| other != entry).cloned().collect();
                if let Some(of_source) = first_unmounted(entry.source.as_ref(), others, read_mounts) {
                    return Some(of_source);
                }
                // A bind from before the source had its disk still shows the directory below that.
                is_mounted = is_same_directory(entry.source.as_ref(), point).unwrap_or(is_mounted);
            }
            if !is_mounted {
                return Some(entry.point.clone());
            }
        }
    }
    None
}

/// Returns `None` if one cannot be seen, as from a sandbox.
fn is_same_directory(one: &Path, other: &Path) -> Option<bool> {
    let identity = |path: &Path| fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
    Some(identity(one)? == identity(other)?)
}

/// Where a path leads. All of these paths are absolute, and have no links in their directories.
struct FollowedPath {
    /// The symbolic links on the way.
    links: Vec<PathBuf>,
    end: PathBuf,
    /// Whether every step was found.
    exists: bool,
}

impl FollowedPath {
    /// Follows a path, also through a link whose target is missing. Returns `None` at a step that it may not touch.
    fn of(path: &Path, may_touch: impl Fn(&Path) -> bool) -> Option<FollowedPath> {
        let mut route = FollowedPath { links: Vec::new(), end: PathBuf::new(), exists: true };
        route.follow(&std::path::absolute(path).ok()?, &may_touch)?;
        Some(route)
    }

    fn follow(&mut self, path: &Path, may_touch: &dyn Fn(&Path) -> bool) -> Option<()> {
        for component in path.components() {
            match component {
                Component::CurDir => {}
                Component::ParentDir => drop(self.end.pop()),
                name => {
                    self.end.push(name);
                    self.follow_link(may_touch)?;
                }
            }
        }
        Some(())
    }

    fn follow_link(&mut self, may_touch: &dyn Fn(&Path) -> bool) -> Option<()> {
        // Below an automount without its disk, each further step would wait for the device again.
        if !self.exists || self.links.len() >= LINKS_MAX {
            return Some(());
        }
        if !may_touch(&self.end) {
            return None;
        }

        match self.end.read_link() {
            Ok(target) => {
                self.links.push(self.end.clone());
                self.end.pop();
                self.follow(&target, may_touch)
            }
            Err(error) => {
                let is_no_link = error.kind() == io::ErrorKind::InvalidInput;
                self.exists = is_no_link;
                Some(())
            }
        }
    }
}

/// Returns an absolute path without links, although its last parts may not exist.
pub(super) fn resolve(path: &Path) -> PathBuf {
    FollowedPath::of(path, |_| true).map_or_else(|| path.to_owned(), |route| route.end)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    const DISK: &str = "UUID=1 @/disk ext4 nofail 0 0";
    const MOUNTED: &str = "2 1 8:1 / @/disk rw - ext4 /dev/sda1 rw";
    /// The sandbox of a unit with `ReadWritePaths=@`.
    const SANDBOX: &str = "9 1 179:2 @ @ rw - ext4 /dev/root rw";

    /// `@` stands for a directory on the root file system, which is mount 1.
    fn unmounted(fstab: &str, mounts: &[&str], path: &str) -> Option<String> {
        let scratch = tempfile::tempdir().expect("a directory");
        let root = scratch.path().canonicalize().expect("it exists");
        for dir in ["disk", "other", "share"] {
            fs::create_dir(root.join(dir)).expect("created");
        }
        for (link, target) in [
            ("link", "disk"),
            ("dangling", "disk/data"),
            ("disk/away", "../other"),
            ("share/link", "../disk"),
            ("loop", "loop"),
        ] {
            symlink(target, root.join(link)).expect("linked");
        }

        let at = root.to_string_lossy();
        let table = format!("1 0 179:2 / / rw - ext4 /dev/root rw\n{}", mounts.join("\n")).replace('@', &at);
        let read_mounts = || Some(MountTable::parse(&table));
        let found = unmounted_above(path.replace('@', &at).as_ref(), &fstab.replace('@', &at), &read_mounts);
        found.map(|point| point.to_string_lossy().replace(&*at, "@"))
    }

    #[test]
    fn a_path_needs_the_entries_that_it_leads_through() {
        for (fstab, path, expected) in [
            (DISK, "@/disk/data", Some("@/disk")),
            ("UUID=1\t@/disk/\text4\tnoauto", "@/disk", Some("@/disk/")),
            ("UUID=1 @/my\\040disk\\011 ext4", "@/my disk\t/a/b", Some("@/my disk\t")),
            (DISK, "@/link/data", Some("@/disk")),
            (DISK, "@/dangling", Some("@/disk")),
            (DISK, "@/disk/away/data", Some("@/disk")),
            (DISK, "@/other/../disk/data", Some("@/disk")),
            ("UUID=1 @/link ext4", "@/disk/data", Some("@/link")),
            ("UUID=2 @/disk/data ext4\nUUID=1 @/disk ext4", "@/disk/data", Some("@/disk")),
            (DISK, "@/disk2/data", None),
            (DISK, "@/loop/data", None),
            ("#UUID=1 @/disk ext4", "@/disk/data", None),
            ("UUID=1 / ext4\n/swapfile none swap\nUUID=2 @/disk ignore", "@/disk/data", None),
        ] {
            assert_eq!(unmounted(fstab, &[], path).as_deref(), expected, "{fstab}; {path}");
        }
    }

    #[test]
    fn only_a_disk_counts_as_mounted() {
        let on_itself = "2 1 179:2 @/disk @/disk rw - ext4 /dev/root rw";
        let trap = "2 1 0:40 / @/disk rw - autofs systemd-1 rw";
        let btrfs = "2 1 0:30 / @ rw - btrfs /dev/sda1 rw,subvolid=5";

        for (mounts, is_mounted) in [
            (&[MOUNTED][..], true),
            (&["2 1 8:1 / @/disk/data rw - ext4 /dev/sda1 rw"], true),
            (&["2 1 8:1 / @ rw - ext4 /dev/sda1 rw"], false),
            (&[on_itself], false),
            (&[on_itself, "3 2 8:1 / @/disk rw - ext4 /dev/sda1 rw"], true),
            (&[MOUNTED, "3 2 8:1 / @/disk rw - ext4 /dev/sda1 rw"], true),
            (&["2 1 179:2 @/disk/data @/disk/data rw - ext4 /dev/root rw"], false),
            (&[MOUNTED, "3 2 8:1 /data @/disk/data rw - ext4 /dev/sda1 rw"], true),
            (&[SANDBOX], false),
            (&[MOUNTED, SANDBOX], false),
            (&[MOUNTED, SANDBOX, "3 9 8:1 / @/disk rw - ext4 /dev/sda1 rw"], true),
            (&[trap], false),
            (&[trap, "3 2 8:1 / @/disk rw - ext4 /dev/sda1 rw"], true),
            (&[btrfs, "3 2 0:30 /disk @/disk rw - btrfs /dev/sda1 rw,subvolid=5"], false),
            (&[btrfs, "3 2 0:30 /disk @/disk rw - btrfs /dev/sda1 rw,subvolid=256"], true),
        ] {
            assert_eq!(unmounted(DISK, mounts, "@/disk/data").is_none(), is_mounted, "{mounts:#?}");
        }
    }

    #[test]
    fn a_bind_needs_its_source() {
        let bound = "3 1 179:2 @/disk @/other rw - ext4 /dev/root rw";
        let of_disk = "UUID=1 @/disk ext4\n@/disk @/other none bind";

        for (fstab, mounts, expected) in [
            (of_disk, &[bound][..], Some("@/disk")),
            (of_disk, &[bound, MOUNTED], Some("@/other")),
            ("@/other @/other none bind,noexec", &[], None),
            ("@/unseen @/other none rbind", &[bound], None),
            ("@/unseen @/other none rbind", &[], Some("@/other")),
        ] {
            assert_eq!(unmounted(fstab, mounts, "@/other/data").as_deref(), expected, "{fstab}; {mounts:?}");
        }
    }

    #[test]
    fn no_link_is_read_on_a_share_that_the_path_does_not_need() {
        let entry = "UUID=1 @/share/link ext4";
        assert!(unmounted(entry, &[], "@/disk/data").is_some());
        assert!(unmounted(entry, &["2 1 0:50 / @/share rw - nfs4 nas:/ rw"], "@/disk/data").is_none());
    }
}
