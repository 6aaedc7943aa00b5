//! The login and the passphrase. A variable of this command comes first, then what the owner types, then what is set.
use std::path::Path;

use bramble_setup::backups::backup_call::PING;
use bramble_setup::backups::backup_defaults::{WITH_PASSPHRASE, asks_for_plaintext};
use bramble_setup::backups::backup_url::BackupUrl;
use bramble_setup::host::container;
use bramble_setup::portable;
use bramble_setup::service::PASSPHRASE;

use super::settings::SESSION_TOKEN;
use crate::cli::confirm::{ask, has_terminal};
use crate::cli::prompt;
use crate::cli::report::Failure;
use crate::context::Context;
use crate::machine::LocalSetup;
use crate::machine::member_settings::{ENCRYPT_TO, URL};
use crate::machine::saver::Saver;
use crate::machine::settings_file::Variables;
use crate::repository::login;
use crate::repository::probe::{ProbeResult, public_keys};

/// No two of these look alike on paper.
const LETTERS: &[u8; 32] = b"0123456789abcdefghjkmnpqrstvwxyz";
/// Five groups of five letters have 125 bits.
const GROUP_LETTERS: usize = 5;

/// Returns the login in the environment, completed by the present one if that is for the same server.
pub(super) fn given_login(url: &str, present: &Variables, context: Context) -> Result<Variables, Failure> {
    let mut given = Variables::new();
    let is_for_login = |name: &&str| ![PASSPHRASE, PING, "BRAMBLE_BACKUP_IDENTITY"].contains(name);
    let of_this_machine: &[&str] = if url.starts_with("s3:") { &[SESSION_TOKEN, "AWS_PROFILE"] } else { &[] };
    for name in portable::variables_for(url)
        .chain(login::variables_for(url).iter().chain(of_this_machine).copied())
        .filter(is_for_login)
    {
        given.extend(login::variable(name, context).map(|value| (name.to_owned(), value)));
    }

    if present.get(URL).is_none_or(|former| shares_login(former, url)) {
        for (name, value) in
            present.iter().filter(|(name, _)| login::variables_for(url).contains(&name.as_str()))
        {
            given.entry(name.clone()).or_insert_with(|| value.clone());
        }
    }
    with_absolute_paths(given)
}

/// Returns whether the login for `former` may be tried at `url`. A WebDAV server learns the password, so it must be the
/// same server. An object store gets only signatures.
fn shares_login(former: &str, url: &str) -> bool {
    let sends_password = login::variables_for(url).contains(&"BRAMBLE_BACKUP_PASSWORD");
    !sends_password || BackupUrl(former).server() == BackupUrl(url).server()
}

/// Like [`given_login`], and asks on a terminal for what the environment lacks.
pub(super) fn login(url: &str, present: &Variables, context: Context) -> Result<Variables, Failure> {
    let mut given = given_login(url, present, context)?;
    if !has_terminal() || !login::is_missing(url, context) {
        return Ok(given);
    }

    for name in login::variables_for(url).iter().filter(|name| login::variable(name, context).is_none()) {
        let hint = if given.contains_key(*name) { " (Enter keeps the present one)" } else { "" };
        let typed = login::prompt(name, hint)?;
        given.extend(login::cleaned(name, &typed).map(|value| ((*name).to_owned(), value)));
    }
    with_absolute_paths(given)
}

/// The service has another working directory.
fn with_absolute_paths(mut login: Variables) -> Result<Variables, Failure> {
    for (_, path) in login.iter_mut().filter(|(name, _)| portable::FILE_VARIABLES.contains(&name.as_str())) {
        *path = std::path::absolute(&*path)?.display().to_string();
    }
    Ok(login)
}

pub(super) fn lacks_login(wanted: &Variables) -> bool {
    let secret = wanted.get(URL).and_then(|url| login::variables_for(url).last());
    secret.is_some_and(|name| !wanted.contains_key(*name))
}

/// For a dry run: names what the command would ask for.
pub(super) fn describe_missing(wanted: &Variables) -> Option<String> {
    let mut names = wanted.get(URL).map(|url| login::variables_for(url).to_vec()).unwrap_or_default();
    if wanted.get(ENCRYPT_TO).is_some_and(|words| words.split(',').any(is_passphrase)) {
        names.push(PASSPHRASE);
    }

    names.retain(|name| !wanted.contains_key(*name));
    (!names.is_empty()).then(|| format!("Add what you type for {}", names.join(", ")))
}

fn is_passphrase(word: &str) -> bool {
    word.trim().eq_ignore_ascii_case(WITH_PASSPHRASE)
}

/// To whom the backups are encrypted.
pub(super) struct Encryption {
    /// The value of `--backup-encrypt-to`.
    pub(super) recipients: String,
    passphrase: Option<String>,
    is_generated: bool,
}

impl Encryption {
    /// Replaces files of public keys by the keys, because other boards lack the files.
    pub(super) fn of(given: &[String], present: &Variables) -> Result<Encryption, Failure> {
        if asks_for_plaintext(given) {
            return Err(Failure::new(format!(
                "this command schedules only encrypted backups. For backups in plaintext, set {URL} and \
                 {ENCRYPT_TO}=none in the member's settings yourself"
            )));
        }

        if given.is_empty() {
            let keys =
                present.get(ENCRYPT_TO).filter(|words| !asks_for_plaintext(std::slice::from_ref(words)));
            return Encryption::of(&[keys.map_or(WITH_PASSPHRASE, String::as_str).to_owned()], present);
        }

        let words = given.iter().flat_map(|words| words.split(',')).map(str::to_owned);
        let (passphrases, keys): (Vec<_>, Vec<_>) = words.partition(|word| is_passphrase(word));
        let mut all = Vec::from_iter(public_keys(&keys)?);
        all.extend(passphrases.first().map(|_| WITH_PASSPHRASE.to_owned()));
        Ok(Encryption { recipients: all.join(","), passphrase: None, is_generated: false })
    }

    pub(super) fn has_passphrase(&self) -> bool {
        self.recipients.split(',').any(is_passphrase)
    }

    pub(super) fn generated_passphrase(&self) -> Option<&str> {
        if self.is_generated { self.passphrase.as_deref() } else { None }
    }

    pub(super) fn variables(&self) -> Variables {
        let mut variables = Variables::from([(ENCRYPT_TO.to_owned(), self.recipients.clone())]);
        variables.extend(self.passphrase.clone().map(|passphrase| (PASSPHRASE.to_owned(), passphrase)));
        variables
    }

    /// Returns the variable with the passphrase that needs no question, if one is needed.
    pub(super) fn given_passphrase(&self, saver: &Saver) -> Option<(String, String)> {
        let passphrase = exported_passphrase(saver).or_else(|| saver.present.get(PASSPHRASE).cloned())?;
        self.has_passphrase().then(|| (PASSPHRASE.to_owned(), passphrase))
    }

    /// Refuses to run without a terminal and without a passphrase, because nobody would know a passphrase that was
    /// generated in a script.
    pub(super) fn check_unattended(&self, saver: &Saver) -> Result<(), Failure> {
        if has_terminal() || !self.has_passphrase() || self.given_passphrase(saver).is_some() {
            return Ok(());
        }
        Err(Failure::new(format!(
            "the backups need a passphrase or a public key: run this command on a terminal, pass --encrypt-to age1…, or \
             set {PASSPHRASE}{}",
            login::advice_on_sudo(&[PASSPHRASE])
        )))
    }

    /// Settles the passphrase. `found` describes the backups that the destination already has.
    pub(super) fn with_passphrase(self, saver: &Saver, found: &ProbeResult) -> Result<Encryption, Failure> {
        if !self.has_passphrase() {
            return Ok(self);
        }
        if has_terminal() && exported_passphrase(saver).is_none() {
            return self.with_typed_passphrase(saver, found);
        }

        let passphrase = self.given_passphrase(saver).map(|(_, passphrase)| passphrase).unwrap_or_default();
        refuse_control_characters(&passphrase)?;
        if found.is_opened_by(&passphrase) == Some(false) {
            warn_of_other_passphrase(saver)?;
        }
        Ok(Encryption { passphrase: Some(passphrase), ..self })
    }

    fn with_typed_passphrase(self, saver: &Saver, found: &ProbeResult) -> Result<Encryption, Failure> {
        let present = saver.present.get(PASSPHRASE);
        let question = match (present, found.has_passphrase()) {
            (Some(_), _) => "Passphrase for the backups (Enter keeps the present one): ",
            (None, true) => "Passphrase of the backups that are there: ",
            (None, false) => "Passphrase for the backups (Enter generates one): ",
        };

        loop {
            let typed = prompt::hidden(question)?;
            refuse_control_characters(&typed)?;
            let is_generated = typed.is_empty() && present.is_none();
            let passphrase = match present {
                _ if !typed.is_empty() => typed.clone(),
                Some(present) => present.clone(),
                None if found.has_passphrase() => {
                    return Err(Failure::new(
                        "all machines that save to this URL need the passphrase of its backups: repeat this command and type \
                         it, or choose another URL. No setting was changed",
                    ));
                }
                None => generate()?,
            };

            let opens = found.is_opened_by(&passphrase);
            if opens == Some(false) {
                warn_of_other_passphrase(saver)?;
                if !ask("Use this one from now on?")? {
                    continue;
                }
            }
            if !typed.is_empty() && opens != Some(true) && prompt::hidden("The same again: ")? != typed {
                eprintln!("They differ.");
                continue;
            }

            // Print the passphrase now. If a later step fails, the report is not printed.
            if is_generated {
                eprintln!("The passphrase is {passphrase}");
            }
            return Ok(Encryption { passphrase: Some(passphrase), is_generated, ..self });
        }
    }
}

/// A board without the cluster's secrets cannot tell a new passphrase from a retired one.
fn warn_of_other_passphrase(saver: &Saver) -> Result<(), Failure> {
    if saver.member.as_ref().is_some_and(|member| member.settings.record.lacks_secrets()) {
        return Err(Failure::new(
            "that is not the current passphrase of the cluster's backups. No setting was changed",
        ));
    }
    eprintln!("Warning: the newest backup at this URL has another passphrase.");
    Ok(())
}

/// In a container, this command inherits the member's own passphrase, which the cluster may have replaced.
fn exported_passphrase(saver: &Saver) -> Option<String> {
    let passphrase = saver.context.passphrase()?;
    let is_inherited = matches!(saver.setup, LocalSetup::Image(_))
        && saver
            .member
            .as_ref()
            .is_some_and(|member| member.settings.own.get(PASSPHRASE).is_some_and(|own| own == passphrase));
    (!is_inherited).then(|| passphrase.to_owned())
}

/// Gets the passphrase that is to replace the `present` one.
pub(super) fn new_passphrase(
    file: Option<&Path>,
    present: &str,
    context: Context,
) -> Result<String, Failure> {
    let text = match (file, context.passphrase().filter(|given| *given != present)) {
        (Some(file), _) if file == Path::new("-") => std::io::read_to_string(std::io::stdin())?,
        (Some(file), _) => std::fs::read_to_string(file)
            .map_err(|error| Failure::new(format!("cannot read {}: {error}", file.display())))?,
        (None, _) if has_terminal() => ask_for_new_passphrase()?,
        (None, Some(given)) if container::volume().is_none() => given.to_owned(),
        (None, _) => {
            return Err(Failure::new(
                "the new passphrase is missing: run this command on a terminal, or pass --new-passphrase-file",
            ));
        }
    };

    let passphrase = text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
    refuse_control_characters(passphrase)?;
    if passphrase.is_empty() || passphrase == present {
        return Err(Failure::new(
            "the new passphrase is empty, or the same as the present one. Nothing was changed",
        ));
    }
    Ok(passphrase.to_owned())
}

fn ask_for_new_passphrase() -> Result<String, Failure> {
    loop {
        let typed = prompt::hidden("New passphrase (Enter generates one): ")?;
        if typed.is_empty() {
            let generated = generate()?;
            eprintln!("The passphrase is {generated}");
            return Ok(generated);
        }

        // A typo would lock the owner out of every later backup.
        if prompt::hidden("The same again: ")? == typed {
            return Ok(typed);
        }
        eprintln!("They differ.");
    }
}

/// Refuses control characters, because a restore writes no such value into the settings of a new card.
fn refuse_control_characters(passphrase: &str) -> Result<(), Failure> {
    if passphrase.contains(char::is_control) {
        return Err(Failure::new(
            "the passphrase contains a tab or another control character: choose one without",
        ));
    }
    Ok(())
}

fn generate() -> Result<String, Failure> {
    let mut random = [0; GROUP_LETTERS * GROUP_LETTERS];
    let filled = bramble_tls::provider().secure_random.fill(&mut random);
    filled.map_err(|_| Failure::new("the system provides no random numbers: type a passphrase"))?;

    let letter = |byte: &u8| char::from(LETTERS[usize::from(*byte) % LETTERS.len()]);
    let groups: Vec<String> =
        random.chunks(GROUP_LETTERS).map(|group| group.iter().map(letter).collect()).collect();
    Ok(groups.join("-"))
}
