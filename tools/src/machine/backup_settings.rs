//! The backup settings of the member or the timer on this machine.
//!
//! ```text
//!   the running member's, or else: the service's ─over─► config file ─over─► saved flags
//! ```
//! The cluster's record [applies](bramble_setup::shared::resolve) as it does in the member.

use std::path::{Path, PathBuf};

use bramble_core::data_dir::marker::Marker;
use bramble_core::disk::real::RealDisk;
use bramble_retention::History;
use bramble_setup::backups::backup_call::PING;
use bramble_setup::backups::backup_defaults;
use bramble_setup::backups::backup_url::BackupUrl;
use bramble_setup::service::{PASSPHRASE, ServiceSettings, SettingsWarning};
use bramble_setup::settings::secret_files;
use bramble_setup::shared::{SettingsRecord, StoredSettings, names, resolve};
use bramble_setup::{layout, portable};
use serde::Serialize;

use super::member_settings::{CONFIG_FILE, ENCRYPT_TO, FOLDER, URL, read_config_file, saved_flags, schedule};
use super::running_member::RunningMember;
use super::settings_file::Variables;
use super::{LocalSetup, check_results};
use crate::cli::report::Failure;
use crate::context::Context;
use crate::files::unit::{TIMER, TIMER_STATE_DIR};
use crate::files::{account, arguments, control};

pub(super) const RUNNING: &str = "the running member";
/// If this is set, no settings are looked for.
pub(crate) const NO_ADOPTION: &str = "BRAMBLE_BACKUP_SERVICE";

/// The groups of credentials. A command adopts a group only if the user has set none of its variables. No variable here
/// may name a program, because root adopts values that the service can write.
const CREDENTIALS: [&[&str]; 10] = [
    &[PASSPHRASE, names::FORMER_PASSPHRASES],
    &["BRAMBLE_BACKUP_IDENTITY"],
    &["BRAMBLE_BACKUP_CACERT"],
    &["BRAMBLE_BACKUP_USER", "BRAMBLE_BACKUP_PASSWORD"],
    &["GOOGLE_APPLICATION_CREDENTIALS"],
    &["AZURE_STORAGE_ACCOUNT", "AZURE_STORAGE_KEY", "AZURE_STORAGE_SAS_TOKEN"],
    &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_PROFILE"],
    &["AWS_REGION", "AWS_DEFAULT_REGION"],
    &["AWS_CA_BUNDLE"],
    AWS_ENDPOINTS,
];
/// These variables choose the server. The service's keys must not be sent to a server that the user has chosen.
const AWS_ENDPOINTS: &[&str] = &["AWS_ENDPOINT_URL", "AWS_ENDPOINT", "AWS_S3_ENDPOINT"];

/// Returns the other variables that a command reads on its way to the storage. `backup setup` gives them to the
/// scheduled runs. They lead to other servers and files, so a command adopts them only from settings that the operator
/// has written.
pub(crate) fn ambient_names() -> impl Iterator<Item = &'static str> {
    names::CONNECTION.into_iter().chain(names::LIBRARY_PATHS)
}

/// These may name a file.
const FILES: [&str; 6] = [
    "BRAMBLE_BACKUP_IDENTITY",
    "BRAMBLE_BACKUP_CACERT",
    "GOOGLE_APPLICATION_CREDENTIALS",
    "AWS_CA_BUNDLE",
    ENCRYPT_TO,
    CONFIG_FILE,
];
/// The storage's server learns these secrets, or a token that is made from them.
const SENT_SECRETS: [&str; 4] = [
    "BRAMBLE_BACKUP_PASSWORD",
    "AZURE_STORAGE_SAS_TOKEN",
    "GOOGLE_APPLICATION_CREDENTIALS",
    "AWS_SESSION_TOKEN",
];

#[derive(Serialize)]
pub(crate) struct LastCheck {
    pub(crate) at_s: u64,
    /// The revision of the backup that passed.
    pub(crate) revision: Option<i64>,
    pub(crate) error: Option<String>,
}

#[derive(Default)]
pub(crate) struct LocalBackups {
    /// The member's data directory, or the timer's own directory.
    data_dir: PathBuf,
    /// Where the settings are from.
    pub(crate) source: String,
    pub(crate) warnings: Vec<SettingsWarning>,
    /// Flags appear under the names of their variables.
    variables: Variables,
    /// Whether no other account can have chosen the URL.
    is_url_of_operator: bool,
    /// The cluster's record, which shows which of a command's variables are outdated.
    record: SettingsRecord,
}

/// Reads the secrets that a service's variables name by their files. A file may exist only while the service runs.
pub(crate) fn with_secret_files(mut variables: Variables) -> Variables {
    secret_files::with_files(variables.clone()).unwrap_or_else(|_| {
        // The unreadable file may be that of the passphrase, and its absence must not lead to backups in plaintext.
        variables.entry(ENCRYPT_TO.to_owned()).or_insert_with(|| backup_defaults::WITH_PASSPHRASE.to_owned());
        variables
    })
}

/// Returns whether root may adopt this variable. A value that root has not written itself may name only a file that the
/// member can read.
pub(crate) fn names_no_closed_file(data_dir: &Path, name: &str, value: &str) -> bool {
    !FILES.contains(&name)
        || !Path::new(value).exists()
        || account::is_open_to_owner(data_dir, Path::new(value))
}

impl LocalBackups {
    /// Returns all settings on this machine that have a destination, first those of what runs here.
    pub(crate) fn all(context: Context) -> impl Iterator<Item = LocalBackups> {
        [LocalSetup::find(context)]
            .into_iter()
            .chain(LocalSetup::candidates(context))
            .filter_map(move |it| LocalBackups::of(&it, context))
    }

    /// Returns `None` if there is no destination.
    pub(crate) fn of(setup: &LocalSetup, context: Context) -> Option<LocalBackups> {
        let backups = match setup {
            LocalSetup::EtcdWithTimer(unit) => {
                let mut variables = with_secret_files(unit.variables().clone());
                variables.retain(|_, value| !value.is_empty());
                LocalBackups {
                    data_dir: TIMER_STATE_DIR.into(),
                    source: TIMER.to_owned(),
                    warnings: Vec::new(),
                    variables,
                    is_url_of_operator: true,
                    record: SettingsRecord::default(),
                }
            }
            LocalSetup::Service(service) => LocalBackups::of_service(service),
            LocalSetup::Image(dir) => {
                LocalBackups::of_member(dir, "the container", context.variables().clone())
            }
            LocalSetup::ByHand(dir) => LocalBackups::of_member(
                dir,
                &dir.join(layout::SETTINGS).display().to_string(),
                Variables::new(),
            ),
            LocalSetup::Etcd => return None,
        };
        backups.destination().is_some().then_some(backups)
    }

    pub(crate) fn of_service(service: &ServiceSettings) -> LocalBackups {
        let backups = LocalBackups::of_member(service.data_dir(), "the service", service.variables());
        LocalBackups { warnings: service.warnings(), ..backups }
    }

    /// Returns whether a member makes backups with these settings. The timer has its schedule in its unit.
    pub(crate) fn has_schedule(&self) -> bool {
        self.source != TIMER && schedule(&self.variables).is_some()
    }

    pub(crate) fn is_scheduled_with_ping(&self, url: &str) -> bool {
        self.has_schedule() && self.variables.get(PING).is_some_and(|own| own == url)
    }

    pub(crate) fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// `configured` is what the operator has set for the member's start.
    fn of_member(data_dir: &Path, source: &str, configured: Variables) -> LocalBackups {
        let is_allowed = |name: &String, value: &mut String| {
            configured.get(name) == Some(&*value) || names_no_closed_file(data_dir, name, value)
        };

        let mut own = saved_flags(data_dir);
        if let Some(file) = configured.get(CONFIG_FILE) {
            own.extend(
                read_config_file(file.as_ref(), configured.get("HOME").map(Path::new)).into_variables(),
            );
        }
        own.extend(with_secret_files(configured.clone()));
        own.retain(|_, value| !value.is_empty());

        let running = RunningMember::in_dir(data_dir);
        own.extend(running.iter().flat_map(RunningMember::own));
        let source = if running.is_some() { RUNNING } else { source };
        let record =
            running.map_or_else(|| stored_in(data_dir).record_for_board(), |member| member.settings.record);

        let resolved = resolve(&own, &record);
        let mut variables = resolved.variables();
        record.name_login_files(&resolved, data_dir, &mut variables);
        if resolved.lacks_secrets {
            // The board's own passphrase may be one that the cluster has retired.
            variables.remove(PASSPHRASE);
            variables.insert(ENCRYPT_TO.to_owned(), backup_defaults::WITH_PASSPHRASE.to_owned());
        }

        let is_operators = control::is_of_operator(data_dir);
        let is_of_operator = |name: &str, value: &String| is_operators || configured.get(name) == Some(value);
        variables.retain(is_allowed);
        variables.retain(|name, value| !ambient_names().any(|it| it == name) || is_of_operator(name, value));

        LocalBackups {
            data_dir: data_dir.to_owned(),
            source: source.to_owned(),
            warnings: Vec::new(),
            is_url_of_operator: variables.get(URL).is_none_or(|url| is_of_operator(URL, url)),
            variables,
            record,
        }
    }

    /// Returns a secret of the user that the member's account could obtain, because that account has chosen the
    /// destination.
    pub(crate) fn exposed_secret(&self, context: Context) -> Option<&'static str> {
        SENT_SECRETS.into_iter().find(|name| !self.is_url_of_operator && context.variable(name).is_some())
    }

    pub(crate) fn destination(&self) -> Option<&String> {
        self.variables.get(URL).or(self.variables.get(FOLDER))
    }

    /// Returns whether a URL names the destination, or a cluster's directory in it. Another option could send the
    /// credentials to another server.
    pub(crate) fn covers(&self, url: &str) -> bool {
        let Some(own) = self.variables.get(URL).map(|own| BackupUrl(own)) else { return false };
        let url = BackupUrl(url);
        let last =
            url.place().rsplit('/').next().filter(|name| name.starts_with("bramble-")).unwrap_or_default();
        [own.at("", None), own.at(last, None)].contains(&url.at("", None))
    }

    /// Returns whether a URL may lead to the destination, although it is written differently.
    pub(super) fn resembles(&self, url: &str) -> bool {
        let real_place = |url: &str| {
            let place = BackupUrl(url).place();
            let dir = url::Url::parse(place).ok().filter(|url| url.scheme() == "file");
            dir.and_then(|url| url.to_file_path().ok()?.canonicalize().ok()).unwrap_or_else(|| place.into())
        };
        self.variables.get(URL).is_some_and(|own| real_place(own) == real_place(url))
    }

    /// Returns the variables that the user has not set. A container or an old script may still have a value that the
    /// cluster has replaced, which does not count.
    pub(crate) fn credentials(&self, context: Context) -> Vec<(&'static str, String)> {
        self.credentials_unless(|name| {
            context.variable(name).is_some_and(|value| !self.record.supersedes(name, value))
        })
    }

    fn credentials_unless(&self, is_set: impl Fn(&str) -> bool) -> Vec<(&'static str, String)> {
        let is_overridden = |group: &[&str]| group.iter().any(|name| is_set(name));
        let is_other_server = is_overridden(AWS_ENDPOINTS);

        let unset = CREDENTIALS.into_iter().filter(|group| !is_overridden(group)).flatten();
        let adopted = unset.filter(|name| !(is_other_server && name.starts_with("AWS_")));
        adopted.filter_map(|name| Some((*name, self.variables.get(*name)?.clone()))).collect()
    }

    /// Returns the last scheduled check, if `place` is one of its destinations.
    pub(crate) fn last_check(&self, place: &Path) -> Option<LastCheck> {
        let is_folder = self.variables.get(FOLDER).is_some_and(|own| Path::new(own) == place);
        let is_url = arguments::url(place).is_some_and(|url| self.covers(url));
        if !is_folder && !is_url {
            return None;
        }

        let (target, destination) = if is_url {
            (check_results::AT_URL, BackupUrl(&self.variables[URL]).shown_with_options())
        } else {
            (check_results::IN_FOLDER, self.variables[FOLDER].clone())
        };
        // The member records a relative directory as it was given.
        let result = check_results::read(&self.data_dir, target)
            .filter(|result| destination.ends_with(&result.destination))?;
        Some(LastCheck {
            at_s: result.at_s,
            revision: result.outcome.as_ref().ok().map(|passed| passed.revision),
            error: result.outcome.err(),
        })
    }

    /// Returns the value of `--backup-encrypt-to` that applies, which may ask for plaintext.
    fn encrypt_to(&self) -> Option<String> {
        let given = Vec::from_iter(self.variables.get(ENCRYPT_TO).cloned());
        backup_defaults::encrypt_to(given, self.variables.contains_key(PASSPHRASE)).pop()
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.encrypt_to().is_some_and(|words| !backup_defaults::asks_for_plaintext(&[words]))
    }

    /// Returns the context of a command that uses these settings.
    pub(crate) fn applied_to(&self, context: Context) -> Context {
        let mut variables = context.variables().clone();
        variables
            .retain(|name, value| portable::flag_of(name).is_none() && !self.record.supersedes(name, value));
        let is_adopted = |name: &str| {
            portable::flag_of(name).is_some()
                || name == FOLDER
                || ambient_names().any(|it| it == name) && variables.get(name).is_none_or(String::is_empty)
        };
        let adopted: Vec<_> =
            self.variables.clone().into_iter().filter(|(name, _)| is_adopted(name)).collect();
        variables.extend(adopted);
        variables.extend(self.credentials(context).into_iter().map(|(name, value)| (name.to_owned(), value)));
        variables.extend(self.encrypt_to().map(|keys| (ENCRYPT_TO.to_owned(), keys)));

        if self.data_dir == Path::new(TIMER_STATE_DIR) {
            // With the timer's key for the names of pieces, a save uploads only what has changed.
            variables.insert("XDG_STATE_HOME".to_owned(), TIMER_STATE_DIR.to_owned());
        }
        context.with_variables(variables).adopting(&self.data_dir)
    }
}

/// Returns whether the passphrase of this command is the cluster's, and may have been replaced without this board's knowledge.
pub(crate) fn may_have_retired_passphrase(context: Context) -> bool {
    let Some((dir, passphrase)) = context.adopted_dir().zip(context.passphrase()) else { return false };
    let is_retired = |record: SettingsRecord| {
        record.supersedes(PASSPHRASE, passphrase)
            && record.variables().get(PASSPHRASE).is_none_or(|current| current != passphrase)
    };
    !stored_in(dir).record.is_empty() && RunningMember::newest_record(dir).is_none_or(is_retired)
}

/// A member reports a file that is damaged.
fn stored_in(data_dir: &Path) -> StoredSettings {
    let text = account::read_found(&data_dir.join(layout::SHARED_SETTINGS));
    text.and_then(|text| StoredSettings::parse(text.as_bytes())).unwrap_or_default()
}

/// Returns the destination among the variables.
pub(crate) fn default_place(context: Context) -> Option<PathBuf> {
    context.variable(URL).or(context.variable(FOLDER)).map(PathBuf::from)
}

pub(crate) fn place_or_default(
    place: Option<&Path>,
    command: &str,
    context: Context,
) -> Result<PathBuf, Failure> {
    place.map(Path::to_owned).or_else(|| default_place(context)).ok_or_else(|| {
        Failure::new(format!(
            "no backup location given, and no backup settings were found on this machine: run `bramblectl {command} URL` \
             with a URL or a directory. To schedule backups, {}",
            LocalSetup::find(context).how_to_schedule()
        ))
    })
}

/// Returns the history of the last upload by the member whose settings were adopted.
pub(crate) fn history(context: Context) -> Option<History> {
    let noted = Marker::History.text(&RealDisk, context.adopted_dir()?);
    History::from_note(&noted).map(|(history, _)| history)
}

/// Returns the service's account, if this command has adopted its settings.
#[cfg(feature = "remote")]
pub(crate) fn account(context: Context) -> Option<bramble_setup::account::Account> {
    use std::os::unix::fs::MetadataExt;

    let dir = context.adopted_dir()?;
    let is_its_dir = |account: &bramble_setup::account::Account| {
        dir == Path::new(layout::SERVICE_DIR) || dir.metadata().is_ok_and(|dir| dir.uid() == account.user)
    };
    context.installation().account().filter(is_its_dir)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn of_defaults(text: &str) -> Variables {
        let root = tempfile::tempdir().expect("a directory");
        fs::create_dir_all(root.path().join("etc/default")).expect("created");
        fs::write(root.path().join("etc/default/bramble"), text).expect("written");
        ServiceSettings::read_under(root.path()).expect("read").variables()
    }

    #[test]
    fn own_keys_go_to_the_server_of_the_service_and_its_keys_to_no_other() {
        let variables = of_defaults("AWS_ACCESS_KEY_ID=a\nAWS_ENDPOINT_URL=http://nas\n");
        let service = LocalBackups { variables, ..LocalBackups::default() };
        let adopted = |own: &str| {
            Vec::from_iter(service.credentials_unless(|name| name == own).into_iter().map(|(name, _)| name))
        };

        assert_eq!(adopted("AWS_REGION"), ["AWS_ACCESS_KEY_ID", "AWS_ENDPOINT_URL"]);
        assert_eq!(adopted("AWS_PROFILE"), ["AWS_ENDPOINT_URL"]);
        assert!(adopted("AWS_ENDPOINT").is_empty());
    }

    #[test]
    fn the_settings_apply_only_to_their_destination() {
        let file = "#ETCD_BACKUP_TO=s3://old\r\n BRAMBLE_BACKUP_PASSPHRASE = it's # long \r\n\
                    BRAMBLE_OPTIONS=\"init --backup-to s3://bucket/shop/?region=eu\"\n";
        let service = LocalBackups { variables: of_defaults(file), ..LocalBackups::default() };
        assert_eq!(service.variables["BRAMBLE_BACKUP_PASSPHRASE"], "it's # long");

        for (url, is_covered) in [
            ("s3://bucket/shop?region=eu", true),
            ("s3://bucket/shop/bramble-1-2?history=a&region=eu", true),
            ("s3://bucket/shop?region=eu&endpoint=http://other", false),
            ("s3://bucket/shop2?region=eu", false),
            ("s3://old", false),
        ] {
            assert_eq!(service.covers(url), is_covered, "{url}");
        }
    }
}
