//! Makes etcd, and runbooks that take `member/` for the data, fail loudly on a directory that Bramble has written.
//!
//! ```text
//!   proxy            a regular file: every version of etcd exits, whatever becomes of member/
//!   member/snap      a regular file: member/snap/db cannot be copied
//!   MEMBER           identifies that file, so that the next start notices if member/ was removed or replaced
//!   etcd-1/member    etcd's files, as they were imported
//! ```
//! The store is not inside `member/`, because the manual of version 0.1.0 advises removing that directory.
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};

use super::files::{self, identity, remove, rename, sync};
use super::marker::Marker;
use super::member_folder::{etcd_database, is_placeholder, write_readme};
use super::peers::{FORMER, PeerNote};
use super::{DataDirError, DirectoryState, aside, failed, make_directories, note, write_whole};
use crate::disk::real::RealDisk;
use crate::shell;

const PROXY: &str = Marker::Proxy.name();
pub(super) const MEMBER: &str = Marker::Member.name();
const SNAP: &str = Marker::Placeholder.name();
const TEXT: &str = "This file keeps etcd from starting on Bramble's data directory, where it would serve stale or no data.\n";

/// What a runbook has done to `member/`.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PlaceholderError {
    /// It was copied without the store.
    #[error(
        "{0}/member comes from a data directory of Bramble, but holds no data: the store was next to it. Bring back that \
         whole directory, or restore a snapshot. To create an empty store, remove {0}/member"
    )]
    WithoutStore(PathBuf),
    /// It was removed, or replaced by a copy.
    #[error(
        "{0}/member was removed or replaced, but Bramble's data is next to it and has not changed. To start without that \
         data, as etcd would, run `{set_aside}`, or call `Node::choose` with `StoreChoice::SetAside`. To \
         continue with it, remove {0}/MEMBER",
        set_aside = shell::command("bramblectl set-aside --data-dir {}", &[.0])
    )]
    Changed(PathBuf),
    /// It is the only part of the directory that is on a volume.
    #[error(
        "{0}/member is a mount point, but Bramble keeps its store next to it, where the volume would not preserve it. \
         Move the volume's files into a subdirectory named member, and mount the volume at {0}"
    )]
    MountPoint(PathBuf),
}

/// Checks that `member/` is what the last start has left, unless it holds files to import. `noted` is the text of `MEMBER`.
pub fn check(dir: &Path, has_files_to_import: bool, noted: Option<String>) -> Result<(), PlaceholderError> {
    let has_run = DirectoryState::inspect(&RealDisk, dir).is_ok_and(|state| state.has_run());
    if !has_run && is_member_mounted(dir) {
        return Err(PlaceholderError::MountPoint(dir.to_owned()));
    }
    if has_files_to_import {
        return Ok(());
    }

    let traces = [Marker::Import, Marker::Proxy, Marker::Former, Marker::Belongs];
    let was_used = ["FORMAT", "IDENTITY"].iter().any(|name| dir.join(name).exists())
        || traces.iter().any(|marker| marker.exists(&RealDisk, dir));
    if !was_used && is_placeholder(&RealDisk, dir) {
        return Err(PlaceholderError::WithoutStore(dir.to_owned()));
    }

    let Some(noted) = noted else { return Ok(()) };
    match stamp(dir) {
        // A copy of the whole directory has another FORMAT file too.
        Ok(found) if found == noted || found.lines().next() != noted.lines().next() => Ok(()),
        _ => Err(PlaceholderError::Changed(dir.to_owned())),
    }
}

/// Guards a locked directory before its store accepts writes. `member/` is created only if `expects_member` is set.
/// Returns the new location of etcd's files, if they were moved now.
///
/// # Errors
/// An I/O error occurred.
pub fn install(dir: &Path, expects_member: bool) -> Result<Option<PathBuf>, DataDirError> {
    let member = dir.join("member");
    if !Marker::Proxy.exists(&RealDisk, dir) {
        write_whole(&RealDisk, dir, PROXY, TEXT)?;
    }
    if !(expects_member || member.is_dir()) || is_member_mounted(dir) {
        return Ok(None);
    }

    // An interruption below must not look like a runbook's doing.
    remove(&dir.join(MEMBER))?;
    sync(dir)?;

    let mut kept = None;
    if dir.join(SNAP).is_dir() {
        let folder = kept.insert(files::unused(&dir.join("etcd")));
        make_directories(&RealDisk, folder)?;
        rename(&member, &folder.join("member"))?;
    }
    remove(&dir.join(note::ETCD))?;

    write_readme(&RealDisk, dir)?;
    write_whole(&RealDisk, &member, "snap", TEXT)?;
    note::write(&RealDisk, dir, MEMBER, &stamp(dir)?)?;
    Ok(kept)
}

/// Sets Bramble's store aside, and puts back the files that were imported last. Returns where the store is now.
///
/// # Errors
/// There are no such files, the directory is in use, or an I/O error occurred. The call can be repeated.
pub fn return_to_etcd(dir: &Path) -> Result<Option<PathBuf>, DataDirError> {
    let number = |name: &String| name.strip_prefix("etcd-")?.parse::<u32>().ok();
    let names = files::names(dir)?
        .into_iter()
        .filter(|name| number(name).is_some() && etcd_database(&dir.join(name)).exists());
    let kept = names.max_by_key(number).map(|name| dir.join(name)).filter(|_| !etcd_database(dir).exists());
    if kept.is_none() && !etcd_database(dir).exists() {
        return Err(failed("find etcd's original files in", dir)(std::io::ErrorKind::NotFound.into()));
    }

    let aside = aside::set_aside_for(&RealDisk, dir, PeerNote::default(), None)?;
    if let Some(kept) = kept {
        if is_placeholder(&RealDisk, dir) {
            remove(&dir.join("member"))?;
        }
        rename(&kept.join("member"), &dir.join("member"))?;
        let _ = std::fs::remove_dir(kept);
    }

    [FORMER, note::ETCD, PROXY].iter().try_for_each(|name| remove(&dir.join(name)))?;
    sync(dir).map(|()| aside)
}

/// Returns whether `member/` is a volume of its own.
pub fn is_member_mounted(dir: &Path) -> bool {
    let member = dir.join("member");
    match statx(CWD, &member, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty()) {
        Ok(found) if found.stx_attributes_mask.contains(StatxAttributes::MOUNT_ROOT) => {
            found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT)
        }
        // Older kernels do not report mount points.
        _ => member
            .symlink_metadata()
            .ok()
            .zip(dir.metadata().ok())
            .is_some_and(|(member, dir)| member.dev() != dir.dev()),
    }
}

fn stamp(dir: &Path) -> Result<String, DataDirError> {
    let line = |name| identity(&dir.join(name)).map_err(failed("stat", dir));
    Ok(format!("{}\n{}\n", line("FORMAT")?, line(SNAP)?))
}
