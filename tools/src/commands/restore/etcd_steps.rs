//! The commands that turn a backup into an etcd cluster again. The owner keeps only the export. Its success prints the
//! others, so they never meet the file, the members or the revision of an earlier restore.
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bramble_core::disk::with_suffix;
use bramble_core::members::RosterMember;
use bramble_core::shell;
use bramble_core::snapshot::Source;
use bramble_core::snapshot::image::{Image, ImageError, Item};
use bramble_core::types::KeyRange;
use bramble_health::KUBE_SYSTEM;

use super::rancher_steps;
use crate::cli::report::Failure;
use crate::commands::import::RAISE;
use crate::commands::inspect::image_file::OnDisk;
use crate::commands::undo::kubernetes::uid_of;
use crate::context::Context;
use crate::context::EtcdInstallation;
use crate::k3s::tokens::BootstrapKeys;
use crate::kubernetes::Rancher;
use crate::machine::etcd_installation::{indented, move_contents};
use crate::repository::LocalImage;

/// 2025-01-01, from which [`restored_revision`] counts. A later date would lower the revision of restored clusters.
const REVISION_EPOCH: Duration = Duration::from_secs(1_735_689_600);
/// Far more than etcd sustains. Revisions stay exact in JSON's numbers for millennia.
const REVISIONS_PER_MS: i64 = 100;

const NEEDS: &str = "Each member's machine needs this file, and the etcdutl of its etcd's version, which \
    must be 3.5.10 or later. etcdutl is in etcd's release archive: \
    https://github.com/etcd-io/etcd/releases";
/// Without these flags, each machine would become a cluster of its own.
const FOR_SEVERAL: &str = "The backup does not list its members, so this makes a cluster of one member. \
    For several members, add each member's --name and --initial-advertise-peer-urls, and an \
    --initial-cluster that lists them all.";
const AFTERWARDS: &str = "Backups continue at the same URL. If the next save prints another restore command, keep that one. \
     On a new machine, run `sudo bramblectl backup setup URL` again.";

/// Returns the command to keep. `source` names the backup, quoted for a shell.
pub(crate) fn first_step(source: &str) -> String {
    // Only root can read the files that root has saved.
    let sudo = if rustix::process::getuid().is_root() { "sudo " } else { "" };
    format!(
        "Restore etcd with this command, which prints the further steps for all members:\n  \
         {sudo}bramblectl export {source} --format etcd --to etcd-restore.db --for-restore\n"
    )
}

/// Returns what an etcd keeps through a restore: the UID of its Kubernetes cluster, or else its members.
pub(crate) fn identities(image: &OnDisk, members: &[RosterMember]) -> Vec<String> {
    let namespace = image.live_keys(KeyRange::of_key(KUBE_SYSTEM)).next_kv().ok().flatten();
    match namespace.and_then(|kv| uid_of(&kv.value)) {
        Some(uid) => vec![uid],
        None => cluster_entries(members),
    }
}

/// The distribution whose data a backup has.
struct RancherData {
    distribution: Rancher,
    /// Otherwise the data may have been in an external etcd.
    is_embedded: bool,
}

impl RancherData {
    /// Asks the data, because the export may run on any machine.
    fn of<S: Source>(image: &Image<S>) -> Result<Option<RancherData>, ImageError> {
        if let Some(distribution) = Rancher::ALL.into_iter().find(|it| has_key(image, it.embedded_etcd_key()))
        {
            return Ok(Some(RancherData { distribution, is_embedded: true }));
        }
        if BootstrapKeys::of_image(image)?.is_empty() {
            return Ok(None);
        }

        let distribution = if Rancher::Rke2.server_dir().exists() { Rancher::Rke2 } else { Rancher::K3s };
        Ok(Some(RancherData { distribution, is_embedded: false }))
    }
}

fn has_key<S: Source>(image: &Image<S>, key: String) -> bool {
    matches!(image.live_keys(KeyRange::of_key(key)).next_key(), Ok(Some(_)))
}

/// Returns the server on this machine that the backup is for. Any other one has nothing to say about its paths.
fn installed_member<S: Source>(
    image: &Image<S>,
    members: &[RosterMember],
    context: Context,
) -> Option<&'static EtcdInstallation> {
    EtcdInstallation::all(context).iter().find(|server| {
        if server.is_pod() {
            has_key(image, KUBE_SYSTEM.into())
        } else {
            members.is_empty() || members.iter().any(|member| server.is_member(member))
        }
    })
}

/// The etcd cluster that a restore makes.
pub(crate) struct EtcdRestore {
    rancher: Option<RancherData>,
    installed: Option<&'static EtcdInstallation>,
    /// Empty if they are unknown.
    members: Vec<RosterMember>,
    /// The revision at which it begins. No two restores have the same, so it also names what they create.
    revision: i64,
    /// etcdutl counts its bump from here, which may be far behind the store's revision.
    newest_record: i64,
    /// Whether the file may differ from the backup in its revision and history.
    may_raise_file: bool,
}

impl EtcdRestore {
    pub(crate) fn plan<S: Source>(
        image: &Image<S>,
        local: &LocalImage,
        may_raise_file: bool,
        context: Context,
    ) -> Result<EtcdRestore, ImageError> {
        let mut newest_record = 0;
        image.walk(|item| {
            if let Item::Record { at, .. } = item {
                newest_record = at.main;
            }
            Ok::<(), ImageError>(())
        })?;

        let highest =
            local.replaced.iter().map(|(_, revision)| *revision).fold(image.head().revision, i64::max);
        Ok(EtcdRestore {
            rancher: RancherData::of(image)?,
            installed: installed_member(image, &local.etcd_members, context),
            members: local.etcd_members.clone(),
            revision: restored_revision(highest, clock_ms().unwrap_or(0)),
            newest_record,
            may_raise_file,
        })
    }

    /// Returns the revision that the file itself must have, because its restore has no flag for a bump.
    pub(crate) fn revision_of_file(&self) -> Option<i64> {
        (self.may_raise_file && self.rancher.is_some()).then_some(self.revision)
    }

    /// Returns the steps that follow the export into `file`.
    pub(crate) fn text(&self, file: &Path) -> String {
        let for_etcd = match self.installed {
            Some(server) => self.for_installed(file, server),
            None => self.for_any_etcd(file),
        };
        let for_rancher =
            |distribution| rancher_steps::steps(distribution, file, &self.members, self.revision);

        let lines = match self.rancher {
            None => for_etcd,
            Some(RancherData { distribution, .. }) if !self.may_raise_file => {
                let embedded = format!(
                    "For the embedded etcd of {}, repeat this command with --for-restore. For any other etcd, do this.",
                    distribution.program()
                );
                [vec![embedded], for_etcd].concat()
            }
            Some(RancherData { distribution, is_embedded: true }) => for_rancher(distribution),
            Some(RancherData { distribution, is_embedded: false }) => {
                let external =
                    format!("If {} uses an external etcd, do this instead.", distribution.program());
                [for_rancher(distribution), vec![external], for_etcd].concat()
            }
        };

        format!(
            "The new revision follows this machine's clock, which shows {}. If that is wrong, set it, and export again.\n\
             {}\n{AFTERWARDS}\n",
            humantime::format_rfc3339_seconds(SystemTime::now().max(UNIX_EPOCH)),
            lines.join("\n")
        )
    }

    fn for_installed(&self, file: &Path, server: &EtcdInstallation) -> Vec<String> {
        let dir = shell::command("{}", &[&server.data_dir]);
        let what = if server.is_pod() { "the static pods" } else { "etcd, after any API servers" };

        let mut lines = vec![
            NEEDS.to_owned(),
            format!(
                "The paths are those of {} on this machine. If a member has other paths, use those on its \
                 machine.",
                server.describe()
            ),
            format!("1. On the machines of all members, stop {what}:"),
        ];
        lines.extend(indented(server.stop_commands()));
        lines.extend(self.replacing_data(file, &dir, &dir, server.wal_dir.as_deref()));
        lines.push("4. When all members are restored, start each one:".to_owned());
        lines.extend(indented(server.start_commands(Some("member/snap/db"))));
        lines
    }

    fn for_any_etcd(&self, file: &Path) -> Vec<String> {
        let mut lines = vec![
            NEEDS.to_owned(),
            "Below, DIR is the member's --data-dir or ETCD_DATA_DIR, or for a container the directory that is mounted there. \
             With any other path, etcd serves an empty store. On a machine with etcd.service or kubeadm's static pod, this \
             command fills in the path if you run it with sudo."
                .to_owned(),
            "1. Stop all members of etcd, and any API servers. A static pod stops when its manifest leaves \
             /etc/kubernetes/manifests."
                .to_owned(),
        ];
        // Tab completion ends the path in a slash, which would put the old data inside the directory.
        lines.extend(self.replacing_data(file, "DIR", r#""$(realpath -m DIR)""#, None));
        lines.extend([
            "4. Give the files to the directory's owner. Then start all members with unchanged settings:"
                .to_owned(),
            "  sudo chown -RH --reference DIR DIR".to_owned(),
        ]);
        lines
    }

    /// The directory itself stays, because it may be a mount point. Both forms of its path are quoted for a shell.
    fn replacing_data(
        &self,
        file: &Path,
        dir: &str,
        without_slash: &str,
        wal_dir: Option<&Path>,
    ) -> Vec<String> {
        let aside = format!("{without_slash}.before-{}", self.revision);
        let mut lines = vec![
            "2. On each, move the old data aside:".to_owned(),
            format!("  sudo mkdir -p -m 700 {dir} {aside}"),
            format!("  {}", move_contents(dir, &aside)),
        ];
        let mut target = format!("--data-dir {dir}");
        if let Some(wal_dir) = wal_dir {
            // etcdutl refuses a directory for the log that exists.
            let aside = with_suffix(wal_dir, &format!(".before-{}", self.revision));
            lines.push(shell::command(
                "  sudo test ! -e {} || sudo mv -T {} {}",
                &[&wal_dir, &wal_dir, &aside],
            ));
            target += &shell::command(" --wal-dir {}", &[&wal_dir]);
        }
        lines.push("3. On each, run the line for its member, which restores to the same path:".to_owned());

        // Without the bump, Kubernetes' caches would take the restored state for one that they have seen.
        let restore = shell::command("sudo etcdutl snapshot restore {}", &[&file]);
        let restore =
            format!("  {restore} --bump-revision {} --mark-compacted", self.revision - self.newest_record);
        if self.members.is_empty() {
            lines.extend([format!("{restore} {target}"), FOR_SEVERAL.to_owned()]);
        }

        // A new token makes a new cluster ID, so a member that was not restored cannot join with its old data.
        let token = format!("restored-{}", self.revision);
        let cluster = cluster_entries(&self.members).join(",");
        for member in &self.members {
            let membership = shell::command(
                "--name {} --initial-advertise-peer-urls {} --initial-cluster {} --initial-cluster-token {}",
                &[&member.name, &member.peer_urls.join(","), &cluster, &token],
            );
            lines.push(format!("{restore} {membership} {target}"));
        }
        lines
    }
}

/// Returns the entries of `--initial-cluster`.
fn cluster_entries(members: &[RosterMember]) -> Vec<String> {
    let mut entries = Vec::new();
    for member in members {
        entries.extend(member.peer_urls.iter().map(|url| format!("{}={url}", member.name)));
    }
    entries
}

/// Returns the time since [`REVISION_EPOCH`]; `None` if the clock is before that, as on a board without an RTC.
fn clock_ms() -> Option<i64> {
    (UNIX_EPOCH + REVISION_EPOCH).elapsed().ok()?.as_millis().try_into().ok()
}

/// Fails if the clock is certainly wrong.
pub(crate) fn require_clock() -> Result<(), Failure> {
    clock_ms().map(drop).ok_or_else(|| {
        Failure::new(
            "this machine's clock is not set, so the restore could lower etcd's revision. Wait for the network time, or run \
             `sudo date --set 'YYYY-MM-DD HH:MM'`, and repeat this command",
        )
    })
}

/// An earlier restore may have served without ever saving, so no backup knows the highest revision that clients have seen.
/// Each restore therefore begins at a revision that follows the clock, which no etcd overtakes.
///
/// After a restore with a clock in the future, the `highest` revision in the backups is ahead for years. The clock then counts
/// from there, and more slowly, because each restore adds it again.
fn restored_revision(highest: i64, clock_ms: i64) -> i64 {
    let of_clock = clock_ms.saturating_mul(REVISIONS_PER_MS);
    if of_clock > highest { of_clock } else { highest.saturating_add(RAISE).saturating_add(clock_ms) }
}
