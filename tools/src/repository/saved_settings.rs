//! The [portable](bramble_setup::portable) settings of a member, as its encrypted scheduled backups hold them.
use std::collections::{BTreeMap, BTreeSet};

use std::path::Path;

use bramble_setup::backups::backup_call::PING;
use bramble_setup::backups::backup_defaults::PAUSED_SCHEDULE;
use bramble_setup::backups::backup_url::BackupUrl;
use bramble_setup::service::{PASSPHRASE, variable_of};
use bramble_setup::shared::{RecordChange, SettingsRecord, StoredSettings, names};
use bramble_setup::{layout, portable};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::manifest::Attachment;
use super::{ClusterFolder, IDENTITY_VARIABLE, Identities, Recipients, login};
use crate::cli::report::Failure;
use crate::context::Context;
use crate::files::ssh_files;
use crate::k3s::installation::K3sInstallation;
use crate::k3s::tokens::{KeptTokens, TOKENS_MAX};

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SavedSettings {
    /// A secret of the cluster, so that the hash in the file's name cannot confirm a guessed password.
    salt: u64,
    pub(crate) variables: BTreeMap<String, String>,
    /// The service's SSH files, by their paths in its home directory.
    pub(crate) ssh_files: BTreeMap<String, String>,

    /// A peer URL of the member whose ping is among the variables. Versions up to 0.1.6 did not record it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ping_of: Option<String>,
    /// The cluster's record, without its secrets. Those are among the variables.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) record: Option<SettingsRecord>,
    /// The secret [copies](SettingsRecord::copies), which a board that survives may still have among its own settings.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    secret_copies: BTreeSet<String>,
    #[serde(skip)]
    pub(super) former_passphrases: Vec<String>,
    /// k3s's token is stored only in a file of its own, so that the settings from a leader without k3s do not displace
    /// it.
    k3s_token: Option<String>,
    /// False if only k3s's tokens were found.
    #[serde(skip)]
    pub(super) has_file: bool,
    #[serde(skip)]
    pub(crate) k3s_tokens: KeptTokens,
    #[serde(skip)]
    pub(crate) k3s_installation: Option<K3sInstallation>,
    #[serde(skip)]
    pub(crate) further: FurtherRecipients,
    /// The ping URL in the backup, unless the owner has set one. Opening the backup moves it here from the variables.
    #[serde(skip)]
    pub(crate) ping: Option<SavedPing>,
}

#[derive(Clone)]
pub(crate) enum SavedPing {
    /// Only a member can have saved this URL.
    Proven(String),
    /// Whoever knows the public key could have chosen it.
    Unproven,
}

/// The recipients that a backup names besides the key that has opened it. Whoever knows a public key can forge them.
#[derive(Clone, Default)]
pub(crate) struct FurtherRecipients {
    pub(crate) words: Vec<String>,
    /// Whether a passphrase is among the recipients. The owner could not check a passphrase on a screen, so it is never
    /// taken over.
    pub(crate) has_passphrase: bool,
}

impl SavedSettings {
    /// Collects the settings of a member, which are the variables of `context`.
    pub(crate) fn of_member(data_dir: &Path, salt: u64, context: Context) -> SavedSettings {
        // A program that embeds a member passes no flags, and its variables are its own.
        let url = context.variable(names::URL);
        let is_saved = |name: &str| {
            portable::flag_of(name).is_some()
                || url.is_some_and(|url| portable::variables_for(url).any(|own| own == name))
        };
        let mut variables = context.variables().clone();
        variables.retain(|name, value| is_saved(name) && !value.is_empty());

        let record = StoredSettings::read(&data_dir.join(layout::SHARED_SETTINGS)).unwrap_or_default().record;
        let uses_ssh = url.is_some_and(|url| url.starts_with("sftp:"));
        SavedSettings {
            salt,
            variables,
            ssh_files: if uses_ssh { ssh_files_of_service(context) } else { BTreeMap::new() },
            record: (!record.is_empty()).then(|| record.without_secrets()),
            secret_copies: record.secrets.map(|secrets| secrets.copies).unwrap_or_default(),
            ..SavedSettings::default()
        }
    }

    /// Drops all that decides where backups go and who can read them.
    pub(super) fn forget_backups(&mut self) {
        self.variables.retain(|name, _| !names::is_of_backups(name) && name != IDENTITY_VARIABLE);
        self.variables.remove(&variable_of("if-blank"));
        self.further = FurtherRecipients::default();
        self.ping = None;
        self.record = None;
    }

    /// Returns whether the ping is the whole cluster's, and not that of the board that has saved.
    pub(crate) fn has_shared_ping(&self) -> bool {
        self.ping_of.is_none()
            && self.record.as_ref().is_some_and(|record| record.secret_names.contains(PING))
    }

    /// Returns the record for the restored cluster. Its destination, login and keys are those that the owner has just used.
    pub(crate) fn restored_record(&self) -> Option<SettingsRecord> {
        let saved = self.record.as_ref()?;
        let is_chosen_by_owner =
            |name: &str| name == names::URL || names::flag_of(name).is_none() || names::is_secret(name);
        let mut change = RecordChange {
            unset: saved
                .values
                .keys()
                .filter(|name| is_chosen_by_owner(name) && *name != PAUSED_SCHEDULE)
                .cloned()
                .collect(),
            ..RecordChange::default()
        };

        if saved.values.contains_key(names::URL) {
            change.set = self.variables.clone();
            change.set.retain(|name, _| names::is_shared(name) && is_chosen_by_owner(name));
            change.files = Some(self.ssh_files.clone());
        }
        if let Some(SavedPing::Proven(url)) = self.ping.as_ref().filter(|_| self.has_shared_ping()) {
            change.set.insert(PING.to_owned(), url.clone());
        }
        let former: BTreeSet<_> =
            self.former_passphrases.iter().filter(|it| Some(*it) != change.set.get(PASSPHRASE)).collect();
        if !former.is_empty() {
            change.set.insert(
                names::FORMER_PASSPHRASES.to_owned(),
                former.into_iter().cloned().collect::<Vec<_>>().join("\t"),
            );
        }

        // The restore writes these into the service's settings too.
        let base = SettingsRecord {
            secret_names: BTreeSet::new(),
            secrets_version: Default::default(),
            ..saved.clone()
        };
        let of_cluster = |name: &String| change.set.contains_key(name) || saved.values.contains_key(name);
        let copies = self.variables.iter().chain(&change.set).filter(|(name, _)| of_cluster(name));
        change.copies = copies.map(|(name, value)| (name.clone(), value.clone())).collect();
        let earlier = self.secret_copies.iter().filter_map(|copy| copy.split_once('='));
        change.copies.extend(earlier.map(|(name, value)| (name.to_owned(), value.to_owned())));

        // Cards that are restored together may differ in how the owner has written the URL. A hash of the values orders
        // their records, so that they agree on one.
        let mut record = base.changed(&change).unwrap_or(base);
        record.stamp(crc32c::crc32c(&serde_json::to_vec(&record.values).ok()?).into());
        Some(record)
    }

    pub(crate) fn of_k3s_token(token: String, salt: u64) -> SavedSettings {
        SavedSettings { salt, k3s_token: Some(token), ..SavedSettings::default() }
    }

    /// Replaces files of public keys by the keys, because a new card lacks those files.
    pub(crate) fn name_keys(&mut self, recipients: &Recipients) {
        if let Some(words) = self.variables.get_mut(&variable_of("backup-encrypt-to")) {
            let passphrase =
                words.split(',').map(str::trim).find(|word| word.eq_ignore_ascii_case("passphrase"));
            let keys = Some(recipients.given_text()).filter(|keys| !keys.is_empty());
            *words = keys.into_iter().chain(passphrase).collect::<Vec<_>>().join(",");
        }
    }

    /// Records whose ping this is. Without a ping, all members save the same file.
    pub(crate) fn name_owner_of_ping(&mut self, peer_url: Option<&str>) {
        if self.variables.contains_key(PING) {
            self.ping_of = peer_url.map(str::to_owned);
        }
    }

    /// Replaces the destination, its login and its keys by those with which the owner has just opened the backup.
    pub(super) fn prefer_owners(&mut self, url: &str, identities: &Identities, context: Context) {
        let mut saved = std::mem::take(&mut self.variables);
        self.variables = saved.clone();
        self.variables.retain(|name, _| portable::flag_of(name).is_some());
        let Some(destination) = self.variables.get_mut(&variable_of("backup-to")) else {
            return self.variables.retain(|name, _| *name != variable_of("backup-encrypt-to"));
        };
        *destination = BackupUrl(url).repository();

        let used = portable::variables_for(url).filter(|name| *name != PASSPHRASE);
        self.variables
            .extend(used.filter_map(|name| Some((name.to_owned(), login::variable(name, context)?))));
        if login::is_missing(url, context) {
            // The owner has used a file of credentials, so keep the saved login. A login alone cannot redirect the
            // backups to another server.
            let of_service = login::variables_for(url).iter().filter_map(|name| saved.remove_entry(*name));
            self.variables.extend(of_service);
        }
        // Only the backup knows whether the service had the private key, and where.
        self.variables.remove(IDENTITY_VARIABLE);
        self.variables.extend(saved.remove_entry(IDENTITY_VARIABLE));

        // Whoever knows a public key could forge the URL that the service requests. Nobody knows the public key that
        // belongs to a passphrase.
        if let Some(ping) = saved.remove(PING)
            && !self.variables.contains_key(PING)
        {
            let is_proven = identities.passphrase().is_some();
            self.ping = Some(if is_proven { SavedPing::Proven(ping) } else { SavedPing::Unproven });
        }

        // A file of private keys may also hold those of earlier backups.
        let mut own = identities.recipients();
        let is_listed =
            |word: &String| self.variables.get(names::ENCRYPT_TO).is_some_and(|listed| listed.contains(word));
        if own.iter().any(is_listed) {
            own.retain(is_listed);
        }
        let listed =
            self.variables.insert(variable_of("backup-encrypt-to"), own.join(",")).unwrap_or_default();
        let words = listed.split(',').map(|word| word.trim().to_lowercase()).filter(|word| !word.is_empty());
        self.further.words =
            words.filter(|word| !own.contains(word) && !word.contains(char::is_control)).collect();
        self.further.has_passphrase = self.further.words.iter().any(|word| word == "passphrase");
        self.further.words.retain(|word| word != "passphrase");

        let passphrase = identities.passphrase();
        self.variables.extend(passphrase.map(|passphrase| (PASSPHRASE.to_owned(), passphrase.to_owned())));
    }

    /// Also encrypts to the further recipients, because the owner has confirmed them.
    pub(crate) fn accept_further_recipients(&mut self) {
        let words = std::mem::take(&mut self.further.words);
        if let Some(own) = self.variables.get_mut(&variable_of("backup-encrypt-to")) {
            own.extend(words.iter().map(|word| format!(",{word}")));
        }
    }

    /// Reads the settings and k3s's installation from the first of these directories that has them, and the tokens of all.
    pub(super) async fn newest(
        folders: &[ClusterFolder],
        identities: &Identities,
    ) -> Result<Option<SavedSettings>, Failure> {
        let settings: Option<SavedSettings> = read_newest(Attachment::Settings, folders, identities).await?;
        let settings = settings.map(|settings| SavedSettings { has_file: true, ..settings });
        let k3s_tokens = read_tokens(folders, identities).await?;
        if k3s_tokens.current().is_none() {
            return Ok(settings);
        }

        // `connect` reports it if k3s's installation is missing, so an unreadable file must not fail the other
        // settings.
        let k3s_installation =
            read_newest(Attachment::K3sInstallation, folders, identities).await.ok().flatten();
        Ok(Some(SavedSettings { k3s_tokens, k3s_installation, ..settings.unwrap_or_default() }))
    }
}

async fn read_newest<T: DeserializeOwned>(
    kind: Attachment,
    folders: &[ClusterFolder],
    identities: &Identities,
) -> Result<Option<T>, Failure> {
    let mut found = Ok(None);
    for folder in folders {
        match folder.attachment(kind, Some(identities)).await {
            Ok(Some(json)) => return parse(&json),
            Ok(None) => {}
            Err(failure) => found = Err(failure),
        }
    }
    found
}

async fn read_tokens(folders: &[ClusterFolder], identities: &Identities) -> Result<KeptTokens, Failure> {
    let mut newest_first = Vec::new();
    let mut last_failure = None;
    for folder in folders {
        match folder.versions(Attachment::K3sToken, Some(identities), TOKENS_MAX).await {
            Ok(files) => {
                for json in files {
                    newest_first.extend(parse::<SavedSettings>(&json)?.k3s_token);
                }
            }
            Err(failure) => last_failure = Some(failure),
        }
    }

    match last_failure {
        Some(failure) if newest_first.is_empty() => Err(failure),
        _ => Ok(newest_first.iter().rev().collect()),
    }
}

fn parse<T: DeserializeOwned>(json: &[u8]) -> Result<T, Failure> {
    // The parser's message might quote a secret.
    serde_json::from_slice(json).map_err(|_| Failure::new("their file is malformed"))
}

/// Returns the SSH files only if this process runs as the service. The keys of any other account may open more than the
/// backup storage.
fn ssh_files_of_service(context: Context) -> BTreeMap<String, String> {
    let own_user = rustix::process::geteuid().as_raw();
    if context.installation().account().is_none_or(|account| account.user != own_user) {
        return BTreeMap::new();
    }

    ssh_files::read()
}
