//! What a backup has, and the names of its pieces: a file of JSON, written when all pieces are there.
use bramble_store::auth::AuthStatus;
use bramble_store::snapshot::image::{Ended, Head, Label, Totals};
use serde::{Deserialize, Serialize};

use super::{Identities, Recipients};
use crate::report::Failure;

/// The newest format that this version reads.
const FORMAT: u32 = 1;

/// A backup. The names of the fields are the format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Manifest {
    format: u32,
    pub(super) made_at_s: u64,
    /// In hexadecimal, as everywhere.
    pub(super) cluster: String,
    member: String,
    version: String,
    pub(super) revision: i64,
    compacted: i64,
    auth_enabled: bool,
    auth_revision: u64,
    pub(super) keys: u64,
    versions: u64,
    leases: u64,
    users: u64,
    roles: u64,
    content_bytes: u64,
    content: u32,
    /// Whether the pieces are encrypted.
    pub(super) encrypted: bool,
    /// The key for the names of the pieces, in hexadecimal; encrypted like the pieces.
    key: String,
    /// The private key, if a passphrase locks it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) locked_key: Option<String>,
    pub(super) pieces: Vec<String>,
}

impl Manifest {
    pub(super) fn of(
        (head, ended): &(Head, Ended),
        made_at_s: u64,
        (key, recipients): (&[u8; 32], Option<&Recipients>),
        pieces: Vec<String>,
    ) -> Result<Manifest, Failure> {
        let Totals { keys, versions, leases, users, roles, content_bytes } = ended.totals;
        let key = match recipients {
            Some(recipients) => recipients.encrypt(key)?,
            None => key.to_vec(),
        };
        Ok(Manifest {
            format: FORMAT,
            made_at_s,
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
            content: ended.content,
            encrypted: recipients.is_some(),
            key: super::hex(&key),
            locked_key: recipients.and_then(|recipients| recipients.locked_key.clone()),
            pieces,
        })
    }

    /// Reads a backup. `what` names it in errors.
    pub(super) fn read(bytes: &[u8], what: &str) -> Result<Manifest, Failure> {
        #[derive(Deserialize)]
        struct Format {
            format: u32,
        }
        let damaged = |error: serde_json::Error| {
            Failure::new(format!("{what} is damaged: {error}; take another backup"))
        };
        // A newer format may have other fields.
        match serde_json::from_slice(bytes).map_err(damaged)? {
            Format { format: FORMAT } => serde_json::from_slice(bytes).map_err(damaged),
            Format { format } => Err(Failure::new(format!(
                "{what} has format {format}, of a newer version of Bramble; read it with that one"
            ))),
        }
    }

    /// Returns whether an image has the same contents.
    pub(super) fn holds(&self, (head, ended): &(Head, Ended)) -> bool {
        self.about().is_some_and(|(known, before)| {
            known == *head && (before.content, before.totals) == (ended.content, ended.totals)
        })
    }

    /// Returns what the image says about itself; `None` if an id is damaged.
    pub(super) fn about(&self) -> Option<(Head, Ended)> {
        let Manifest { revision, compacted, keys, versions, leases, users, roles, content_bytes, .. } = *self;
        let auth = AuthStatus { enabled: self.auth_enabled, revision: self.auth_revision };
        let id = |text: &str| u64::from_str_radix(text, 16).ok();
        let label = Label {
            made_at_s: self.made_at_s,
            cluster: id(&self.cluster)?,
            member: id(&self.member)?,
            version: self.version.clone(),
        };
        let totals = Totals { keys, versions, leases, users, roles, content_bytes };
        Some((Head { revision, compacted, auth }, Ended { totals, content: self.content, label }))
    }

    /// Returns the key for the names of the pieces.
    pub(super) fn key(&self, identities: Option<&Identities>, what: &str) -> Result<[u8; 32], Failure> {
        let damaged = || Failure::new(format!("{what} is damaged: it has no key; take another backup"));
        let digits = self.key.as_bytes().chunks(2).map(|pair| {
            let pair = std::str::from_utf8(pair).ok()?;
            u8::from_str_radix(pair, 16).ok()
        });
        let bytes = digits.collect::<Option<Vec<u8>>>().ok_or_else(damaged)?;
        let bytes = match (self.encrypted, identities) {
            (false, _) => bytes,
            (true, Some(identities)) => identities.decrypt(&bytes).map_err(|failure| {
                Failure::new(format!(
                    "{what} cannot be decrypted: {}; name the private key for it",
                    failure.text
                ))
            })?,
            (true, None) => {
                let next = "name the file with its private key (--identity FILE); nobody can read it without that key";
                return Err(Failure::new(format!("{what} is encrypted: {next}")));
            }
        };
        bytes.try_into().map_err(|_| damaged())
    }
}
