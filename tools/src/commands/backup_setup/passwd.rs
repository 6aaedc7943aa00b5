//! `backup passwd`: replaces the passphrase of the backups.

use bramble_setup::backups::backup_call::Job;
use bramble_setup::service::PASSPHRASE;
use clap::Args;

use super::activation::SharedPart;
use super::report::{self, ShortReport};
use super::secrets::{self, Encryption};
use super::{activation, find_saver, first_backup, settings};
use crate::cli::report::{CommandResult, Failure, done};
use crate::client::Connection;
use crate::client::survey::survey;
use crate::context::Context;
use crate::machine::member_settings::{ENCRYPT_TO, URL};
use crate::machine::settings_file::Variables;
use crate::repository::probe::ProbeResult;

/// Arguments of `backup passwd`.
#[derive(Debug, Args)]
pub struct ChangePassphrase {
    /// Reads the new passphrase from this file, or from standard input for - [default: asks, or takes
    /// BRAMBLE_BACKUP_PASSPHRASE]
    #[arg(long, value_name = "FILE")]
    new_passphrase_file: Option<std::path::PathBuf>,
}

impl ChangePassphrase {
    pub(super) async fn run(&self, connection: &Connection, context: Context) -> CommandResult {
        let mut saver = find_saver(connection, context).await?;
        let encryption = Encryption::of(&[], &saver.present)?;
        let (Some(url), Some(present)) = (saver.present.get(URL).cloned(), saver.present.get(PASSPHRASE))
        else {
            return Err(Failure::new(
                "this machine knows no backups with a passphrase. Run `sudo bramblectl backup setup` here \
                 first, or run this command on a board that makes the backups",
            ));
        };
        if !encryption.has_passphrase() {
            return Err(Failure::new(
                "the backups are encrypted to public keys. To replace those, run `sudo bramblectl backup setup --encrypt-to age1…`",
            ));
        }
        if saver.lacks_directory() {
            return Err(Failure::new(
                "the backups go to a directory on another board: run this command there",
            ));
        }

        saver.present_url()?;

        let passphrase = secrets::new_passphrase(self.new_passphrase_file.as_deref(), present, context)?;
        let found: ProbeResult = saver.work(&saver.present, Job::Probe { url })?;
        let mut wanted = Variables::from([
            (PASSPHRASE.to_owned(), passphrase),
            (ENCRYPT_TO.to_owned(), encryption.recipients),
        ]);
        settings::retire_passphrase(&saver, &mut wanted, &found).await?;

        let change = settings::only(&saver, &wanted);
        first_backup::save_and_check(&saver, &change.applied_to(&saver.present), None).await?;
        let notes = activation::activate(&mut saver, &change, &found, SharedPart::Keys).await.map_err(|failure| {
            failure.reworded(|text| format!(
"{text}\nOne backup has the new passphrase, but the change is NOT complete: keep both passphrases, and repeat this \
                 command"))
        })?;

        if let Some(cluster) = survey(&saver.connection).await.facts {
            saver.cluster = cluster;
        }
        let mut lines = vec![
            "The passphrase is changed. The new one opens all backups at this URL. The old one opens no \
             backup that is made from now on. Keep the new one outside the cluster."
                .to_owned(),
        ];
        lines.extend(notes.into_iter().map(|note| format!("Note: {note}")));
        lines.extend(report::other_boards(&saver));
        done(ShortReport { result: "changed", text: lines.join("\n") })
    }
}
