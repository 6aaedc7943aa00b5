//! k3s cannot use its data without its token. The member keeps a copy, and saves that with its encrypted backups.
use std::io::Write;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use bramble_setup::internal::installation::SWITCH;
use bramble_setup::layout;

use super::files;
use super::k3s::K3sConfig;
use crate::cli::report::Failure;
use crate::files::atomic_file::AtomicFile;
use crate::files::{account, installation};

/// The token's two places, and what they hold.
pub(super) struct K3sToken {
    path: PathBuf,
    of_k3s: Option<String>,
    data_dir: PathBuf,
    kept: Option<String>,
}

/// Whether the backups have the token that k3s uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TokenBackup {
    /// The member has no copy.
    Missing,
    /// The member's copy differs.
    Outdated,
    /// The member has it, but no encrypted backups.
    NotEncrypted,
    /// The member saves it with each backup.
    Saved,
}

impl TokenBackup {
    /// Returns `None` unless this machine has a k3s with a token that uses Bramble, and this user can read that.
    pub(crate) fn of_this_machine() -> Option<TokenBackup> {
        installation::get().data_dir()?;
        let config = K3sConfig::read().ok().filter(K3sConfig::uses_bramble)?;
        let token = K3sToken::read(&config).ok()?;
        Some(match (token.of_k3s?, token.kept) {
            (_, None) => TokenBackup::Missing,
            (current, Some(kept)) if current != kept => TokenBackup::Outdated,
            _ if has_encrypted_backups() => TokenBackup::Saved,
            _ => TokenBackup::NotEncrypted,
        })
    }
}

fn has_encrypted_backups() -> bool {
    let Ok(Some(service)) = installation::get().settings() else { return false };
    ["backup-schedule", "backup-to", "backup-encrypt-to"].iter().all(|flag| service.value(flag).is_some())
}

/// Returns what the operator must know about the token at this path.
pub(super) fn note(path: &Path) -> String {
    if has_encrypted_backups() {
        "Each start of k3s gives its token to the encrypted backups.".to_owned()
    } else {
        format!(
            "k3s cannot use restored data without {}, and k3s-uninstall.sh deletes it. Only encrypted backups at a URL \
             hold it: set ETCD_BACKUP_TO and ETCD_BACKUP_ENCRYPT_TO, or keep a copy yourself.",
            path.display()
        )
    }
}

/// Returns the line for k3s's unit that keeps the member's copy current.
pub(super) fn unit_line() -> String {
    let program = std::env::current_exe().unwrap_or_else(|_| "/usr/bin/bramblectl".into());
    format!("ExecStartPost=-\"{}\" connect k3s --token-only\n", program.display())
}

impl K3sToken {
    pub(super) fn read(config: &K3sConfig) -> Result<K3sToken, Failure> {
        let path = config.token_file();
        let data_dir = installation::get().data_dir().map(Path::to_owned);
        let data_dir =
            data_dir.ok_or_else(|| Failure::new(format!("k3s uses the service: unset {SWITCH}")))?;
        let kept = account::read_found(&data_dir.join(layout::K3S_TOKEN)).ok();
        Ok(K3sToken { of_k3s: files::read(&path)?, path, data_dir, kept })
    }

    /// Returns whether k3s has made a token of its own, although a backup has brought one.
    pub(super) fn differs_from_kept(&self) -> bool {
        self.of_k3s.is_some() && self.kept.is_some() && self.of_k3s != self.kept
    }

    /// Describes what [`K3sToken::exchange`] would do, if anything.
    pub(super) fn pending(&self) -> Option<String> {
        let path = self.path.display();
        match (&self.of_k3s, &self.kept) {
            (Some(current), kept) if Some(current) != kept.as_ref() => {
                Some(format!("Give {path} to the backups"))
            }
            (None, Some(_)) => Some(format!("Put the backup's token back into {path}")),
            _ => None,
        }
    }

    /// Copies k3s's token to the member, or back if k3s has none.
    pub(super) fn exchange(&self) -> Result<(), Failure> {
        match (&self.of_k3s, &self.kept) {
            (Some(current), kept) if Some(current) != kept.as_ref() => {
                let _owner = account::act_for_data_dir(&self.data_dir, None)?;
                keep(&self.data_dir, current)
            }
            (None, Some(kept)) => {
                self.path.parent().map_or(Ok(()), |server_dir| files::create_dir(server_dir, 0o700))?;
                files::write(&self.path, kept, 0o600)
            }
            _ => Ok(()),
        }
    }
}

/// Writes the member's copy. The caller acts as the owner of the data directory.
pub(crate) fn keep(data_dir: &Path, token: &str) -> Result<(), Failure> {
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(data_dir.join(layout::FIXTURES))?;
    let mut file = AtomicFile::create(&data_dir.join(layout::K3S_TOKEN))?;
    file.write_all(token.as_bytes())?;
    Ok(file.finish()?)
}
