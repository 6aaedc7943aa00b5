//! The released functions that read a command line into a [`Config`]. Settings that `Config` lacks do not reach them.
use std::path::PathBuf;

use super::command_line::ServerCommand;
use super::error::ConfigError;
use super::resolved::Settings;
use super::settings::Config;
use super::sources::Notice;

/// Settings that are not part of a [`Config`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConfigExtras {
    /// `--wal-dir`: see [`Builder::etcd_wal_dir`](crate::node::Builder::etcd_wal_dir).
    pub etcd_wal_dir: Option<PathBuf>,
    /// Whether `--log-format=json` is set.
    pub logs_json: bool,
    /// Whether the program was started under the name `etcd`.
    pub called_etcd: bool,
    /// Set for a member of a cluster created with `bramble init`: see
    /// [`Builder::secure_setup`](crate::node::Builder::secure_setup).
    pub secure: Option<super::SecureSetup>,
}

/// The action that a command line requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Invocation {
    /// Print this text and exit successfully.
    Print(String),
    /// Run a member, and log the notices.
    Run(Box<Config>, Vec<Notice>),
}

/// The configuration and its notices, or all errors.
pub type Checked = Result<(Box<Config>, Vec<Notice>), Vec<ConfigError>>;

/// Reads a whole command line (program name first) and environment.
///
/// # Errors
/// The first error found; [`ConfigError::exit_code`] is the exit status for it.
pub fn read(argv: &[String], env: impl Iterator<Item = (String, String)>) -> Result<Invocation, ConfigError> {
    read_with_extras(argv, env, &mut ConfigExtras::default())
}

/// Like [`read`], but also fills in `extras` from the settings that can be parsed.
///
/// # Errors
/// As for [`read`].
pub fn read_with_extras(
    argv: &[String],
    env: impl Iterator<Item = (String, String)>,
    extras: &mut ConfigExtras,
) -> Result<Invocation, ConfigError> {
    let parsed = ServerCommand::parse(argv, env);
    let logs_json = parsed.as_ref().map_or_else(|invalid| invalid.logs_json(), |line| line.logs_json);
    *extras = ConfigExtras { logs_json, ..ConfigExtras::default() };

    let line = parsed.map_err(|invalid| invalid.first().clone())?;
    if let Some(text) = line.text() {
        return Ok(Invocation::Print(text.to_owned()));
    }
    let (config, notices) = checked(&line, extras).map_err(|mut errors| errors.remove(0))?;
    if line.only_checks() {
        return Ok(Invocation::Print("the configuration is valid\n".to_owned()));
    }
    Ok(Invocation::Run(config, notices))
}

/// Reads the settings for `--check-config` in the same way as at startup. Returns `None` if the command line requests
/// another action or cannot be parsed; call [`read`] in that case.
pub fn read_to_check(argv: &[String], env: impl Iterator<Item = (String, String)>) -> Option<Checked> {
    read_to_check_with_extras(argv, env, &mut ConfigExtras::default())
}

/// Like [`read_to_check`], and sets `extras` if the settings can be read.
pub fn read_to_check_with_extras(
    argv: &[String],
    env: impl Iterator<Item = (String, String)>,
    extras: &mut ConfigExtras,
) -> Option<Checked> {
    let line = ServerCommand::parse(argv, env).ok()?;
    (line.only_checks() && line.text().is_none()).then(|| checked(&line, extras))
}

fn checked(line: &ServerCommand, extras: &mut ConfigExtras) -> Checked {
    let sources = line.sources(&line.read_installation()).map_err(|error| vec![error])?;
    *extras = ConfigExtras {
        etcd_wal_dir: sources.text("wal-dir").map(PathBuf::from),
        logs_json: sources.logs_json(),
        called_etcd: line.called_etcd,
        secure: sources.secure.clone(),
    };

    let Settings { config, mut notices, root_password, .. } =
        line.resolve(&sources).map_err(|invalid| invalid.all().to_vec())?;
    if root_password.is_some() {
        let why = "ETCD_ROOT_PASSWORD and its file are ignored: they enable authentication only in the program `bramble`";
        notices.push(Notice::Warn(why.to_owned()));
    }
    Ok((Box::new(config), notices))
}
