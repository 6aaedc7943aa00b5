//! The member that runs on this machine, asked through its [socket](bramble_setup::shared::socket).

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bramble_core::data_dir::member_ids;
use bramble_core::disk::real::RealDisk;
use bramble_health::Facts;
use bramble_setup::backups::backup_call::{WorkerReply, WorkerRequest};
use bramble_setup::portable;
use bramble_setup::settings::Variables;
use bramble_setup::shared::socket::{self, ChangeOutcome, MemberSettings, SettingsRequest};
use bramble_setup::shared::{RecordChange, SettingsRecord, names};
use serde::de::DeserializeOwned;

use super::member_settings::FOLDER;
use crate::cli::report::Failure;
use crate::files::account;

const SHOW_WITHIN: Duration = Duration::from_secs(5);
/// A change may wait for an election, and a job for a storage that is retried.
const WORK_WITHIN: Duration = Duration::from_secs(600);

pub(crate) struct RunningMember {
    pub(crate) dir: PathBuf,
    pub(crate) settings: MemberSettings,
}

impl RunningMember {
    /// Returns `None` if no member answers in this data directory. Its record may be stale.
    pub(crate) fn in_dir(dir: &Path) -> Option<RunningMember> {
        let settings = socket::ask(dir, &SettingsRequest::Show, SHOW_WITHIN).ok()?;
        Some(RunningMember { dir: dir.to_owned(), settings })
    }

    /// Returns `None` unless a member in this data directory has made sure that its record is the newest.
    pub(crate) fn newest_record(dir: &Path) -> Option<SettingsRecord> {
        let answer: Result<MemberSettings, String> =
            socket::ask(dir, &SettingsRequest::ShowNewest, SHOW_WITHIN).ok()?;
        Some(answer.ok()?.record)
    }

    /// Returns the member that the report is from, with the cluster's newest record, if it runs in one of these directories.
    /// Fails if the cluster could take no change now.
    pub(crate) fn reporting(
        cluster: &Facts,
        dirs: impl IntoIterator<Item = PathBuf>,
    ) -> Result<Option<RunningMember>, Failure> {
        let mut silent = None;
        for dir in dirs.into_iter().filter(|dir| is_dir_of(dir, cluster)) {
            match socket::ask::<Result<_, String>>(&dir, &SettingsRequest::PrepareChange, WORK_WITHIN) {
                Ok(Ok(settings)) => return Ok(Some(RunningMember { dir, settings })),
                Ok(Err(why)) => return Err(Failure::new(why)),
                Err(error) => silent = Some(no_answer(&dir, &error)),
            }
        }
        silent.map_or(Ok(None), Err)
    }

    /// Returns the member's own settings, with absolute paths.
    pub(crate) fn own(&self) -> Variables {
        let mut own = self.settings.own.clone();
        for name in portable::FILE_VARIABLES.into_iter().chain([FOLDER, names::ENCRYPT_TO]) {
            if let Some(value) = own.get_mut(name)
                && !["passphrase", "none"].contains(&value.as_str())
                && let path = self.settings.working_dir.join(&value)
                && path.exists()
            {
                *value = path.display().to_string();
            }
        }
        own
    }

    /// Changes the cluster's settings, and reads them again.
    pub(crate) fn change(&mut self, change: RecordChange) -> Result<ChangeOutcome, Failure> {
        let outcome =
            self.ask::<Result<_, String>>(&SettingsRequest::Change(change))?.map_err(Failure::new)?;
        self.settings = self.ask(&SettingsRequest::Show)?;
        Ok(outcome)
    }

    /// Runs a job with the member's rights, and in its sandbox.
    pub(crate) fn work<T: DeserializeOwned>(&self, request: WorkerRequest) -> Result<T, Failure> {
        self.ask::<WorkerReply<T>>(&SettingsRequest::Work(Box::new(request)))?.map_err(Failure::of_worker)
    }

    fn ask<T: DeserializeOwned>(&self, request: &SettingsRequest) -> Result<T, Failure> {
        socket::ask(&self.dir, request, WORK_WITHIN).map_err(|error| {
            Failure::new(format!(
                "the member has stopped answering ({error}), so it is unknown whether it has carried out \
                 the request. Check the settings with `bramblectl config`, and repeat this command"
            ))
        })
    }
}

fn no_answer(dir: &Path, error: &io::Error) -> Failure {
    Failure::new(format!(
        "the member in {} takes no settings from this command ({error}). Run it with sudo on the member's machine, or inside \
         its container. After an upgrade, restart the member first",
        dir.display()
    ))
}

/// Returns whether a directory has the IDs of the member that the report is from.
pub(super) fn is_dir_of(dir: &Path, cluster: &Facts) -> bool {
    let Ok(_owner) = account::act_for_data_dir(dir, None) else { return false };
    member_ids(&RealDisk, dir)
        .is_some_and(|ids| ids.cluster == cluster.cluster && Some(ids.member) == cluster.observer)
}
