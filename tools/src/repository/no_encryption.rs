//! Replaces `encryption` and `passphrase` in builds without the `remote` feature. Its types are uninhabited, so a
//! request to encrypt or decrypt fails before anything is written.
use std::path::Path;

use super::{ClusterFolder, Storage};
use crate::cli::report::Failure;
use crate::context::Context;

fn unsupported() -> Failure {
    Failure::new(super::without_remote("encrypted backups"))
}

/// The public keys to which a backup is encrypted.
#[derive(Clone)]
pub struct Recipients {
    never: !,
    pub(super) locked_key: Option<String>,
}

impl Recipients {
    /// Returns `None` if no key is specified.
    ///
    /// # Errors
    /// A key is specified.
    pub fn read(words: &[String], _: Option<&str>) -> Result<Option<Recipients>, Failure> {
        if words.is_empty() { Ok(None) } else { Err(unsupported()) }
    }

    pub(super) fn text(&self) -> &str {
        match self.never {}
    }

    pub(super) fn given_text(&self) -> &str {
        match self.never {}
    }

    pub(super) fn encrypt(&self, _: &[u8]) -> Result<Vec<u8>, Failure> {
        match self.never {}
    }
}

/// The private keys that decrypt a backup.
pub struct Identities(!);

impl Identities {
    /// Reads a file of private keys.
    ///
    /// # Errors
    /// Always.
    pub fn read(_: &Path, _: Context) -> Result<Identities, Failure> {
        Err(unsupported())
    }

    pub(super) fn recipients(&self) -> Vec<String> {
        match self.0 {}
    }

    pub(super) fn add_earlier(&mut self, _: Identities) {
        match self.0 {}
    }

    pub(super) fn former_passphrases(&self) -> &[String] {
        match self.0 {}
    }

    pub(super) fn passphrase(&self) -> Option<&str> {
        match self.0 {}
    }

    pub(super) fn decrypt(&self, _: &[u8]) -> Result<Vec<u8>, Failure> {
        match self.0 {}
    }
}

pub(crate) async fn former_at(_: &Storage, _: &str) -> Vec<String> {
    Vec::new()
}

pub(super) async fn identities_at(_: &Storage, _: &str, _: &str, _: Context) -> Result<Identities, Failure> {
    Err(unsupported())
}

pub(super) fn ask_for_current(_: &str, _: Context) -> Option<Identities> {
    None
}

pub(super) async fn add_key(recipients: &mut Recipients, _: &ClusterFolder) -> Result<(), Failure> {
    match recipients.never {}
}

pub(super) fn identities(_: &str, _: &str, _: Context) -> Result<Identities, Failure> {
    Err(unsupported())
}

pub(super) async fn key_of(_: &ClusterFolder) -> Option<String> {
    None
}

pub(super) fn opens(_: &str, _: &str) -> bool {
    false
}

pub(super) async fn unlock_also(identities: &mut Identities, _: &str, _: &Storage) -> bool {
    match identities.0 {}
}
