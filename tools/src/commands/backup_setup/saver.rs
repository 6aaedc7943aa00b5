//! The systemd unit that will make the backups: the member's own service, or the timer's for any other server.
use std::path::{Path, PathBuf};

use bramble_health::ClusterReport;
use bramble_proto::etcdserverpb::StatusRequest;
use bramble_setup::internal::backup_url::BackupUrl;
use bramble_setup::internal::card_plan::CardPlan;
use bramble_setup::layout::{self, Account};
use bramble_setup::portable;
use bramble_setup::service::{SETTINGS_FILE, ServiceSettings, variable_of};
use bramble_setup::systemd::Unit;
use bramble_store::data_dir::member_ids;
use bramble_store::disk::real::RealDisk;

use super::settings::{ENCRYPT_TO, IF_BLANK, URL};
use crate::cli::report::Failure;
use crate::client::Connection;
use crate::client::session::Session;
use crate::client::survey::survey;
use crate::files::{account, installation};
use crate::machine::backup_settings::{running_settings, saved_flags};
use crate::machine::settings_file::{self, SettingsChange, Variables};

/// The name of the timer, and of its service.
pub(super) const TIMER: &str = "bramble-etcd-backup";
const TIMER_SETTINGS_FILE: &str = "/etc/default/bramble-etcd-backup";
/// Where kubeadm and Debian keep etcd's data.
const ETCD_DIR: &str = "/var/lib/etcd";

pub(super) struct Saver {
    /// `None` if the timer makes the backups.
    pub(super) service: Option<&'static ServiceSettings>,
    pub(super) unit: Unit,
    /// Its settings before this command.
    pub(super) present: Variables,
    pub(super) connection: Connection,
    pub(super) cluster: ClusterReport,
}

impl Saver {
    pub(super) async fn find(connection: Connection) -> Result<Saver, Failure> {
        let found = survey(&connection).await;
        let Some(cluster) = found.facts else {
            return Err(Failure::new(format!(
                "there is nothing to back up ({}). Start the member with `sudo systemctl start bramble`, or on a new \
                 board with `sudo bramble init --service`. For etcd, pass --endpoints, --cacert, --cert and --key",
                found.failures.join("; ")
            )));
        };

        if let Some(service) = installation::settings()?
            && has_answered(service, &cluster)?
        {
            refuse_copy(service.data_dir())?;
            let present = settings_of(service);
            return Ok(Saver {
                service: Some(service),
                unit: service.unit().clone(),
                present,
                connection,
                cluster,
            });
        }

        let Some(unit) = Unit::read(TIMER)?.filter(|_| has_systemd()) else {
            return Err(Failure::new(format!(
                "{} is not this machine's service bramble, so its backups need systemd and {TIMER}.timer: install the \
                 package, or run `bramblectl snapshot save URL` from a scheduler of your own",
                connection.endpoints.join(",")
            )));
        };
        let present = unit.variables().clone();
        Ok(Saver { service: None, unit, present, connection, cluster })
    }

    /// The backup of an empty store would compete with those at `url` in a restore.
    pub(super) async fn refuse_empty_store(&self, url: &str) -> Result<(), Failure> {
        if self.present.get(IF_BLANK).is_some_and(|value| value == "new") {
            return Ok(());
        }

        let session = Session::open(&self.connection, &self.connection.endpoints).await?;
        let request = session.request(StatusRequest {});
        let status = session.step(session.maintenance().status(request)).await?;
        if status.into_inner().header.is_some_and(|header| header.revision > 1) {
            return Ok(());
        }

        let mut text = format!(
            "this store is empty, and {} has backups that it was not restored from, so no setting was changed. For a new \
             cluster, choose another URL",
            BackupUrl(url).shown()
        );
        if let Some(service) = self.service {
            let restore =
                layout::command(&format!("snapshot restore {}", layout::quoted(url)), service.data_dir());
            text += &format!(". To get that data back, run `sudo systemctl stop bramble` and `{restore}`");
        }
        Err(Failure::new(text))
    }

    pub(super) fn settings_file(&self) -> &'static Path {
        Path::new(if self.service.is_some() { SETTINGS_FILE } else { TIMER_SETTINGS_FILE })
    }

    pub(super) fn write_settings(&self, change: &SettingsChange) -> Result<(), Failure> {
        let read_back = || {
            let unit = match self.service {
                Some(_) => ServiceSettings::read()?.map(|service| service.unit().clone()),
                None => Unit::read(TIMER)?,
            };
            Ok(unit.map(|unit| unit.variables().clone()).unwrap_or_default())
        };
        settings_file::replace(self.settings_file(), "From `bramblectl backup setup`.", change, read_back)
    }

    /// Returns `None` for root.
    pub(super) fn account(&self) -> Option<Account> {
        self.service?.account()
    }

    pub(super) fn account_name(&self) -> &str {
        self.account().and(self.unit.directive("User")).unwrap_or("root")
    }

    /// Returns the directory in which `ssh` looks for `.ssh`.
    pub(super) fn home(&self) -> PathBuf {
        if self.account().is_some() {
            return layout::SERVICE_DIR.into();
        }

        // `sudo` may have kept the user's HOME.
        let accounts = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
        let root = accounts.lines().find(|line| line.starts_with("root:"));
        root.and_then(|line| line.split(':').nth(5)).unwrap_or("/").into()
    }

    /// Returns where the data is, or probably is.
    pub(super) fn data_dir(&self) -> &Path {
        self.service.map_or(Path::new(ETCD_DIR), ServiceSettings::data_dir)
    }
}

pub(super) fn has_systemd() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

/// Returns whether the report is from the member that runs in the service's directory.
fn has_answered(service: &ServiceSettings, cluster: &ClusterReport) -> Result<bool, Failure> {
    let dir = service.data_dir();
    let is_running = running_settings(dir).is_some();

    let _owner = account::act_for_data_dir(dir, None)?;
    let ids = member_ids(&RealDisk, dir);
    Ok(is_running
        && ids.is_some_and(|ids| ids.cluster == cluster.cluster && Some(ids.member) == cluster.observer))
}

/// A copy's backups would compete with those of its cluster.
fn refuse_copy(dir: &Path) -> Result<(), Failure> {
    let _owner = account::act_for_data_dir(dir, None)?;
    match CardPlan::read(&RealDisk, dir).as_ref().and_then(CardPlan::copy_of) {
        Some(backup) => Err(Failure::new(format!(
            "this machine serves a separate copy of {backup}. If it is to be a store in its own right, run `{}`, and \
             repeat this command with a URL of its own",
            layout::command("keep", dir)
        ))),
        None => Ok(()),
    }
}

/// Includes what the owner has set in a config file, or as a flag of `bramble init`. The service can write those flags, so
/// only the ones count that name no file and no destination.
fn settings_of(service: &ServiceSettings) -> Variables {
    let mut settings = saved_flags(service.data_dir());
    settings
        .retain(|name, _| portable::flag_of(name).is_some() && ![URL, ENCRYPT_TO].contains(&name.as_str()));

    for flag in portable::FLAGS.into_iter().chain(["backup-dir"]) {
        settings.extend(service.value(flag).map(|value| (variable_of(flag), value)));
    }
    for (name, value) in service.unit().variables() {
        settings.entry(name.clone()).or_insert_with(|| value.clone());
    }

    settings.retain(|_, value| !value.is_empty());
    settings
}
