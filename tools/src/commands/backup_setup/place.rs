//! The destination that `backup setup` was given, and the proof that the service can use it.
use bramble_setup::backups::backup_call::{Job, PING};
use bramble_setup::backups::backup_url::BackupUrl;
use bramble_setup::backups::destination;

use super::ssh_login::SshTarget;
use super::{secrets, settings};
use crate::cli::confirm::{Consent, ask, has_terminal};
use crate::cli::report::{Failure, FailureKind};
use crate::machine::backup_directory::BackupDirectory;
use crate::machine::saver::Saver;
use crate::machine::settings_file::Variables;
use crate::repository::login;
use crate::repository::probe::ProbeResult;

/// Where the backups go.
pub(super) struct BackupPlace {
    pub(super) url: String,
    /// Set for `file://`.
    pub(super) directory: Option<BackupDirectory>,
    /// Set for `sftp://`.
    pub(super) ssh: Option<SshTarget>,
    /// The new URL of the monitor; empty for none.
    pub(super) ping: Option<String>,
}

impl BackupPlace {
    pub(super) fn of(given: &str, saver: &Saver) -> Result<BackupPlace, Failure> {
        let Some(given) = destination::url_unless_directory(given)? else {
            let directory = BackupDirectory::inspect(given.trim().as_ref(), &saver.setup, saver.context)?;
            return Ok(BackupPlace {
                url: directory.url()?,
                directory: Some(directory),
                ssh: None,
                ping: None,
            });
        };

        let url = BackupUrl(&given).repository();
        let parsed = url::Url::parse(&url)
            .map_err(|error| Failure::new(format!("{}: {error}", BackupUrl(&given).shown())))?;

        let mut place = BackupPlace { url, directory: None, ssh: SshTarget::of(&parsed), ping: None };
        if let ("file", Ok(path)) = (parsed.scheme(), parsed.to_file_path()) {
            place.directory = Some(BackupDirectory::inspect(&path, &saver.setup, saver.context)?);
        }
        Ok(place)
    }

    /// Returns the settings, except for the encryption.
    pub(super) fn variables(&self, saver: &Saver, login: Variables) -> Result<Variables, Failure> {
        let mount_point = self.directory.as_ref().and_then(BackupDirectory::mount_point);
        let mut wanted = settings::wanted(saver, &self.url, mount_point)?;
        wanted.extend(login);
        wanted.extend(self.ping.clone().map(|url| (PING.to_owned(), url)));
        Ok(wanted)
    }

    pub(super) fn describe_probe(&self, saver: &Saver) -> String {
        format!("Write and read a file at {} as {}", BackupUrl(&self.url).shown(), saver.setup.account_name())
    }

    /// Gets a login with which the service can write and read here. Returns the settings so far, and what is there.
    pub(super) fn prove(&self, saver: &Saver, consent: Consent) -> Result<(Variables, ProbeResult), Failure> {
        // A member that was started by hand uses the SSH login of its account.
        let ssh = self.ssh.as_ref().filter(|_| saver.setup.unit().is_some());
        let advice_on_key = ssh.map(|ssh| ssh.prepare(saver, consent)).transpose()?;
        loop {
            let wanted = self.variables(saver, secrets::login(&self.url, &saver.present, saver.context)?)?;
            eprintln!("{}", self.describe_probe(saver));
            let variables = settings::change(saver, &wanted).applied_to(&saver.present);
            let mut failure = match self.probe(saver, &variables) {
                Ok(found) => return Ok((wanted, found)),
                Err(failure) => failure,
            };

            match (failure.kind, &advice_on_key) {
                (FailureKind::StorageLogin, _) if !has_terminal() && secrets::lacks_login(&wanted) => {
                    failure.text += &login::advice_on_sudo(login::variables_for(&self.url));
                }
                (FailureKind::SshKey, Some(advice)) => {
                    failure.text = format!("the login was refused. {advice}")
                }
                _ => {}
            }
            if !has_terminal() || self.directory.is_some() {
                return Err(failure.reworded(|text| format!("{text}\nNo setting was changed.")));
            }

            eprintln!("Failed: {}", failure.text);
            if !ask("Try again?")? {
                return Err(Failure::new("no setting was changed"));
            }
        }
    }

    fn probe(&self, saver: &Saver, variables: &Variables) -> Result<ProbeResult, Failure> {
        let probe = || saver.work::<ProbeResult>(variables, Job::Probe { url: self.url.clone() });
        let Some(directory) = &self.directory else { return probe() };

        let preparation = directory.prepare(&saver.setup)?;
        probe().map_err(|mut failure| {
            failure.text.extend(directory.obstacle(&saver.setup).map(|advice| format!("\n{advice}")));
            preparation.undo();
            failure
        })
    }
}
