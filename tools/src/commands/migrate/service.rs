//! The actions on Bramble's own service, which are the same for all distributions.
use std::path::{Path, PathBuf};

use bramble_setup::service::{SETTINGS_FILE as SETTINGS, variable_of};
use bramble_setup::systemd::Unit;

use super::action::{Action, OldStore};
use super::files;
use super::program::Supervisor;
use super::unit;
use crate::cli::report::Failure;
use crate::files::installation;

pub(super) const UNIT: &str = "bramble";
pub(super) const ENDPOINT: &str = "unix:///run/bramble/bramble.sock";
/// For a client's unit. With `Requires=`, each restart of Bramble would restart the client, too.
pub(super) const START_ORDER: &str = "[Unit]\nWants=bramble.service\nAfter=bramble.service\n";
const SOCKET_DIR: &str = "/run/bramble";
const BACKUP_DIR: &str = "/var/backups/bramble";

/// Settings that conflict with a migration because they open another port, configure other members, or store data
/// elsewhere.
const CONFLICTS: [&str; 7] = [
    "config-file",
    "listen-client-http-urls",
    "listen-peer-urls",
    "initial-advertise-peer-urls",
    "initial-cluster",
    "discovery-srv",
    "log-partition",
];
/// Settings that the migration reads or writes as environment variables, and that a flag would override.
const ONLY_AS_VARIABLES: [&str; 7] = [
    "data-dir",
    "listen-client-urls",
    "advertise-client-urls",
    "watch-progress-notify-interval",
    "backup-schedule",
    "backup-dir",
    "backup-to",
];

const DROP_IN: &str = "\
# Written by `bramblectl migrate`.
[Unit]
StartLimitIntervalSec=0

[Service]
# The socket's directory. Anyone with access to it can read all Secrets.
RuntimeDirectory=bramble
RuntimeDirectoryMode=0700
# Kubernetes controllers exit if they cannot renew their leases for 10 s.
RestartSec=1s
";

/// The state of Bramble's service before a migration.
pub(super) struct BrambleService {
    unit: Unit,
    data_dir: PathBuf,
    /// The user and group. For a user outside `/etc/passwd`, systemd sets the owner of the unit's directories.
    owner: (u32, u32),
    is_active: bool,
    is_enabled: bool,
}

impl BrambleService {
    pub(super) async fn gather(supervisor: &Supervisor) -> Result<BrambleService, Failure> {
        let Some(settings) = installation::settings()?.filter(|_| Unit::is_installed(UNIT)) else {
            return Err(Failure::new(
                "bramble.service is not installed: install the Bramble package, or the unit as described under \"The \
                 service\" in the manual",
            ));
        };
        Ok(BrambleService {
            data_dir: settings.data_dir().to_owned(),
            owner: settings.account().map_or((0, 0), |account| (account.user, account.group)),
            is_active: supervisor.unit_is("is-active", UNIT).await?,
            is_enabled: supervisor.unit_is("is-enabled", UNIT).await?,
            unit: settings.unit().clone(),
        })
    }

    /// Returns the actions that configure Bramble and empty its data directory. The Kubernetes API stays available
    /// while they run.
    pub(super) fn prepare(&self) -> Result<Vec<Action>, Failure> {
        if let Some(setting) = conflict(&self.unit) {
            return Err(Failure::new(format!(
                "Bramble's service has {setting}, but a migration sets up a single member on a unix socket, with the \
                 variables in {SETTINGS}: remove {setting} from that file or from the systemd unit"
            )));
        }

        let mut actions = vec![
            Action::control("systemctl", "stop", UNIT, self.is_active.then_some("start")),
            Action::configure(Path::new(SETTINGS), "socket, progress notifications, backups", |text| {
                Some(files::with_block(text, &self.settings(text)))
            })?,
            Action::configure(&drop_in(), "private socket, restart after 1 s", |_| Some(DROP_IN.into()))?,
        ];

        let owner = self.owner;
        let dir = &self.data_dir;
        let backups = self.backup_dir().filter(|dir| *dir == BACKUP_DIR).map(Path::new);
        let missing = [dir.as_path()].into_iter().chain(backups).filter(|dir| !dir.exists());
        actions.extend(missing.map(|dir| Action::CreateDir { dir: dir.into(), owner }));
        if self.is_active || !files::store_names(dir)?.is_empty() {
            actions.push(Action::MoveStore { dir: dir.clone(), to: files::unused(dir, "before-migration") });
        }
        Ok(actions)
    }

    /// Returns the actions that import the data, start Bramble, and make the systemd unit `client` start after Bramble.
    /// `client_settings` are further lines for that unit.
    pub(super) fn take_over(
        &self,
        from: OldStore,
        client: &str,
        client_settings: &str,
    ) -> Result<Vec<Action>, Failure> {
        Ok(vec![
            Action::Import { from: from.clone(), dir: self.data_dir.clone() },
            Action::CreateDir { dir: SOCKET_DIR.into(), owner: self.owner },
            Action::control("systemctl", "start", UNIT, Some("stop")),
            Action::CompareKeys { with: from },
            Action::control("systemctl", "enable", UNIT, (!self.is_enabled).then_some("disable")),
            Action::configure(&unit::drop_in(client, UNIT), "start after Bramble", |_| {
                Some(format!("# Written by `bramblectl migrate`.\n{START_ORDER}{client_settings}"))
            })?,
        ])
    }

    /// Returns the action that starts Bramble for `--back`, if it is not running.
    pub(super) fn ensure_active(&self) -> Option<Action> {
        (!self.is_active).then(|| Action::control("systemctl", "start", UNIT, Some("stop")))
    }

    /// Returns the actions that decommission Bramble, and a note for the user.
    pub(super) fn retire(&self, client: &str) -> Result<(Vec<Action>, String), Failure> {
        let to = files::unused(&self.data_dir, "after-migration");
        let note = format!("Bramble is stopped and disabled. Its data is kept in {}.", to.display());
        let actions = vec![
            Action::configure(&unit::drop_in(client, UNIT), "start without Bramble", |_| None)?,
            Action::control("systemctl", "disable", UNIT, self.is_enabled.then_some("enable")),
            Action::control("systemctl", "stop", UNIT, Some("start")),
            // Move the data away: once the migration's settings are removed, Bramble would serve the Secrets on a TCP
            // port if started.
            Action::MoveStore { dir: self.data_dir.clone(), to },
            Action::configure(&drop_in(), "remove Bramble's socket", |_| None)?,
            Action::configure(Path::new(SETTINGS), "restore the previous settings", |text| {
                Some(files::without_block(text))
            })?,
        ];
        Ok((actions, note))
    }

    /// Returns notes for the user about the running Bramble service.
    pub(super) fn notes(&self) -> Vec<String> {
        let place = self.backup_dir().unwrap_or("the URL in ETCD_BACKUP_TO");
        vec![
            format!(
                "Only root and Bramble can use the socket: sudo bramblectl --endpoints {ENDPOINT} status"
            ),
            format!("Scheduled backups go to {place}. Keep some on another device: see {SETTINGS}."),
        ]
    }

    fn backup_dir(&self) -> Option<&str> {
        let default = self.unit.variable("ETCD_BACKUP_TO").is_none().then_some(BACKUP_DIR);
        self.unit.variable("ETCD_BACKUP_DIR").or(default)
    }

    /// Returns the lines to add to the settings file. `text` is the file's current content. The user's own backup
    /// settings are preserved.
    fn settings(&self, text: &str) -> String {
        let mut lines = format!(
            "ETCD_LISTEN_CLIENT_URLS={ENDPOINT}\nETCD_ADVERTISE_CLIENT_URLS={ENDPOINT}\n\
             ETCD_WATCH_PROGRESS_NOTIFY_INTERVAL=5s\n"
        );
        let own = files::without_block(text);
        // Lines added by an earlier migration are about to be replaced.
        let is_earlier = |name: &str| text.matches(name).count() > own.matches(name).count();
        let is_set = |name: &str| self.unit.variable(name).is_some() && !is_earlier(name);
        if !is_set("ETCD_BACKUP_SCHEDULE") {
            lines += "ETCD_BACKUP_SCHEDULE=\"0 */12 * * *\"\n";
        }

        if !is_set("ETCD_BACKUP_DIR") && !is_set("ETCD_BACKUP_TO") {
            lines += &format!("ETCD_BACKUP_DIR={BACKUP_DIR}\n");
        }
        if !is_set("ETCD_IF_BLANK") {
            lines += "ETCD_IF_BLANK=refuse\n";
        }
        lines
    }
}

fn drop_in() -> PathBuf {
    unit::drop_in(UNIT, "kubernetes")
}

/// Returns a setting that conflicts with the single-member setup that the migration creates.
fn conflict(unit: &Unit) -> Option<String> {
    let variables = CONFLICTS.iter().map(|name| variable_of(name));
    let flags = CONFLICTS.iter().chain(&ONLY_AS_VARIABLES).filter(|name| unit.flag(name).is_some());
    let joins =
        unit.arguments().iter().filter(|word| *word == "join").map(|_| "the argument `join`".to_owned());
    let variables = variables.filter(|name| unit.variable(name).is_some());
    variables.chain(flags.map(|name| format!("the flag --{name}"))).chain(joins).next()
}
