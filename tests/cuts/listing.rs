//! The content of a data directory, to tell whether a write has changed what the next start finds.
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Read;
use std::path::Path;

/// This covers every marker, and the entries that a new log gets during a test.
const BYTES_MAX: u64 = 256 << 10;

/// The beginning of each file by its relative path. The path of a directory ends with a slash.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Listing(BTreeMap<String, Vec<u8>>);

impl Listing {
    pub fn of(dir: &Path) -> Listing {
        let mut listing = Listing::default();
        listing.add(dir, "");
        listing
    }

    fn add(&mut self, dir: &Path, prefix: &str) {
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();

            if entry.path().is_dir() {
                let prefix = format!("{prefix}{name}/");
                // `engine_crash` cuts the writes within RocksDB's directory.
                if !name.starts_with("engine") {
                    self.add(&entry.path(), &prefix);
                }
                self.0.insert(prefix, Vec::new());
            } else if let Ok(file) = File::open(entry.path())
                && name != "LOCK"
            {
                let mut bytes = Vec::new();
                file.take(BYTES_MAX).read_to_end(&mut bytes).expect("a readable file");
                self.0.insert(format!("{prefix}{name}"), bytes);
            }
        }
    }

    /// Returns the paths that were added, removed or changed since `earlier`.
    pub fn changes_since(&self, earlier: &Listing) -> Vec<String> {
        let paths: BTreeSet<_> = self.0.keys().chain(earlier.0.keys()).collect();
        paths.into_iter().filter(|path| self.0.get(*path) != earlier.0.get(*path)).cloned().collect()
    }
}

/// Returns whether a path is that of a file or directory which counts only once it is renamed, or lies within one.
pub fn is_temporary(path: &str) -> bool {
    path.split('/').any(|name| [".new", ".tmp", ".part"].iter().any(|end| name.ends_with(end)))
}
