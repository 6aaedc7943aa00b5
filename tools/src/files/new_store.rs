//! Installs a new store together with the file that keeps etcd out. The kubelet may start etcd on the directory before
//! Bramble has ever run there, and etcd would serve an empty store.
use std::path::{Path, PathBuf};

use bramble_core::data_dir::etcd_guard;
use bramble_core::data_dir::marker::Marker;
use bramble_core::data_dir::peers::PeerNote;
use bramble_core::data_dir::replacement::Replacement;
use bramble_core::shell;
use bramble_machine::media::Kernel;
use bramble_machine::part_file;

use crate::cli::report::Failure;

/// The file that [`etcd_guard::install`] writes.
const GUARD: &str = Marker::Proxy.name();

/// Refuses a directory below a mount point that is not mounted, because the disk would hide the new store once it is
/// mounted.
pub(crate) fn check_mounted(dir: &Path) -> Result<(), Failure> {
    let Some(point) = Kernel::default().unmounted_above(dir) else { return Ok(()) };
    Err(Failure::new(format!(
        "{} is in /etc/fstab, but is not mounted: run `{}`, and repeat this command",
        point.display(),
        shell::command("sudo mount {}", &[&point])
    )))
}

/// Like [`Replacement::commit`]. The guard is part of the new store, so a failure leaves neither.
pub(crate) fn commit(replacement: Replacement, former: Option<&PeerNote>) -> Result<Vec<PathBuf>, Failure> {
    let store_dir = replacement.store_dir();
    if !is_guarded(part_file::directory_of(&store_dir)) {
        etcd_guard::install(&store_dir, false)?;
    }
    Ok(replacement.commit(former)?)
}

/// Guards `data_dir` too, for a store that was committed in its subdirectory `store_dir`.
pub(crate) fn guard_enclosing(data_dir: &Path, store_dir: &Path) -> Result<(), Failure> {
    if is_guarded(data_dir) {
        return Ok(());
    }
    let path = data_dir.join(GUARD);
    let guard = store_dir.join(GUARD);
    let moved = std::fs::read(&guard)
        .and_then(|text| part_file::replace(&path, &text))
        .and_then(|()| std::fs::remove_file(&guard));
    moved.map_err(|error| Failure::new(format!("cannot write {}: {error}", path.display())))
}

fn is_guarded(dir: &Path) -> bool {
    dir.join(GUARD).symlink_metadata().is_ok()
}
