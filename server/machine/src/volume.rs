//! The size of a file system, which decides how much of it a member may set aside.
use std::path::Path;

/// The space that a member keeps free on any volume of 384 MiB or more.
pub const RESERVE_BYTES_MAX: u64 = 64 << 20;

/// A file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Volume {
    /// Its size, used or not.
    pub bytes: u64,
}

impl Volume {
    /// One that does not report its size.
    pub const UNLIMITED: Volume = Volume { bytes: u64::MAX };

    /// Returns the file system that holds `path`.
    pub fn of(path: &Path) -> Volume {
        match rustix::fs::statvfs(path) {
            Ok(stat) if stat.f_blocks > 0 => Volume { bytes: stat.f_blocks.saturating_mul(stat.f_frsize) },
            _ => Volume::UNLIMITED,
        }
    }

    /// Returns the space that a member keeps free here, however little data it has.
    pub fn reserve_bytes_min(self) -> u64 {
        (self.bytes / 6).clamp(RESERVE_BYTES_MAX / 8, RESERVE_BYTES_MAX)
    }
}
