//! The cluster's record of its settings, and how it changes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::names::{self, FORMER_PASSPHRASES};
use super::resolution::{ResolvedSettings, SettingOrigin};
use crate::layout;
use crate::service::PASSPHRASE;
use crate::settings::Variables;

/// Orders the records of a cluster. If two leaders have both begun a change with the same number, the change of the
/// later leader wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SettingsVersion {
    /// The number of changes so far, also across restores.
    pub number: u64,
    /// The term of the leader that made the last one.
    pub term: u64,
}

/// What the owner has set for the cluster. It has no `Debug`, so that no log can show it.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SettingsRecord {
    /// Zero if nothing was ever set.
    pub version: SettingsVersion,
    /// The values that are not secret.
    pub values: Variables,
    /// The [assignments](assignment) in the boards' own settings that only copy a present or former setting of the
    /// cluster. They do not override the record.
    pub copies: BTreeSet<String>,
    /// The names of the secret values.
    pub secret_names: BTreeSet<String>,
    /// The version that last changed the secrets. A board's secrets are valid for as long as this stays the same.
    pub secrets_version: SettingsVersion,
    /// The secrets. `None` on a board that has not received them, and in a record that is sent to a board that must not
    /// get them.
    pub secrets: Option<SharedSecrets>,
}

/// The part of the record that travels only between authenticated members.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SharedSecrets {
    /// The secret values.
    pub values: Variables,
    /// Like [`SettingsRecord::copies`].
    pub copies: BTreeSet<String>,
    /// The contents of the login's files, by the variable that names the file or by its path in the service's home.
    pub files: BTreeMap<String, String>,
}

/// A change that the owner has asked for.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RecordChange {
    /// The version from which the change was derived; `None` if it makes sense after any other.
    pub base: Option<SettingsVersion>,
    /// The new values.
    pub set: Variables,
    /// The values to remove.
    pub unset: Vec<String>,
    /// See [`SettingsRecord::copies`].
    pub copies: Vec<(String, String)>,
    /// Replaces [`SharedSecrets::files`].
    pub files: Option<BTreeMap<String, String>>,
    /// Whether the secrets are those that the cluster has already. The owner has typed them again on a board that could
    /// not receive them.
    pub repeats_secrets: bool,
}

/// Returns the text by which a copy of a setting is recognized.
pub fn assignment(name: &str, value: &str) -> String {
    format!("{name}={value}")
}

impl SettingsRecord {
    /// Returns whether nothing was ever set.
    pub fn is_empty(&self) -> bool {
        self.version.number == 0
    }

    /// Returns whether the record has secrets that this copy lacks.
    pub fn lacks_secrets(&self) -> bool {
        self.secrets.is_none() && self.secrets_version.number > 0
    }

    /// Returns the record for a reader that must not get its secrets.
    pub fn without_secrets(&self) -> SettingsRecord {
        SettingsRecord { secrets: None, ..self.clone() }
    }

    /// Returns all values that this copy has.
    pub fn variables(&self) -> Variables {
        let mut variables = self.values.clone();
        variables.extend(self.secrets.iter().flat_map(|secrets| secrets.values.clone()));
        variables
    }

    /// Returns whether a value in a board's own settings is a copy of the cluster's, or a passphrase that was replaced.
    pub fn supersedes(&self, name: &str, value: &str) -> bool {
        let text = assignment(name, value);
        let is_secret_copy = |secrets: &SharedSecrets| secrets.copies.contains(&text);
        let is_retired = name == PASSPHRASE && self.former_passphrases().contains(&value);

        self.copies.contains(&text) || self.secrets.as_ref().is_some_and(is_secret_copy) || is_retired
    }

    /// Returns all [copies](Self::copies), also the secret ones.
    pub fn all_copies(&self) -> BTreeSet<String> {
        self.secrets.iter().flat_map(|secrets| &secrets.copies).chain(&self.copies).cloned().collect()
    }

    fn former_passphrases(&self) -> Vec<&str> {
        let text = self.secrets.as_ref().and_then(|secrets| secrets.values.get(FORMER_PASSPHRASES));
        text.map(|text| names::split_passphrases(text).collect()).unwrap_or_default()
    }

    /// Points the variables that name a file of the cluster's login to the member's copy of that file.
    pub fn name_login_files(&self, resolved: &ResolvedSettings, data_dir: &Path, variables: &mut Variables) {
        for name in self.secrets.iter().flat_map(|secrets| secrets.files.keys()) {
            if resolved.from(SettingOrigin::Cluster, name).is_some() {
                let copy = data_dir.join(layout::LOGIN_FILES).join(name);
                variables.insert(name.clone(), copy.display().to_string());
            }
        }
    }

    /// Takes another member's record if that is newer. Keeps the secrets of either record if they are still valid.
    pub fn merge(&mut self, mut other: SettingsRecord) {
        if other.version > self.version {
            std::mem::swap(self, &mut other);
        }
        if self.secrets.is_none() && self.secrets_version == other.secrets_version {
            self.secrets = other.secrets;
        }
    }

    /// Returns the record after a change, or `None` if that changes nothing. It still needs its [term](Self::stamp).
    pub fn changed(&self, change: &RecordChange) -> Option<SettingsRecord> {
        let mut next = self.clone();
        let mut secrets = self.secrets.clone().unwrap_or_default();

        for name in &change.unset {
            next.values.remove(name);
            secrets.values.remove(name);
        }
        for (name, value) in &change.set {
            let values = if names::is_secret(name) { &mut secrets.values } else { &mut next.values };
            values.insert(name.clone(), value.clone());
        }
        for (name, value) in &change.copies {
            let copies = if names::is_secret(name) { &mut secrets.copies } else { &mut next.copies };
            copies.insert(assignment(name, value));
        }
        if let Some(files) = &change.files {
            secrets.files.clone_from(files);
        }

        let number = self.version.number + 1;
        if secrets != self.secrets.clone().unwrap_or_default() {
            if !(change.repeats_secrets && self.lacks_secrets()) {
                next.secret_names = secrets.values.keys().cloned().collect();
                next.secrets_version = SettingsVersion { number, term: 0 };
            }
            next.secrets = Some(secrets);
        }

        if next == *self {
            return None;
        }
        next.version = SettingsVersion { number, term: 0 };
        Some(next)
    }

    /// Completes the version of a changed record.
    pub fn stamp(&mut self, term: u64) {
        self.version.term = term;
        if self.secrets_version.number == self.version.number {
            self.secrets_version = self.version;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::names::KEEP;
    use super::*;

    fn after(record: &SettingsRecord, name: &str, value: &str, term: u64) -> SettingsRecord {
        let change = RecordChange { set: [(name.to_owned(), value.to_owned())].into(), ..Default::default() };
        let mut next = record.changed(&change).expect("a new value");
        next.stamp(term);
        next
    }

    #[test]
    fn a_board_keeps_its_secrets_only_while_they_are_the_clusters() {
        let first = after(&SettingsRecord::default(), PASSPHRASE, "plum", 1);
        let with_rule = after(&first, KEEP, "5", 1);
        let with_new = after(&with_rule, PASSPHRASE, "pear", 1);
        let rival = after(&with_rule, PASSPHRASE, "fig", 2);

        for (own, received, passphrase) in [
            (&first, with_rule.without_secrets(), Some("plum")),
            (&first, with_new.without_secrets(), None),
            (&first, with_new.clone(), Some("pear")),
            (&with_new, first.clone(), Some("pear")),
            (&with_new.without_secrets(), first.clone(), None),
            (&with_new.without_secrets(), with_new.clone(), Some("pear")),
            (&with_new, rival.without_secrets(), None),
            (&rival, with_new.clone(), Some("fig")),
        ] {
            let newest = own.version.max(received.version);
            let mut merged = own.clone();
            merged.merge(received);

            assert_eq!(merged.version, newest);
            assert_eq!(merged.variables().get(PASSPHRASE).map(String::as_str), passphrase);
            assert_eq!(merged.lacks_secrets(), passphrase.is_none());
        }
    }

    #[test]
    fn a_record_without_its_secrets_shows_none() {
        let change = RecordChange {
            set: [(PASSPHRASE.to_owned(), "plum".to_owned())].into(),
            copies: vec![("AWS_SECRET_ACCESS_KEY".to_owned(), "plum".to_owned())],
            files: Some([(".ssh/id_ed25519".to_owned(), "plum".to_owned())].into()),
            ..RecordChange::default()
        };
        let record = SettingsRecord::default().changed(&change).expect("a change");

        assert!(!serde_json::to_string(&record.without_secrets()).expect("JSON").contains("plum"));
        assert!(record.changed(&change).is_none(), "the same change again");
    }

    #[test]
    fn secrets_that_are_typed_again_leave_those_of_other_boards_valid() {
        let mut first = after(&SettingsRecord::default(), PASSPHRASE, "plum", 1);
        let set = [(PASSPHRASE.to_owned(), "plum".to_owned())].into();
        let change = RecordChange { set, repeats_secrets: true, ..RecordChange::default() };
        let second = first.without_secrets().changed(&change).expect("this board has them now");

        first.merge(second.without_secrets());
        assert!(!first.lacks_secrets() && !second.lacks_secrets());
    }
}
