//! The tokens of k3s that a member keeps, and the keys that show which of them opens its data.
use std::io::Write;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use bramble_core::snapshot::Source;
use bramble_core::snapshot::image::{Image, ImageError};
use bramble_core::types::KeyRange;
use bramble_setup::layout;
use bytes::Bytes;
use sha2::{Digest, Sha256};

use crate::cli::report::Failure;
use crate::files::account;
use crate::files::atomic_file::AtomicFile;

pub(crate) const PREFIX: &str = "/bootstrap/";
const HASH_DIGITS: usize = 12;
/// A JSON list, oldest first. [`layout::K3S_TOKEN`] has the current token.
const EARLIER: &str = "fixtures/k3s-earlier-tokens.json";
/// This is enough for monthly rotations over twenty years.
pub(crate) const TOKENS_MAX: usize = 240;

/// The keys under which k3s has stored its CAs. It names each after the token that encrypts it
/// (`cluster.storageKey`), and refuses a store that has only other ones (`cluster.getBootstrapKeyFromStorage`).
pub(crate) struct BootstrapKeys(Vec<Bytes>);

impl BootstrapKeys {
    /// Ignores keys that k3s cannot have written.
    pub(crate) fn among(keys: impl IntoIterator<Item = Bytes>) -> BootstrapKeys {
        let is_hash = |name: &[u8]| name.len() == HASH_DIGITS && name.iter().all(u8::is_ascii_hexdigit);
        let is_of_k3s = |key: &Bytes| key.strip_prefix(PREFIX.as_bytes()).is_some_and(is_hash);
        BootstrapKeys(keys.into_iter().filter(is_of_k3s).collect())
    }

    pub(crate) fn of_image<S: Source>(image: &Image<S>) -> Result<BootstrapKeys, ImageError> {
        let mut found = Vec::new();
        let mut keys = image.live_keys(KeyRange::of_prefix(PREFIX));
        while let Some((key, _)) = keys.next_key()? {
            found.push(key);
        }
        Ok(BootstrapKeys::among(found))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether k3s starts on this data with a token. A store that k3s has not used accepts any.
    pub(crate) fn accepts(&self, token: &str) -> bool {
        self.is_empty() || self.0.contains(&bootstrap_key(token).into())
    }
}

/// Returns the key under which a k3s with this token stores its credentials.
pub(crate) fn bootstrap_key(token: &str) -> String {
    let hash = hex::encode(Sha256::digest(password(token)));
    format!("{PREFIX}{}", &hash[..HASH_DIGITS])
}

/// A token is `K10HASH::USER:PASSWORD`, or the password alone (`util.NormalizeToken`).
pub(super) fn password(token: &str) -> &str {
    let token = token.trim();
    let Some(rest) = token.strip_prefix("K10") else { return token };
    let login = rest.split_once("::").map_or(rest, |(_, login)| login);
    login.split_once(':').map_or(token, |(_, password)| password)
}

/// The tokens that a member keeps. The last is the current one, and backups from before a rotation need the others.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct KeptTokens(Vec<String>);

impl KeptTokens {
    pub(crate) fn read(data_dir: &Path) -> KeptTokens {
        let text = |name| account::read_found(&data_dir.join(name)).ok();
        let earlier: Option<Vec<String>> = text(EARLIER).and_then(|json| serde_json::from_str(&json).ok());
        earlier.into_iter().flatten().chain(text(layout::K3S_TOKEN)).collect()
    }

    /// Writes the files that differ. The caller acts as the owner of the data directory.
    pub(crate) fn write(&self, data_dir: &Path) -> Result<(), Failure> {
        let Some(current) = self.current() else { return Ok(()) };
        // The list includes the current token, so that an interruption loses none.
        if self.0.len() > 1 {
            write_fixture(data_dir, EARLIER, &serde_json::to_string(&self.0)?)?;
        }
        write_fixture(data_dir, layout::K3S_TOKEN, current)
    }

    pub(crate) fn current(&self) -> Option<&str> {
        self.0.last().map(String::as_str)
    }

    /// Returns the tokens, oldest first.
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }

    /// Returns the newest token that opens the data.
    pub(crate) fn fitting(&self, keys: &BootstrapKeys) -> Option<&str> {
        self.iter().rfind(|token| keys.accepts(token))
    }

    pub(crate) fn make_current(&mut self, token: &str) {
        self.0.retain(|kept| kept != token);
        self.0.push(token.to_owned());
        self.0.drain(..self.0.len().saturating_sub(TOKENS_MAX));
    }
}

impl<T: AsRef<str>> FromIterator<T> for KeptTokens {
    fn from_iter<I: IntoIterator<Item = T>>(oldest_first: I) -> KeptTokens {
        let mut kept = KeptTokens::default();
        oldest_first.into_iter().for_each(|token| kept.make_current(token.as_ref()));
        kept
    }
}

/// Replaces a file in `fixtures/`, unless it has this text.
pub(super) fn write_fixture(data_dir: &Path, name: &str, text: &str) -> Result<(), Failure> {
    let path = data_dir.join(name);
    if std::fs::read_to_string(&path).is_ok_and(|found| found == text) {
        return Ok(());
    }

    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(data_dir.join(layout::FIXTURES))?;
    let mut file = AtomicFile::create(&path)?;
    file.write_all(text.as_bytes())?;
    Ok(file.finish()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_names_the_password_of_its_token() {
        // The SHA-256 of "abc" begins with these digits.
        let keys = BootstrapKeys::among(["/bootstrap/ba7816bf8f01", "/bootstrap/of-an-app"].map(Bytes::from));
        for token in ["abc", "abc\n", "K1012ef::server:abc\n", "K10::server:abc"] {
            assert!(keys.accepts(token), "{token}");
        }
        for token in ["", "server:abc", "K1012ef::server:abd", "K1012ef::abc:server"] {
            assert!(!keys.accepts(token), "{token}");
        }

        assert_eq!(KeptTokens::from_iter(["old", "abc", "new"]).fitting(&keys), Some("abc"));
        assert!(BootstrapKeys::among([Bytes::from("/bootstrap/of-an-app")]).accepts("any"));
    }

    #[test]
    fn tokens_outlive_their_rotation_up_to_a_limit() {
        let dir = tempfile::tempdir().expect("a directory");
        for number in 0..=TOKENS_MAX {
            let mut kept = KeptTokens::read(dir.path());
            kept.make_current(&number.to_string());
            kept.write(dir.path()).expect("written");
        }

        let kept = KeptTokens::read(dir.path());
        assert_eq!(kept.current(), Some(TOKENS_MAX.to_string().as_str()));
        assert_eq!(kept.iter().next(), Some("1"));
    }
}
