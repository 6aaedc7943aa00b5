//! The variables that are settings, and which of them a wrong name stands for.
use crate::settings::secret_files::{self, SUFFIX};
use crate::settings::secrets::{self, JOIN_TOKEN, ROOT_PASSWORD};
use crate::settings::table::{self, FLAGS, ValueKind};

/// The settings that are neither flags nor secrets.
const OTHERS: [&str; 4] =
    ["BRAMBLE_BACKUP_CACERT", "BRAMBLE_BACKUP_IDENTITY", "BRAMBLE_BACKUP_VERIFY", "BRAMBLE_OPTIONS"];

/// Other words for a setting, each with the setting's key. A search by spelling would suggest a wrong setting for
/// these, or none.
const SYNONYMS: [(&str, &str); 20] = [
    ("backup-destination", "backup-to"),
    ("backup-file", "backup-dir"),
    ("backup-key", "backup-passphrase"),
    ("backup-key-file", "backup-passphrase-file"),
    ("backup-pass", "backup-passphrase"),
    ("backup-path", "backup-dir"),
    ("backup-retention", "backup-keep"),
    ("backup-secret", "backup-passphrase"),
    ("backup-target", "backup-to"),
    ("backup-url", "backup-to"),
    ("config", "config-file"),
    ("data-directory", "data-dir"),
    ("data-path", "data-dir"),
    ("quota", "quota-backend-bytes"),
    ("quota-bytes", "quota-backend-bytes"),
    ("root-pass", "root-password"),
    ("root-pw", "root-password"),
    ("root-pwd", "root-password"),
    ("server-cert-file", "cert-file"),
    ("server-key-file", "key-file"),
];

/// Two edits turn a word of this length into an unrelated one, such as `home` into `name`.
const SHORT_KEY_BYTES: usize = 5;

pub(super) struct KnownVariable {
    pub(super) name: String,
    /// The name without `ETCD_` or `BRAMBLE_`, spelt like a flag.
    pub(super) key: String,
}

impl KnownVariable {
    fn of(name: String) -> KnownVariable {
        let rest = name.strip_prefix("ETCD_").or(name.strip_prefix("BRAMBLE_")).unwrap_or(&name);
        let key = rest.to_ascii_lowercase().replace('_', "-");
        KnownVariable { name, key }
    }
}

pub(super) struct KnownVariables(Vec<KnownVariable>);

impl KnownVariables {
    pub(super) fn all() -> KnownVariables {
        let mut names = Vec::new();
        for secret in [ROOT_PASSWORD, JOIN_TOKEN].into_iter().chain(secrets::OF_BACKUPS) {
            names.push(secret.to_owned());
            names.push(secret_files::file_variable(secret));
        }
        names.extend(OTHERS.map(str::to_owned));

        // Do not suggest flags that etcd 2 already ignored, because nobody means those.
        let flags = FLAGS.iter().filter(|flag| flag.kind != ValueKind::Ignored);
        names.extend(flags.map(|flag| table::env_name(flag.name)));
        KnownVariables(names.into_iter().map(KnownVariable::of).collect())
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        table::find_env(name).is_some() || self.0.iter().any(|known| known.name == name)
    }

    /// Returns the variable with exactly this key, or with this former name.
    pub(super) fn with_key(&self, key: &str) -> Option<&KnownVariable> {
        let key = table::find(key).map_or(key, |flag| flag.name);
        self.0.iter().find(|known| known.key == key)
    }

    /// Returns the variable whose key is this one, a synonym of it, or a typo away.
    pub(super) fn nearest(&self, key: &str) -> Option<&KnownVariable> {
        if let Some((_, meant)) = SYNONYMS.iter().find(|(synonym, _)| *synonym == key) {
            return self.with_key(meant);
        }
        if let Some(known) = self.with_key(key) {
            return Some(known);
        }

        let nearest = table::nearest(key, self.0.iter().map(|known| known.key.as_str()))?;
        if key.len() <= SHORT_KEY_BYTES && strsim::osa_distance(key, nearest) > 1 {
            return None;
        }
        self.with_key(nearest)
    }

    /// Returns the variable whose key is this one with some words more or fewer. That is good enough for advice, but no reason
    /// to refuse a name.
    pub(super) fn related(&self, key: &str) -> Option<&KnownVariable> {
        let overlaps = |known: &&KnownVariable| {
            has_words(&known.key, key) || known.key.contains('-') && has_words(key, &known.key)
        };
        let closest = self.0.iter().filter(overlaps).min_by_key(|known| known.key.len().abs_diff(key.len()));

        if closest.is_none() && (key.contains("passphr") || key.contains("encrypt")) {
            return self.with_key(if key.ends_with("-file") {
                "backup-passphrase-file"
            } else {
                "backup-passphrase"
            });
        }
        closest
    }
}

/// Returns the name of a secret's own variable for that of its file.
pub(super) fn without_file(name: &str) -> &str {
    name.strip_suffix(SUFFIX).unwrap_or(name)
}

/// Returns whether `key` has every word of `part`.
fn has_words(key: &str, part: &str) -> bool {
    part.split('-').all(|wanted| key.split('-').any(|word| word == wanted))
}
