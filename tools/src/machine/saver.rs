//! Who will make the backups: the members of Bramble, or the timer for any other server.
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use bramble_core::disk::real::RealDisk;
use bramble_core::shell;
use bramble_health::{Facts, SettingsObstacle};
use bramble_proto::etcdserverpb::StatusRequest;
use bramble_setup::backups::backup_call::{Job, WorkerRequest};
use bramble_setup::backups::backup_url::BackupUrl;
use bramble_setup::printed;
use bramble_setup::service::PASSPHRASE;
use bramble_setup::shared::{names, resolve};
use bramble_setup::startup::new_card::card_plan::CardPlan;
use bramble_setup::systemd::Unit;
use serde::de::DeserializeOwned;

use super::backup_settings::{names_no_closed_file, with_secret_files};
use super::member_settings::IF_BLANK;
use super::running_member::{RunningMember, is_dir_of};
use super::settings_file::Variables;
use super::systemd::{has_systemd, run_in_sandbox};
use super::{LocalSetup, has_data, local_member, restart, timer};
use crate::cli::report::Failure;
use crate::client::Connection;
use crate::client::session::Session;
use crate::client::survey::survey;
use crate::context::{Context, EtcdInstallation};
use crate::files::unit::TIMER;
use crate::files::{account, control};

pub(crate) struct Saver {
    /// The member on this machine, or the timer.
    pub(crate) setup: LocalSetup,
    /// `None` for the timer.
    pub(crate) member: Option<RunningMember>,
    /// The settings that apply before this command.
    pub(crate) present: Variables,
    pub(crate) connection: Connection,
    pub(crate) cluster: Facts,
    pub(crate) context: Context,
}

impl Saver {
    pub(crate) async fn find(connection: Connection, context: Context) -> Result<Saver, Failure> {
        let found = survey(&connection).await;
        let Some(cluster) = found.facts else {
            return Err(unreachable_server(&connection, &found.failures.join("; "), context));
        };

        // Unreadable settings of the service must not divert the backups to the timer.
        context.service()?;
        if let Some(member) = RunningMember::reporting(&cluster, local_member::data_dirs(context))? {
            let setup = LocalSetup::of_dir(member.dir.clone(), context);
            let present = settings_of(&member, &setup);
            return Ok(Saver { setup, member: Some(member), present, connection, cluster, context });
        }

        let Some(unit) = Unit::read(timer::NAME)?.filter(|_| has_systemd()) else {
            return Err(Failure::new(format!(
                "{} is not a member on this machine, so its backups need systemd and {TIMER}: install the package, or run \
                 `bramblectl snapshot save URL` from a scheduler of your own. For a member with a data directory of your \
                 choice, set ETCD_DATA_DIR",
                connection.endpoints.join(",")
            )));
        };
        let present = with_secret_files(unit.variables().clone());
        let setup = LocalSetup::EtcdWithTimer(Box::new(unit));
        Ok(Saver { setup, member: None, present, connection, cluster, context })
    }

    /// Runs a job with the rights of the member or the timer.
    pub(crate) fn work<T: DeserializeOwned>(&self, variables: &Variables, job: Job) -> Result<T, Failure> {
        let request = WorkerRequest { variables: variables.clone(), ssh_files: Default::default(), job };
        match (&self.member, self.setup.unit()) {
            (Some(member), _) => member.work(request),
            (None, unit) => run_in_sandbox(unit.expect("the timer is a unit"), &request),
        }
    }

    /// Returns the present URL of the backups. The member's account may have chosen that URL, so it must not make root
    /// create a directory, hand one over, or write to one of root's own.
    pub(crate) fn present_url(&self) -> Result<Option<&String>, Failure> {
        let url = self.present.get(names::URL);
        if let Some((member, dir)) = self.member.as_ref().zip(url.and_then(|url| BackupUrl(url).folder()))
            && !control::is_of_operator(&member.dir)
            && !dir
                .metadata()
                .is_ok_and(|found| found.uid() != 0 || account::may_owner_write(&member.dir, &dir))
        {
            return Err(Failure::new(format!(
                "the member cannot write to {} on this board. If its backups belong there, mount the disk, and run \
                 `sudo bramblectl backup setup {}`",
                dir.display(),
                shell::quoted(&dir.to_string_lossy())
            )));
        }
        Ok(url)
    }

    /// Returns whether the backups go to a directory that this member does not have.
    pub(crate) fn lacks_directory(&self) -> bool {
        let own = self.cluster.observer.and_then(|id| self.cluster.observations.get(&id)?.settings.as_ref());
        own.is_some_and(|settings| settings.obstacle == Some(SettingsObstacle::LacksDirectory))
    }

    /// A copy's backups would compete with those of its cluster.
    pub(crate) fn refuse_copy(&self) -> Result<(), Failure> {
        self.member.as_ref().map_or(Ok(()), |member| refuse_copy(&member.dir))
    }

    /// The backup of an empty store would compete with those at `url` in a restore.
    pub(crate) async fn refuse_empty_store(&self, url: &str) -> Result<(), Failure> {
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
        if let Some(service) = self.setup.service() {
            let restore =
                printed::command(&format!("snapshot restore {}", shell::quoted(url)), service.data_dir());
            text += &format!(". To get that data back, run `sudo systemctl stop bramble` and `{restore}`");
        }
        Err(Failure::new(text))
    }

    /// Returns the Bramble in etcd's place, if that is the member that has answered.
    pub(crate) fn installed_bramble(&self, context: Context) -> Option<&'static EtcdInstallation> {
        let has_answered = |server: &&EtcdInstallation| is_dir_of(&server.data_dir, &self.cluster);
        EtcdInstallation::all(context).iter().find(has_answered)
    }
}

/// Advises a start only where no other server is, or is likely to come back.
fn unreachable_server(connection: &Connection, cause: &str, context: Context) -> Failure {
    const FLAGS: &str = "pass --endpoints, --cacert, --cert and --key";
    let setup = LocalSetup::find(context);
    if setup.member_dir().is_some_and(local_member::is_running) {
        return Failure::new(format!(
            "the member runs, but does not answer ({cause}): see `sudo bramblectl status`"
        ));
    }
    if local_member::is_default_port_taken() {
        return Failure::new(format!(
            "a server runs on this machine, but this command cannot use it ({cause}): {FLAGS}, as for etcdctl"
        ));
    }

    let expects_etcd = connection.endpoints != Connection::default().endpoints
        || has_data(LocalSetup::Etcd.data_dir(context));
    let advice = match &setup {
        LocalSetup::Service(service) if has_data(service.data_dir()) => match restart::check_settings() {
            Ok(()) => "start the member with `sudo systemctl start bramble`".to_owned(),
            Err(failure) => failure.text,
        },
        LocalSetup::Service(_) if !expects_etcd => {
            format!(
                "on a new board, run `sudo bramble init --service`. To back up etcd, start etcd, and \
                 {FLAGS}"
            )
        }
        _ => format!("start that server, or {FLAGS}"),
    };
    Failure::new(format!("there is nothing to back up ({cause}): {advice}"))
}

fn refuse_copy(dir: &Path) -> Result<(), Failure> {
    let _owner = account::act_for_data_dir(dir, None)?;
    match CardPlan::read(&RealDisk, dir)?.as_ref().and_then(CardPlan::copy_of) {
        Some(backup) => Err(Failure::new(format!(
            "this machine serves a separate copy of {backup}, whose backups would compete with those of \
             the original cluster. If it is to be a store in its own right, run `{}`, and repeat this \
             command with a URL of its own",
            printed::command("keep", dir)
        ))),
        None => Ok(()),
    }
}

/// Includes what the owner has written into the service's settings since the member's start.
fn settings_of(member: &RunningMember, setup: &LocalSetup) -> Variables {
    let mut own = member.own();
    let of_service =
        setup.service().map(|service| with_secret_files(service.variables())).unwrap_or_default();
    own.extend(
        of_service.clone().into_iter().filter(|(name, value)| names::is_shared(name) && !value.is_empty()),
    );

    let resolved = resolve(&own, &member.settings.record);
    let mut settings = resolved.variables();
    member.settings.record.name_login_files(&resolved, &member.dir, &mut settings);
    settings.retain(|name, value| {
        of_service.get(name) == Some(value) || names_no_closed_file(&member.dir, name, value)
    });
    if resolved.lacks_secrets {
        // The board's own passphrase may be one that the cluster has retired.
        settings.remove(PASSPHRASE);
    }
    settings
}
