//! The records on disk, one file per cluster. Every request reads its file, so memory does not grow with the number of
//! clusters, and a file that is replaced under a running witness is detected as a copy.
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::directory::Directory;
use crate::files::{self, DirectoryError};
use crate::protocol::{Denial, Reply, Request, WitnessAction};
use crate::record::WitnessRecord;
use crate::reserve;

const RECORD: &str = "record-";
/// The maximum number of records.
pub(crate) const RECORDS_MAX: usize = 1000;

#[derive(Serialize, Deserialize)]
struct RecordFile {
    cluster: u64,
    /// The SHA-256 of the cluster's secret.
    secret: String,
    record: WitnessRecord,
}

/// A record, as `bramble-witness list` shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Listed {
    /// The id of the record.
    pub id: u64,
    /// The id of the cluster; 0 if the record is damaged.
    pub cluster: u64,
    /// The record, or why it is not used.
    pub record: Result<WitnessRecord, Denial>,
}

impl Directory {
    pub(crate) fn record_path(&self, id: u64) -> PathBuf {
        self.path.join(format!("{RECORD}{id:016x}"))
    }

    fn read(&self, id: u64) -> Result<RecordFile, Denial> {
        let loaded = files::load::<RecordFile>(&self.record_path(id)).map_err(|_| Denial::Damaged)?;
        let files::Loaded { value: mut file, is_copy } = loaded.ok_or(Denial::NoRecord)?;
        file.record.is_stale |= is_copy;
        Ok(file)
    }

    pub(crate) fn record(&self, id: u64) -> Option<WitnessRecord> {
        self.read(id).ok().map(|file| file.record)
    }

    /// Executes a request. Requests for the same record must not run concurrently, nor may two admissions.
    ///
    /// # Errors
    /// A write has failed. The witness must exit, because it cannot tell what is on the disk.
    pub(crate) fn execute(&self, request: Request) -> Result<Result<Reply, Denial>, DirectoryError> {
        let path = self.record_path(request.id);
        let secret = request.secret.hashed();
        let file = match (self.read(request.id), request.action) {
            (Ok(file), _) if file.secret == secret => file,
            (Ok(_), _) => return Ok(Err(Denial::NoRecord)),
            (Err(Denial::NoRecord), WitnessAction::Admit { invitation, cluster, incarnation }) => {
                if files::names_after(&self.path, RECORD)?.len() >= RECORDS_MAX {
                    return Ok(Err(Denial::Full));
                }
                if !self.redeem(invitation, incarnation)? {
                    return Ok(Err(Denial::Invitation));
                }
                let file = RecordFile { cluster, secret, record: WitnessRecord::default() };
                files::store(&path, &file)?;
                file
            }
            (Err(denial), _) => return Ok(Err(denial)),
        };

        let (record, reply) = file.record.after(request.seen, request.action);
        if request.action == WitnessAction::Forget {
            self.forget(request.id)?;
            return Ok(Ok(Reply { granted: true, record }));
        }

        if record != file.record {
            let Some(spare) = reserve::next(&path) else {
                return Ok(reply.map(|_| Reply { granted: false, record: file.record }));
            };
            files::store_through(&spare, &path, &RecordFile { record, ..file })?;
        }
        Ok(reply)
    }

    /// Returns all records.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn list(&self) -> Result<Vec<Listed>, DirectoryError> {
        let listed = |id| match self.read(id) {
            Ok(RecordFile { cluster, record, .. }) => {
                Listed { id, cluster, record: if record.is_stale { Err(Denial::Stale) } else { Ok(record) } }
            }
            Err(denial) => Listed { id, cluster: 0, record: Err(denial) },
        };
        let names = files::names_after(&self.path, RECORD).map_err(|error| self.shown(error))?;
        Ok(names.iter().filter_map(|id| u64::from_str_radix(id, 16).ok()).map(listed).collect())
    }

    /// Deletes a record. This is always safe: its cluster loses only the witness's vote.
    ///
    /// # Errors
    /// The file cannot be removed.
    pub fn forget(&self, id: u64) -> Result<(), DirectoryError> {
        reserve::remove(&self.record_path(id));
        files::remove(&self.record_path(id))
    }
}
