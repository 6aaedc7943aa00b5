//! Lets `sudo bramble init` and `sudo bramble join` run as the service would, so that it can use the files that they
//! create.
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, lchown};
use std::path::Path;

use crate::config::invited::TOKEN_VARIABLE;
use bramble_core::data_dir::{DirectoryState, is_ours};
use bramble_core::disk::real::RealDisk;
use bramble_machine::media::Kernel;
use bramble_setup::account::Account;
use bramble_setup::installation::Installation;
use bramble_setup::layout;
use bramble_setup::service::ServiceSettings;
use bramble_setup::settings::secret_files::file_variable;
use bramble_setup::startup::record_join;

/// Takes the service's variables, user and group. Call it before any thread starts.
pub(super) fn become_service(dir: &Path, installation: &Installation) -> io::Result<()> {
    let settings = installation.settings().map_err(|error| io::Error::other(error.to_string()))?;
    let settings = settings.ok_or(io::ErrorKind::NotFound)?;
    set_credentials(settings);
    settings.account().map_or(Ok(()), |owner| become_owner_of(dir, owner))
}

/// A `join` that fails before the member starts must not leave the service to begin an empty store.
pub(super) fn record_failed_join(argv: &[String], installation: &Installation) {
    let has_word = |part: &str| argv.iter().any(|word| word.contains(part));
    let is_set = |name: &str| std::env::var_os(name).is_some();
    let has_token = has_word("--token") || is_set(TOKEN_VARIABLE) || is_set(&file_variable(TOKEN_VARIABLE));
    let is_join = argv.get(1).is_some_and(|word| word == "join") && has_token && !has_word("-check-config");
    let names_directory = has_word("-data-dir") || is_set("ETCD_DATA_DIR");

    if is_join
        && !names_directory
        && rustix::process::geteuid().is_root()
        && let Ok(Some(settings)) = installation.settings()
        && let dir = settings.data_dir()
        && Kernel::default().missing_disk(dir, None).is_none()
        && matches!(DirectoryState::inspect(&RealDisk, dir), Ok(DirectoryState::Blank))
        && become_service(dir, installation).is_ok()
    {
        // The command reports its own error, which matters more.
        let _ = record_join(&RealDisk, dir);
    }
}

/// The service's account cannot read its settings, so a process that starts again needs them in its environment.
#[allow(unsafe_code)]
fn set_credentials(settings: &ServiceSettings) {
    for (name, value) in settings.unit().variables() {
        if !name.starts_with("ETCD_") && std::env::var_os(name).is_none() {
            // SAFETY: no other thread runs yet.
            unsafe { std::env::set_var(name, value) };
        }
    }
}

/// Creates the directory first, as systemd would.
#[allow(unsafe_code)]
fn become_owner_of(dir: &Path, owner: Account) -> io::Result<()> {
    if let Some(parent) = dir.parent() {
        DirBuilder::new().recursive(true).mode(0o755).create(parent)?;
    }
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    if fs::metadata(dir)?.uid() == 0 {
        give_directory(owner, dir)?;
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

/// Changes the owner of a directory that root has created, for example with a restore. Another directory than the
/// package's may be the root of a disk, whose other files keep their owners.
fn give_directory(owner: Account, dir: &Path) -> io::Result<()> {
    let is_packaged = dir == Path::new(layout::SERVICE_DIR);
    let dir = dir.canonicalize()?;

    for entry in fs::read_dir(&dir)? {
        let entry = entry?;
        if is_packaged || is_ours(&entry.file_name().to_string_lossy()) {
            give_tree(owner, &entry.path())?;
        }
    }
    lchown(dir, Some(owner.user), Some(owner.group))
}

fn give_tree(owner: Account, path: &Path) -> io::Result<()> {
    if path.symlink_metadata()?.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| give_tree(owner, &entry?.path()))?;
    }
    lchown(path, Some(owner.user), Some(owner.group))
}
