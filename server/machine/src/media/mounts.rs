//! Reads how a file system is mounted, from `/proc/self/mountinfo`.
//!
//! ```text
//! 27 1 179:2 / / rw,relatime shared:1 - ext4 /dev/root rw,barrier=0
//! ID, parent's ID, device number, root, mount point … - type, source, file system's options
//! ```

use std::path::Path;

/// A mounted file system.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mount {
    /// The mount point; if there are several, the first.
    pub point: String,
    /// The type, such as `ext4`.
    pub file_system: String,
    /// The superblock options, as opposed to the per-mount options.
    options: Vec<String>,
    /// The device number, as `MAJOR:MINOR`.
    number: String,
    id: String,
    /// The ID of the mount that holds the mount point.
    parent: String,
    /// The directory of the file system that appears at the mount point.
    root: String,
    /// What was mounted, such as `/dev/sda1`.
    pub(super) source: String,
    /// Whether it was found as the writable layer of an overlay.
    pub(crate) is_upper_layer: bool,
}

impl Mount {
    /// Finds the file system with this device number in the text of `mountinfo`.
    pub fn find(mountinfo: &str, (major, minor): (u32, u32)) -> Option<Mount> {
        let number = format!("{major}:{minor}");
        // A node of Kubernetes has hundreds of mounts, and each health report comes here.
        mountinfo.lines().filter(|line| line.split(' ').nth(2) == Some(&number)).find_map(Mount::parse)
    }

    /// Finds the innermost mount that contains a canonical path. A btrfs subvolume has a device number that no mount has.
    pub(super) fn containing(mountinfo: &str, path: &Path) -> Option<Mount> {
        let outer = mountinfo.lines().filter_map(Mount::parse).filter(|mount| path.starts_with(&mount.point));
        outer.max_by_key(|mount| mount.point.len())
    }

    fn parse(line: &str) -> Option<Mount> {
        let fields = |text: &str| text.split(' ').map(unescape).collect::<Vec<_>>();
        let (place, kind) = line.split_once(" - ")?;
        let [id, parent, number, root, point] = fields(place).first_chunk()?.clone();
        let [file_system, source, options] = fields(kind).first_chunk()?.clone();

        let options = options.split(',').map(str::to_owned).collect();
        Some(Mount { point, file_system, options, number, id, parent, root, source, is_upper_layer: false })
    }

    /// Returns whether the mount shows the very directory of its `parent` that it covers.
    fn is_bound_onto_itself(&self, parent: &Mount) -> bool {
        let Ok(within_parent) = Path::new(&self.point).strip_prefix(&parent.point) else { return false };
        let is_same_volume = self.number == parent.number && self.subvolume() == parent.subvolume();
        is_same_volume && Path::new(&parent.root).join(within_parent) == Path::new(&self.root)
    }

    /// All subvolumes of a btrfs have one device number.
    fn subvolume(&self) -> Option<&str> {
        self.options.iter().find_map(|option| option.strip_prefix("subvolid="))
    }

    /// Returns the directory that takes the writes of an overlay.
    pub(super) fn upper_dir(&self) -> Option<&str> {
        self.options.iter().find_map(|option| option.strip_prefix("upperdir="))
    }

    /// Returns whether a reboot loses the content.
    pub fn is_in_memory(&self) -> bool {
        // Before Bookworm, raspi-config mounts its tmpfs in the initramfs, where it cannot be seen afterwards.
        matches!(self.file_system.as_str(), "tmpfs" | "ramfs")
            || self.source.starts_with("/dev/zram")
            || self.upper_dir() == Some("/upper/data")
    }

    /// Returns whether it is the layer in RAM of an overlay.
    pub(super) fn is_overlay_in_ram(&self) -> bool {
        self.is_in_memory() && self.is_upper_layer
    }

    /// Returns the options of the file system, separated by commas.
    pub fn options(&self) -> String {
        self.options.join(",")
    }

    /// Returns the option that keeps flushes from reaching the device, if it is set.
    pub fn without_barriers(&self) -> Option<&str> {
        self.option(&["nobarrier", "barrier=0", "barrier=off", "barrier=none", "fsync_mode=nobarrier"])
    }

    /// Returns the option that writes all data through the journal, if it is set.
    pub fn journals_data(&self) -> Option<&str> {
        self.option(&["data=journal"])
    }

    fn option(&self, words: &[&str]) -> Option<&str> {
        self.options.iter().map(String::as_str).find(|option| words.contains(option))
    }
}

/// All mounts of a process.
pub(super) struct MountTable(Vec<Mount>);

impl MountTable {
    pub(super) fn parse(mountinfo: &str) -> MountTable {
        MountTable(mountinfo.lines().filter_map(Mount::parse).collect())
    }

    /// Returns whether a path without links enters a file system at `point`, or below it.
    pub(super) fn has_disk_between(&self, point: &Path, path: &Path) -> bool {
        let is_disk = |mount: &Mount| {
            let is_bind_of_sandbox = self.parent_of(mount).is_some_and(|it| mount.is_bound_onto_itself(it));
            mount.file_system != "autofs" && !is_bind_of_sandbox
        };
        self.crossed_by(path)
            .into_iter()
            .any(|mount| Path::new(&mount.point).starts_with(point) && is_disk(mount))
    }

    /// Returns the mount points of the file systems that none of these paths leads through.
    pub(super) fn points_apart_from(&self, paths: &[&Path]) -> Vec<&Path> {
        let mut crossed: Vec<_> = self.0.iter().filter(|mount| mount.point == "/").collect();
        crossed.extend(paths.iter().flat_map(|path| self.crossed_by(path)));

        // A mount point on the way may also have mounts that are hidden.
        let is_apart = |mount: &&Mount| {
            let is_on_the_way = paths.iter().any(|path| path.starts_with(&mount.point));
            !is_on_the_way && crossed.iter().all(|own| own.number != mount.number)
        };
        self.0.iter().filter(is_apart).map(|mount| Path::new(&mount.point)).collect()
    }

    /// Returns the mounts below the root directory that a path without links enters, outermost first.
    fn crossed_by(&self, path: &Path) -> Vec<&Mount> {
        let above: Vec<_> =
            self.0.iter().filter(|mount| mount.point != "/" && path.starts_with(&mount.point)).collect();

        let mut crossed: Vec<&Mount> = Vec::new();
        while crossed.len() < above.len() {
            let is_next = |mount: &&Mount| match crossed.last() {
                Some(last) => mount.parent == last.id,
                None => self.parent_of(mount).is_none_or(|parent| parent.point == "/"),
            };
            // Of two mounts with one parent, the outer one hides the other.
            let next = above.iter().copied().filter(is_next).min_by_key(|mount| mount.point.len());
            let Some(next) = next else { break };
            crossed.push(next);
        }
        crossed
    }

    /// A process in a chroot does not see the mount that holds its root directory.
    fn parent_of(&self, mount: &Mount) -> Option<&Mount> {
        self.0.iter().find(|parent| parent.id == mount.parent)
    }
}

/// Decodes a field of a table of mounts.
pub(super) fn unescape(field: &str) -> String {
    field.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n").replace("\\134", "\\")
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOUNTINFO: &str = "\
22 27 0:21 / /proc rw,relatime - proc proc rw
27 1 179:2 / / rw,relatime - ext4 /dev/root rw,nobarrier,data=journal
28 27 179:3 / /var/lib/with\\040space rw,noatime shared:1 master:2 - ext4 /dev/mmcblk0p3 rw,commit=30
29 27 179:4 / /boot rw,barrier=0 - vfat /dev/mmcblk0p1 rw
30 27 179:2 /bind /elsewhere rw - ext4 /dev/root rw,nobarrier,data=journal
broken line
";

    #[test]
    fn a_mount_is_found_by_its_number_and_its_file_systems_options_count() {
        let root = Mount::find(MOUNTINFO, (179, 2)).expect("mounted");
        assert_eq!((root.point.as_str(), root.file_system.as_str()), ("/", "ext4"));
        assert_eq!(
            (root.without_barriers(), root.journals_data()),
            (Some("nobarrier"), Some("data=journal"))
        );

        let data = Mount::find(MOUNTINFO, (179, 3)).expect("mounted");
        assert_eq!((data.without_barriers(), data.journals_data()), (None, None));
        let boot = Mount::find(MOUNTINFO, (179, 4)).expect("mounted");
        assert_eq!(boot.without_barriers(), None, "an option of the place, not of the file system");
        assert_eq!(Mount::find(MOUNTINFO, (8, 1)), None);
    }
}
