//! Checks at startup that the system's limits allow all the threads that a member needs.
//!
//! RocksDB aborts the process and tokio panics if a thread cannot be created. The limits (RLIMIT_NPROC, `pids.max` of
//! each enclosing cgroup, `threads-max`) also count the threads of other processes, so the only reliable check is to
//! spawn the threads.
use std::io;
use std::thread::{self, Builder};

use parking_lot::RwLock;

use super::blocking_pool::{threads_for_short_jobs, threads_of_this_machine};

/// Five threads for the log, apply, watches, background work and Raft; three for RocksDB; one for scans; two for
/// backups; and five short-lived threads for scrapes, name resolution, password hashing and mDNS.
const FIXED: usize = 16;
const STACK_BYTES: usize = 64 << 10;

/// Spawns as many threads as a member needs, and joins them.
///
/// # Errors
/// Returns the OS error, together with the number of threads needed.
pub(crate) fn check() -> io::Result<()> {
    let workers = thread::available_parallelism().map_or(1, usize::from);
    let needed = FIXED + workers + threads_of_this_machine() + threads_for_short_jobs();
    let gate = RwLock::new(());
    thread::scope(|scope| {
        let closed = gate.write();
        let spawn = |made| {
            let spawned = Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, || drop(gate.read()));
            spawned.map_err(|error| {
                let text = format!("{error}: this member needs {needed} more threads and got {made}");
                io::Error::new(error.kind(), text)
            })
        };

        let threads = (0..needed).map(spawn).collect::<io::Result<Vec<_>>>();
        drop(closed);

        // Join the threads explicitly. The scope only waits for the closures to return, but a thread counts against the
        // limit until it has exited.
        threads?.into_iter().for_each(|thread| drop(thread.join()));
        Ok(())
    })
}
