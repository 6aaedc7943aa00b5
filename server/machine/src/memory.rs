//! Reads the machine's memory size and the memory limit of this process's cgroup, which is set by a container or by
//! `MemoryMax=` in a systemd unit.
//!
//! In cgroup v2, each directory from the process's own cgroup up to the root has a `memory.max`; in v1, `memory.stat`
//! reports the lowest of all limits. Inside a container, the container's cgroup appears as the root, regardless of the
//! path in `/proc/self/cgroup`.
use std::path::{Path, PathBuf};

/// The memory of a machine, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MachineMemory {
    /// All of it.
    pub total: u64,
    /// The memory still available to programs without swapping.
    pub available: u64,
}

/// Reads the machine's memory statistics; `root` is `/`, or a copy for tests.
pub fn of_machine(root: &Path) -> Option<MachineMemory> {
    let text = std::fs::read_to_string(root.join("proc/meminfo")).ok()?;
    let bytes = |name: &str| {
        let rest = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
        rest.trim().strip_suffix(" kB")?.parse::<u64>().ok()?.checked_mul(1024)
    };
    Some(MachineMemory { total: bytes("MemTotal")?, available: bytes("MemAvailable")? })
}

/// Returns the lowest limit that applies to this process; `None` if there is none, or it cannot be read. `root` is `/`, or
/// a copy for tests.
pub fn limit(root: &Path) -> Option<u64> {
    let groups = std::fs::read_to_string(root.join("proc/self/cgroup")).ok()?;
    groups.lines().filter_map(|line| limit_of(&root.join("sys/fs/cgroup"), line)).min()
}

/// Returns the memory limit of the cgroup named by a line such as `4:memory:/path` (cgroup v1) or `0::/path` (cgroup
/// v2).
fn limit_of(mount: &Path, line: &str) -> Option<u64> {
    let mut fields = line.splitn(3, ':').skip(1);
    let controllers = fields.next()?;
    let path = fields.next()?.trim_start_matches('/');
    let version_1 = controllers.split(',').any(|controller| controller == "memory");

    match controllers {
        "" => folders(mount, path).into_iter().filter_map(|folder| max(&folder)).min(),
        _ if version_1 => {
            folders(&mount.join("memory"), path).into_iter().filter_map(|folder| stat(&folder)).min()
        }
        _ => None,
    }
}

/// Returns the directory of the process's cgroup and its ancestors, up to the mount point.
fn folders(mount: &Path, path: &str) -> Vec<PathBuf> {
    let own = mount.join(path);
    own.ancestors().take_while(|folder| folder.starts_with(mount)).map(Path::to_owned).collect()
}

/// Reads the cgroup v2 limit. The value `max` means no limit.
fn max(folder: &Path) -> Option<u64> {
    std::fs::read_to_string(folder.join("memory.max")).ok()?.trim().parse().ok()
}

/// Reads the cgroup v1 limit.
fn stat(folder: &Path) -> Option<u64> {
    let text = std::fs::read_to_string(folder.join("memory.stat")).ok()?;
    text.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit "))?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates a root directory with these files.
    fn machine(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().expect("a directory");
        for (name, text) in files {
            let path = root.path().join(name);
            std::fs::create_dir_all(path.parent().expect("a folder")).expect("made");
            std::fs::write(path, text).expect("written");
        }
        root
    }

    fn limit_with(files: &[(&str, &str)]) -> Option<u64> {
        limit(machine(files).path())
    }

    #[test]
    fn the_lowest_limit_of_all_folders_counts() {
        let unit = [
            ("proc/self/cgroup", "0::/system.slice/bramble.service\n"),
            ("sys/fs/cgroup/system.slice/memory.max", "134217728\n"),
            ("sys/fs/cgroup/system.slice/bramble.service/memory.max", "max\n"),
        ];
        assert_eq!(limit_with(&unit), Some(128 << 20));
        let container = [("proc/self/cgroup", "0::/\n"), ("sys/fs/cgroup/memory.max", "1000\n")];
        assert_eq!(limit_with(&container), Some(1000));
        let elsewhere = [("proc/self/cgroup", "0::/kubepods/pod1\n"), ("sys/fs/cgroup/memory.max", "7\n")];
        assert_eq!(limit_with(&elsewhere), Some(7), "a container that is told the host's path");
    }

    #[test]
    fn version_1_is_read_too() {
        let stat = ("sys/fs/cgroup/memory/pi/memory.stat", "cache 5\nhierarchical_memory_limit 4096\n");
        let groups = ("proc/self/cgroup", "5:cpu,cpuacct:/pi\n4:memory:/pi\n0::/\n");
        assert_eq!(limit_with(&[groups, stat]), Some(4096));
    }

    #[test]
    fn without_a_limit_there_is_none() {
        assert_eq!(limit_with(&[]), None);
        assert_eq!(limit_with(&[("proc/self/cgroup", "0::/\nnoise\n")]), None);
        let unlimited = [("proc/self/cgroup", "0::/\n"), ("sys/fs/cgroup/memory.max", "max\n")];
        assert_eq!(limit_with(&unlimited), None);
    }

    #[test]
    fn the_machines_memory_is_read_in_bytes() {
        let told = "MemTotal:        3884340 kB\nMemFree: 1 kB\nMemAvailable:    2913532 kB\n";
        let root = machine(&[("proc/meminfo", told)]);
        let expected = MachineMemory { total: 3_884_340 << 10, available: 2_913_532 << 10 };
        assert_eq!(of_machine(root.path()), Some(expected));
        assert_eq!(of_machine(machine(&[("proc/meminfo", "MemTotal: 5 pages\n")]).path()), None);
    }
}
