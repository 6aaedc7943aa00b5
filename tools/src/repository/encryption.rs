//! Encryption with age: a backup is encrypted to one or more public keys, and reading it requires one of the private
//! keys. The programs `age` and `rage` generate such keys and can decrypt the backup files.
use std::fs;
use std::io::{Read, Write};
use std::path::Path;
use std::sync::Arc;

use age::secrecy::{ExposeSecret, SecretString};
use age::{DecryptError, Decryptor, Encryptor, IdentityFile};
use bramble_setup::backups::backup_defaults::WITH_PASSPHRASE;
use bramble_setup::pasted;

use super::passphrase_input::{self, Unopened};
use crate::cli::report::Failure;
use crate::context::Context;

/// The public keys to which a backup is encrypted.
#[derive(Clone)]
pub struct Recipients {
    keys: Vec<Arc<dyn age::Recipient + Send + Sync>>,
    text: String,
    /// The part of `text` that the user has given.
    given_text: String,
    /// A passphrase whose key pair has not been added to `keys` yet.
    pub(super) passphrase: Option<SecretString>,
    /// The private key, encrypted with the passphrase.
    pub(super) locked_key: Option<String>,
}

impl Recipients {
    /// Reads public keys (`age1…`), files with one key per line, or the word `passphrase`, which stands for `given`.
    ///
    /// # Errors
    /// An argument is not a public key, a key file, or the word `passphrase`.
    pub fn read(words: &[String], given: Option<&str>) -> Result<Option<Recipients>, Failure> {
        let mut all = Vec::new();
        let mut passphrase = None;
        for word in
            words.iter().flat_map(|words| words.split(',')).map(pasted::trim).filter(|word| !word.is_empty())
        {
            if is_private(word) {
                return Err(private_key());
            }

            match word.starts_with("age1") {
                true => all.push(word.to_owned()),
                // Never prompt for the passphrase: a typo would make the backup unreadable.
                false if word.eq_ignore_ascii_case(WITH_PASSPHRASE) => {
                    let unset =
                        || Failure::new(format!("--encrypt-to {word}: set {}", passphrase_input::VARIABLE));
                    passphrase = Some(given.ok_or_else(unset)?.into());
                }
                false => {
                    let text = fs::read_to_string(word).map_err(|error| {
                        Failure::new(format!(
                            "--encrypt-to {word}: neither a public key (age1…) nor a readable file: {error}"
                        ))
                    })?;
                    let lines = text.lines().map(pasted::trim);
                    all.extend(
                        lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(str::to_owned),
                    );
                }
            }
        }

        if all.is_empty() && passphrase.is_none() {
            return if words.is_empty() {
                Ok(None)
            } else {
                // Fail rather than upload a backup in plaintext when encryption was requested.
                Err(Failure::new("--encrypt-to contains no public key; generate one with age-keygen"))
            };
        }

        all.sort();
        all.dedup();
        let keys = all.iter().map(|key| public_key(key)).collect::<Result<_, _>>()?;
        let text = all.join(",");
        Ok(Some(Recipients { keys, given_text: text.clone(), text, passphrase, locked_key: None }))
    }

    /// Adds a public key whose private key is protected by a passphrase.
    pub(super) fn add_locked(&mut self, public: &str, locked: String) -> Result<(), Failure> {
        self.keys.push(public_key(public)?);
        self.text += public;
        self.locked_key = Some(locked);
        Ok(())
    }

    /// Returns the public keys as text.
    pub(super) fn text(&self) -> &str {
        &self.text
    }

    /// Like [`Recipients::text`], without the key of a passphrase.
    pub(super) fn given_text(&self) -> &str {
        &self.given_text
    }

    pub(super) fn encrypt(&self, plain: &[u8]) -> Result<Vec<u8>, Failure> {
        let keys = self.keys.iter().map(|key| &**key as &dyn age::Recipient);
        let mut out = Vec::with_capacity(plain.len() + 512);
        let mut writer = Encryptor::with_recipients(keys)?.wrap_output(&mut out)?;
        writer.write_all(plain)?;
        writer.finish()?;
        Ok(out)
    }
}

// age-keygen generates classic (X25519) keys by default.
#[allow(deprecated)]
fn public_key(text: &str) -> Result<Arc<dyn age::Recipient + Send + Sync>, Failure> {
    if let Ok(key) = text.parse::<age::x25519::Recipient>() {
        return Ok(Arc::new(key));
    }

    // The text may be a private key, so error messages must not include it.
    let key = text.parse::<age::pq::Recipient>();
    Ok(Arc::new(key.map_err(|_| {
        if is_private(text) {
            private_key()
        } else {
            Failure::new("--encrypt-to contains a value that is not an age public key (age1…)")
        }
    })?))
}

fn is_private(text: &str) -> bool {
    text.to_ascii_uppercase().starts_with("AGE-SECRET-KEY")
}

fn private_key() -> Failure {
    Failure::new(
        "--encrypt-to: this is a private key, which must not be on this machine; specify its public key (age1…)",
    )
}

/// The private keys that decrypt a backup.
pub struct Identities {
    pub(super) keys: Vec<Box<dyn age::Identity + Send + Sync>>,
    /// The passphrase that has unlocked the first of them, as the backup was made with it.
    pub(super) passphrase: Option<SecretString>,
    /// The passphrases of earlier backups, as far as they are known.
    pub(super) former: Vec<String>,
    /// The public keys of those from a file.
    public_keys: Vec<String>,
}

impl Identities {
    /// Reads a file created by `age-keygen`. If the file is passphrase-protected, reads the passphrase from the
    /// environment or prompts for it.
    ///
    /// # Errors
    /// The file cannot be read or decrypted, or contains no key.
    pub fn read(path: &Path, context: Context) -> Result<Identities, Failure> {
        let failed = |why: String| Failure::new(format!("--identity {}: {why}", path.display()));
        if is_private(pasted::trim(&path.to_string_lossy())) && !path.exists() {
            return Err(Failure::new(
                "--identity takes the name of a file, not the key: save the key in a file",
            ));
        }

        let bytes = fs::read(path).map_err(|error| failed(error.to_string()))?;
        let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes);
        let plain = match Decryptor::new(age::armor::ArmoredReader::new(bytes)) {
            Ok(decryptor) if decryptor.is_scrypt() => unlock_file(path, bytes, context).map_err(failed)?,
            Ok(_) => return Err(failed("the file is encrypted, but not with a passphrase".into())),
            Err(_) => bytes.to_vec(),
        };

        let text = String::from_utf8_lossy(&plain).lines().map(pasted::trim).collect::<Vec<_>>().join("\n");
        let file = IdentityFile::from_buffer(text.as_bytes()).map_err(|error| failed(error.to_string()))?;
        let mut public_keys = Vec::new();
        let _ = file.write_recipients_file(&mut public_keys);
        let keys = file.into_identities().map_err(|error| failed(error.to_string()))?;

        if keys.is_empty() {
            Err(failed("the file contains no private key".into()))
        } else {
            let public_keys = String::from_utf8_lossy(&public_keys).lines().map(str::to_owned).collect();
            Ok(Identities { keys, passphrase: None, former: Vec::new(), public_keys })
        }
    }

    pub(super) fn of_passphrase(
        key: Box<dyn age::Identity + Send + Sync>,
        passphrase: SecretString,
    ) -> Identities {
        Identities {
            keys: vec![key],
            passphrase: Some(passphrase),
            former: Vec::new(),
            public_keys: Vec::new(),
        }
    }

    /// Adds the keys of earlier backups. New ones are not to be encrypted to them.
    pub(super) fn add_earlier(&mut self, earlier: Identities) {
        let passphrase =
            earlier.passphrase().filter(|theirs| Some(*theirs) != self.passphrase()).map(str::to_owned);
        self.former.extend(passphrase.into_iter().chain(earlier.former));
        self.keys.extend(earlier.keys);
    }

    pub(super) fn former_passphrases(&self) -> &[String] {
        &self.former
    }

    /// Returns the words for `--encrypt-to` with which these keys open a backup.
    pub(super) fn recipients(&self) -> Vec<String> {
        self.public_keys
            .iter()
            .cloned()
            .chain(self.passphrase.iter().map(|_| WITH_PASSPHRASE.to_owned()))
            .collect()
    }

    pub(super) fn passphrase(&self) -> Option<&str> {
        self.passphrase.as_ref().map(ExposeSecret::expose_secret)
    }

    pub(super) fn decrypt(&self, bytes: &[u8]) -> Result<Vec<u8>, Failure> {
        let keys = self.keys.iter().map(|key| &**key as &dyn age::Identity);
        let mut plain = Vec::new();
        match Decryptor::new(bytes)?.decrypt(keys) {
            Err(DecryptError::NoMatchingKeys) => {
                return Err(Failure::new("it is encrypted to another key or passphrase"));
            }
            reader => reader?.read_to_end(&mut plain)?,
        };
        Ok(plain)
    }
}

/// Decrypts a file of private keys that has a passphrase.
fn unlock_file(path: &Path, locked: &[u8], context: Context) -> Result<Vec<u8>, String> {
    let open = |passphrase| match age::decrypt(&age::scrypt::Identity::new(passphrase), locked) {
        Err(DecryptError::DecryptionFailed) => None,
        result => Some(result),
    };

    match passphrase_input::open_with(&format!("Passphrase of {}", path.display()), open, context) {
        Ok(result) => result.map_err(|error| error.to_string()),
        Err(Unopened::NoPassphrase) => {
            Err(format!("the file has a passphrase: set {}", passphrase_input::VARIABLE))
        }
        Err(Unopened::WrongPassphrase) => Err(format!(
            "the file has a different passphrase: type that one, or set {} to it",
            passphrase_input::VARIABLE
        )),
    }
}
