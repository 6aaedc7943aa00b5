//! `bramblectl rebuild`: replaces a member's data with a copy from the other members.
use std::path::{Path, PathBuf};

use bramble_core::data_dir::aside::set_aside_for;
use bramble_core::data_dir::peers::PeerNote;
use bramble_core::data_dir::{DataDirError, DirectoryState, is_read_only};
use bramble_core::disk::real::RealDisk;
use bramble_core::repair::former_cluster;
use bramble_core::shell;
use bramble_health::text::list;
use bramble_setup::{layout, printed};
use clap::Args;
use serde_json::{Value, json};

use crate::cli::confirm::Consent;
use crate::cli::report::{CommandResult, Failure, Report, done};
use crate::client::Connection;
use crate::context::Context;
use crate::files::account;
use crate::files::handover::is_same_path;
use crate::files::unit::BRAMBLE as UNIT;
use crate::machine::next_start;
use crate::machine::other_members::{OtherMembers, recorded_cluster};
use crate::machine::systemd::{is_started, systemctl};

/// Arguments of `rebuild`.
#[derive(Debug, Args)]
pub struct Rebuild {
    /// The member's data directory [default: that of the service]
    #[arg(long, env = "ETCD_DATA_DIR")]
    data_dir: Option<PathBuf>,
    #[command(flatten)]
    consent: Consent,
}

impl Rebuild {
    pub(crate) fn data_dir(&self, context: Context) -> &Path {
        let of_service = || context.installation().data_dir().unwrap_or(Path::new(layout::SERVICE_DIR));
        self.data_dir.as_deref().unwrap_or_else(of_service)
    }

    /// Moves the store to a subdirectory, so that the member joins its cluster again. Restarts the service for that.
    ///
    /// # Errors
    /// The other members do not serve without this one, or the store cannot be moved. It is then unchanged.
    pub(crate) async fn run(self, connection: &Connection, context: Context) -> CommandResult {
        let dir = self.data_dir(context);
        let cluster = cluster_of(dir)?;

        let others = OtherMembers::ask(&cluster, dir, connection).await;
        match &others {
            OtherMembers::HaveAllData(_) => {}
            OtherMembers::CannotBeAsked(names) => self.consent.confirm(&format!(
                "Warning: this command cannot ask {}. Continue only if `bramblectl status` on another member shows a leader.",
                list(names)
            ))?,
            _ => return Err(Failure::new(format!("nothing was changed. {}", advice(&others, &cluster, dir)))),
        }

        let is_service = context.service()?.is_some_and(|service| is_same_path(service.data_dir(), dir));
        let was_started = is_service && is_started(UNIT);
        // Without systemd, the owner starts the member.
        let controls_service = is_service && control_service(&["stop"]).is_ok();

        let moved = set_aside(dir);
        if controls_service && (moved.is_ok() || was_started) {
            control_service(&["start", "--no-block"])?;
        }

        let mut next_steps = Vec::new();
        if !controls_service {
            next_steps = next_start::instructions(dir, context);
        }
        done(RebuildReport { data_dir: dir.to_owned(), kept_at: moved?, next_steps })
    }
}

fn cluster_of(dir: &Path) -> Result<PeerNote, Failure> {
    if !DirectoryState::inspect(&RealDisk, dir)?.has_store() {
        return Err(Failure::new(format!("{} holds no store; check --data-dir", dir.display())));
    }
    if is_read_only(dir) {
        return Err(DataDirError::ReadOnly { path: dir.to_owned() }.into());
    }

    let cluster = match recorded_cluster(dir) {
        Some(cluster) => cluster,
        None => former_cluster(dir)?,
    };
    if cluster.others.is_empty() {
        return Err(Failure::new(format!(
            "nothing was changed, because this member knows no other member that could have its data. To see what can be \
             repaired, run `{}`",
            printed::command("repair", dir)
        )));
    }
    Ok(cluster)
}

fn set_aside(dir: &Path) -> Result<PathBuf, DataDirError> {
    Ok(set_aside_for(&RealDisk, dir, former_cluster(dir)?, None)?.unwrap_or_default())
}

fn control_service(words: &[&str]) -> Result<String, Failure> {
    let _root = account::as_root()?;
    systemctl(&[words, &[UNIT]].concat())
}

/// Says what the other members mean for a member whose data is damaged, and what to do.
pub(crate) fn advice(others: &OtherMembers, cluster: &PeerNote, dir: &Path) -> String {
    let rebuild = printed::command("rebuild", dir);
    match others {
        OtherMembers::HaveAllData(names) => format!(
            "{} {} all the data, so nothing is lost. To copy it to this member, run `{rebuild}`",
            list(names),
            if names.len() == 1 { "has" } else { "have" }
        ),
        OtherMembers::CannotBeAsked(names) => format!(
            "If `bramblectl status` on another member ({}) shows a leader, that cluster has all the data. To copy it to \
             this member, run `{rebuild}`",
            names.join(", ")
        ),
        OtherMembers::MayNeedItsVote => format!(
            "The cluster may need this member's vote. Start any member that is down, and then run `{rebuild}`. If all \
             members run already, stop this one first, and check that `bramblectl status` on another member still shows a \
             leader. If it shows none, the cluster needs this member, so start it again"
        ),
        OtherMembers::DoNotServe(names) => format!(
            "The other members ({}) do not serve now, so it is not certain that they have all the data. Start them, and \
             then run `{rebuild}`. If they cannot form a quorum without this member, `{}` shows the other ways",
            names.join(", "),
            printed::command("repair", dir)
        ),
        OtherMembers::HaveRemovedIt(names) => removal(names, cluster, dir),
    }
}

/// Says that the member was removed, according to the members with these names, and how to add it again.
pub(crate) fn removal(names: &[String], cluster: &PeerNote, dir: &Path) -> String {
    // The member sets its own name when it starts.
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let urls = if cluster.own_urls.is_empty() { "URL".to_owned() } else { cluster.own_urls.join(",") };

    format!(
        "This member was removed from its cluster, according to {}. Its data remains in {}, and is no longer current. To \
         add it again, run `{}{}` on another member, and then start this one",
        list(names),
        dir.display(),
        printed::sudo(dir),
        shell::command("bramblectl member add {} --peer-urls={}", &[&name, &urls])
    )
}

struct RebuildReport {
    data_dir: PathBuf,
    kept_at: PathBuf,
    /// How to start the member; empty if this command has started its service.
    next_steps: Vec<String>,
}

impl Report for RebuildReport {
    fn text(&self) -> String {
        let moved = format!("The member's former data was moved to {}.", self.kept_at.display());
        if self.next_steps.is_empty() {
            return format!(
                "{moved}\nThe service is starting, and copies the data from the other members. `sudo bramblectl status` \
                 shows its progress.\n"
            );
        }
        format!(
            "{moved}\nThe member copies the data from the others when it starts.\n{}\n",
            self.next_steps.join("\n")
        )
    }

    fn json(&self) -> Value {
        json!({ "data_dir": self.data_dir, "kept_at": self.kept_at, "started": self.next_steps.is_empty() })
    }
}
