//! A cgroup with limited memory or threads, like that of a container or a systemd unit.
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

const MOUNT: &str = "/sys/fs/cgroup";
/// The kernel may count processes for a moment after they ended.
const EMPTY_WITHIN: Duration = Duration::from_secs(5);

/// A cgroup with a limit. Dropping it removes it, which needs all its processes to have ended.
#[derive(Debug)]
pub struct Cgroup {
    folder: PathBuf,
    version: Version,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Version {
    One,
    Two,
}

impl Cgroup {
    /// Creates a cgroup with this memory limit.
    ///
    /// # Errors
    /// If this machine does not permit it.
    pub fn with_memory(bytes: u64) -> io::Result<Cgroup> {
        Cgroup::with("memory", ("memory.limit_in_bytes", "memory.max"), bytes)
    }

    /// Creates a cgroup with this limit of processes and threads.
    ///
    /// # Errors
    /// If this machine does not permit it.
    pub fn with_threads(threads: u64) -> io::Result<Cgroup> {
        Cgroup::with("pids", ("pids.max", "pids.max"), threads)
    }

    /// `files` hold the limit in versions 1 and 2.
    fn with(controller: &str, files: (&str, &str), most: u64) -> io::Result<Cgroup> {
        static MADE: AtomicU32 = AtomicU32::new(0);
        let name = format!("bramble-test-{}-{}", std::process::id(), MADE.fetch_add(1, Ordering::Relaxed));
        let controllers = std::fs::read_to_string(Path::new(MOUNT).join("cgroup.controllers"));
        let two = controllers.is_ok_and(|names| names.split_whitespace().any(|name| name == controller));
        let (parent, version, limit) = if two {
            (PathBuf::from(MOUNT), Version::Two, files.1)
        } else {
            (Path::new(MOUNT).join(controller), Version::One, files.0)
        };

        if two {
            // The controller may be on already. If it is off, setting the limit fails below.
            std::fs::write(parent.join("cgroup.subtree_control"), format!("+{controller}")).ok();
        }

        let folder = parent.join(name);
        let why = |what: &Path, error: io::Error| {
            io::Error::new(error.kind(), format!("cannot create {}: {error}", what.display()))
        };
        std::fs::create_dir(&folder).map_err(|error| why(&folder, error))?;

        let cgroup = Cgroup { folder, version };
        let limit = cgroup.folder.join(limit);
        std::fs::write(&limit, most.to_string()).map_err(|error| why(&limit, error))?;
        Ok(cgroup)
    }

    /// Returns the cgroup's folder.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Returns how often the kernel has killed one of its processes for lack of memory.
    pub fn kills(&self) -> u64 {
        let file = match self.version {
            Version::One => "memory.oom_control",
            Version::Two => "memory.events",
        };
        let text = self.read(file);
        let count = text.lines().find_map(|line| line.strip_prefix("oom_kill "));
        count.and_then(|count| count.trim().parse().ok()).expect("Linux counts them")
    }

    /// Returns the peak memory use, including the page cache, which the kernel frees when memory is short.
    pub fn peak_bytes(&self) -> u64 {
        let file = match self.version {
            Version::One => "memory.max_usage_in_bytes",
            Version::Two => "memory.peak",
        };
        self.read(file).trim().parse().expect("a number of bytes")
    }

    fn read(&self, file: &str) -> String {
        let path = self.folder.join(file);
        std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let deadline = Instant::now() + EMPTY_WITHIN;
        while std::fs::remove_dir(&self.folder).is_err() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}
