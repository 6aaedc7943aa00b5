//! Keeps `snapshot restore` from missing a server that runs under etcd's name.
use std::fs::{File, TryLockError};
use std::path::Path;

use bramble_core::data_dir::DirectoryState;
use bramble_core::disk::real::RealDisk;
use bramble_core::shell;

use super::etcd_steps;
use crate::cli::report::Failure;
use crate::context::{Context, EtcdInstallation};
use crate::files::account;
use crate::machine::etcd_installation::indented;

/// Returns the server that a restore means if it names no directory, unless that is the service. The package brings the
/// service to every machine, so only a store shows that it is in use. An etcd with a unit may be about to move to it.
pub(super) fn instead_of_service(context: Context) -> Option<&'static EtcdInstallation> {
    // The command may already act as the owner of its target.
    let _root = account::as_root();
    let has_run = |dir| DirectoryState::inspect(&RealDisk, dir).is_ok_and(|state| state.has_run());
    let server = EtcdInstallation::all(context).iter().find(|server| server.is_bramble || server.is_pod())?;
    (!context.installation().data_dir().is_some_and(has_run)).then_some(server)
}

/// Checks a restore from `source` that names no directory, and is meant for `server`.
pub(super) fn check_unnamed(server: &EtcdInstallation, source: &Path) -> Result<(), Failure> {
    if !server.is_bramble {
        return Err(Failure::new(format!(
            "this machine runs {}, which cannot read a store of Bramble. To restore into Bramble all the same, add \
             --data-dir.\n{}",
            server.describe(),
            etcd_steps::first_step(&shell::command("{}", &[&source])).trim_end()
        )));
    }

    let dir = &server.data_dir;
    if DirectoryState::inspect(&RealDisk, dir)?.has_run() || is_locked(dir) {
        let flag = shell::command("--data-dir {}", &[dir]);
        return Err(stop_first(server, &format!("repeat this command with {flag}")));
    }
    Ok(())
}

/// Says how to stop the server that has this directory open. If it were only killed, it would be started again.
///
/// The pod of a node that has joined does not run without data. But the first node's then serves an empty cluster, which the
/// restore would take for the one to rejoin.
pub(super) fn refuse_running(dir: &Path, context: Context) -> Result<(), Failure> {
    match EtcdInstallation::of_bramble_in(dir, context) {
        Some(server) if is_locked(dir) || server.is_active_joined_pod() => {
            Err(stop_first(server, "repeat this command"))
        }
        _ => Ok(()),
    }
}

fn stop_first(server: &EtcdInstallation, next: &str) -> Failure {
    let mut lines = vec![format!(
        "{} has been started on {}, so nothing was restored. As long as a majority of the members has the \
         data, the other members copy it from them and need no restore. To replace the cluster's data, run \
         this on the machines of all members, and then {next}:",
        server.describe(),
        server.data_dir.display()
    )];
    lines.extend(indented(server.stop_commands()));
    Failure::new(lines.join("\n"))
}

/// The process ID in the file is of no use, because a pod has its own.
fn is_locked(dir: &Path) -> bool {
    File::open(dir.join("LOCK"))
        .is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)))
}
