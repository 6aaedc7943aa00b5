//! Which store a snapshot in etcd's format was saved from. etcd restores such a file, and ignores this bucket.
use super::{IDENTITY, ImportError, MEMBERS};
use crate::members::Roster;
use crate::snapshot::Source;
use crate::snapshot::bbolt::{Bbolt, BboltError, Writer};
use crate::snapshot::image::{Image, Label};

const CLUSTER: &[u8] = b"cluster";
const INCARNATION: &[u8] = b"incarnation";
const MADE_AT: &[u8] = b"made-at";
const MEMBER: &[u8] = b"member";
const REVISION: &[u8] = b"revision";
const ROSTER: &[u8] = b"roster";
const VERSION: &[u8] = b"version";

/// What a backup says about the store that it was saved from, in either format.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupIdentity {
    /// The ID of the store's incarnation; `None` if it had none.
    pub incarnation: Option<u64>,
    /// Its machines, with the listeners and guards of each.
    pub roster: Roster,
    /// Who has saved the backup, and when. The version says whether the cluster is from `bramble init`.
    pub label: Label,
    /// The newest revision in the backup.
    pub revision: i64,
}

impl BackupIdentity {
    /// Returns what an image says.
    pub fn of_image<S: Source>(image: &Image<S>) -> BackupIdentity {
        BackupIdentity {
            incarnation: image.incarnation(),
            roster: image.roster(),
            label: image.ended().label.clone(),
            revision: image.head().revision,
        }
    }

    /// Returns what a database in etcd's format says; `None` unless Bramble has saved it with an identity.
    ///
    /// # Errors
    /// A page is damaged, or a value is malformed.
    pub fn of_database<S: Source>(mut database: Bbolt<S>) -> Result<Option<BackupIdentity>, ImportError> {
        let buckets = database.buckets()?;
        let bucket = |name: &str| buckets.iter().find(|bucket| bucket.name == name.as_bytes());
        let (Some(own), Some(members)) = (bucket(IDENTITY), bucket(MEMBERS)) else { return Ok(None) };

        // An etcd that was restored from such a file keeps the bucket. Its snapshots list its members, and ours list none.
        if database.last_key(members)?.is_some() {
            return Ok(None);
        }

        let mut identity = BackupIdentity::default();
        database.walk(own, |name, value| identity.note(name, value))?;
        Ok(Some(identity))
    }

    fn note(&mut self, name: &[u8], value: &[u8]) -> Result<(), ImportError> {
        let bytes = || value.try_into().map_err(|_| ImportError::content(IDENTITY, "a number is malformed"));
        match name {
            CLUSTER => self.label.cluster = u64::from_be_bytes(bytes()?),
            INCARNATION => self.incarnation = Some(u64::from_be_bytes(bytes()?)),
            MADE_AT => self.label.made_at_s = u64::from_be_bytes(bytes()?),
            MEMBER => self.label.member = u64::from_be_bytes(bytes()?),
            REVISION => self.revision = i64::from_be_bytes(bytes()?),
            ROSTER => self.roster = Roster::decode(&String::from_utf8_lossy(value)),
            VERSION => self.label.version = String::from_utf8_lossy(value).into_owned(),
            _ => {}
        }
        Ok(())
    }

    /// Writes the keys of the bucket, in their order.
    pub(super) fn put(&self, writer: &mut Writer) -> Result<(), BboltError> {
        writer.put(CLUSTER, &self.label.cluster.to_be_bytes())?;
        if let Some(id) = self.incarnation {
            writer.put(INCARNATION, &id.to_be_bytes())?;
        }
        writer.put(MADE_AT, &self.label.made_at_s.to_be_bytes())?;
        writer.put(MEMBER, &self.label.member.to_be_bytes())?;
        writer.put(REVISION, &self.revision.to_be_bytes())?;
        writer.put(ROSTER, self.roster.encode().as_bytes())?;
        writer.put(VERSION, self.label.version.as_bytes())
    }
}
