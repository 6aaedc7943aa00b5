//! Lets `sudo bramble init` and `sudo bramble join` run as the service's user, so that the service can use the files
//! they create.
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, lchown};
use std::path::Path;

use bramble_setup::layout::{self, Account};

/// Switches to the service's user and group. Creates the directory first, as systemd would.
#[allow(unsafe_code)]
pub fn become_owner_of(dir: &Path) -> io::Result<()> {
    let owner = layout::service_account().ok_or(io::ErrorKind::NotFound)?;
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    if std::fs::metadata(dir)?.uid() == 0 {
        give_to(owner, &dir.canonicalize()?)?;
    }

    // SAFETY: the empty group list is not dereferenced, and the other system calls take only integer arguments.
    let has_failed = unsafe {
        libc::setgroups(0, std::ptr::null()) != 0
            || libc::setgid(owner.group) != 0
            || libc::setuid(owner.user) != 0
    };
    if has_failed {
        return Err(io::Error::last_os_error());
    }
    // Changing the user makes /proc/self unreadable, and the process metrics are read from /proc/self.
    Ok(rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::Dumpable)?)
}

/// Changes the owner of a tree that root has created, for example with a restore.
fn give_to(owner: Account, path: &Path) -> io::Result<()> {
    if path.symlink_metadata()?.is_dir() {
        std::fs::read_dir(path)?.try_for_each(|entry| give_to(owner, &entry?.path()))?;
    }
    lchown(path, Some(owner.user), Some(owner.group))
}
