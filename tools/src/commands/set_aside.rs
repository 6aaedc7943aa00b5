//! `bramblectl set-aside` and `keep`: the operator's choice between a member's data and the cluster of its peers.
use std::path::{Path, PathBuf};

use bramble_core::data_dir::marker::Marker;
use bramble_core::data_dir::{DataDirError, DirectoryState, etcd_guard};
use bramble_core::disk::real::RealDisk;
use bramble_health::text::list;
use bramble_setup::host::waiting::WaitingMember;
use bramble_setup::operator::{Operator, StoreChoice};
use bramble_setup::startup::evidence::markers::check_markers;
use bramble_setup::startup::new_card::survey::{MachineState, Survey, SurveyFinding};
use bramble_setup::startup::sought;
use bramble_setup::startup::store_choice::{self, Kept, SetAside, inspect};
use serde_json::{Value, json};

use crate::cli::confirm::Consent;
use crate::cli::report::{CommandResult, Failure, Report, done};
use crate::client::Connection;
use crate::context::Context;
use crate::machine::next_start;

struct SetAsideReport {
    subject: &'static str,
    data_dir: PathBuf,
    kept_at: PathBuf,
    next_step: &'static str,
}

/// Moves the store in `data_dir` to a subdirectory. Settings and certificates stay.
///
/// # Errors
/// The directory holds no store, or a member uses it.
pub(crate) fn run(data_dir: &Path) -> CommandResult {
    let SetAside { kept_at, was_told_to_join, had_peers } = store_choice::set_aside(&inspect(data_dir)?)?;
    let next_step = if was_told_to_join {
        "If the member is waiting, it now joins by itself. Otherwise repeat the join."
    } else if !had_peers {
        "The member had no peers. Unless it joins a cluster, its next start creates an empty store."
    } else {
        "The member now joins the cluster of its former peers, and copies their data. Start it, unless it is waiting \
         already."
    };
    done(SetAsideReport { subject: "data", data_dir: data_dir.to_owned(), kept_at, next_step })
}

/// Like [`run`], and puts back the files of etcd that the member has imported.
///
/// # Errors
/// There are no such files, or a member uses the directory.
pub(crate) fn restore_etcd(data_dir: &Path) -> CommandResult {
    let kept_at = etcd_guard::return_to_etcd(data_dir)?.unwrap_or_default();
    let next_step = "member/ holds etcd's files again. They lack the writes since the import. Run this command on all members \
         before you start etcd.";
    done(SetAsideReport { subject: "data", data_dir: data_dir.to_owned(), kept_at, next_step })
}

/// Renames a marker file that is damaged or unreadable, so that the member goes on without it.
///
/// # Errors
/// There is no such marker, it can be read, or it cannot be renamed.
pub(crate) fn unusable_marker(data_dir: &Path, name: &str) -> CommandResult {
    // The log gives the whole path.
    let file_name = Path::new(name).file_name().unwrap_or_default();
    let Some(&marker) = Marker::ALL.iter().find(|marker| file_name.eq_ignore_ascii_case(marker.name()))
    else {
        return Err(Failure::new(format!(
            "{name} is not a marker file; `bramblectl doctor` prints the command for an unusable one"
        )));
    };
    if !data_dir.is_dir() {
        return Err(Failure::new(format!("{} is not a directory; check --data-dir", data_dir.display())));
    }

    // Only the second check finds content that does not parse.
    let errors = [marker.read(&RealDisk, data_dir).err(), check_markers(&RealDisk, data_dir).err()];
    let is_about_marker = |error: &DataDirError| matches!(error, DataDirError::UnusableMarker { source, .. } if source.marker == marker);
    if !errors.iter().flatten().any(is_about_marker) {
        marker.read(&RealDisk, data_dir)?;
        return Err(Failure::new(format!(
            "nothing was changed, because {} is intact, missing or not needed",
            data_dir.join(marker.name()).display()
        )));
    }

    let is_restored = DirectoryState::inspect(&RealDisk, data_dir)? == DirectoryState::Restored;
    if is_restored && WaitingMember::is_in(data_dir) {
        return Err(Failure::new(
            "nothing was changed, because the waiting member would serve the restored data at once, without the \
             checks that depend on that file. Stop the member, repeat this command, and then repeat the restore or \
             import",
        ));
    }

    let kept_at = marker.set_aside(data_dir)?;
    let next_step = if is_restored {
        "Repeat the restore or import before you start the member."
    } else {
        "The store is unchanged. A member that is waiting now continues by itself. If it exits in order to rejoin \
         its cluster, start it once more."
    };
    done(SetAsideReport { subject: "marker file", data_dir: data_dir.to_owned(), kept_at, next_step })
}

/// Allows the member to do what [`run`] does, once it finds a rival serving. Only the member can ask its peers.
///
/// # Errors
/// The directory holds no store, or cannot be written.
pub(crate) fn if_superseded(data_dir: &Path) -> CommandResult {
    store_choice::record(StoreChoice::SetAsideIfSuperseded, data_dir)?;

    let text = "The member moves its data to a subdirectory and joins the other cluster as soon as it finds that \
        cluster serving. Start it, unless it is waiting already. To cancel this before the data is moved, run \
        `bramblectl keep --data-dir DIR`.";
    done(ChoiceReport { data_dir: data_dir.to_owned(), is_changed: true, text })
}

/// Like [`keep`], but a new card first asks the members of its backup, as its restore did.
///
/// # Errors
/// Also: one of them runs, and the operator does not consent.
pub(crate) async fn survey_and_keep(
    data_dir: &Path,
    consent: Consent,
    connection: &Connection,
    context: Context,
) -> CommandResult {
    let situation = inspect(data_dir)?;
    if situation.awaits_first_start() && !situation.overrules() {
        let situation = next_start::survey(data_dir, connection, context).await?;
        confirm_takeover(&situation.survey_for_advice(), data_dir, consent)?;
    }
    keep(data_dir)
}

fn confirm_takeover(survey: &Survey, data_dir: &Path, consent: Consent) -> Result<(), Failure> {
    let risk = match survey.finding() {
        SurveyFinding::Serves(member) => {
            return Err(Failure::new(format!(
                "nothing was changed, because the cluster serves at {member}. This board joins it when it starts. If \
                 it cannot, `bramblectl status` says why. To serve the backup instead, stop all members of that \
                 cluster, and repeat this command"
            )));
        }
        SurveyFinding::Uncertain => format!(
            "Warning: if a board that cannot be asked serves, this command creates a second store beside it, and \
             clients of the two see different data. To join a cluster from `bramble init` instead, {}",
            Operator::CommandLine.join_by_invitation(data_dir)
        ),
        SurveyFinding::Survivor(survivor) => format!(
            "Warning: {survivor} has newer data than the backup, and this command replaces it. {}",
            survey.rescue_steps(survivor, Operator::CommandLine, data_dir).join(" ")
        ),
        SurveyFinding::Nobody => {
            let silent = survey.names(MachineState::Silent);
            if !silent.is_empty() {
                eprintln!(
                    "Warning: no answer from {}. If such a board still has its data, that is newer than the backup.",
                    list(&silent)
                );
            }
            return Ok(());
        }
    };

    eprintln!("The members of the backup's cluster:");
    survey.0.iter().for_each(|line| eprintln!("  {line} {}", line.state));
    consent.confirm(&risk)
}

/// Chooses this member's store. That releases a member that has yielded, or it accepts a store that is a copy, that is
/// older than its backups, or that was created empty beside them.
///
/// # Errors
/// The directory holds no store, or cannot be written.
pub(crate) fn keep(data_dir: &Path) -> CommandResult {
    let situation = inspect(data_dir)?;
    let Kept { is_released, is_rollback_accepted: is_accepted, is_empty_by_choice } =
        store_choice::keep(&situation)?;

    let is_new_card = situation.awaits_first_start();
    let is_copy = situation.copy_of().is_some();
    let is_changed = is_new_card || is_released || is_copy || is_accepted || is_empty_by_choice;

    let text = if is_new_card && situation.lacks_authorities() {
        "This board now serves the backup, with new CAs. Start it, unless it is waiting already. Then add each other board \
         with `bramblectl member invite`, and run `bramblectl cert renew --dir DIR` for each client."
    } else if is_new_card {
        "This board now serves the backup, unless it finds its cluster serving. Start it, unless it is waiting already. The \
         other new cards join it."
    } else if sought::has_yielded(&situation) {
        "This member now serves its own data, even while its former peers run. Stop those peers, or clients may \
         reach two stores with different data."
    } else if is_released {
        "This member now serves its own data, provided that the other cluster is stopped; otherwise it waits again. \
         Run this command on each member that has this data. If those members are no longer a majority of their \
         cluster, run `bramblectl recover --data-dir DIR` on one of them."
    } else if is_copy && !is_accepted {
        "This store no longer counts as a copy, so it may serve real clients. It did not get the original's backup \
         settings, and makes backups only after you set them up."
    } else if is_accepted {
        "The rollback is accepted, and a member that waits now serves. The backups that have the lost writes are \
         kept. In --backup-dir, they move to rolled-back/. At --backup-to, a restore asks which of the two \
         histories you mean, and `bramblectl status` shows the URL of this store's history."
    } else if is_empty_by_choice {
        "The member keeps its store, and no longer reports the backups that it did not restore. They stay where they are."
    } else {
        "This member has not yielded to another store, and no other choice is pending, so nothing was changed."
    };
    done(ChoiceReport { data_dir: data_dir.to_owned(), is_changed, text })
}

/// Makes a restored member's store a copy, which serves without the member's flags.
///
/// # Errors
/// The store is not of that kind, or the directory cannot be written.
pub(crate) fn drill(data_dir: &Path) -> CommandResult {
    store_choice::record(StoreChoice::KeepAsDrill, data_dir)?;
    let text = "This store is now a copy for a drill. Its cluster does not get what clients write to it. Start the member, \
                unless it is waiting already.";
    done(ChoiceReport { data_dir: data_dir.to_owned(), is_changed: true, text })
}

/// A choice that the member acts on.
struct ChoiceReport {
    data_dir: PathBuf,
    is_changed: bool,
    text: &'static str,
}

impl Report for ChoiceReport {
    fn text(&self) -> String {
        format!("{}\n", self.text)
    }

    fn json(&self) -> Value {
        json!({ "data_dir": self.data_dir, "changed": self.is_changed })
    }
}

impl Report for SetAsideReport {
    fn text(&self) -> String {
        let next = self.next_step;
        format!("The {} was moved to {}.\n{next}\n", self.subject, self.kept_at.display())
    }

    fn json(&self) -> Value {
        json!({ "data_dir": self.data_dir, "kept_at": self.kept_at })
    }
}
