//! Lets members compare the keys and passphrases of their backups, without revealing them.
use std::collections::BTreeSet;
use std::sync::OnceLock;

use bramble_setup::pasted;

use parking_lot::Mutex;
use ring::digest::{SHA256, digest};

/// Clients can see the tags. A tag has only 16 bits, so it cannot confirm a guessed passphrase, and bcrypt makes it
/// slow to rule out a guess.
const BCRYPT_COST: u32 = 10;

#[derive(Default)]
pub(super) struct KeyTags {
    of_passphrase: OnceLock<Option<u16>>,
    /// `None` until they have been read, and if a file is missing.
    of_public_keys: Mutex<Option<BTreeSet<u16>>>,
}

impl KeyTags {
    /// Returns a tag for each key that the words of `--backup-encrypt-to` name; `None` if one is missing, which fails the
    /// backups. The first call takes CPU time, but none reads a file.
    pub(super) fn of(
        &self,
        encrypt_to: &[String],
        passphrase: Option<&String>,
        cluster: u64,
    ) -> Option<BTreeSet<u16>> {
        let mut tags = self.of_public_keys.lock().clone()?;
        if encrypt_to.iter().any(|word| is_passphrase(word)) {
            tags.insert((*self.of_passphrase.get_or_init(|| Some(passphrase_tag(passphrase?, cluster))))?);
        }
        Some(tags)
    }

    /// Reads the public keys that those words name. This blocks while a file hangs.
    pub(super) fn read_public_keys(&self, encrypt_to: &[String]) {
        let tags = public_key_tags(encrypt_to);
        *self.of_public_keys.lock() = tags;
    }
}

fn is_passphrase(word: &str) -> bool {
    word.eq_ignore_ascii_case("passphrase")
}

fn public_key_tags(encrypt_to: &[String]) -> Option<BTreeSet<u16>> {
    let mut tags = BTreeSet::new();
    for word in encrypt_to.iter().filter(|word| !is_passphrase(word)) {
        let text =
            if word.starts_with("age1") { word.clone() } else { std::fs::read_to_string(word).ok()? };
        let keys = text.lines().map(pasted::trim).filter(|line| line.starts_with("age1"));
        tags.extend(keys.map(|key| tag(digest(&SHA256, key.as_bytes()).as_ref())));
    }
    Some(tags)
}

fn passphrase_tag(passphrase: &str, cluster: u64) -> u16 {
    // bcrypt takes at most 72 bytes.
    let hash = digest(&SHA256, passphrase.as_bytes());
    tag(&bcrypt::bcrypt(BCRYPT_COST, u128::from(cluster).to_be_bytes(), hash.as_ref()))
}

fn tag(hash: &[u8]) -> u16 {
    u16::from_be_bytes([hash[0], hash[1]])
}
