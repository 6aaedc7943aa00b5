//! Replaces `encryption` and `passphrase` in builds without the `remote` feature. Its types are uninhabited, so a
//! request to encrypt or decrypt fails before anything is written.
use std::path::Path;

use super::ClusterFolder;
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
    pub fn read(words: &[String]) -> Result<Option<Recipients>, Failure> {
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

    pub(super) fn passphrase(&self) -> Option<&str> {
        match self.0 {}
    }

    pub(super) fn decrypt(&self, _: &[u8]) -> Result<Vec<u8>, Failure> {
        match self.0 {}
    }
}

pub(super) fn from_env() -> Option<!> {
    None
}

pub(super) async fn add_key(recipients: &mut Recipients, _: &ClusterFolder) -> Result<(), Failure> {
    match recipients.never {}
}

pub(super) fn identities(_: &str, _: &str, _: Context) -> Result<Identities, Failure> {
    Err(unsupported())
}

pub(super) fn opens(_: &str, _: &str) -> bool {
    false
}

pub(super) fn unlock_also(identities: &mut Identities, _: &str) {
    match identities.0 {}
}
