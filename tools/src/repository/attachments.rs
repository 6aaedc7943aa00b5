//! What a new card needs besides the data and the CAs. Like those, it belongs to the cluster and not to one backup.
//!
//! ```text
//!   KIND-SEQUENCE-CONTENT-CHECKSUM[.age]
//! ```
//! A writer has no private key, so it compares `CONTENT`, a hash, to tell whether anything has changed.
use bytes::Bytes;

use super::manifest::short_hash;
use super::{ClusterFolder, Identities, Recipients};
use crate::cli::report::Failure;

const ENCRYPTED: &str = ".age";

#[derive(Clone, Copy)]
pub(crate) enum Attachment {
    Roster,
    Settings,
    K3sToken,
}

/// Whether a writer knows better than the file that is there.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Precedence {
    Replaces,
    #[default]
    IfMissing,
}

struct AttachedFile {
    sequence: u64,
    content: String,
    checksum: String,
    path: String,
}

impl Attachment {
    fn name(self) -> &'static str {
        match self {
            Attachment::Roster => "roster",
            Attachment::Settings => "settings",
            Attachment::K3sToken => "k3s",
        }
    }
}

impl ClusterFolder {
    /// Stores an attachment unless it is there and intact, and removes its earlier versions. A passphrase among the
    /// recipients must be unlocked.
    pub(crate) async fn attach(
        &self,
        kind: Attachment,
        plain: &[u8],
        recipients: Option<&Recipients>,
        precedence: Precedence,
    ) -> Result<(), Failure> {
        let content = short_hash(&[plain, recipients.map_or("", Recipients::text).as_bytes()].concat());
        let earlier = self.attached_files(kind).await?;
        if let Some(newest) = earlier.first()
            && (precedence == Precedence::IfMissing
                || newest.content == content && self.is_whole(newest).await)
        {
            return Ok(());
        }

        let (stored, suffix) = match recipients {
            Some(recipients) => (Bytes::from(recipients.encrypt(plain)?), ENCRYPTED),
            None => (Bytes::copy_from_slice(plain), ""),
        };
        let sequence = earlier.first().map_or(1, |newest| newest.sequence.saturating_add(1));
        let path =
            format!("{}{}-{sequence}-{content}-{}{suffix}", self.path, kind.name(), short_hash(&stored));
        self.storage.retried(|| self.storage.create_verified(&path, &stored)).await?;

        for file in earlier {
            // The storage may be append-only.
            let _ = self.storage.remove(&file.path).await;
        }
        Ok(())
    }

    /// Returns the newest version of an attachment, unless there is none or no key is given for it.
    pub(super) async fn attachment(
        &self,
        kind: Attachment,
        identities: Option<&Identities>,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let Some(file) = self.attached_files(kind).await?.into_iter().next() else { return Ok(None) };
        let is_encrypted = file.path.ends_with(ENCRYPTED);
        if is_encrypted && identities.is_none() {
            return Ok(None);
        }

        let decode = |stored: &Bytes| match identities {
            _ if short_hash(stored) != file.checksum => Err(Failure::new("it is damaged")),
            Some(identities) if is_encrypted => identities.decrypt(stored),
            _ => Ok(stored.to_vec()),
        };
        let read = self.storage.read_as(&file.path, decode).await?.transpose();
        read.map_err(|failure| {
            Failure::new(format!("{}/{}: {}", self.storage.url(), file.path, failure.text))
        })
    }

    async fn is_whole(&self, file: &AttachedFile) -> bool {
        matches!(self.storage.read(&file.path).await, Ok(Some(stored)) if short_hash(&stored) == file.checksum)
    }

    /// Returns the files, newest first.
    async fn attached_files(&self, kind: Attachment) -> Result<Vec<AttachedFile>, Failure> {
        let parse = |name: &str| match name.trim_end_matches(ENCRYPTED).split('-').collect::<Vec<_>>()[..] {
            [prefix, sequence, content, checksum] if prefix == kind.name() && !checksum.contains('.') => {
                Some(AttachedFile {
                    sequence: sequence.parse().ok()?,
                    content: content.to_owned(),
                    checksum: checksum.to_owned(),
                    path: format!("{}{name}", self.path),
                })
            }
            _ => None,
        };

        let entries = self.storage.list(&self.path).await?;
        let mut files: Vec<_> = entries.iter().filter_map(|entry| parse(&entry.name)).collect();
        files.sort_by(|one, other| (other.sequence, &other.path).cmp(&(one.sequence, &one.path)));
        Ok(files)
    }
}
