//! The operator's consent to an empty store, which acts once.
//!
//! A flag stays in the settings, and would still act years later, when the member has lost its data. So the consent is kept
//! in the data directory, in `ASIDE`: it is lost together with the data, and removed when a store is opened.
use std::path::Path;

use bramble_core::data_dir::marker::Marker;
use bramble_core::data_dir::{DataDirError, create_directory, note};
use bramble_core::disk::Disk;

/// The line of a member that was refused because of its backups: see [`record_refusal`].
const REFUSED: &str = "new-store refused";
/// Begins each of this module's lines.
const PREFIX: &str = "new-store ";

/// A sign of an earlier store that the operator can overrule. The consent to one says nothing about the other, which the
/// member may not have seen yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EarlierStoreSign {
    /// The backup destinations hold backups, or do not answer.
    Backups,
    /// A member in `--initial-cluster` does not answer.
    SilentMembers,
}

impl EarlierStoreSign {
    /// Records the operator's consent. Creates the directory if necessary.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn overrule(self, disk: &dyn Disk, dir: &Path) -> Result<(), DataDirError> {
        add_line(disk, dir, self.line())
    }

    /// Returns whether the member in `dir` may create a store despite the sign.
    pub fn is_overruled(self, disk: &dyn Disk, dir: &Path) -> bool {
        has_line(disk, dir, self.line())
    }

    fn line(self) -> &'static str {
        match self {
            EarlierStoreSign::Backups => "new-store despite backups",
            EarlierStoreSign::SilentMembers => "new-store despite silent members",
        }
    }
}

/// Records that the member has refused to start because of its backups. `--if-blank=once` acts only after such a refusal,
/// and a start with that value records none. So the value cannot act a second time while it stays in the settings.
///
/// # Errors
/// The file cannot be written.
pub fn record_refusal(disk: &dyn Disk, dir: &Path) -> Result<(), DataDirError> {
    add_line(disk, dir, REFUSED)
}

/// Returns whether [`record_refusal`] was called since a store was last opened in `dir`.
pub fn was_refused(disk: &dyn Disk, dir: &Path) -> bool {
    has_line(disk, dir, REFUSED)
}

/// Removes all of these records. Call it once the directory has a store, however it has got that.
///
/// # Errors
/// The file cannot be removed.
pub fn use_up(disk: &dyn Disk, dir: &Path) -> Result<(), DataDirError> {
    if Marker::Aside.text(disk, dir).starts_with(PREFIX) {
        note::remove(disk, dir, note::ASIDE)
    } else {
        Ok(())
    }
}

/// Returns whether a flag's value consents to an empty store. Such a value is neither saved nor put into a backup.
pub fn is_in_flag(name: &str, value: &str) -> bool {
    match name {
        "if-blank" => ["new", "once"].contains(&value),
        "wait-for-all-members" => true,
        _ => false,
    }
}

fn has_line(disk: &dyn Disk, dir: &Path, wanted: &str) -> bool {
    Marker::Aside.text(disk, dir).lines().any(|line| line == wanted)
}

fn add_line(disk: &dyn Disk, dir: &Path, added: &str) -> Result<(), DataDirError> {
    // systemd restarts a refused member every second, so a line that exists is not written again.
    if has_line(disk, dir, added) {
        return Ok(());
    }

    let present = Marker::Aside.text(disk, dir);
    let kept = present.lines().filter(|line| line.starts_with(PREFIX));
    let text: String = kept.chain([added]).map(|line| format!("{line}\n")).collect();
    create_directory(disk, dir)?;
    note::write(disk, dir, note::ASIDE, &text)
}

#[cfg(test)]
mod tests {
    use bramble_core::disk::sim::SimDisk;

    use super::EarlierStoreSign::{Backups, SilentMembers};
    use super::*;

    #[test]
    fn each_sign_is_overruled_on_its_own_until_a_store_is_opened() {
        let disk = SimDisk::new(1);
        let dir = Path::new("/data");
        let overruled = || [Backups, SilentMembers].map(|sign| sign.is_overruled(&disk, dir));

        record_refusal(&disk, dir).expect("written");
        assert_eq!(overruled(), [false, false]);
        SilentMembers.overrule(&disk, dir).expect("written");
        assert_eq!(overruled(), [false, true]);
        Backups.overrule(&disk, dir).expect("written");
        assert_eq!(overruled(), [true, true]);
        assert!(was_refused(&disk, dir));

        use_up(&disk, dir).expect("removed");
        assert_eq!(overruled(), [false, false]);
        assert!(!was_refused(&disk, dir));
    }
}
