//! Tells whether backups in a directory outlast a reboot.
use std::path::Path;

use crate::media::Kernel;
use crate::media::mounts::Mount;

/// What a reboot does to the backups in a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupStorage {
    /// It keeps them, as far as the kernel tells.
    Lasting,
    /// It loses them.
    InMemory,
    /// It loses them, but the store is a throwaway too: it is on a tmpfs, or in a container without a volume.
    Throwaway,
}

impl BackupStorage {
    /// Examines the backup directory of a store. Neither directory has to exist yet.
    pub fn of(dir: &Path, data_dir: &Path) -> BackupStorage {
        let mount_of = |path: &Path| path.ancestors().find_map(|path| Kernel::default().mount(path));
        let Some(backups) = mount_of(dir).filter(Mount::is_in_memory) else { return BackupStorage::Lasting };

        // An overlay in RAM looks like the disk below it, so nobody has chosen it for a throwaway.
        let is_throwaway = |data: Mount| {
            if data.is_in_memory() { !data.is_upper_layer } else { data.file_system == "overlay" }
        };
        if !backups.is_upper_layer && mount_of(data_dir).is_some_and(is_throwaway) {
            BackupStorage::Throwaway
        } else {
            BackupStorage::InMemory
        }
    }
}
