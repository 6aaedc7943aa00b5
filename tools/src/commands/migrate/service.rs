//! The actions on Bramble's own service, which are the same for all distributions.
use std::path::{Path, PathBuf};

use bramble_setup::host::socket;
pub(super) use bramble_setup::host::socket::ENDPOINT;
use bramble_setup::layout;
use bramble_setup::service::ServiceSettings;
use bramble_setup::systemd::Unit;

use super::action::{Action, OldStore};
use super::program::Invocation;
use crate::cli::report::Failure;
use crate::context::Context;
use crate::files::unit::BRAMBLE as UNIT;
use crate::files::{durable, unit};
use crate::machine::kubernetes_settings::{self, BACKUP_DIR, backup_dir};
use crate::machine::service_member::ServiceStore;
use crate::machine::{listeners, restart, service_member, systemd};

/// The state of Bramble's service before a migration.
pub(super) struct BrambleService {
    settings: &'static ServiceSettings,
    data_dir: PathBuf,
    /// Whether it is the only member of a cluster from `bramble init`.
    has_tls: bool,
    /// The user and group. For a user outside `/etc/passwd`, systemd sets the owner of the unit's directories.
    owner: (u32, u32),
    is_active: bool,
    is_enabled: bool,
}

impl BrambleService {
    pub(super) async fn gather(back: bool, context: Context) -> Result<BrambleService, Failure> {
        let Some(settings) = context.service()?.filter(|_| Unit::is_installed(UNIT)) else {
            return Err(Failure::new(
                "bramble.service is not installed: install the Bramble package, or the unit as described under \"The \
                 service\" in the manual",
            ));
        };
        service_member::refuse_shared_store(settings, back).await?;

        Ok(BrambleService {
            data_dir: settings.data_dir().to_owned(),
            has_tls: layout::has_settings(settings.data_dir()),
            owner: settings.account().map_or((0, 0), |account| (account.user, account.group)),
            is_active: systemd::is_started(UNIT),
            is_enabled: systemd::is_enabled(UNIT),
            settings,
        })
    }

    /// Returns the actions that configure Bramble and empty its data directory. The Kubernetes API stays available
    /// while they run.
    pub(super) fn prepare(&self) -> Result<Vec<Action>, Failure> {
        let edit = kubernetes_settings::for_migration(self.settings)?;
        if self.is_active {
            // A rollback starts the member with these settings.
            restart::check_settings()?;
        }

        let mut actions = vec![
            Action::control("systemctl", "stop", UNIT, self.is_active.then_some("start")),
            Action::Configure { edit, purpose: "socket, progress notifications, backups".into() },
            Action::Configure {
                edit: listeners::socket_directory(true)?,
                purpose: "private socket, restart after 1 s".into(),
            },
        ];

        let owner = self.owner;
        let dir = &self.data_dir;
        let backups = backup_dir(self.settings.unit()).filter(|dir| *dir == BACKUP_DIR).map(Path::new);
        let missing = [dir.as_path()].into_iter().chain(backups).filter(|dir| !dir.exists());
        actions.extend(missing.map(|dir| Action::CreateDir { dir: dir.into(), owner }));
        if self.is_active || !durable::store_names(dir)?.is_empty() {
            actions.push(Action::MoveStore { dir: dir.clone(), to: self.aside() });
        }
        Ok(actions)
    }

    /// Returns where the store that the service has now is moved.
    fn aside(&self) -> PathBuf {
        durable::unused(&self.data_dir, "before-migration")
    }

    /// Returns the actions that import the data, start Bramble, and give the systemd unit `client` this drop-in.
    pub(super) fn take_over(
        &self,
        from: OldStore,
        client: &str,
        drop_in: String,
    ) -> Result<Vec<Action>, Failure> {
        let mut actions = vec![Action::Import { from: from.clone(), dir: self.data_dir.clone() }];
        if self.has_tls || self.data_dir.join(layout::K3S_TOKEN).exists() {
            // The CAs and the saved flags make it the same cluster, and k3s's earlier tokens open a store that was set aside.
            // Undoing the import removes the copy.
            let fixtures = self.aside().join(layout::FIXTURES);
            let copy =
                Invocation::of(&["cp", "-a", &fixtures.to_string_lossy(), &self.data_dir.to_string_lossy()]);
            let flush = Invocation::of(&["sync", "-f", &self.data_dir.to_string_lossy()]);
            actions.extend([copy, flush].map(|run| Action::Run { run, undo: None }));
        }

        actions.extend([
            Action::CreateDir { dir: socket::DIRECTORY.into(), owner: self.owner },
            Action::control("systemctl", "start", UNIT, Some("stop")),
            Action::CompareKeys { with: from },
            Action::control("systemctl", "enable", UNIT, (!self.is_enabled).then_some("disable")),
            Action::configure(&unit::drop_in(client, UNIT), "start after Bramble", |_| Some(drop_in))?,
        ]);
        Ok(actions)
    }

    /// Returns the action that starts Bramble for `--back`, if it is not running.
    pub(super) fn ensure_active(&self) -> Option<Action> {
        (!self.is_active).then(|| Action::control("systemctl", "start", UNIT, Some("stop")))
    }

    /// Returns the actions that decommission Bramble, and a note for the user.
    pub(super) fn retire(&self, client: &str) -> Result<(Vec<Action>, String), Failure> {
        let to = durable::unused(&self.data_dir, "after-migration");
        let note = format!("Bramble is stopped and disabled. Its data is kept in {}.", to.display());
        let actions = vec![
            Action::configure(&unit::drop_in(client, UNIT), "start without Bramble", |_| None)?,
            Action::control("systemctl", "disable", UNIT, self.is_enabled.then_some("enable")),
            Action::control("systemctl", "stop", UNIT, Some("start")),
            // Move the data away: once the migration's settings are removed, Bramble would serve the Secrets on a TCP
            // port if started.
            Action::MoveStore { dir: self.data_dir.clone(), to },
            Action::Configure {
                edit: listeners::socket_directory(false)?,
                purpose: "remove Bramble's socket".into(),
            },
            Action::Configure {
                edit: kubernetes_settings::without_migration()?,
                purpose: "restore the previous settings".into(),
            },
        ];
        Ok((actions, note))
    }

    /// Returns notes for the user about the running Bramble service.
    pub(super) fn notes(&self) -> Vec<String> {
        let place = backup_dir(self.settings.unit()).unwrap_or("the URL in ETCD_BACKUP_TO");
        vec![
            format!(
                "Only root and Bramble can use the socket: sudo bramblectl --endpoints {ENDPOINT} status"
            ),
            format!(
                "Scheduled backups go to {place}. To keep encrypted ones elsewhere: sudo bramblectl backup setup URL"
            ),
        ]
    }

    /// Returns how k3s gets further servers.
    pub(super) fn growth_note(&self) -> &'static str {
        if self.has_tls {
            "To add a board, run the command that `sudo bramblectl member invite` prints. Then run `sudo bramblectl connect k3s`, \
             first on this board, and then on the new one."
        } else {
            "To add boards: sudo bramble init --service"
        }
    }
}

/// Returns the service's store if it holds a Kubernetes cluster.
pub(super) async fn kubernetes_store(context: Context) -> Result<Option<ServiceStore>, Failure> {
    let Some(service) = context.service()? else { return Ok(None) };
    ServiceStore::of_kubernetes(service, systemd::is_started(UNIT)).await
}
