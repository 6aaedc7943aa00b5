//! The manifest of a backup: a JSON file with the backup's totals and piece ids, written after all pieces are stored.
use bramble_retention::History;
use bramble_setup::layout::has_tls;
use bramble_store::auth::AuthStatus;
use bramble_store::snapshot::image::{Ended, Head, Label, Totals};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::file_key::FileKey;
use super::piece::{IdKey, PieceId};
use super::{Identities, Recipients};
use crate::cli::report::Failure;

/// The format version used for new manifests. Format 1 does not record the size and checksum of pieces.
const FORMAT: u32 = 2;

/// A backup manifest. Field names and field order are part of the file format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Manifest {
    format: u32,
    pub(super) made_at_s: u64,
    /// The cluster id, in hexadecimal as everywhere else.
    cluster: String,
    pub(super) member: String,
    version: String,
    revision: i64,
    compacted: i64,
    auth_enabled: bool,
    auth_revision: u64,
    pub(super) keys: u64,
    versions: u64,
    leases: u64,
    users: u64,
    roles: u64,
    pub(super) content_bytes: u64,
    /// The image checksum, in format 1 only. Later formats store it with the secrets in `key`, because an attacker
    /// could use it to confirm a guess of the contents.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    content: Option<u32>,
    /// Whether the pieces are encrypted.
    pub(super) encrypted: bool,
    /// The [`Secrets`] in hexadecimal, encrypted like the pieces.
    key: String,
    /// The private key, if it is protected by a passphrase.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) locked_key: Option<String>,
    /// Tells whether the keys have changed since this backup. Earlier versions do not know it, so the checksum omits it.
    /// A damaged one only causes another save.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    recipients_hash: Option<String>,
    #[serde(flatten)]
    pub(super) descent: Descent,
    #[serde(with = "piece_ids")]
    pub(super) pieces: Vec<PieceId>,
    /// SHA-256 of the manifest, excluding this field and the timestamp, which is also in the file name.
    #[serde(default)]
    checksum: String,
}

/// The ancestry of a backup. Not recorded in format 1.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Descent {
    /// A sequence number, starting at 1, that orders backups with the same revision. Changes to leases and users, and
    /// compactions, alter the state without changing the revision.
    pub(super) sequence: u64,
    /// `None` if the origin of the image is unknown.
    #[serde(with = "history_string")]
    pub(super) history: Option<History>,
}

/// Values that could reveal a backup's contents, and are therefore encrypted like its pieces.
#[derive(Clone, Copy)]
pub(super) struct Secrets {
    pub(super) key: IdKey,
    /// The checksum of the image.
    pub(super) content: u32,
    /// The incarnation of the cluster that the image was taken from.
    pub(super) origin: Option<u64>,
}

/// Why a file could not be decoded as a manifest by this version of Bramble.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum ManifestError {
    #[error("is empty")]
    Empty,
    /// The manifest is damaged. The error includes any piece ids that are still readable, because a manual repair would
    /// need those pieces.
    #[error("is damaged: {0}")]
    Damaged(String, Vec<PieceId>),
    #[error("has format {0}, which requires a newer version of Bramble; upgrade bramblectl")]
    Newer(u32),
}

impl Manifest {
    pub(super) fn of(
        (head, ended): &(Head, Ended),
        secrets: Secrets,
        recipients: Option<&Recipients>,
        descent: Descent,
        pieces: Vec<PieceId>,
    ) -> Result<Manifest, Failure> {
        let Totals { keys, versions, leases, users, roles, content_bytes } = ended.totals;
        let Secrets { key, content, origin } = secrets;
        let secrets = [&key[..], &content.to_be_bytes(), &origin.unwrap_or(0).to_be_bytes()].concat();
        let secrets = match recipients {
            Some(recipients) => recipients.encrypt(&secrets)?,
            None => secrets,
        };

        Ok(Manifest {
            format: FORMAT,
            made_at_s: ended.label.made_at_s,
            cluster: format!("{:x}", ended.label.cluster),
            member: format!("{:x}", ended.label.member),
            version: ended.label.version.clone(),
            revision: head.revision,
            compacted: head.compacted,
            auth_enabled: head.auth.enabled,
            auth_revision: head.auth.revision,
            keys,
            versions,
            leases,
            users,
            roles,
            content_bytes,
            content: None,
            encrypted: recipients.is_some(),
            key: hex::encode(secrets),
            locked_key: recipients.and_then(|recipients| recipients.locked_key.clone()),
            recipients_hash: recipients.map(hash_of),
            descent,
            pieces,
            checksum: String::new(),
        })
    }

    fn json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a manifest has only text and numbers")
    }

    fn checksum(&self) -> String {
        let covered =
            Manifest { made_at_s: 0, checksum: String::new(), recipients_hash: None, ..self.clone() };
        hex::encode(Sha256::digest(covered.json()))
    }

    /// Encodes the manifest file for a backup dated `made_at_s`.
    pub(super) fn encode(&self, made_at_s: u64) -> Vec<u8> {
        Manifest { made_at_s, checksum: self.checksum(), ..self.clone() }.json()
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Manifest, ManifestError> {
        #[derive(Deserialize)]
        struct Format {
            format: u32,
        }
        if bytes.is_empty() {
            return Err(ManifestError::Empty);
        }

        let damaged = |why: &dyn std::fmt::Display| {
            let ids = String::from_utf8_lossy(bytes).split('"').filter_map(PieceId::parse).collect();
            ManifestError::Damaged(why.to_string(), ids)
        };

        // A newer format may have different fields.
        let Format { format } = serde_json::from_slice(bytes).map_err(|error| damaged(&error))?;
        if format > FORMAT {
            return Err(ManifestError::Newer(format));
        }

        let manifest: Manifest = serde_json::from_slice(bytes).map_err(|error| damaged(&error))?;
        let is_intact = match format {
            FORMAT => manifest.checksum == manifest.checksum(),
            _ => manifest.content.is_some(),
        };
        is_intact.then_some(manifest).ok_or_else(|| damaged(&"SHA-256 mismatch"))
    }

    /// Returns whether the size and checksum of the backup's pieces were recorded.
    pub(super) fn has_checksums(&self) -> bool {
        self.format == FORMAT
    }

    pub(super) fn is_encrypted_to(&self, recipients: &Recipients) -> bool {
        self.file_key() == FileKey::of(Some(recipients))
    }

    pub(super) fn file_key(&self) -> FileKey {
        match &self.recipients_hash {
            _ if !self.encrypted => FileKey::Plain,
            Some(hash) => FileKey::Known(hash.clone()),
            None => FileKey::Unknown,
        }
    }

    /// Returns whether an image with the given metadata and pieces restores to the same store as this backup.
    pub(super) fn holds(&self, (head, ended): &(Head, Ended), pieces: &[PieceId]) -> bool {
        self.head() == *head
            && self.pieces == pieces
            && has_tls(&self.version) == has_tls(&ended.label.version)
    }

    fn head(&self) -> Head {
        let auth = AuthStatus { enabled: self.auth_enabled, revision: self.auth_revision };
        Head { revision: self.revision, compacted: self.compacted, auth }
    }

    /// Returns the header and trailer of the image; `None` if an id is damaged.
    pub(super) fn metadata(&self, secrets: &Secrets) -> Option<(Head, Ended)> {
        let Manifest { keys, versions, leases, users, roles, content_bytes, .. } = *self;
        let id = |text: &str| u64::from_str_radix(text, 16).ok();
        let label = Label {
            made_at_s: self.made_at_s,
            cluster: id(&self.cluster)?,
            member: id(&self.member)?,
            version: self.version.clone(),
        };
        let totals = Totals { keys, versions, leases, users, roles, content_bytes };
        Some((self.head(), Ended { totals, content: secrets.content, label }))
    }

    /// Returns the hash key for piece ids, if the backup is not encrypted.
    pub(super) fn plain_key(&self) -> Option<IdKey> {
        self.secrets(None, "").ok().map(|secrets| secrets.key)
    }

    /// Decrypts the secrets. `backup_url` names the backup in errors.
    pub(super) fn secrets(
        &self,
        identities: Option<&Identities>,
        backup_url: &str,
    ) -> Result<Secrets, Failure> {
        let damaged =
            || Failure::new(format!("{backup_url} is damaged: it has no key; select another backup"));
        let digits = self.key.as_bytes().chunks(2).map(|pair| {
            let pair = std::str::from_utf8(pair).ok()?;
            u8::from_str_radix(pair, 16).ok()
        });
        let bytes = digits.collect::<Option<Vec<u8>>>().ok_or_else(damaged)?;
        let bytes = match (self.encrypted, identities) {
            (false, _) => bytes,
            (true, Some(identities)) => identities.decrypt(&bytes).map_err(|failure| {
                let next = match self.locked_key {
                    Some(_) => "this backup has a passphrase, so run the command without --identity",
                    None => "specify the matching private key with --identity",
                };
                Failure::new(format!("{backup_url} cannot be decrypted: {}; {next}", failure.text))
            })?,
            (true, None) => {
                let next = "specify its private key with --identity FILE; it cannot be read without that key";
                return Err(Failure::new(format!("{backup_url} is encrypted: {next}")));
            }
        };

        let (key, rest) = bytes.split_first_chunk().ok_or_else(damaged)?;
        let content = rest.first_chunk().map(|content| u32::from_be_bytes(*content)).or(self.content);
        let origin =
            rest.last_chunk().map(|origin| u64::from_be_bytes(*origin)).filter(|origin| *origin != 0);
        Ok(Secrets { key: *key, content: content.ok_or_else(damaged)?, origin })
    }
}

fn hash_of(recipients: &Recipients) -> String {
    short_hash(recipients.text().as_bytes())
}

pub(super) fn short_hash(bytes: &[u8]) -> String {
    hex::encode(&Sha256::digest(bytes)[..8])
}

/// Serializes piece ids as strings.
mod piece_ids {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    use super::PieceId;

    pub(super) fn serialize<S: Serializer>(ids: &[PieceId], to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(ids.iter().map(PieceId::to_string))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<PieceId>, D::Error> {
        let id = |text: String| PieceId::parse(&text).ok_or_else(|| D::Error::custom("invalid piece id"));
        Vec::deserialize(from)?.into_iter().map(id).collect()
    }
}

/// Serializes a history as a string.
mod history_string {
    use bramble_retention::History;
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(super) fn serialize<S: Serializer>(history: &Option<History>, to: S) -> Result<S::Ok, S::Error> {
        history.as_ref().map(History::to_string).serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<History>, D::Error> {
        Option::<String>::deserialize(from)?.map(|text| text.parse().map_err(D::Error::custom)).transpose()
    }
}
