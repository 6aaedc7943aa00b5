//! k3s cannot use its data without its token. The member keeps copies, and saves them with its encrypted backups. The
//! [data](BootstrapKeys) decides which token is the right one.
use std::path::{Path, PathBuf};

use bramble_setup::backups::backup_defaults::{self, PAUSED_SCHEDULE};
use bramble_setup::installation::SWITCH;
use bramble_setup::service::PASSPHRASE;

use super::config::K3sConfig;
use super::credentials;
use super::tokens::{BootstrapKeys, KeptTokens};
use crate::cli::report::Failure;
use crate::context::Context;
use crate::files::{account, durable};

/// The copies of k3s's token on this board: in k3s's file, in its settings, and in the member's data directory.
#[derive(Clone)]
pub(crate) struct K3sToken {
    path: PathBuf,
    of_k3s: Option<String>,
    /// The token in k3s's settings, which k3s prefers to its file.
    configured: Option<String>,
    pub(crate) data_dir: PathBuf,
    kept: KeptTokens,
}

/// Gives k3s and the member the token that opens the data.
pub(crate) struct TokenExchange {
    before: K3sToken,
    token: String,
    /// Where k3s's token and the files that go with it are kept, if it is replaced.
    aside: PathBuf,
}

/// Whether the backups have the token that k3s uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TokenBackup {
    /// k3s's token does not open the member's data.
    DoesNotFit,
    /// The member has no copy.
    Missing,
    /// The member's copy differs.
    Outdated,
    /// The member has it, but no encrypted backups.
    NotEncrypted,
    /// The data could not be read, for this reason.
    NotCompared(String),
    /// The member saves it with each backup.
    Saved,
}

impl TokenBackup {
    /// Returns `None` unless k3s has a token. `keys` are those of the member's data.
    pub(crate) fn of(
        token: K3sToken,
        keys: Result<BootstrapKeys, Failure>,
        context: Context,
    ) -> Option<TokenBackup> {
        let K3sToken { of_k3s, configured, kept, .. } = token;
        let token = of_k3s?;

        Some(match (keys, kept.current()) {
            (Ok(keys), _) if !configured.iter().chain([&token]).all(|it| keys.accepts(it)) => {
                TokenBackup::DoesNotFit
            }
            (_, None) => TokenBackup::Missing,
            (_, Some(kept)) if kept != token => TokenBackup::Outdated,
            _ if !has_encrypted_backups(context) => TokenBackup::NotEncrypted,
            (Err(failure), _) => TokenBackup::NotCompared(failure.text),
            (Ok(_), _) => TokenBackup::Saved,
        })
    }
}

fn has_encrypted_backups(context: Context) -> bool {
    let Ok(Some(service)) = context.installation().settings() else { return false };
    let is_set = |name: &str| service.unit().variable(name).is_some();

    let given = Vec::from_iter(service.value("backup-encrypt-to"));
    let keys = backup_defaults::encrypt_to(given, is_set(PASSPHRASE));
    let is_encrypted = !keys.is_empty() && !backup_defaults::asks_for_plaintext(&keys);

    let given = service.value("backup-schedule");
    let is_scheduled = backup_defaults::schedule(given.as_deref(), is_set(PAUSED_SCHEDULE)).is_some();
    is_encrypted && is_scheduled && service.value("backup-to").is_some()
}

/// Returns what the operator must know about the token at this path.
pub(crate) fn note(path: &Path, context: Context) -> String {
    if has_encrypted_backups(context) {
        "The encrypted backups include k3s's token. The member gets a copy of it each time k3s starts."
            .to_owned()
    } else {
        format!(
            "k3s cannot use restored data without {}, and uninstalling k3s deletes it. Only encrypted backups at a URL \
             hold that file. Run `sudo bramblectl backup setup URL`, or keep a copy yourself.",
            path.display()
        )
    }
}

impl K3sToken {
    pub(crate) fn read(config: &K3sConfig, context: Context) -> Result<K3sToken, Failure> {
        let path = config.token_file();
        let data_dir = context.installation().data_dir().map(Path::to_owned);
        let data_dir = data_dir.ok_or_else(|| {
            Failure::new(format!(
                "k3s needs the member of the service, but {SWITCH} hides the service. Unset that variable"
            ))
        })?;

        Ok(K3sToken {
            of_k3s: durable::read(&path)?,
            configured: config.configured_token()?,
            kept: KeptTokens::read(&data_dir),
            path,
            data_dir,
        })
    }

    /// Returns the token with which k3s would start, from its settings or else from its file.
    pub(crate) fn in_use(&self) -> Option<&str> {
        self.configured.as_deref().or(self.of_k3s.as_deref())
    }

    /// Returns whether k3s's token file opens the data, and no other copy on this board does.
    pub(crate) fn is_only_in_file(&self, keys: &BootstrapKeys) -> bool {
        self.of_k3s.as_ref().is_some_and(|token| keys.accepts(token)) && self.kept.fitting(keys).is_none()
    }

    /// Makes k3s's token the member's current one.
    pub(crate) fn give_to_member(&self) -> Result<(), Failure> {
        self.of_k3s.as_ref().map_or(Ok(()), |token| self.keep(token))
    }

    fn keep(&self, token: &str) -> Result<(), Failure> {
        let mut kept = self.kept.clone();
        kept.make_current(token);

        let _owner = account::act_for_data_dir(&self.data_dir, None)?;
        kept.write(&self.data_dir)
    }

    /// Returns `None` if k3s and the member already have the token that opens the data, or if there is no token yet.
    ///
    /// # Errors
    /// k3s would refuse the data.
    pub(crate) fn exchange(&self, keys: &BootstrapKeys) -> Result<Option<TokenExchange>, Failure> {
        let Some(token) = self.choose(keys)? else { return Ok(None) };
        let is_done = self.of_k3s.as_deref() == Some(token) && self.kept.current() == Some(token);
        let aside = durable::unused(self.server_dir(), "aside");
        Ok((!is_done).then(|| TokenExchange { before: self.clone(), token: token.to_owned(), aside }))
    }

    fn server_dir(&self) -> &Path {
        self.path.parent().unwrap_or(&self.path)
    }

    fn choose(&self, keys: &BootstrapKeys) -> Result<Option<&str>, Failure> {
        if self.configured.as_ref().is_some_and(|token| !keys.accepts(token)) {
            return Err(Failure::new(
                "the token in k3s's settings does not open Bramble's data. Remove K3S_TOKEN from \
                 /etc/systemd/system/k3s.service.env, and `token` or `token-file` from k3s's configuration and unit, and \
                 repeat this command",
            ));
        }

        match (self.of_k3s.as_deref(), self.kept.fitting(keys)) {
            (Some(token), _) if keys.accepts(token) => Ok(Some(token)),
            (_, Some(fitting)) => Ok(Some(fitting)),
            _ if self.configured.is_some() => Ok(None),
            (None, None) if self.kept.current().is_none() => Ok(None),
            _ => Err(Failure::new(format!(
                "no token on this board opens Bramble's data. Copy {} from another server, or from your own copy, to that \
                 path, and repeat this command. Without one, restore an earlier backup",
                self.path.display()
            ))),
        }
    }
}

impl TokenExchange {
    /// Returns the token that opens the data.
    pub(crate) fn token(&self) -> &str {
        &self.token
    }

    pub(crate) fn changes_k3s(&self) -> bool {
        self.before.of_k3s.as_ref() != Some(&self.token)
    }

    /// Returns whether k3s has a token that does not open the data, as after a rollback across a rotation.
    pub(crate) fn replaces_token(&self) -> bool {
        self.before.of_k3s.is_some() && self.changes_k3s()
    }

    pub(crate) fn describe(&self) -> String {
        let path = self.before.path.display();
        if self.replaces_token() {
            format!(
                "Put the backup's token back into {path}, and move k3s's present token, CAs and passwords to {}",
                self.aside.display()
            )
        } else if self.changes_k3s() {
            format!("Put the backup's token back into {path}")
        } else {
            format!("Copy {path} to the member, which saves it with its encrypted backups")
        }
    }

    pub(crate) fn perform(&self) -> Result<(), Failure> {
        self.before.keep(&self.token)?;
        if !self.changes_k3s() {
            return Ok(());
        }

        // systemd may start k3s at any moment. Without a token, it would make new CAs, so the old one stays until the end.
        let server_dir = self.before.server_dir();
        if let Some(replaced) = &self.before.of_k3s {
            durable::create_dir(&self.aside, 0o700)?;
            durable::write(&self.aside.join("token"), replaced, 0o600)?;
            credentials::move_aside(server_dir, &self.aside)?;
        }

        durable::create_dir(server_dir, 0o700)?;
        durable::write(&self.before.path, &self.token, 0o600)
    }
}
