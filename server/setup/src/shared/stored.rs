//! The file in which a member keeps the record, and what it has learnt about its cluster's backups.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::record::{SettingsRecord, assignment};
use crate::settings::Variables;

/// The facts about backups that must outlast the members that have made them. Members tell each other these facts, and
/// never withdraw one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupMemory {
    /// Whether any member has made a scheduled backup.
    pub had_backups: bool,
    /// A retention rule that keeps every backup that the own rule of any removed member would have kept.
    pub departed_rule: Option<String>,
}

/// The content of [`SHARED_SETTINGS`](crate::layout::SHARED_SETTINGS).
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoredSettings {
    /// The newest record that this member has seen.
    pub record: SettingsRecord,
    /// See [`BackupMemory`].
    pub memory: BackupMemory,
    /// The own retention rule of each other member that has told it; `None` if that member has none.
    pub rules: BTreeMap<u64, Option<String>>,
    /// The cluster's `file://` URL, once this board is known to have that directory.
    pub directory: Option<String>,
    /// The [copies](SettingsRecord::copies) that were once missing from this board's settings. If one of them appears
    /// there later, the owner has set it on purpose, so it counts as the board's own value.
    pub absent_copies: BTreeSet<String>,
}

impl StoredSettings {
    /// Notes which of these copies the board's `own` settings lack.
    pub fn note_absent(&mut self, copies: BTreeSet<String>, own: &Variables) {
        let present = own.iter().map(|(name, value)| assignment(name, value)).collect();
        self.absent_copies.extend(&copies - &present);
    }

    /// Returns the record with only those copies that this board has.
    pub fn record_for_board(&self) -> SettingsRecord {
        let mut record = self.record.clone();
        record.copies = &record.copies - &self.absent_copies;
        if let Some(secrets) = &mut record.secrets {
            secrets.copies = &secrets.copies - &self.absent_copies;
        }
        record
    }

    /// Reads the file. A member that has none has stored nothing.
    ///
    /// # Errors
    /// The file is unreadable or damaged.
    pub fn read(path: &Path) -> io::Result<StoredSettings> {
        match fs::read(path) {
            Ok(bytes) => StoredSettings::parse(&bytes),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(StoredSettings::default()),
            Err(error) => Err(error),
        }
    }

    /// Parses the content of the file: a line of JSON, and a line with its CRC-32.
    ///
    /// # Errors
    /// It is damaged.
    pub fn parse(bytes: &[u8]) -> io::Result<StoredSettings> {
        // The parser's message might quote a secret.
        let damaged = || io::Error::new(ErrorKind::InvalidData, "it is damaged");

        let json = bytes.split(|byte| *byte == b'\n').next().unwrap_or_default();
        if bytes != with_checksum(json) {
            return Err(damaged());
        }
        serde_json::from_slice(json).map_err(|_| damaged())
    }

    /// Replaces the file atomically and durably. Only its owner can read it.
    ///
    /// # Errors
    /// It cannot be written.
    pub fn write(&self, path: &Path) -> io::Result<()> {
        let dir = path.parent().ok_or(ErrorKind::InvalidInput)?;
        fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;

        let mut part = tempfile::NamedTempFile::new_in(dir)?;
        part.write_all(&with_checksum(&serde_json::to_vec(self)?))?;
        part.as_file().sync_all()?;
        part.persist(path)?;

        dir.ancestors().take(2).try_for_each(|dir| fs::File::open(dir)?.sync_all())
    }
}

fn with_checksum(json: &[u8]) -> Vec<u8> {
    [json, format!("\n{:08x}\n", crc32fast::hash(json)).as_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn the_file_is_private_and_any_damage_is_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join(crate::layout::SHARED_SETTINGS);
        let stored =
            StoredSettings { rules: [(7, Some("daily=60".to_owned()))].into(), ..Default::default() };

        stored.write(&path).expect("written");
        assert!(StoredSettings::read(&path).expect("read") == stored);
        assert_eq!(path.metadata().expect("a file").permissions().mode() & 0o777, 0o600);

        let bytes = fs::read(&path).expect("read");
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            assert!(StoredSettings::parse(&flipped).is_err(), "a bit of byte {at}");
            assert!(StoredSettings::parse(&bytes[..at]).is_err(), "cut at {at}");
        }
    }
}
