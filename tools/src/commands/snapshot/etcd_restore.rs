//! The commands that turn a backup into an etcd cluster again. The owner keeps only the export. Its success prints the
//! others, so they never meet the file, the members or the revision of an earlier restore.
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bramble_health::internal::KUBE_SYSTEM;
use bramble_setup::internal::printed::absolute;
use bramble_store::members::RosterMember;
use bramble_store::shell;
use bramble_store::snapshot::Source;
use bramble_store::snapshot::image::{Image, ImageError, Item};
use bramble_store::types::KeyRange;

use super::OnDisk;
use super::kubernetes::uid_of;
use crate::cli::report::Failure;
use crate::commands::import::RAISE;
use crate::k3s::tokens::BootstrapKeys;
use crate::kubernetes::{Rancher, kubeadm};
use crate::repository::LocalImage;

/// 2025-01-01, from which [`restored_revision`] counts. A later date would lower the revision of restored clusters.
const REVISION_EPOCH: Duration = Duration::from_secs(1_735_689_600);
/// Far more than etcd sustains. Revisions stay exact in JSON's numbers for millennia.
const REVISIONS_PER_MS: i64 = 100;

const NEEDS: &str = "Each member's machine needs this file, and etcdutl of its etcd's version, 3.5.10 or later. That is in \
     etcd's release archive: https://github.com/etcd-io/etcd/releases";
/// Without these flags, each machine would become a cluster of its own.
const FOR_SEVERAL: &str = "The backup does not list its members, so this makes a cluster of one. For several, add each \
     member's --name and --initial-advertise-peer-urls, and an --initial-cluster that lists them all.";
const AFTERWARDS: &str = "Backups continue at the same URL. If the next save prints another restore command, keep that one. \
     On a new machine, run `sudo bramblectl backup setup URL` again.";

/// Returns the command to keep. `source` names the backup, quoted for a shell.
pub(super) fn first_step(source: &str) -> String {
    // Only root can read the files that root has saved.
    let sudo = if rustix::process::getuid().is_root() { "sudo " } else { "" };
    format!(
        "Restore etcd with this command, which prints the further steps for all members:\n  \
         {sudo}bramblectl export {source} --format etcd --to etcd-restore.db --for-restore\n"
    )
}

/// Returns what an etcd keeps through a restore: the UID of its Kubernetes cluster, or else its members.
pub(super) fn identities(image: &OnDisk, members: &[RosterMember]) -> Vec<String> {
    let namespace = image.live_keys(KeyRange::of_key(KUBE_SYSTEM)).next_kv().ok().flatten();
    match namespace.and_then(|kv| uid_of(&kv.value)) {
        Some(uid) => vec![uid],
        None => cluster_entries(members),
    }
}

/// What runs the etcd.
enum EtcdHost {
    /// kubeadm's pod sees only this directory.
    StaticPod {
        data_dir: PathBuf,
    },
    /// The data is that of k3s or RKE2. Unless `is_embedded`, it may have been in an external etcd.
    Rancher {
        distribution: Rancher,
        is_embedded: bool,
    },
    Unknown,
}

impl EtcdHost {
    /// Prefers what the data says, because the export may run on any machine.
    fn of<S: Source>(image: &Image<S>, members: &[RosterMember]) -> Result<EtcdHost, ImageError> {
        let has = |key: String| matches!(image.live_keys(KeyRange::single(key)).next_key(), Ok(Some(_)));

        if let Some(distribution) = Rancher::ALL.into_iter().find(|it| has(it.embedded_etcd_key())) {
            return Ok(EtcdHost::Rancher { distribution, is_embedded: true });
        }
        if !BootstrapKeys::of_image(image)?.is_empty() {
            let distribution = if Rancher::Rke2.server_dir().exists() { Rancher::Rke2 } else { Rancher::K3s };
            return Ok(EtcdHost::Rancher { distribution, is_embedded: false });
        }

        let has_pod =
            members.iter().any(|member| has(format!("/registry/pods/kube-system/etcd-{}", member.name)));
        Ok(match kubeadm::etcd_data_dir() {
            Some(data_dir) if has(KUBE_SYSTEM.into()) => EtcdHost::StaticPod { data_dir },
            None if has_pod => EtcdHost::StaticPod { data_dir: kubeadm::ETCD_DATA_DIR.into() },
            _ => EtcdHost::Unknown,
        })
    }
}

/// The etcd cluster that a restore makes.
pub(super) struct EtcdRestore {
    host: EtcdHost,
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
    pub(super) fn plan<S: Source>(
        image: &Image<S>,
        local: &LocalImage,
        may_raise_file: bool,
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
            host: EtcdHost::of(image, &local.etcd_members)?,
            members: local.etcd_members.clone(),
            revision: restored_revision(highest, clock_ms().unwrap_or(0)),
            newest_record,
            may_raise_file,
        })
    }

    /// Returns the revision that the file itself must have, because its restore has no flag for a bump.
    pub(super) fn revision_of_file(&self) -> Option<i64> {
        (self.may_raise_file && matches!(self.host, EtcdHost::Rancher { .. })).then_some(self.revision)
    }

    /// Returns the steps that follow the export into `file`.
    pub(super) fn text(&self, file: &Path) -> String {
        let lines = match &self.host {
            EtcdHost::StaticPod { data_dir } => self.for_static_pods(file, data_dir),
            EtcdHost::Rancher { distribution, .. } if !self.may_raise_file => {
                let embedded = format!(
                    "For the embedded etcd of {}, repeat this command with --for-restore. For any other etcd, do this.",
                    distribution.program()
                );
                [vec![embedded], self.for_any_etcd(file)].concat()
            }
            EtcdHost::Rancher { distribution, is_embedded: true } => self.for_rancher(file, *distribution),
            EtcdHost::Rancher { distribution, is_embedded: false } => {
                let external =
                    format!("If {} uses an external etcd, do this instead.", distribution.program());
                [self.for_rancher(file, *distribution), vec![external], self.for_any_etcd(file)].concat()
            }
            EtcdHost::Unknown => self.for_any_etcd(file),
        };

        format!(
            "The new revision follows this machine's clock, which shows {}. If that is wrong, set it, and export again.\n\
             {}\n{AFTERWARDS}\n",
            humantime::format_rfc3339_seconds(SystemTime::now().max(UNIX_EPOCH)),
            lines.join("\n")
        )
    }

    fn for_static_pods(&self, file: &Path, data_dir: &Path) -> Vec<String> {
        use kubeadm::{MANIFESTS, STOPPED_MANIFESTS};
        let dir = shell::command("{}", &[&data_dir.components().as_path()]);

        let mut lines = vec![
            NEEDS.to_owned(),
            "1. On all control plane nodes, stop the static pods, and wait until etcd has closed its data:"
                .to_owned(),
            format!("  sudo mkdir -p {STOPPED_MANIFESTS} {dir}"),
            format!("  {}", move_contents(MANIFESTS, STOPPED_MANIFESTS)),
            format!("  sudo find {dir} -name db -exec flock {{}} true ';'"),
        ];
        lines.extend(self.replacing_data(file, &dir, &dir));
        lines.extend([
            "4. When all members are restored, start the static pods on each node:".to_owned(),
            format!("  sudo test -d {dir}/member/wal && {}", move_contents(STOPPED_MANIFESTS, MANIFESTS)),
            "  sudo systemctl restart kubelet".to_owned(),
        ]);
        lines
    }

    fn for_any_etcd(&self, file: &Path) -> Vec<String> {
        let mut lines = vec![
            NEEDS.to_owned(),
            "1. Stop all members of etcd, and any API servers. A static pod stops when its manifest leaves \
             /etc/kubernetes/manifests. Below, DIR is the path that the member's data has always had, such as /var/lib/etcd."
                .to_owned(),
        ];
        // Tab completion ends the path in a slash, which would put the old data inside the directory.
        lines.extend(self.replacing_data(file, "DIR", r#""$(realpath -m DIR)""#));
        lines.extend([
            "4. Give the files to the directory's owner. Then start all members with unchanged settings:"
                .to_owned(),
            "  sudo chown -RH --reference DIR DIR".to_owned(),
        ]);
        lines
    }

    /// The directory itself stays, because it may be a mount point. Both forms of its path are quoted for a shell.
    fn replacing_data(&self, file: &Path, dir: &str, without_slash: &str) -> Vec<String> {
        let aside = format!("{without_slash}.before-{}", self.revision);
        let mut lines = vec![
            "2. On each, move the old data aside:".to_owned(),
            format!("  sudo mkdir -p -m 700 {dir} {aside}"),
            format!("  {}", move_contents(dir, &aside)),
            "3. On each, run the line for its member, which restores to the same path:".to_owned(),
        ];

        // Without the bump, Kubernetes' caches would take the restored state for one that they have seen.
        let restore = shell::command("sudo etcdutl snapshot restore {}", &[&file]);
        let restore =
            format!("  {restore} --bump-revision {} --mark-compacted", self.revision - self.newest_record);
        if self.members.is_empty() {
            lines.extend([format!("{restore} --data-dir {dir}"), FOR_SEVERAL.to_owned()]);
        }

        // A new token makes a new cluster ID, so a member that was not restored cannot join with its old data.
        let token = format!("restored-{}", self.revision);
        let cluster = cluster_entries(&self.members).join(",");
        for member in &self.members {
            let membership = shell::command(
                "--name {} --initial-advertise-peer-urls {} --initial-cluster {} --initial-cluster-token {}",
                &[&member.name, &member.peer_urls.join(","), &cluster, &token],
            );
            lines.push(format!("{restore} {membership} --data-dir {dir}"));
        }
        lines
    }

    fn for_rancher(&self, file: &Path, distribution: Rancher) -> Vec<String> {
        let program = distribution.program();
        let unit = distribution.unit();
        let server = shell::command("{}", &[&distribution.server_dir()]);
        let path = shell::command("--cluster-reset-restore-path={}", &[&absolute(file)]);

        let mut lines = vec![
            format!("The file's revision was raised to {}, and its history is compacted.", self.revision),
            format!("1. Stop {program} on all servers:"),
            format!("  sudo systemctl stop {unit}"),
            format!(
                "2. On one server, which needs the cluster's token in {server}/token, restore the file. Add the flags that \
                 the unit has, except --server:"
            ),
            format!(
                "  sudo {program} server --cluster-reset {path} --etcd-s3=false --token-file {server}/token && \
                 sudo systemctl start {unit}"
            ),
        ];
        if self.members.len() != 1 {
            lines.extend([
                "3. On each other server, move the old data aside, so that it joins again:".to_owned(),
                format!(
                    "  sudo mv -T {server}/db {server}/db.before-{} && sudo systemctl start {unit}",
                    self.revision
                ),
            ]);
        }
        lines
    }
}

/// Unlike `mv FROM/*`, this works on an empty directory, and on one that only root can list.
fn move_contents(from: &str, to: &str) -> String {
    format!("sudo find -H {from} -mindepth 1 -maxdepth 1 -exec mv -t {to} {{}} +")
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
pub(super) fn require_clock() -> Result<(), Failure> {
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
