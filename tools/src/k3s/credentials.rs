//! k3s keeps its CAs, passwords and encryption keys twice: in files, and in the datastore. It exits at its start if a file
//! differs from the datastore's copy and is newer (`cluster.ReconcileBootstrapData`). That is the state after a rollback
//! across `k3s secrets-encrypt rotate-keys` or `k3s certificate rotate-ca`.
use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use base64::prelude::{BASE64_STANDARD, Engine};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::pbkdf2;
use serde::Deserialize;

use super::tokens::password;
use crate::cli::report::Failure;
use crate::files::durable;

/// If one of these directories is missing, k3s writes all its credentials from the datastore (`cluster.checkCertDirs`).
const DIRECTORIES: [&str; 2] = ["cred", "tls"];
/// The fields of `config.ControlRuntimeBootstrap`, with their paths (`deps.CreateRuntimeCertFiles`).
const FILES: [(&str, &str); 15] = [
    ("ClientCA", "tls/client-ca.crt"),
    ("ClientCAKey", "tls/client-ca.key"),
    ("ETCDPeerCA", "tls/etcd/peer-ca.crt"),
    ("ETCDPeerCAKey", "tls/etcd/peer-ca.key"),
    ("ETCDServerCA", "tls/etcd/server-ca.crt"),
    ("ETCDServerCAKey", "tls/etcd/server-ca.key"),
    ("EncryptionConfig", "cred/encryption-config.json"),
    ("EncryptionHash", "cred/encryption-state.json"),
    ("IPSECKey", "cred/ipsec.psk"),
    ("PasswdFile", "cred/passwd"),
    ("RequestHeaderCA", "tls/request-header-ca.crt"),
    ("RequestHeaderCAKey", "tls/request-header-ca.key"),
    ("ServerCA", "tls/server-ca.crt"),
    ("ServerCAKey", "tls/server-ca.key"),
    ("ServiceKey", "tls/service.key"),
];
/// A file counts as newer from this difference on (`cluster.systemTimeSkew`).
const TIME_SKEW_S: i64 = 3;
/// The rounds of PBKDF2 in `cluster.encrypt`.
const KEY_ROUNDS: NonZeroU32 = NonZeroU32::new(4096).expect("it is not zero");

/// The datastore's copies of k3s's credentials, by the names in [`FILES`].
pub(crate) struct StoredCredentials(BTreeMap<String, StoredFile>);

/// The contents are in Base64.
#[derive(Deserialize)]
#[serde(untagged, rename_all_fields = "PascalCase")]
enum StoredFile {
    Dated {
        timestamp: String,
        content: String,
    },
    /// Early versions of k3s stored no time, so every file is newer (`cluster.migrateBootstrapData`).
    Undated(String),
}

/// The files that keep k3s from starting on the member's data.
pub(crate) struct NewerFiles {
    server_dir: PathBuf,
    /// Relative to `server_dir`.
    names: Vec<&'static str>,
}

impl StoredCredentials {
    /// Reads the value of the bootstrap key. Returns `None` for a value in another format, such as the empty one with which
    /// a server locks that key (`cluster.storageBootstrap`).
    pub(crate) fn decrypt(value: &[u8], token: &str) -> Option<StoredCredentials> {
        let (salt, encoded) = str::from_utf8(value).ok()?.split_once(':')?;
        let mut sealed = BASE64_STANDARD.decode(encoded).ok()?;
        let (nonce, ciphertext) = sealed.split_first_chunk_mut::<NONCE_LEN>()?;

        let mut key = [0; 32];
        let secret = password(token).as_bytes();
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA1, KEY_ROUNDS, salt.as_bytes(), secret, &mut key);
        let key = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &key).ok()?);

        let json = key.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), ciphertext).ok()?;
        serde_json::from_slice(json).ok().map(StoredCredentials)
    }

    /// Returns `None` if k3s accepts its files. It replaces those that are missing or older by itself.
    pub(crate) fn newer_files(&self, server_dir: &Path) -> Result<Option<NewerFiles>, Failure> {
        let mut names = Vec::new();
        for (field, name) in FILES {
            let Some(stored) = self.0.get(field) else { continue };
            let path = server_dir.join(name);

            match stored.is_superseded_by(&path) {
                Ok(true) => names.push(name),
                Ok(false) => {}
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(durable::failed("read", &path)(error)),
            }
        }
        Ok((!names.is_empty()).then(|| NewerFiles { server_dir: server_dir.to_owned(), names }))
    }
}

impl StoredFile {
    /// Follows `cluster.isNewerFile`.
    fn is_superseded_by(&self, path: &Path) -> io::Result<bool> {
        let (StoredFile::Dated { content, .. } | StoredFile::Undated(content)) = self;
        if BASE64_STANDARD.encode(fs::read(path)?) == *content {
            return Ok(false);
        }

        let StoredFile::Dated { timestamp, .. } = self else { return Ok(true) };
        let stored_at: jiff::Timestamp = timestamp.parse().map_err(io::Error::other)?;
        Ok(path.metadata()?.mtime() - stored_at.as_second() >= TIME_SKEW_S)
    }
}

impl NewerFiles {
    /// Returns the state and its consequence, as a sentence without a full stop.
    pub(crate) fn problem(&self) -> String {
        format!(
            "k3s on this machine cannot start again, because {} has files that are newer than their copies in the data: {}",
            self.server_dir.display(),
            self.names.join(", ")
        )
    }
}

/// Moves k3s's credentials out of its way, so that it takes them from the datastore. The certificates that it has signed
/// with its CAs go with them.
pub(crate) fn move_aside(server_dir: &Path, aside: &Path) -> Result<(), Failure> {
    durable::move_names(server_dir, &DIRECTORIES.map(String::from), aside)
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    /// A value in the format of `cluster.encrypt`, with the password `plum`. It has `PasswdFile` with the content `old`, from
    /// [`STORED_AT_S`].
    const VALUE: &str = "3f9a1c07b2e4d658:MyFBBhgSo7toJGciA+99jXruc7jRu9hQMKd6nKI7NGyauugipLNex9Y5Efp09qWH60D6\
                         pLrBFiFFCZZRAnRuGGnxrZYyocG1i43+G1SXbmmVW+DKZjS6jfX9FxyxKgwZ6amQBIoMMuRhgLuwEPbTRg==";
    const STORED_AT_S: u64 = 1_700_000_000;

    fn newer_names(
        stored: &StoredCredentials,
        content: Option<&str>,
        written_at_s: u64,
    ) -> Vec<&'static str> {
        let dir = tempfile::tempdir().expect("a directory");
        if let Some(content) = content {
            let path = dir.path().join("cred/passwd");
            durable::write(&path, content, 0o600).expect("written");
            let file = fs::File::open(path).expect("opened");
            file.set_modified(UNIX_EPOCH + Duration::from_secs(written_at_s)).expect("dated");
        }
        stored.newer_files(dir.path()).expect("compared").map(|newer| newer.names).unwrap_or_default()
    }

    #[test]
    fn only_a_file_that_differs_and_is_newer_stops_k3s() {
        let stored = StoredCredentials::decrypt(VALUE.as_bytes(), "K10ab::server:plum\n").expect("decrypted");

        for (content, written_at_s, expected) in [
            (Some("new"), STORED_AT_S + 3, vec!["cred/passwd"]),
            (Some("new"), STORED_AT_S + 2, vec![]),
            (Some("new"), STORED_AT_S - 60, vec![]),
            (Some("old"), STORED_AT_S + 60, vec![]),
            (None, STORED_AT_S, vec![]),
        ] {
            assert_eq!(
                newer_names(&stored, content, written_at_s),
                expected,
                "{content:?} at {written_at_s}"
            );
        }
    }

    #[test]
    fn every_file_is_newer_than_a_copy_without_a_time() {
        let stored = StoredCredentials(serde_json::from_str(r#"{"PasswdFile": "b2xk"}"#).expect("JSON"));
        assert_eq!(newer_names(&stored, Some("new"), 60), ["cred/passwd"]);
        assert!(newer_names(&stored, Some("old"), 60).is_empty());
    }

    #[test]
    fn a_lock_or_a_value_of_another_token_says_nothing() {
        for (value, token) in [("", "plum"), ("salt:AAAA", "plum"), (VALUE, "sloe")] {
            assert!(StoredCredentials::decrypt(value.as_bytes(), token).is_none(), "{value}");
        }
    }
}
