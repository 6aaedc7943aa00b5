//! The manifest of a backup: a JSON file with the backup's totals and piece ids, written after all pieces are stored.
//!
//! An encrypted manifest is signed with a key among its secrets. The secrets also say that the manifest is signed, so
//! that nobody can remove the signature. Earlier versions read only the beginning and the end of the secrets, and
//! ignore the signature.
//!
//! ```text
//!   key of the piece ids (32) │ image checksum (4) │ SIGNED (1) │ roster │ incarnation (8)
//! ```
use bramble_core::auth::AuthStatus;
use bramble_core::members::Roster;
use bramble_core::snapshot::image::{Ended, Head, Label, Totals};
use bramble_setup::layout::has_tls;
use ring::hmac;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::backup::{Backup, Descent, Summary};
use super::file_key::{FileKey, hash_of};
use super::piece::{IdKey, PieceId};
use super::{Identities, Recipients};
use crate::cli::report::{Failure, FailureKind};

/// The format version used for new manifests. Format 1 does not record the size and checksum of pieces.
const FORMAT: u32 = 2;
/// Among the secrets, says that the manifest has a signature.
const SIGNED: u8 = 1;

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
    #[serde(default, skip_serializing_if = "Option::is_none")]
    recipients_hash: Option<String>,
    #[serde(flatten)]
    pub(super) descent: Descent,
    #[serde(with = "piece_ids")]
    pub(super) pieces: Vec<PieceId>,
    /// SHA-256 of the manifest, excluding this field and the timestamp, which is also in the file name.
    #[serde(default)]
    checksum: String,
    /// The kinds of attachment that belong to an encrypted backup. The checksum omits them, as it does the signature.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    attachments: Vec<String>,
    /// HMAC-SHA-256 of all fields above.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    signature: Option<String>,
    /// CRC-32C of all other fields. A prune has no key to verify the signature, so it needs this checksum to notice
    /// damage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    crc32c: Option<u32>,
}

/// The kinds of file that a cluster has beside its backups.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Attachment {
    Roster,
    /// The CAs and revocations, whose files have [rules of their own](super::credentials).
    Credentials,
    Settings,
    K3sToken,
    K3sInstallation,
    /// The passphrases of earlier backups, so that the present one opens those too.
    FormerPassphrases,
}

impl Attachment {
    /// Returns how its files begin, and how a manifest lists it.
    pub(super) fn name(self) -> &'static str {
        match self {
            Attachment::Roster => "roster",
            Attachment::Credentials => "credentials",
            Attachment::Settings => "settings",
            Attachment::K3sToken => "k3s",
            Attachment::K3sInstallation => "k3sflags",
            Attachment::FormerPassphrases => "former",
        }
    }
}

/// Values that could reveal a backup's contents, and are therefore encrypted like its pieces.
pub(super) struct Secrets {
    pub(super) key: IdKey,
    /// The checksum of the image.
    pub(super) content: u32,
    /// The incarnation of the cluster that the image was taken from.
    pub(super) origin: Option<u64>,
    /// The image's members with their listeners, so that deleting the attachment removes no guard. `None` unless the
    /// manifest is signed.
    pub(super) roster: Option<Roster>,
}

impl Secrets {
    fn encode(&self, is_signed: bool) -> Vec<u8> {
        let mut bytes = self.key.to_vec();
        bytes.extend(self.content.to_be_bytes());
        if is_signed {
            bytes.push(SIGNED);
            bytes.extend(self.roster.as_ref().map(Roster::encode).unwrap_or_default().into_bytes());
        }
        bytes.extend(self.origin.unwrap_or(0).to_be_bytes());
        bytes
    }

    /// Format 1 has only the key here, and `content` in the manifest.
    fn decode(bytes: &[u8], content: Option<u32>) -> Option<Secrets> {
        let (key, rest) = bytes.split_first_chunk()?;
        let Some((content, rest)) = rest.split_first_chunk() else {
            return Some(Secrets { key: *key, content: content?, origin: None, roster: None });
        };

        let (middle, origin) = rest.split_last_chunk()?;
        Some(Secrets {
            key: *key,
            content: u32::from_be_bytes(*content),
            origin: Some(u64::from_be_bytes(*origin)).filter(|origin| *origin != 0),
            roster: middle.strip_prefix(&[SIGNED]).map(|text| Roster::decode(&String::from_utf8_lossy(text))),
        })
    }

    pub(super) fn is_signed(&self) -> bool {
        self.roster.is_some()
    }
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
        secrets: &Secrets,
        recipients: Option<&Recipients>,
        descent: Descent,
        pieces: Vec<PieceId>,
        attachments: &[Attachment],
    ) -> Result<Manifest, Failure> {
        let Totals { keys, versions, leases, users, roles, content_bytes } = ended.totals;
        let secrets = secrets.encode(recipients.is_some());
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
            attachments: attachments.iter().map(|kind| kind.name().to_owned()).collect(),
            signature: None,
            crc32c: None,
        })
    }

    fn json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a manifest has only text and numbers")
    }

    fn checksum(&self) -> String {
        let covered = Manifest {
            made_at_s: 0,
            checksum: String::new(),
            recipients_hash: None,
            attachments: Vec::new(),
            signature: None,
            crc32c: None,
            ..self.clone()
        };
        hex::encode(Sha256::digest(covered.json()))
    }

    fn signed_part(&self) -> Vec<u8> {
        Manifest { signature: None, crc32c: None, ..self.clone() }.json()
    }

    fn crc32c(&self) -> u32 {
        crc32c::crc32c(&Manifest { crc32c: None, ..self.clone() }.json())
    }

    /// Encodes the manifest file for a backup dated `made_at_s`.
    pub(super) fn encode(&self, made_at_s: u64, key: &IdKey) -> Vec<u8> {
        let mut dated = Manifest { made_at_s, checksum: self.checksum(), ..self.clone() };
        if dated.encrypted {
            dated.signature = Some(hex::encode(hmac::sign(&signing_key(key), &dated.signed_part())));
            dated.crc32c = Some(dated.crc32c());
        }
        dated.json()
    }

    /// Returns whether the manifest is as a holder of `key` has written it. That includes the file's name, which orders
    /// the backups.
    pub(super) fn is_signed_with(&self, key: &IdKey, backup: &Backup) -> bool {
        let Some(Ok(signature)) = self.signature.as_ref().map(hex::decode) else { return false };
        let has_own_name = self.made_at_s == backup.made_at_s && self.revision == backup.revision;
        has_own_name && hmac::verify(&signing_key(key), &self.signed_part(), &signature).is_ok()
    }

    /// Returns whether the manifest says that this attachment belongs to the backup.
    pub(super) fn lists(&self, kind: Attachment) -> bool {
        self.attachments.iter().any(|name| name == kind.name())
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
        if manifest.crc32c.is_some_and(|stored| stored != manifest.crc32c()) {
            return Err(damaged(&"CRC-32C mismatch"));
        }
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

    /// Decrypts the secrets, and verifies the signature if they say that there is one. `backup_url` names the backup in
    /// errors.
    pub(super) fn open(
        &self,
        identities: Option<&Identities>,
        backup: &Backup,
        backup_url: &str,
    ) -> Result<Secrets, Failure> {
        let secrets = self.secrets(identities, backup_url)?;
        if secrets.is_signed() && !(self.encrypted && self.is_signed_with(&secrets.key, backup)) {
            return Err(Failure::new(format!(
                "{backup_url} was changed or renamed after it was saved: its signature does not match, so \
                 the backup is not used. Find out who can write to the storage"
            )));
        }
        Ok(secrets)
    }

    fn secrets(&self, identities: Option<&Identities>, backup_url: &str) -> Result<Secrets, Failure> {
        let damaged = || Failure::new(format!("{backup_url} is damaged: it has no key"));
        let digits = self.key.as_bytes().chunks(2).map(|pair| {
            let pair = std::str::from_utf8(pair).ok()?;
            u8::from_str_radix(pair, 16).ok()
        });
        let bytes = digits.collect::<Option<Vec<u8>>>().ok_or_else(damaged)?;
        let bytes = match (self.encrypted, identities) {
            (false, _) => bytes,
            (true, Some(identities)) => identities.decrypt(&bytes).map_err(|failure| {
                let next = match self.locked_key {
                    Some(_) if identities.passphrase().is_some() => {
                        "repeat the command with that backup's passphrase"
                    }
                    Some(_) => "this backup has a passphrase, so run the command without --identity",
                    None => "specify the matching private key with --identity",
                };
                let failure =
                    failure.reworded(|text| format!("{backup_url} cannot be decrypted: {text}; {next}"));
                Failure { kind: FailureKind::NeedsFlag, ..failure }
            })?,
            (true, None) => {
                let next = "specify its private key with --identity FILE; it cannot be read without that key";
                return Err(Failure::of_kind(
                    FailureKind::NeedsFlag,
                    format!("{backup_url} is encrypted: {next}"),
                ));
            }
        };

        Secrets::decode(&bytes, self.content).ok_or_else(damaged)
    }
}

impl Backup {
    pub(super) fn described_by(self, manifest: Result<&Manifest, &ManifestError>) -> Backup {
        let summary = manifest.ok().map(|manifest| Summary {
            descent: manifest.descent.clone(),
            member: manifest.member.clone(),
            keys: Some(manifest.keys),
            oldest_revision: Some(manifest.compacted.max(1)),
            auth: Some(manifest.head().auth),
            bytes: manifest.content_bytes,
            is_encrypted: manifest.encrypted,
            has_passphrase: manifest.locked_key.is_some(),
            has_checksums: manifest.has_checksums(),
        });
        Backup { summary, defect: manifest.err().map(ManifestError::to_string), ..self }
    }
}

/// A writer derives the key of the piece ids without the private key, so it too can tell whether a manifest was changed.
fn signing_key(key: &IdKey) -> hmac::Key {
    let derived = Sha256::new_with_prefix(b"signatures of manifests 1").chain_update(key).finalize();
    hmac::Key::new(hmac::HMAC_SHA256, &derived)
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
