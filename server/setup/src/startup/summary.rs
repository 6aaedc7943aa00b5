//! What an owner needs to know about a store that this process has not opened.
use std::fmt;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use bramble_core::disk::real::RealDisk;
use bramble_core::engine::Read;
use bramble_core::repair::{Examination, StoreCopy, state_beside_member};
use bramble_core::store::ReadView;
use bramble_core::types::{Detail, KeyRange, RangeRequest};

use super::evidence::last_write;
use super::unwritten::is_unwritten;

/// The size and age of a store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct StoreSummary {
    /// The number of keys.
    pub keys: u64,
    /// The newest revision.
    pub revision: i64,
    /// The Unix time of its last write; `None` while it is in use.
    pub written_at_s: Option<u64>,
    /// Whether no client has written to it.
    #[serde(skip)]
    pub is_unwritten: bool,
}

impl StoreSummary {
    /// Describes a store that is in use.
    pub fn of<V: Read>(view: &ReadView<V>) -> Option<StoreSummary> {
        let mut all = RangeRequest::new(KeyRange::all());
        all.detail = Detail::CountOnly;
        let keys = u64::try_from(view.range(&all).ok()?.count).ok()?;
        Some(StoreSummary {
            keys,
            revision: view.revision(),
            written_at_s: None,
            is_unwritten: is_unwritten(view),
        })
    }

    /// Describes the store of a stopped member, including the writes that are only in its log. This reads the whole
    /// store, and changes nothing. Returns `None` if it is locked or damaged.
    pub fn read(dir: &Path, log_partition: Option<&Path>) -> Option<StoreSummary> {
        let scratch = scratch_dir().ok()?;
        let examination = Examination::without_writing(dir, log_partition, scratch.path()).ok()?;
        let summary = StoreSummary::of(&examination.state(&scratch.path().join("state")).ok()?)?;
        Some(StoreSummary { written_at_s: Some(last_write::read(&RealDisk, dir)?), ..summary })
    }
}

/// Reads something from the store in `dir`, whose member may be running.
///
/// # Errors
/// As for [`state_beside_member`], and if there is no temporary directory.
pub fn look_beside_member<T>(
    dir: &Path,
    look: impl FnOnce(&StoreCopy) -> T,
) -> Result<T, Box<dyn std::error::Error>> {
    let scratch = scratch_dir()?;
    let copy = state_beside_member(dir, &scratch.path().join("state"))?;
    Ok(look(&copy))
}

/// A container may have no writable /tmp.
fn scratch_dir() -> std::io::Result<tempfile::TempDir> {
    tempfile::tempdir().or_else(|_| tempfile::tempdir_in("/dev/shm"))
}

impl fmt::Display for StoreSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plural = if self.keys == 1 { "" } else { "s" };
        write!(f, "{} key{plural} at revision {}, ", self.keys, self.revision)?;

        // A peer may report any number, and the format ends with the year 9999.
        const LATEST_S: u64 = 253_402_300_799;
        match self.written_at_s {
            Some(at_s) => {
                let at = UNIX_EPOCH + Duration::from_secs(at_s.min(LATEST_S));
                write!(f, "last written on {}", humantime::format_rfc3339_seconds(at))
            }
            None => f.write_str("in use now"),
        }
    }
}
