//! Lets `sudo bramble init` and `sudo bramble join` run as the service's user, so that the service can use the files
//! they create.
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Switches to the user and group that own the directory.
#[allow(unsafe_code)]
pub fn become_owner_of(dir: &Path) -> io::Result<()> {
    let owner = std::fs::metadata(dir)?;
    // SAFETY: the empty group list is not dereferenced, and the other system calls take only integer arguments.
    let has_failed = unsafe {
        libc::setgroups(0, std::ptr::null()) != 0
            || libc::setgid(owner.gid()) != 0
            || libc::setuid(owner.uid()) != 0
    };
    if has_failed {
        return Err(io::Error::last_os_error());
    }
    // Changing the user makes /proc/self unreadable, and the process metrics are read from /proc/self.
    Ok(rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::Dumpable)?)
}
