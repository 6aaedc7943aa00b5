//! Tells what kind of server this machine has, and so what a command means if it names none.
use std::path::{Path, PathBuf};

use bramble_health::SCHEDULE_IN_IMAGE;
use bramble_setup::account::Account;
use bramble_setup::host::container;
use bramble_setup::layout;
use bramble_setup::service::ServiceSettings;
use bramble_setup::systemd::Unit;

use super::{has_data, local_member, timer};
use crate::client::Connection;
use crate::context::{Context, EtcdInstallation};

/// Where an etcd probably keeps its data. That is enough to guess its disk, but not for a restore.
const ETCD_DIR: &str = "/var/lib/etcd";

/// What this machine has.
pub(crate) enum LocalSetup {
    Service(&'static ServiceSettings),
    /// A member with this data directory that is not the service's.
    ByHand(PathBuf),
    /// A member with this data directory in the container image.
    Image(PathBuf),
    /// etcd, or another server, and the timer that saves it.
    EtcdWithTimer(Box<Unit>),
    /// No member and no timer. Whatever answers here is taken for etcd.
    Etcd,
}

impl LocalSetup {
    /// Returns the server that a command means if it names none: the one that runs, or else one that has run, or else
    /// one that is prepared.
    pub(crate) fn find(context: Context) -> LocalSetup {
        let rank = |setup: &LocalSetup| match setup {
            _ if setup.member_dir().is_some_and(local_member::is_running) => Some(0),
            LocalSetup::EtcdWithTimer(_) if timer::is_enabled() => Some(1),
            _ if setup.member_dir().is_some_and(has_data) => Some(2),
            LocalSetup::EtcdWithTimer(_) => Some(3),
            LocalSetup::Service(_) | LocalSetup::Image(_) => Some(4),
            LocalSetup::ByHand(_) | LocalSetup::Etcd => None,
        };
        let ranked = LocalSetup::candidates(context).filter_map(|setup| Some((rank(&setup)?, setup)));
        ranked.min_by_key(|(rank, _)| *rank).map_or(LocalSetup::Etcd, |(_, setup)| setup)
    }

    /// Returns all that this machine may have.
    pub(crate) fn candidates(context: Context) -> impl Iterator<Item = LocalSetup> {
        let timer =
            timer::configured(context).ok().flatten().map(|unit| LocalSetup::EtcdWithTimer(Box::new(unit)));
        local_member::data_dirs(context).map(move |dir| LocalSetup::of_dir(dir, context)).chain(timer)
    }

    pub(crate) fn of_dir(dir: PathBuf, context: Context) -> LocalSetup {
        match context.installation().settings() {
            Ok(Some(service)) if service.data_dir() == dir => LocalSetup::Service(service),
            _ if container::volume().is_some() => LocalSetup::Image(dir),
            _ => LocalSetup::ByHand(dir),
        }
    }

    pub(crate) fn service(&self) -> Option<&'static ServiceSettings> {
        if let LocalSetup::Service(service) = self { Some(service) } else { None }
    }

    pub(crate) fn member_dir(&self) -> Option<&Path> {
        match self {
            LocalSetup::Service(service) => Some(service.data_dir()),
            LocalSetup::ByHand(dir) | LocalSetup::Image(dir) => Some(dir),
            LocalSetup::EtcdWithTimer(_) | LocalSetup::Etcd => None,
        }
    }

    /// Returns where the data is, or probably is.
    pub(crate) fn data_dir(&self, context: Context) -> &Path {
        let of_etcd =
            || EtcdInstallation::all(context).first().map_or(Path::new(ETCD_DIR), |etcd| &etcd.data_dir);
        self.member_dir().unwrap_or_else(of_etcd)
    }

    /// Returns the unit that makes the backups.
    pub(crate) fn unit(&self) -> Option<&Unit> {
        match self {
            LocalSetup::Service(service) => Some(service.unit()),
            LocalSetup::EtcdWithTimer(unit) => Some(unit),
            LocalSetup::ByHand(_) | LocalSetup::Image(_) | LocalSetup::Etcd => None,
        }
    }

    /// Returns that unit's account; `None` for root.
    pub(crate) fn account(&self) -> Option<Account> {
        self.service()?.account()
    }

    pub(crate) fn account_name(&self) -> &str {
        self.account().and(self.unit()).and_then(|unit| unit.directive("User")).unwrap_or("root")
    }

    /// Returns the directory in which `ssh` looks for `.ssh`.
    pub(crate) fn home(&self) -> PathBuf {
        if self.account().is_some() {
            return layout::SERVICE_DIR.into();
        }

        // `sudo` may have kept the user's HOME.
        let accounts = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
        let root = accounts.lines().find(|line| line.starts_with("root:"));
        root.and_then(|line| line.split(':').nth(5)).unwrap_or("/").into()
    }

    /// Says how to get scheduled backups, as the end of a sentence.
    pub(crate) fn how_to_schedule(&self) -> &'static str {
        match self {
            LocalSetup::Image(_) => SCHEDULE_IN_IMAGE,
            LocalSetup::ByHand(_) => "run `bramblectl backup setup URL`",
            _ => "run `sudo bramblectl backup setup URL`",
        }
    }
}

/// Connects as the timer does, if this machine has no member and the command no TLS flags. Returns whether it did. The
/// caller must check that no endpoints were given.
pub(crate) fn connect_as_timer(connection: &mut Connection, context: Context) -> bool {
    let LocalSetup::EtcdWithTimer(unit) = LocalSetup::find(context) else { return false };
    let Some(endpoints) = unit.variable("ETCDCTL_ENDPOINTS") else { return false };
    if local_member::has_tls_flags(connection) {
        return false;
    }

    eprintln!("Using the connection in {}: {endpoints}", timer::SETTINGS_FILE);
    timer::use_connection(&unit, connection);
    true
}
