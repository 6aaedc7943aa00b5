//! The files that carry a decision across restarts. Each names its store, so that it is void once the store has been
//! replaced, even by a version that does not know the file.
use std::path::Path;

use bramble_core::data_dir::marker::Marker;
use bramble_core::data_dir::{DataDirError, note};
use bramble_core::disk::Disk;
use bramble_core::members::Incarnation;

use super::evidence::markers::record_join;
use super::facts::{PeerAnswer, Situation};
use super::verdict::RecordChange;

/// The rival to which a store has yielded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct YieldRecord {
    /// The rival's incarnation.
    pub rival: Incarnation,
    /// The peer URLs of each of its voters.
    pub voters: Vec<Vec<String>>,
    pub(super) cause: YieldCause,
}

/// Why a store has yielded, as far as the rival's incarnation does not tell.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum YieldCause {
    /// The rival has an incarnation. If it has none, the machine was told to join it.
    #[default]
    Implied,
    /// The rival serves without an incarnation, as a cluster of version 0.2.0 does until all its founders have run.
    UnnamedRival,
    /// No client had written to the store. The only voter on record is the machine with the data.
    Outranked,
    /// The members of a cluster with other CAs have kept calling. Nothing is known about them.
    Sought,
}

impl YieldRecord {
    /// Returns the record for a rival.
    pub fn new(rival: Incarnation, voters: Vec<Vec<String>>) -> YieldRecord {
        YieldRecord { rival, voters, cause: YieldCause::Implied }
    }

    pub(super) fn outranked_by(holder: &PeerAnswer) -> YieldRecord {
        YieldRecord {
            rival: holder.incarnation,
            voters: vec![holder.peer_urls.clone()],
            cause: YieldCause::Outranked,
        }
    }

    pub(super) fn of_serving(rival: &PeerAnswer) -> YieldRecord {
        let is_unnamed = rival.incarnation == Incarnation::default();
        let cause = if is_unnamed { YieldCause::UnnamedRival } else { YieldCause::Implied };
        YieldRecord { rival: rival.incarnation, voters: rival.voter_urls.clone(), cause }
    }

    /// Reads the record of `store`.
    pub(super) fn read(
        disk: &dyn Disk,
        dir: &Path,
        store: Incarnation,
    ) -> Result<Option<YieldRecord>, DataDirError> {
        let body = Marker::Yielded.read(disk, dir)?.unwrap_or_default();
        let Some(lines) = body.strip_prefix(&store_line(store)) else { return Ok(None) };

        let number = |hex| u64::from_str_radix(hex, 16).unwrap_or_default();
        let mut record = YieldRecord::default();
        for line in lines.lines() {
            match line.split_whitespace().collect::<Vec<_>>()[..] {
                ["rival", id, replaces] => {
                    record.rival = Incarnation { id: number(id), replaces: number(replaces) }
                }
                ["voter", urls] => record.voters.push(urls.split(',').map(str::to_owned).collect()),
                ["unnamed"] => record.cause = YieldCause::UnnamedRival,
                ["outranked"] => record.cause = YieldCause::Outranked,
                ["sought"] => record.cause = YieldCause::Sought,
                _ => {}
            }
        }
        Ok(Some(record))
    }

    /// Records that `store`, which is in `dir`, has yielded.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write(&self, disk: &dyn Disk, dir: &Path, store: Incarnation) -> Result<(), DataDirError> {
        let mut body = store_line(store);
        body += &format!("rival {:x} {:x}\n", self.rival.id, self.rival.replaces);
        for urls in &self.voters {
            body += &format!("voter {}\n", urls.join(","));
        }
        body += match self.cause {
            YieldCause::Implied => "",
            YieldCause::UnnamedRival => "unnamed\n",
            YieldCause::Outranked => "outranked\n",
            YieldCause::Sought => "sought\n",
        };
        note::write(disk, dir, note::YIELDED, &body)
    }
}

fn store_line(store: Incarnation) -> String {
    format!("store {:x} {:x}\n", store.id, store.replaces)
}

/// Allows the member to set `store` aside as soon as a rival serves.
///
/// # Errors
/// The file cannot be written.
pub fn allow_set_aside(disk: &dyn Disk, dir: &Path, store: Incarnation) -> Result<(), DataDirError> {
    note::write(disk, dir, note::ASIDE, &store_line(store))
}

pub(super) fn may_set_aside(disk: &dyn Disk, dir: &Path, store: Incarnation) -> bool {
    Marker::Aside.text(disk, dir) == store_line(store)
}

/// Removes both records, so that the member decides again.
///
/// # Errors
/// A file cannot be removed.
pub fn clear_records(disk: &dyn Disk, dir: &Path) -> Result<(), DataDirError> {
    note::remove(disk, dir, note::ASIDE)?;
    note::remove(disk, dir, note::YIELDED)
}

impl RecordChange {
    /// Makes the change on disk, and in the situation.
    ///
    /// # Errors
    /// A file cannot be written or removed.
    pub fn apply(self, disk: &dyn Disk, situation: &mut Situation) -> Result<(), DataDirError> {
        let dir = &situation.dir;
        match self {
            RecordChange::Write(record) => {
                record.write(disk, dir, situation.incarnation)?;
                situation.yielded = Some(record);
            }
            RecordChange::Clear => clear_records(disk, dir)?,
            RecordChange::RecordJoin => {
                record_join(disk, dir)?;
                situation.has_joined = true;
            }
            RecordChange::ForgetJoin => {
                note::remove(disk, dir, note::JOINED)?;
                situation.has_joined = false;
            }
        }
        Ok(())
    }
}
