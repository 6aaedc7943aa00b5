//! Finds the processes that write to disks, from the kernel's count of written bytes per process.
use std::collections::BTreeMap;
use std::fs;

/// The bytes that processes have written since they started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Writers {
    /// The process name and bytes written, keyed by process id.
    written: BTreeMap<u32, (String, u64)>,
    /// The number of processes that could not be read.
    pub silent: usize,
}

impl Writers {
    /// Reads the write counters of all processes except `ours` and kernel threads. Kernel threads write on behalf of
    /// other processes.
    pub fn look(ours: &[u32]) -> Writers {
        let mut writers = Writers::default();
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        for id in entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok()) {
            if ours.contains(&id) {
                continue;
            }

            let file = |name| fs::read(format!("/proc/{id}/{name}"));
            match (file("cmdline"), file("io")) {
                (Ok(line), _) if line.is_empty() => {}
                (Ok(_), Ok(io)) => {
                    let name = String::from_utf8_lossy(&file("comm").unwrap_or_default()).trim().to_owned();
                    let bytes = write_bytes(&String::from_utf8_lossy(&io)).unwrap_or(0);
                    writers.written.insert(id, (name, bytes));
                }
                (Ok(_), Err(why)) if why.kind() == std::io::ErrorKind::PermissionDenied => {
                    writers.silent += 1
                }
                // The process has exited.
                _ => {}
            }
        }
        writers
    }

    /// Returns the bytes written between this reading and a later one, by process name, largest first. For a process
    /// that started in between, all its writes are counted.
    pub fn until(&self, later: &Writers) -> Vec<(String, u64)> {
        let mut grown: BTreeMap<&str, u64> = BTreeMap::new();
        for (id, (name, now)) in &later.written {
            let before = self.written.get(id).filter(|(was, _)| was == name).map_or(0, |(_, bytes)| *bytes);
            *grown.entry(name).or_default() += now.saturating_sub(before);
        }

        let mut grown: Vec<(String, u64)> = grown
            .into_iter()
            .filter(|(_, bytes)| *bytes > 0)
            .map(|(name, bytes)| (name.into(), bytes))
            .collect();
        grown.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
        grown
    }
}

/// Returns the bytes that a process has written, from `/proc/PID/io`; `None` if that cannot be read.
pub fn written_by(id: u32) -> Option<u64> {
    write_bytes(&fs::read_to_string(format!("/proc/{id}/io")).ok()?)
}

fn write_bytes(io: &str) -> Option<u64> {
    io.lines().find_map(|line| line.strip_prefix("write_bytes: ")?.trim().parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn writers(written: &[(u32, &str, u64)]) -> Writers {
        let written = written.iter().map(|(id, name, bytes)| (*id, ((*name).to_owned(), *bytes))).collect();
        Writers { written, silent: 0 }
    }

    #[test]
    fn what_others_wrote_is_told_by_name() {
        let io = "rchar: 9\nwchar: 8\nsyscr: 1\nsyscw: 1\nread_bytes: 7\nwrite_bytes: 4096\ncancelled_write_bytes: 3\n";
        assert_eq!(write_bytes(io), Some(4096));
        let before = writers(&[(1, "init", 500), (2, "apt", 1000), (3, "gone", 9), (4, "old", 100)]);
        let later = writers(&[(1, "init", 500), (2, "apt", 5000), (4, "new", 50), (7, "apt", 100)]);
        assert_eq!(before.until(&later), [("apt".to_owned(), 4100), ("new".to_owned(), 50)]);
    }

    #[test]
    fn this_process_is_seen_unless_it_is_ours() {
        let id = std::process::id();
        assert!(Writers::look(&[]).written.contains_key(&id) && written_by(id).is_some());
        assert!(!Writers::look(&[id]).written.contains_key(&id));
    }
}
