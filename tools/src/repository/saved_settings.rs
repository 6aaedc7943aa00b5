//! The [portable](bramble_setup::portable) settings of a member, as its encrypted scheduled backups hold them.
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use bramble_setup::service::variable_of;
use bramble_setup::{layout, portable};
use serde::{Deserialize, Serialize};

use super::attachments::Attachment;
use super::{ClusterFolder, Identities, Recipients};
use crate::cli::report::Failure;
use crate::files::installation;

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SavedSettings {
    /// A secret of the cluster, so that the hash in the file's name confirms no guess of a password.
    salt: u64,
    pub(crate) variables: BTreeMap<String, String>,
    /// By their paths in the service's home directory.
    pub(crate) ssh_files: BTreeMap<String, String>,
    /// The content of [`layout::ADMIN`], with which a restore asks the members.
    pub(crate) admin: Option<String>,
    /// It has a file of its own, so that a leader without k3s does not displace it.
    pub(crate) k3s_token: Option<String>,
}

impl SavedSettings {
    /// Collects the settings of the member that has started this process. `flags` are `VARIABLE=VALUE`.
    pub(crate) fn of_member(flags: &[String], data_dir: Option<&Path>, salt: u64) -> SavedSettings {
        let pairs = flags.iter().filter_map(|flag| flag.split_once('='));
        let mut variables: BTreeMap<_, _> =
            pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();

        // A program that embeds a member passes no flags, and its environment is its own.
        let url = variables.get(&variable_of("backup-to")).cloned();
        for name in url.iter().flat_map(|url| portable::variables_for(url)) {
            let value = std::env::var(name).ok().filter(|value| !value.is_empty());
            variables.extend(value.map(|value| (name.to_owned(), value)));
        }

        let uses_ssh = url.is_some_and(|url| url.starts_with("sftp:"));
        SavedSettings {
            salt,
            variables,
            ssh_files: if uses_ssh { ssh_files_of_service() } else { BTreeMap::new() },
            admin: data_dir.and_then(|dir| fs::read_to_string(dir.join(layout::ADMIN)).ok()),
            k3s_token: None,
        }
    }

    pub(crate) fn of_k3s_token(token: String, salt: u64) -> SavedSettings {
        SavedSettings { salt, k3s_token: Some(token), ..SavedSettings::default() }
    }

    /// Replaces files of public keys by the keys, because a new card lacks those files.
    pub(crate) fn name_keys(&mut self, recipients: &Recipients) {
        if let Some(words) = self.variables.get_mut(&variable_of("backup-encrypt-to")) {
            let passphrase =
                words.split(',').map(str::trim).find(|word| word.eq_ignore_ascii_case("passphrase"));
            let keys = Some(recipients.text()).filter(|keys| !keys.is_empty());
            *words = keys.into_iter().chain(passphrase).collect::<Vec<_>>().join(",");
        }
    }

    /// Reads the settings and the token, each from the first of these directories that has it.
    pub(super) async fn newest(
        folders: &[ClusterFolder],
        identities: &Identities,
    ) -> Result<Option<SavedSettings>, Failure> {
        let settings = SavedSettings::read(Attachment::Settings, folders, identities).await?;
        let token = SavedSettings::read(Attachment::K3sToken, folders, identities).await?;
        Ok(match (settings, token) {
            (Some(settings), Some(token)) => Some(SavedSettings { k3s_token: token.k3s_token, ..settings }),
            (settings, token) => settings.or(token),
        })
    }

    async fn read(
        kind: Attachment,
        folders: &[ClusterFolder],
        identities: &Identities,
    ) -> Result<Option<SavedSettings>, Failure> {
        let mut found = Ok(None);
        for folder in folders {
            match folder.attachment(kind, Some(identities)).await {
                // The parser's message might quote a secret.
                Ok(Some(json)) => {
                    return serde_json::from_slice(&json)
                        .map_err(|_| Failure::new("their file is malformed"));
                }
                Ok(None) => {}
                Err(failure) => found = Err(failure),
            }
        }
        found
    }
}

/// The keys of any other account may open more than the backup storage.
fn ssh_files_of_service() -> BTreeMap<String, String> {
    let own_user = rustix::process::geteuid().as_raw();
    if installation::get().account().is_none_or(|account| account.user != own_user) {
        return BTreeMap::new();
    }

    let read = |name: &str| fs::read_to_string(Path::new(layout::SERVICE_DIR).join(name)).ok();
    portable::SSH_FILES.into_iter().filter_map(|name| Some((name.to_owned(), read(name)?))).collect()
}
