//! The commands that turn a backup into an etcd cluster again.
use std::path::Path;
use std::time::UNIX_EPOCH;

use bramble_proto::etcdserverpb::{Member, MemberListRequest};
use bramble_store::disk::real::RealDisk;
use bramble_store::disk::{Disk, Open};
use bramble_store::shell;
use bramble_store::snapshot::bbolt::{Bbolt, BboltError};

use crate::cli::interruption::{ReadMonitor, cancellable};
use crate::cli::report::Failure;
use crate::client::session::Session;
use crate::commands::import::RAISE;

/// The file into which a backup at a URL is exported for etcdutl.
const EXPORTED: &str = "etcd-restore.db";
const STEPS: &str = "Restore etcd: stop all its members, run the commands below, and start each member on its new directory DIR\n";
/// Without these flags, each machine would become a cluster of its own.
const FOR_SEVERAL: &str = "  This makes a cluster of one member. For several, add each member's --name and \
     --initial-advertise-peer-urls, and an --initial-cluster that lists them all\n";

/// The etcd cluster that a restore makes.
#[derive(Debug)]
pub(super) struct EtcdRestore {
    /// The value for `--bump-revision`.
    bump: i64,
    /// The voters, sorted by name; empty if they are unknown.
    members: Vec<Member>,
}

impl EtcdRestore {
    /// Plans the restore of a file in etcd's format.
    pub(super) fn read(file: &Path, reading: &ReadMonitor) -> Result<EtcdRestore, Failure> {
        let bump = bump_for(file, reading)
            .map_err(|failure| Failure::new(format!("{}: {}", file.display(), failure.text)))?;
        Ok(EtcdRestore { bump, members: Vec::new() })
    }

    /// Like [`EtcdRestore::read`], on a thread of its own.
    pub(super) async fn of_file(file: &Path) -> Result<EtcdRestore, Failure> {
        let file = file.to_owned();
        cancellable(move |reading| EtcdRestore::read(&file, reading)).await
    }

    /// Asks for the members. The backup is of use without them, so a failure is ignored.
    pub(super) async fn with_members(self, session: &Session) -> EtcdRestore {
        let request = session.request(MemberListRequest::default());
        let answer = session.with_deadline(session.cluster().member_list(request)).await;
        let mut members = answer.map(|answer| answer.members).unwrap_or_default();

        // A member that has never started has no name.
        members
            .retain(|member| !member.is_learner && !member.name.is_empty() && !member.peer_ur_ls.is_empty());
        members.sort_by(|one, other| one.name.cmp(&other.name));
        EtcdRestore { members, ..self }
    }

    /// Returns the lines for a file in etcd's format. `flags` are further flags of etcdutl, each after a space.
    pub(super) fn text_for_file(&self, file: &Path, flags: &str) -> String {
        format!("{STEPS}{}", self.etcdutl_lines(file, flags))
    }

    /// Returns the lines for a backup that must be exported first. `source` names it, quoted for a shell.
    pub(super) fn text_for_export(&self, source: &str) -> String {
        let restore = self.etcdutl_lines(Path::new(EXPORTED), "");
        format!("{STEPS}  bramblectl export {source} --format etcd --to {EXPORTED}\n{restore}")
    }

    fn etcdutl_lines(&self, file: &Path, flags: &str) -> String {
        // Without the bump, Kubernetes' caches would take the restored state for one that they have seen.
        let restore = shell::command("etcdutl snapshot restore {}", &[&file]);
        let restore = format!("  {restore}{flags} --bump-revision {} --mark-compacted", self.bump);
        if self.members.is_empty() {
            return format!("{restore} --data-dir DIR\n{FOR_SEVERAL}");
        }

        let mut entries = Vec::new();
        for member in &self.members {
            entries.extend(member.peer_ur_ls.iter().map(|url| format!("{}={url}", member.name)));
        }
        let cluster = entries.join(",");
        // A new token makes a new cluster ID, so a member that was not restored cannot join with its old data.
        let token = format!("restored-{}", UNIX_EPOCH.elapsed().unwrap_or_default().as_secs());

        let mut lines = String::new();
        for member in &self.members {
            let membership = shell::command(
                "--name {} --initial-advertise-peer-urls {} --initial-cluster {} --initial-cluster-token {}",
                &[&member.name, &member.peer_ur_ls.join(","), &cluster, &token],
            );
            lines += &format!("{restore} {membership} --data-dir DIR\n");
        }
        lines
    }
}

/// etcdutl adds the bump to the revision of the newest record. If nothing was written since an earlier restore, that is a
/// whole bump behind the store's revision, and [`RAISE`] alone would hand out the same revisions again.
fn bump_for(file: &Path, reading: &ReadMonitor) -> Result<i64, Failure> {
    let mut database = Bbolt::open(reading.of(RealDisk.open(file, Open::Read)?))?;
    let buckets = database.buckets()?;
    let bucket = |name: &str| buckets.iter().find(|bucket| bucket.name == name.as_bytes());
    let (Some(meta), Some(records)) = (bucket("meta"), bucket("key")) else { return Ok(RAISE) };

    let mut compacted = 0;
    database.walk(meta, |name, value| {
        if name == b"scheduledCompactRev" || name == b"finishedCompactRev" {
            compacted = compacted.max(main_revision(value));
        }
        Ok::<(), BboltError>(())
    })?;
    if compacted < RAISE / 2 {
        return Ok(RAISE);
    }

    let mut newest = 0;
    database.walk(records, |name, value| {
        // etcdutl marks its own bump with an empty record, which an export does not have.
        if !value.is_empty() {
            newest = main_revision(name);
        }
        Ok::<(), BboltError>(())
    })?;

    // Rounding to whole bumps leaves at least half of one above the store's revision.
    let behind = compacted.saturating_sub(newest).max(0);
    let bumps_behind = behind.saturating_add(RAISE / 2) / RAISE;
    Ok(RAISE.saturating_mul(1 + bumps_behind))
}

/// Decodes the first half of a revision as etcd stores it.
fn main_revision(stored: &[u8]) -> i64 {
    stored.first_chunk().map_or(0, |bytes| i64::from_be_bytes(*bytes))
}
