//! `bramblectl backup setup`: schedules encrypted backups at a URL. It may be repeated.
//!
//! ```text
//!   login, SSH key ─► probe, as the member ─► passphrase ─► first backup ─► check ─► the cluster's record, or the timer
//! ```
//! The first backup precedes the change, so that no member takes settings that do not work, and so that all find the
//! passphrase's key instead of making another at the same time.

mod activation;
mod first_backup;
mod former_timer;
mod off;
mod passwd;
mod place;
mod report;
mod secrets;
mod settings;
mod ssh_login;
mod timer_run;

use std::path::PathBuf;

use bramble_setup::backups::backup_call::{Job, PING};
use clap::{Args, Subcommand};

use super::backup::check::BackupVerb;
use super::backup::list::ListBackups;
use super::backup::remote_save::RemoteSave;
use crate::cli::confirm::{Consent, has_terminal};
use crate::cli::report::{CommandResult, Failure, done};
use crate::client::Connection;
use crate::client::session::with_password;
use crate::client::survey::survey;
use crate::context::Context;
use crate::files::backup_reminder;
use crate::machine::LocalSetup;
use crate::machine::backup_settings::place_or_default;
use crate::machine::member_settings::URL;
use crate::machine::saver::Saver;
use crate::repository::backend::ping;

use activation::SharedPart;
use former_timer::FormerTimer;
use place::BackupPlace;
use report::{PlannedSetup, SetupReport};
use secrets::Encryption;

/// Commands for the scheduled backups.
#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Schedules encrypted backups of the whole cluster, or of etcd, and makes and checks the first one
    Setup(BackupSetup),
    /// Makes a backup at once
    Now,
    /// Lists the backups
    List(ListBackups),
    /// Changes the passphrase. The new one opens all backups; the old one opens no backup that is made from now on
    Passwd(passwd::ChangePassphrase),
    #[command(flatten)]
    #[allow(missing_docs, reason = "its variants are the commands")]
    Existing(BackupVerb),
    /// Turns off the scheduled backups, and keeps the existing ones
    Off,
    /// Ends the warning that a restored member has no scheduled backups
    Decline,

    /// For the timer: saves, checks and pings, with the settings in the environment
    #[command(hide = true)]
    Run,
    /// For the server: does the job on standard input
    #[command(hide = true)]
    Worker,
}

/// Arguments of `backup setup`.
#[derive(Debug, Args)]
pub struct BackupSetup {
    /// Where the backups go: a URL (s3://BUCKET/PATH and others; see `snapshot list`), or a directory on another disk
    /// [default: as before]
    #[arg(value_name = "URL|DIR")]
    place: Option<String>,
    /// Encrypts to these age public keys (age1…), the keys in a file, or `passphrase` [default: as before, else a
    /// passphrase, which is asked for or taken from BRAMBLE_BACKUP_PASSPHRASE]
    #[arg(long, value_name = "KEY|FILE")]
    encrypt_to: Vec<String>,
    /// The private key for --encrypt-to, to test a restore; it is not stored
    #[arg(long, value_name = "FILE", env = "BRAMBLE_BACKUP_IDENTITY")]
    identity: Option<PathBuf>,
    /// Requests this URL after each successful backup, so that a monitor notices when they end; `off` removes it
    #[arg(long, value_name = "URL", env = PING, hide_env_values = true)]
    ping: Option<String>,
    /// Prints the steps, and changes nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    consent: Consent,
}

impl BackupCommand {
    /// Runs the command.
    ///
    /// # Errors
    /// The message states the cause and the remedy.
    pub async fn run(&self, connection: &Connection, context: Context) -> CommandResult {
        match self {
            BackupCommand::Setup(setup) => setup.run(connection, context).await,
            BackupCommand::Existing(verb) => verb.run(context).await,
            BackupCommand::Off => off::turn_off(connection, context).await,
            BackupCommand::Decline => off::decline(context),
            BackupCommand::Run => timer_run::run(connection, context).await,
            BackupCommand::Now => save_now(connection, context).await,
            BackupCommand::List(list) => list.run(context).await,
            BackupCommand::Passwd(passwd) => passwd.run(connection, context).await,
            BackupCommand::Worker => {
                unreachable!("the program runs it, because a job may be another command")
            }
        }
    }
}

async fn save_now(connection: &Connection, context: Context) -> CommandResult {
    let place = place_or_default(None, "snapshot save", context)?;
    let url = crate::repository::url(&place).ok_or_else(|| {
        Failure::new(format!(
            "this member only writes scheduled images to {}. Run `bramblectl snapshot save FILE`, or set up backups at a URL \
             with `bramblectl backup setup`",
            place.display()
        ))
    })?;
    RemoteSave::default().run(url, connection, context).await
}

/// Finds who makes the backups, if this command may change their settings.
async fn find_saver(connection: &Connection, context: Context) -> Result<Saver, Failure> {
    if LocalSetup::find(context).unit().is_some() {
        settings::require_root()?;
    }

    let saver = Saver::find(with_password(connection)?, context).await?;
    if saver.setup.unit().is_some() {
        settings::require_root()?;
    }
    Ok(saver)
}

impl BackupSetup {
    async fn run(&self, connection: &Connection, context: Context) -> CommandResult {
        let mut saver = find_saver(connection, context).await?;
        saver.refuse_copy()?;

        let own = match &self.place {
            Some(typed) => Some(typed),
            None => saver.present_url()?,
        };
        let former_timer = FormerTimer::find(&saver, own, has_terminal() && !self.dry_run).await?;
        let given = own.or(former_timer.as_ref().and_then(FormerTimer::url)).ok_or_else(|| {
            Failure::new("there is no destination yet: run `sudo bramblectl backup setup URL`")
        })?;
        let mut place = BackupPlace::of(given, &saver)?;
        place.ping = self.ping.as_deref().map(ping::setting_of).transpose()?;
        let encryption = Encryption::of(&self.encrypt_to, &saver.present)?;
        let warnings: Vec<_> =
            place.directory.iter().flat_map(|directory| directory.warnings(&saver.setup)).collect();

        if self.dry_run {
            let mut planned = plan(&saver, &place, &encryption, warnings)?;
            planned.steps.extend(former_timer.as_ref().map(FormerTimer::describe));
            return done(planned);
        }
        encryption.check_unattended(&saver)?;
        // If the service or the timer uses this destination already, the owner has agreed to it before, and is not
        // asked again.
        let is_in_use = self.place.is_none() || saver.present.get(URL) == Some(&place.url);
        for warning in warnings.iter().map(|warning| format!("Warning: {warning}")) {
            if is_in_use {
                eprintln!("{warning}");
            } else {
                self.consent.confirm(&warning)?;
            }
        }

        let (mut wanted, found) = place.prove(&saver, self.consent)?;
        if found.has_data {
            saver.refuse_empty_store(&place.url).await?;
        }

        let encryption = encryption.with_passphrase(&saver, &found)?;
        wanted.extend(encryption.variables());
        settings::retire_passphrase(&saver, &mut wanted, &found).await?;
        let change = settings::change(&saver, &wanted);
        if !change.is_empty() {
            eprintln!("{}", settings::describe(&saver, &change));
        }

        let variables = change.applied_to(&saver.present);
        eprintln!("{}", report::FIRST_BACKUP);
        let (saved, checked) =
            first_backup::save_and_check(&saver, &variables, self.identity.as_deref()).await?;
        let activated = activation::activate(&mut saver, &change, &found, SharedPart::Destination).await.map_err(|failure| {
            failure.reworded(|text| format!("{text}\nOne backup was made, but the setup is NOT complete: fix the cause, and repeat this command"))
        })?;
        if let Some(member) = &saver.member {
            backup_reminder::remove(&member.dir)?;
        }

        let mut notes = Vec::from_iter(found.warning.into_iter().chain(saved.warnings.clone()));
        notes.extend(checked.warnings.iter().filter(|warning| !saved.warnings.contains(warning)).cloned());
        notes.extend(place.directory.iter().flat_map(|directory| directory.notes(&saver.setup)));
        notes.extend(
            place.directory.iter().flat_map(|directory| directory.note_on_memory(&saver.setup, context)),
        );
        notes.extend(activated);
        notes.extend(settings::notes_on_earlier_backups(&saver, &change));
        if place.ping.as_ref().is_some_and(|url| !url.is_empty()) {
            let pinged = saver.work::<()>(&variables, Job::Ping);
            notes.extend(pinged.err().map(|failure| format!("The backups work, but {}.", failure.text)));
        }

        // Turn off the timer last, because its backups are better than none until the service makes its own.
        if let Some(timer) = &former_timer {
            notes.push(timer.retire(&saver, place.ping.is_some())?);
        }

        // The report compares the other boards with this one as it is now.
        if let Some(cluster) = survey(&saver.connection).await.facts {
            saver.cluster = cluster;
        }
        done(SetupReport { saver, place, encryption, change, saved, checked, notes })
    }
}

/// Describes the steps without asking for anything.
fn plan(
    saver: &Saver,
    place: &BackupPlace,
    encryption: &Encryption,
    warnings: Vec<String>,
) -> Result<PlannedSetup, Failure> {
    let mut wanted =
        place.variables(saver, secrets::given_login(&place.url, &saver.present, saver.context)?)?;
    wanted.extend(encryption.variables());
    wanted.extend(encryption.given_passphrase(saver));
    let change = settings::change(saver, &wanted);

    let mut steps = Vec::from_iter(place.ssh.as_ref().map(|ssh| ssh.describe(saver)));
    steps.push(place.describe_probe(saver));
    steps.extend(secrets::describe_missing(&wanted));
    steps.extend((!change.is_empty()).then(|| settings::describe(saver, &change)));
    steps.push(report::FIRST_BACKUP.to_owned());
    steps.push(activation::describe(saver));
    Ok(PlannedSetup { steps, warnings })
}
