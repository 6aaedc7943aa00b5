//! Tells for which backups an attachment is encrypted. A writer has no private key, so the file's name must say it.
use sha2::{Digest, Sha256};

use super::Recipients;

/// Joins the hash of the recipients to that of the content. Version 0.1.3 reads the pair as one content hash.
const SEPARATOR: char = '_';

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum FileKey {
    Plain,
    /// The hash of the recipients.
    Known(String),
    /// An earlier version has encrypted the file.
    Unknown,
}

impl FileKey {
    pub(super) fn of(recipients: Option<&Recipients>) -> FileKey {
        recipients.map_or(FileKey::Plain, |recipients| FileKey::Known(hash_of(recipients)))
    }

    pub(super) fn of_file(name: &str) -> FileKey {
        let tag = name.rsplit('-').nth(1).and_then(|content| content.split_once(SEPARATOR));
        match tag {
            _ if !name.ends_with(".age") => FileKey::Plain,
            Some((_, hash)) => FileKey::Known(hash.to_owned()),
            None => FileKey::Unknown,
        }
    }

    /// Returns the part of a file's name that changes with its content or its recipients.
    pub(super) fn content_name(plain: &[u8], recipients: Option<&Recipients>) -> String {
        let content = short_hash(&[plain, recipients.map_or("", Recipients::text).as_bytes()].concat());
        match FileKey::of(recipients) {
            FileKey::Known(hash) => format!("{content}{SEPARATOR}{hash}"),
            _ => content,
        }
    }
}

pub(super) fn hash_of(recipients: &Recipients) -> String {
    short_hash(recipients.text().as_bytes())
}

pub(super) fn short_hash(bytes: &[u8]) -> String {
    hex::encode(&Sha256::digest(bytes)[..8])
}
