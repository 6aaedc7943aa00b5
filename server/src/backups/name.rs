//! Backup file names, which encode the cluster, revision and time. Files with other names are never touched.
use std::path::Path;
use std::{fmt, io};

use bramble_core::data_dir::Ids;
use bramble_core::snapshot::image::open_image;
use bramble_retention::FileBackup;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

const PREFIX: &str = "bramble-";
const SUFFIX: &str = ".image";
/// `20261122T030000Z`.
const STAMP: &str = "%Y%m%dT%H%M%SZ";

/// The name of a complete backup: `bramble-<cluster>-<incarnation>-<revision>-<when>.image`. Earlier versions omitted
/// the incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Name {
    /// The cluster's id; 16 hexadecimal digits in the name.
    pub cluster: u64,
    /// The cluster's incarnation, in the same format; 0 if unknown. It distinguishes clusters that have the same id.
    pub incarnation: u64,
    /// The newest revision in the backup, at least 1.
    pub revision: i64,
    /// When the backup started, in seconds since 1970.
    pub made_at_s: u64,
}

impl Name {
    /// Parses a file name; `None` if it is not a backup file name.
    pub fn parse(file: &str) -> Option<Name> {
        let inner = file.strip_prefix(PREFIX)?.strip_suffix(SUFFIX)?;
        let parts: Vec<_> = inner.split('-').collect();
        let (cluster, incarnation, revision, stamp) = match parts[..] {
            [cluster, revision, stamp] => (cluster, "0", revision, stamp),
            [cluster, incarnation, revision, stamp] => (cluster, incarnation, revision, stamp),
            _ => return None,
        };

        let at = DateTime::strptime(STAMP, stamp).ok()?.to_zoned_datetime(TimeZone::UTC).ok()?;
        let name = Name {
            cluster: u64::from_str_radix(cluster, 16).ok()?,
            incarnation: u64::from_str_radix(incarnation, 16).ok()?,
            revision: revision.parse().ok()?,
            made_at_s: u64::try_from(at.timestamp().as_second()).ok()?,
        };
        // Accepts only the exact format that `Display` writes; otherwise `+7` would also parse as a number.
        (name.to_string() == file).then_some(name)
    }

    pub(super) fn backup(&self) -> FileBackup {
        FileBackup::new(self.cluster, self.incarnation, self.revision, self.made_at_s)
    }

    /// Like [`Name::backup`], with the past that the file in `dir` records.
    pub(super) fn read_backup(&self, dir: &Path) -> FileBackup {
        match open_image(&dir.join(self.to_string())) {
            Ok(image) => self.backup().described_by(&image),
            Err(_) => self.backup(),
        }
    }

    pub(super) fn of(backup: &FileBackup) -> Name {
        let FileBackup { cluster, incarnation, revision, made_at_s, .. } = *backup;
        Name { cluster, incarnation, revision, made_at_s }
    }

    /// Returns the names of the backups in a directory, whichever store they are of.
    pub(super) fn all_in(dir: &Path) -> io::Result<Vec<Name>> {
        Ok(dir.read_dir()?.flatten().filter_map(|entry| Name::parse(entry.file_name().to_str()?)).collect())
    }

    /// Returns the name of the empty file that says that this backup's cluster has had several members.
    pub(super) fn peers_marker(&self) -> String {
        format!(".{PREFIX}{:016x}-{:016x}.peers", self.cluster, self.incarnation)
    }

    /// Returns the name of the file that says until when this store's backups are exempt from pruning.
    pub(super) fn kept_marker(&self) -> String {
        format!(".{PREFIX}{:016x}-{:016x}.kept", self.cluster, self.incarnation)
    }

    /// Returns the file name of an incomplete backup. The instance id keeps the name unique if several machines share
    /// the directory.
    pub fn part(Ids { cluster, member, instance }: Ids) -> String {
        format!(".{PREFIX}{cluster:016x}-{member:016x}-{instance:016x}.part")
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = i64::try_from(self.made_at_s).ok().and_then(|at| jiff::Timestamp::from_second(at).ok());
        // Timestamps cannot represent dates after the year 9999.
        let stamp = at.unwrap_or(jiff::Timestamp::MAX).strftime(STAMP);
        write!(f, "{PREFIX}{:016x}-", self.cluster)?;
        if self.incarnation != 0 {
            write!(f, "{:016x}-", self.incarnation)?;
        }
        write!(f, "{}-{stamp}{SUFFIX}", self.revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip() {
        let cluster = 0xcdf8_1818_1a49_ac75;
        let made_at_s = 1_795_316_405;
        let name = Name { cluster, incarnation: 0, revision: 52_003, made_at_s };
        assert_eq!(name.to_string(), "bramble-cdf818181a49ac75-52003-20261122T030005Z.image");
        let now = Name { incarnation: 7, ..name };
        assert_eq!(now.to_string(), "bramble-cdf818181a49ac75-0000000000000007-52003-20261122T030005Z.image");
        for name in [name, now, Name { cluster: 1, incarnation: 2, revision: i64::MAX, made_at_s: 0 }] {
            assert_eq!(Name::parse(&name.to_string()), Some(name));
        }
    }

    #[test]
    fn other_file_names_are_rejected() {
        let others = [
            "bramble-cdf818181a49ac75-52003-20261122T030005Z.image.old",
            "my-bramble-cdf818181a49ac75-52003-20261122T030005Z.image",
            "bramble-cdf818181a49ac75-52003-20261122T030005Z",
            "bramble-cdf818181a49ac75-+52003-20261122T030005Z.image",
            "bramble-CDF818181A49AC75-52003-20261122T030005Z.image",
            "bramble-75-52003-20261122T030005Z.image",
            "bramble-cdf818181a49ac75-52003-20261322T030005Z.image",
            "bramble-cdf818181a49ac75-52003-20261122.image",
            "bramble-cdf818181a49ac75-52003.image",
            "bramble-cdf818181a49ac75-0000000000000000-52003-20261122T030005Z.image",
            "bramble-cdf818181a49ac75-7-52003-20261122T030005Z.image",
            ".bramble-cdf818181a49ac75-0000000000000001.part",
            "backup-before-upgrade.image",
            "",
        ];

        for other in others {
            assert_eq!(Name::parse(other), None, "{other}");
        }
    }
}
