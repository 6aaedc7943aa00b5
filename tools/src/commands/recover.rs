//! `bramblectl recover`: shows the state of a member whose cluster has lost quorum, and makes it the only member.
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use bramble_core::members::Peer;
use bramble_core::repair::{Examination, RecoveryOptions};
use bramble_core::shell;
use bramble_core::types::LogId;
use bramble_setup::printed;
use clap::Args;
use serde_json::{Value, json};

use crate::cli::prompt;
use crate::cli::report::{self, CommandResult, Failure, done};
use crate::files::cluster_record::ClusterRecord;
use crate::files::former_witness;

/// Arguments of `bramblectl recover`.
#[derive(Debug, Args)]
pub struct Recover {
    /// The data directory of a stopped server
    #[arg(long, env = "ETCD_DATA_DIR")]
    data_dir: PathBuf,
    /// The partition that holds the log, if the server runs with this flag
    #[arg(long, env = "ETCD_LOG_PARTITION")]
    log_partition: Option<PathBuf>,
    /// Makes this member the only one of its cluster, with all its data; asks for confirmation
    #[arg(long)]
    single: bool,
    /// Does not ask for confirmation
    #[arg(long, requires = "single")]
    yes: bool,
    /// Leaves the cluster's witness alone, for a drill on a copy; otherwise the recovered member deletes its record
    #[arg(long, requires = "single")]
    keep_witness: bool,
    /// Keeps revisions and history, even if the other members may have used the next revisions
    #[arg(long, requires = "single")]
    keep_revisions: bool,
}

/// The member's state, and what was done.
struct RecoveryReport {
    data_dir: PathBuf,
    log_partition: Option<PathBuf>,
    cluster: ClusterRecord,
    newest: Option<LogId>,
    /// The location of the old files, and the revision from which the member resumes. Set after conversion to a
    /// single-member cluster.
    alone: Option<(PathBuf, Option<i64>)>,
    /// What the cluster's witness says, or what became of it.
    witness: Option<String>,
}

impl Recover {
    /// Returns the data directory that the command works on.
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Returns the partition that holds the log.
    pub fn log_partition(&self) -> Option<&Path> {
        self.log_partition.as_deref()
    }

    /// Shows the member's state and, with `--single`, converts it to a single-member cluster.
    ///
    /// # Errors
    /// The error message states the cause and the remedy.
    pub fn run(self) -> CommandResult {
        let examination = Examination::with_log_on(&self.data_dir, self.log_partition.as_deref())?;
        let cluster = ClusterRecord::of(&examination, &self.data_dir)?;
        let newest = examination.newest();
        let Recover { data_dir, log_partition, single, yes, keep_witness, keep_revisions } = self;
        let witness = examination.members_and_witness()?.1;
        let voting = witness.as_ref().filter(|witness| cluster.members.is_voter(witness.id));
        let loss = voting.map(|witness| former_witness::describe_loss(witness, &cluster, newest));
        let mut report =
            RecoveryReport { data_dir, log_partition, cluster, newest, alone: None, witness: loss };

        if single {
            if !yes {
                report.witness.iter().for_each(|loss| eprintln!("{loss}"));
                if witness.is_some() && !keep_witness {
                    eprintln!(
                        "The witness will no longer vote for the old cluster. For a drill, add --keep-witness."
                    );
                }
                confirm(&report.cluster.name(), &report.data_dir)?;
            }

            let options = RecoveryOptions { keep_revisions, keep_witness };
            let done = examination.recover(options)?;
            report.alone = Some((done.kept_at, done.revision));
            report.witness = former_witness::announce_fence(&report.data_dir);
        }
        done(report)
    }
}

/// Asks the user to type the member's name.
fn confirm(name: &str, dir: &Path) -> Result<(), Failure> {
    eprintln!(
        "Writes that only the other members have will be lost. Move their data directories away before they \
         start again."
    );
    let typed = prompt::visible(&format!(
        "This turns member {name} ({}) into a single-member cluster. To confirm, type its name: ",
        dir.display()
    ))?;

    if typed.trim() == name {
        return Ok(());
    }
    Err(Failure::new(format!("{:?} is not {name}: nothing was changed", typed.trim())))
}

impl RecoveryReport {
    /// Writes the instructions to show when nothing was changed.
    fn before(&self, out: &mut String) {
        let others: Vec<String> = self.cluster.others().map(|(name, _)| name).collect();
        if others.is_empty() {
            line(out, "This is the only member of its cluster, so no recovery is needed: start it.");
            return;
        }

        line(
            out,
            &format!(
                "The other members are {}. If a quorum can still be started, start it: no data is lost.",
                others.join(", ")
            ),
        );

        line(
            out,
            "If quorum is lost permanently, run this command on each surviving member. Choose the one with the highest",
        );
        line(out, "term and, among equal terms, the highest entry. Recover only that member:");
        let recover = printed::command_with_log("recover", &self.data_dir, self.log_partition.as_deref());
        line(out, &format!("  {recover} --single"));
    }

    /// Writes the instructions to show after conversion to a single-member cluster.
    fn after(&self, kept_at: &Path, out: &mut String) {
        line(
            out,
            &format!("The old files are in {}; keep them until the cluster works again.", kept_at.display()),
        );
        line(
            out,
            "Move the lost members' data directories away before they start again. If a majority of\n\
             them restarts while this member is down, they will serve clients without this member's writes.",
        );

        line(
            out,
            "Start this member with its old flags. Then add the other members back one at a time, each with an \
             empty data directory:",
        );

        if self.cluster.makes_certificates {
            // A member that has lost its data has also lost its certificate, and needs an invitation to obtain a new
            // one.
            line(out, "  here   bramblectl member invite");
            line(out, "  there  the printed command, followed by that member's old flags");
            return;
        }

        let own = self.cluster.members.peers.get(&self.cluster.own);
        let own = own.map_or_else(String::new, |own| initial(&self.cluster.name(), own));
        for (name, peer) in self.cluster.others() {
            let urls = peer.peer_urls.join(",");
            line(out, &shell::command("  here   bramblectl member add {} --peer-urls={}", &[&name, &urls]));

            let members = format!("{own},{}", initial(&name, peer));
            let start = shell::command("bramble --name={} --initial-cluster={}", &[&name, &members]);
            line(out, &format!("  there  {start} --initial-cluster-state=existing …"));
        }
    }
}

/// Returns the member's entry in `--initial-cluster`.
fn initial(name: &str, peer: &Peer) -> String {
    let urls: Vec<String> = peer.peer_urls.iter().map(|url| format!("{name}={url}")).collect();
    urls.join(",")
}

fn line(out: &mut String, text: &str) {
    // Writing to a string cannot fail.
    let _ = writeln!(out, "{text}");
}

impl report::Report for RecoveryReport {
    fn text(&self) -> String {
        let mut out = String::new();
        let dir = self.data_dir.display();
        let name = self.cluster.name();
        let newest =
            self.newest.map_or("no entry".to_owned(), |id| format!("term {}, entry {}", id.term, id.index));
        line(&mut out, &format!("{dir}: member {name}, last log entry: {newest}"));

        match &self.alone {
            None => self.before(&mut out),
            Some((kept_at, revision)) => {
                let revision = revision.map_or(String::new(), |revision| format!(" at revision {revision}"));
                line(&mut out, &format!("{name} is now the only member{revision}."));
                self.after(kept_at, &mut out);
            }
        }
        self.witness.iter().for_each(|text| line(&mut out, text));
        out
    }

    fn json(&self) -> Value {
        let members: Vec<Value> = self
            .cluster
            .members
            .peers
            .iter()
            .map(|(id, peer)| json!({ "id": format!("{id:x}"), "name": peer.name, "peer_urls": peer.peer_urls }))
            .collect();

        json!({
            "data_dir": self.data_dir,
            "member": format!("{:x}", self.cluster.own),
            "members": members,
            "newest": self.newest.map(|id| json!({ "term": id.term, "index": id.index })),
            "witness": self.witness,
            "alone": self.alone.is_some(),
            "kept_at": self.alone.as_ref().map(|(kept_at, _)| kept_at),
            "revision": self.alone.as_ref().and_then(|(_, revision)| *revision),
        })
    }
}
