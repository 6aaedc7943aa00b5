//! Root trusts nothing that another account can write. Root does not search such a directory for traps. It acts as that
//! account there, and so can do nothing that the account could not do itself. New files then have the right owner, too.
//!
//! Only the inputs that the operator has named are read with root's rights. Without root, nothing here has any effect.
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

use rustix::process::{Gid, Uid, geteuid, getuid};
use rustix::thread::CapabilitySet;

use super::control::{self, FileOwner};
use crate::cli::report::Failure;
pub(crate) use crate::cli::rights::Acting;
use crate::cli::rights::Rights;

/// Stands in for root's group, which can read files that the account cannot.
const NO_GROUP: u32 = 65_534;

/// Acts as the owner of a data directory. `partition` is the device with its log.
///
/// # Errors
/// The system refuses to change the user.
pub(crate) fn act_for_data_dir(dir: &Path, partition: Option<&Path>) -> Result<Acting, Failure> {
    let Some(mut rights) = control::of_data_dir(dir).and_then(rights_of) else {
        return Ok(Acting::default());
    };
    let failed = |error| Failure::new(format!("cannot act as the owner of {}: {error}", dir.display()));

    // A service usually gets its partition through a group.
    if let Some(path) = partition.filter(|path| !can_open(&rights, path))
        && let Ok(device) = path.metadata()
        && device.file_type().is_block_device()
        && device.gid() != 0
    {
        rights.groups.push(Gid::from_raw(device.gid()));
    }

    // The owner may be unable to reach its own directory, as with a container's volume, and then gets the right to read
    // any file. That is safe only if no link leads out of the directory. The store's files must also be the owner's,
    // because a file that it could read but not write would be taken for damaged.
    let user = rights.user.as_raw();
    let is_link = |entry: &fs::Metadata| {
        entry.is_symlink() || entry.is_file() && entry.nlink() > 1 && entry.uid() != user
    };
    if !can_open(&rights, dir)
        && control::foreign_link(dir).is_none()
        && !control::tree_has(dir, is_link)
        && !control::store_has(dir, |file| file.uid() != user)
    {
        rights.capabilities = right_to_read().map_err(failed)?;
    }
    rights.assume().map_err(failed)
}

/// Acts as the owner of the directory that holds a file of a backup, or that will.
pub(crate) fn act_for_backup(path: &Path) -> io::Result<Acting> {
    let root = as_root()?;
    let rights = match control::foreign_link(path) {
        Some(linker) => rights_of(linker),
        None => match control::of_enclosing_dir(path).and_then(rights_of) {
            Some(rights) => Some(Rights { capabilities: right_to_read()?, ..rights }),
            None => None,
        },
    };

    let Some(rights) = rights else { return Ok(root) };
    drop(root);
    rights.assume()
}

/// Acts as the account that has a symbolic link on one of these paths, if there is one.
pub(crate) fn act_for_links(paths: &[&Path]) -> io::Result<Acting> {
    let linker = paths.iter().find_map(|path| control::foreign_link(path));
    linker.and_then(rights_of).map_or(Ok(Acting::default()), |rights| rights.assume())
}

/// Reads a file that was found by searching.
pub(crate) fn read_found(path: &Path) -> io::Result<String> {
    let _linker = act_for_links(&[path])?;
    fs::read_to_string(path)
}

/// Returns whether the owner of a data directory can open a file that its settings name.
pub(crate) fn is_open_to_owner(dir: &Path, file: &Path) -> bool {
    control::of_data_dir(dir).and_then(rights_of).is_none_or(|rights| can_open(&rights, file))
}

/// Returns whether the owner of a data directory can create files in another directory.
pub(crate) fn may_owner_write(data_dir: &Path, other: &Path) -> bool {
    use rustix::fs::{Access, AtFlags, CWD, accessat};

    let may_write = |_acting| accessat(CWD, other, Access::WRITE_OK, AtFlags::EACCESS).is_ok();
    control::of_data_dir(data_dir)
        .and_then(rights_of)
        .is_none_or(|rights| rights.assume().is_ok_and(may_write))
}

/// While this thread acts as another account, gives it root's rights to read an input, unless a link of that account
/// leads to the input.
pub(crate) fn read_input(path: &Path) -> io::Result<Acting> {
    if !is_acting() {
        return Ok(Acting::default());
    }

    let own = Rights::of_this_thread()?;
    let user = own.user.as_raw();
    let reading = Rights { capabilities: right_to_read()?, ..own }.assume()?;

    let is_redirected = control::link_owners(path).iter().any(|owner| owner.user == user)
        || control::tree_has(path, |entry| entry.is_symlink() && entry.uid() == user);
    Ok(if is_redirected && !bramble_setup::layout::is_operator(user) { Acting::default() } else { reading })
}

/// While this thread acts as another account, makes it root again, for a step that uses no file of that account.
pub(crate) fn as_root() -> io::Result<Acting> {
    if !is_acting() {
        return Ok(Acting::default());
    }
    Rights::of_root()?.assume()
}

/// Returns whether root is acting as another account now.
fn is_acting() -> bool {
    getuid().is_root() && !geteuid().is_root()
}

pub(super) fn can_act_as(owner: FileOwner) -> bool {
    rights_of(owner).is_some()
}

/// Returns `None` unless this thread is root and can become that account. In a container it may have no such rights: see
/// [`Handover`](super::handover::Handover).
pub(super) fn rights_of(owner: FileOwner) -> Option<Rights> {
    let needed = CapabilitySet::SETUID | CapabilitySet::SETGID;
    let own = Rights::of_this_thread().ok()?;
    if !own.user.is_root() || !own.capabilities.contains(needed) || !is_mapped(owner.user) {
        return None;
    }

    let group = if owner.group == 0 { NO_GROUP } else { owner.group };
    Some(Rights {
        user: Uid::from_raw(owner.user),
        group: Gid::from_raw(group),
        groups: Vec::new(),
        capabilities: CapabilitySet::empty(),
    })
}

/// Returns whether a user exists in this user namespace.
pub(super) fn is_mapped(user: u32) -> bool {
    let Ok(map) = fs::read_to_string("/proc/self/uid_map") else { return true };
    map.lines().any(|line| {
        let numbers: Vec<u64> = line.split_whitespace().filter_map(|number| number.parse().ok()).collect();
        matches!(numbers[..], [first, _, count] if (first..first + count).contains(&user.into()))
    })
}

/// Returns the weakest capability that lets root read any file. Containers usually lack the one that only reads.
fn right_to_read() -> io::Result<CapabilitySet> {
    let permitted = Rights::of_root()?.capabilities;
    let only_reads = permitted & CapabilitySet::DAC_READ_SEARCH;
    Ok(if only_reads.is_empty() { permitted & CapabilitySet::DAC_OVERRIDE } else { only_reads })
}

fn can_open(rights: &Rights, path: &Path) -> bool {
    rights.assume().is_ok_and(|_acting| File::open(path).is_ok())
}
