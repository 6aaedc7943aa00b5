//! Reports why the member on this machine does not run, and what to do next.
//!
//! | cause | who knows it |
//! |---|---|
//! | damaged data, an unusable file, or a cluster that has replaced this one | the data directory |
//! | a setting | `bramble --check-config` |
//! | its removal | the other members |
//! | any other error, or a signal | systemd |
use std::path::{Path, PathBuf};

use bramble_core::data_dir::{DataDirError, DirectoryState, is_read_only, note};
use bramble_core::disk::real::RealDisk;
use bramble_setup::printed;
use bramble_setup::service::{SETTINGS_FILE, ServiceSettings};
use bramble_setup::startup::{Situation, StartVerdict, decide};
use serde::Serialize;
use serde_json::{Value, json};

use crate::cli::report::Report;
use crate::client::{Cause, Connection};
use crate::commands::{rebuild, repair};
use crate::context::{Context, EtcdInstallation};
use crate::files::account;
use crate::files::unit::BRAMBLE as UNIT;
use crate::machine::other_members::{OtherMembers, recorded_cluster};
use crate::machine::systemd::{self, UnitFailure};
use crate::machine::{LocalSetup, has_data, local_member, next_start, restart};

/// A member of this machine that does not run.
pub(crate) struct StoppedMember {
    data_dir: PathBuf,
    explanation: StopExplanation,
}

struct StopExplanation {
    cause: StopCause,
    /// What has happened, what it means for the data, and what to do.
    text: String,
}

/// The names are part of the JSON output.
#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
enum StopCause {
    /// This account may not look.
    Unknown,
    Damage,
    UnusableFile,
    Replaced,
    Settings,
    Removed,
    Failure,
    NoData,
    /// Nobody knows of a fault.
    Stopped,
}

impl StopCause {
    fn explained(self, text: String) -> StopExplanation {
        StopExplanation { cause: self, text }
    }
}

impl StoppedMember {
    /// Returns `None` unless this machine has a member, and nothing runs in its directory or listens at its endpoint.
    pub(crate) async fn find(connection: &Connection, context: Context) -> Option<StoppedMember> {
        let data_dir = data_dir(context)?;
        if local_member::is_seen_running(&data_dir) {
            return None;
        }

        // The process of a member in a container is not visible here.
        let refusal = connection.probe(connection.endpoints.first()?).await?;
        if !matches!(refusal, Cause::NothingListens(_) | Cause::Closed) {
            return None;
        }

        let service = LocalSetup::of_dir(data_dir.clone(), context).service();
        let explanation = Inquiry { dir: &data_dir, service, connection, context }.explain().await?;
        Some(StoppedMember { data_dir, explanation })
    }
}

fn data_dir(context: Context) -> Option<PathBuf> {
    let setup = LocalSetup::find(context);
    if let Some(dir) = setup.member_dir().filter(|dir| has_data(dir)) {
        return Some(dir.to_owned());
    }

    match (EtcdInstallation::all(context).first(), &setup) {
        (Some(server), _) => server.is_bramble.then(|| server.data_dir.clone()),
        // The directory may be closed to this account.
        (None, LocalSetup::Etcd) => local_member::configured_dir(context).filter(|dir| dir.exists()),
        (None, _) => setup.member_dir().map(Path::to_owned),
    }
}

struct Inquiry<'a> {
    dir: &'a Path,
    service: Option<&'a ServiceSettings>,
    connection: &'a Connection,
    context: Context,
}

impl Inquiry<'_> {
    /// Returns `None` if nothing shows that the directory belongs to a member.
    async fn explain(&self) -> Option<StopExplanation> {
        if let Some(found) = self.ask_directory().await.or_else(|| self.ask_settings()) {
            return Some(found);
        }
        if let Some(found) = self.ask_other_members().await.or_else(|| self.ask_systemd()) {
            return Some(found);
        }
        self.without_fault()
    }

    async fn ask_directory(&self) -> Option<StopExplanation> {
        let dir = self.dir;
        let _owner = account::act_for_data_dir(dir, None).ok()?;

        let damage = match DirectoryState::inspect(&RealDisk, dir) {
            Err(DataDirError::Permission { .. }) if !rustix::process::getuid().is_root() => {
                let text =
                    "This account may not read its files. To see the cause, run `sudo bramblectl status`.";
                return Some(StopCause::Unknown.explained(text.to_owned()));
            }
            Ok(DirectoryState::Damaged { path, what }) => Some(format!("{}: {what}", path.display())),
            _ => note::recorded_damage(&RealDisk, dir),
        };
        if let Some(damage) = damage {
            let advice = self.advice_for_damage().await;
            return Some(
                StopCause::Damage.explained(format!("Its data is damaged. {advice}.\nThe damage: {damage}")),
            );
        }

        if let Some(problem) = repair::describe_unusable_file(dir) {
            return Some(
                StopCause::UnusableFile.explained(format!("It needs a file that it cannot use: {problem}.")),
            );
        }

        Situation::of_directory(&RealDisk, dir).ok()?.yielded?;
        match decide(&next_start::survey(dir, self.connection, self.context).await.ok()?) {
            StartVerdict::Excluded(why) | StartVerdict::Refuse(why) | StartVerdict::Wait(why) => {
                Some(StopCause::Replaced.explained(format!("It would not serve if it were started: {why}.")))
            }
            _ => None,
        }
    }

    async fn advice_for_damage(&self) -> String {
        let dir = self.dir;
        let partition = self.service.and_then(|service| service.value("log-partition")).map(PathBuf::from);

        match recorded_cluster(dir) {
            Some(cluster) if partition.is_none() && !is_read_only(dir) => {
                rebuild::advice(&OtherMembers::ask(&cluster, dir, self.connection).await, &cluster, dir)
            }
            _ => format!(
                "To see what is lost and how to get it back, run `{}`, which changes nothing",
                printed::command_with_log("repair", dir, partition.as_deref())
            ),
        }
    }

    fn ask_settings(&self) -> Option<StopExplanation> {
        let problems = restart::settings_problems(self.service?).ok()??;
        Some(StopCause::Settings.explained(format!(
            "It cannot start: {problems}.\nIts data is unchanged, and its settings are in {SETTINGS_FILE}. When you have \
             corrected the problem, run `sudo systemctl restart --no-block {UNIT}`."
        )))
    }

    async fn ask_other_members(&self) -> Option<StopExplanation> {
        let _owner = account::act_for_data_dir(self.dir, None).ok()?;
        let cluster = recorded_cluster(self.dir)?;

        match OtherMembers::ask(&cluster, self.dir, self.connection).await {
            OtherMembers::HaveRemovedIt(names) => {
                Some(StopCause::Removed.explained(rebuild::removal(&names, &cluster, self.dir) + "."))
            }
            _ => None,
        }
    }

    fn ask_systemd(&self) -> Option<StopExplanation> {
        self.service?;
        let what = match systemd::last_failure(UNIT)? {
            UnitFailure::Message(message) => format!("It has exited with this error: {message}."),
            UnitFailure::Result(result) => {
                format!("It has ended unexpectedly, with the result `{result}` in systemd.")
            }
        };
        Some(StopCause::Failure.explained(format!(
            "{what}\n`sudo journalctl -u {UNIT}` shows its log. When you have corrected the problem, run `sudo systemctl \
             restart --no-block {UNIT}`."
        )))
    }

    fn without_fault(&self) -> Option<StopExplanation> {
        let owner = account::act_for_data_dir(self.dir, None).ok()?;
        let situation = Situation::of_directory(&RealDisk, self.dir);
        drop(owner);

        let situation = match situation {
            Ok(situation) => situation,
            Err(error) => {
                return Some(
                    StopCause::UnusableFile.explained(format!("It cannot use its directory: {error}.")),
                );
            }
        };
        let start = next_start::instructions(self.dir, self.context).join("\n");

        if situation.state == DirectoryState::Blank && !situation.is_set_aside {
            if self.service.is_none() {
                let text = "It has no data yet. If you have started it, the last line of its output says why it has exited.";
                let is_named = local_member::named_dir().is_some();
                return is_named.then(|| StopCause::NoData.explained(text.to_owned()));
            }
            return Some(StopCause::NoData.explained(format!(
                "It has no data yet. To create a cluster with TLS, run `sudo bramble init --service`. To join one, run \
                 `sudo bramblectl member invite` on a member, and the command that it prints here. If the settings in \
                 {SETTINGS_FILE} are complete already, go on with them.\n{start}"
            )));
        }

        let what = match self.service {
            Some(_) => {
                "It was stopped, or has not been started. No damage is recorded, and its settings are valid."
            }
            None => {
                "No damage is recorded. If you did not stop it, the last line of its output says why it has exited."
            }
        };
        Some(StopCause::Stopped.explained(format!("{what}\n{start}")))
    }
}

impl Report for StoppedMember {
    fn text(&self) -> String {
        format!("The member in {} does not run. {}\n", self.data_dir.display(), self.explanation.text)
    }

    fn json(&self) -> Value {
        json!({ "data_dir": self.data_dir, "stopped": self.explanation.cause, "reason": self.explanation.text })
    }

    fn code(&self) -> u8 {
        1
    }
}
