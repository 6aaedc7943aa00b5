//! The locations of the files that `bramble init` and `bramble join` create. The server writes these files, and
//! `bramblectl` reads them.
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use bramble_core::data_dir::marker::Marker;
use bramble_core::data_dir::{DirectoryState, is_unopened, member_folder};
use bramble_core::disk::real::RealDisk;

/// The data directory of the service, unless its [settings](crate::service) name another.
pub const SERVICE_DIR: &str = "/var/lib/bramble";

/// The subdirectory of the data directory that holds the files listed below and the peer certificates.
pub const FIXTURES: &str = "fixtures";
/// The flags saved for subsequent starts.
pub const SETTINGS: &str = "fixtures/settings.json";
/// Key and certificate of the client CA, identical on all members.
pub const AUTHORITY: &str = "fixtures/pki/authority.pem";
/// The client CA's certificate, without the key.
pub const CA: &str = "fixtures/pki/ca.crt";
/// Certificate and key of the client listeners. They share one file, so that a renewal replaces both atomically.
pub const SERVER: &str = "fixtures/pki/server.pem";
/// Certificate and key of the user `root`, for `bramblectl` on this machine.
pub const ADMIN: &str = "fixtures/pki/admin.pem";
/// The URL at which `bramblectl` on this machine reaches the member.
pub const ENDPOINT: &str = "fixtures/pki/endpoint";
/// Key and certificate of the peer CA, identical on all members.
pub const PEER_AUTHORITY: &str = "fixtures/cluster/authority.pem";
/// Both CAs, once they have been replaced. The other files are then derived from this one.
pub const ROTATION: &str = "fixtures/pki/rotation.json";
/// The records of issued and revoked client certificates.
pub const RECORDS: &str = "fixtures/pki/certificates.json";
/// The settings of the whole cluster, with their secrets.
pub const SHARED_SETTINGS: &str = "fixtures/shared-settings";
/// The name of that file in [`FIXTURES`].
pub const SHARED_SETTINGS_NAME: &str = "shared-settings";
/// The directory with copies of the files that the cluster's login names, for a board that lacks them.
pub const LOGIN_FILES: &str = "fixtures/login";
/// A copy of k3s's token, for the encrypted backups.
pub const K3S_TOKEN: &str = "fixtures/k3s-token";

/// Returns whether a data directory contains the client CA.
pub fn has_authority(data_dir: &Path) -> bool {
    data_dir.join(AUTHORITY).exists() || data_dir.join(ROTATION).exists()
}

/// Ends the version in a backup of a cluster from `bramble init`. Every backup format has kept that text.
pub const TLS_VERSION_SUFFIX: &str = "+tls";
/// The results of the scheduled backup checks.
pub const BACKUP_CHECKS: &str = "backup-check/results.json";
/// A restore has left this member without backup settings. The file is no part of the store, so it outlasts a join.
pub const NEEDS_BACKUPS: &str = Marker::NeedsBackups.name();

/// Returns whether a backup with this version is of a cluster from `bramble init`.
pub fn has_tls(version: &str) -> bool {
    version.ends_with(TLS_VERSION_SUFFIX)
}

/// Returns whether a data directory holds a restored cluster from `bramble init` that has not started yet.
pub fn is_restored_with_tls(data_dir: &Path) -> bool {
    let has_marker = [Marker::Trust, Marker::Secure].iter().any(|marker| marker.exists(&RealDisk, data_dir));
    (has_marker || has_authority(data_dir)) && is_unopened(&RealDisk, data_dir)
}

/// Returns whether `bramble init` or `bramble join` has saved settings in a data directory.
pub fn has_settings(data_dir: &Path) -> bool {
    data_dir.join(SETTINGS).exists()
}

/// The name by which a program was started, which decides the default of its data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProgramName {
    /// The default is `NAME.bramble`.
    Bramble,
    /// The default is `NAME.etcd`, as for etcd and for `snapshot restore`.
    Etcd,
}

impl ProgramName {
    /// Returns the directory in which this program creates the store of a member, unless another is named.
    pub fn own_dir(self, member: &str) -> PathBuf {
        match self {
            ProgramName::Bramble => format!("{member}.bramble").into(),
            ProgramName::Etcd => format!("{member}.etcd").into(),
        }
    }

    /// Returns the directory in which the other program does.
    pub fn other_dir(self, member: &str) -> PathBuf {
        match self {
            ProgramName::Bramble => ProgramName::Etcd.own_dir(member),
            ProgramName::Etcd => ProgramName::Bramble.own_dir(member),
        }
    }

    /// Returns the data directory of a member whose settings name none: its own, unless only the other one is Bramble's.
    pub fn default_dir(self, member: &str) -> PathBuf {
        let own = self.own_dir(member);
        let other = self.other_dir(member);
        let is_own_used = is_brambles(&own) || member_folder::has_data(&own);
        if !is_own_used && is_brambles(&other) && may_be_found(&other) { other } else { own }
    }
}

/// Returns whether a directory has a store, or belongs to a member that is about to get one.
fn is_brambles(dir: &Path) -> bool {
    let state = DirectoryState::inspect(&RealDisk, dir).unwrap_or_default();
    let has_past = [Marker::Former, Marker::Joined].iter().any(|marker| marker.exists(&RealDisk, dir));
    !matches!(state, DirectoryState::Blank | DirectoryState::Etcd) || has_past || has_settings(dir)
}

/// Returns the data directories in the working directory that have a default name and saved settings.
pub fn in_working_directory() -> Vec<PathBuf> {
    let names =
        fs::read_dir(".").into_iter().flatten().flatten().map(|entry| PathBuf::from(entry.file_name()));
    let mut found: Vec<_> = names
        .filter(|dir| {
            dir.extension().is_some_and(|end| end == "bramble" || end == "etcd") && has_settings(dir)
        })
        .collect();
    found.sort();
    found
}

/// Returns whether a directory in the working directory may be used although nobody has named it. Anyone can leave one in
/// `/tmp`, with settings and certificates of their choice, so root takes only the operator's.
pub fn may_be_found(dir: &Path) -> bool {
    let entries = [dir.symlink_metadata(), dir.metadata()];
    !rustix::process::geteuid().is_root() || entries.iter().flatten().all(|entry| is_operator(entry.uid()))
}

/// Returns whether a user is root, or the one who has started this process, also through `sudo`.
pub fn is_operator(user: u32) -> bool {
    let is_sudo_user = || std::env::var("SUDO_UID").is_ok_and(|id| id.parse() == Ok(user));
    user == 0 || user == rustix::process::getuid().as_raw() || is_sudo_user()
}
