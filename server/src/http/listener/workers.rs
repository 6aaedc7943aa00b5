//! The threads that serve connections: one per CPU except for one, each with a runtime of its own.
//!
//! ```text
//!   accept ─ socket ─► the worker with fewest connections ─ its requests, their tasks and timers stay there
//! ```
//! On a multi-threaded runtime, queues and wake-ups pass each request from thread to thread. That costs 35 µs of CPU
//! time per get request, compared with 29 µs for this design (median of 3 alternating runs, 64 clients, 2 busy CPUs).
//! The trade-off is that there is no work stealing. Long-running work runs elsewhere (`limits::blocking_pool`), so no
//! connection blocks another for long.
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use tokio::runtime::{Builder, Handle};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

/// The interval of the timer that `tick` keeps pending. It is shorter than the usual request deadline.
const TICK: Duration = Duration::from_secs(3);

/// The set of worker threads. Dropping it drops all their tasks.
pub(super) struct Workers {
    workers: Vec<Worker>,
    _until: DropGuard,
}

/// Ends the workers from outside, together with their listeners and connections.
#[derive(Default)]
pub(crate) struct WorkerThreads {
    ended: CancellationToken,
    threads: Vec<thread::JoinHandle<()>>,
}

impl WorkerThreads {
    pub(crate) fn join(self) {
        self.ended.cancel();
        for thread in self.threads {
            // The panic hook has reported any panic.
            let _ = thread.join();
        }
    }
}

struct Worker {
    runtime: Handle,
    connections: Arc<AtomicUsize>,
}

impl Workers {
    /// Starts one worker per CPU, but leaves one CPU to Raft's thread and the clients on this machine. On two CPUs, a
    /// second worker makes reads slower and writes no faster: see `bench/results/profile.md`.
    ///
    /// # Errors
    /// Fails if a thread cannot be spawned.
    pub(super) fn start(threads: &mut WorkerThreads) -> io::Result<Workers> {
        let until = threads.ended.clone().drop_guard();
        let processors = thread::available_parallelism().map_or(1, usize::from);
        let workers =
            (0..(processors - 1).max(1)).map(|_| Worker::start(threads)).collect::<io::Result<_>>()?;
        Ok(Workers { workers, _until: until })
    }

    /// Returns the runtime that accepts connections. On the host's, a dropped node could not close its ports at once.
    pub(super) fn acceptor(&self) -> Handle {
        self.workers.first().map_or_else(Handle::current, |first| first.runtime.clone())
    }

    /// Creates an empty set of workers for a member without listeners, which uses only the host program's threads.
    pub(super) fn none() -> Workers {
        Workers { workers: Vec::new(), _until: CancellationToken::new().drop_guard() }
    }

    /// Runs a connection, tracked by `tracker`, on the worker with the fewest connections. The future must open the
    /// socket itself, since a socket belongs to the runtime in which it was opened.
    pub(super) fn spawn<F: Future<Output = ()> + Send + 'static>(
        &self,
        tracker: &TaskTracker,
        connection: F,
    ) {
        let fewest = self.workers.iter().min_by_key(|worker| worker.connections.load(Ordering::Relaxed));
        let Some(worker) = fewest else { return };
        let counted = Counted::among(&worker.connections);
        let connection = async move {
            let _counted = counted;
            connection.await;
        };
        tracker.spawn_on(connection, &worker.runtime);
    }
}

/// Keeps a short timer pending at all times, to save system calls. The runtime makes a system call whenever a new timer
/// expires before all existing timers. Every request registers a timer of several seconds, and the short timer prevents
/// it from being the earliest.
async fn tick() {
    let mut ticks = tokio::time::interval(TICK);
    loop {
        ticks.tick().await;
    }
}

impl Worker {
    fn start(all: &mut WorkerThreads) -> io::Result<Worker> {
        let ended = all.ended.clone();
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let handle = runtime.handle().clone();
        let thread = thread::Builder::new().name("net".into()).spawn(move || {
            runtime.block_on(async {
                tokio::select! {
                    () = ended.cancelled() => {}
                    () = tick() => {}
                }
            });
            // Dropping the runtime would wait for its blocking threads.
            runtime.shutdown_background();
        })?;
        all.threads.push(thread);
        Ok(Worker { runtime: handle, connections: Arc::default() })
    }
}

/// A guard that counts a connection until the guard is dropped.
struct Counted(Arc<AtomicUsize>);

impl Counted {
    fn among(connections: &Arc<AtomicUsize>) -> Counted {
        connections.fetch_add(1, Ordering::Relaxed);
        Counted(connections.clone())
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn connections_are_spread_and_end_with_the_workers() {
        let workers = Workers::start(&mut WorkerThreads::default()).expect("threads");
        let tracker = TaskTracker::new();
        let stay = CancellationToken::new();
        let (told, threads) = mpsc::channel();

        for _ in 0..2 * workers.workers.len() {
            let told = told.clone();
            let stay = stay.clone();
            workers.spawn(&tracker, async move {
                told.send(thread::current().id()).expect("somebody listens");
                stay.cancelled().await;
            });
        }

        let mut on: Vec<_> =
            threads.iter().take(2 * workers.workers.len()).map(|id| format!("{id:?}")).collect();
        on.sort();
        assert!(on.chunks(2).all(|pair| pair[0] == pair[1]), "two on each: {on:?}");
        on.dedup();
        assert_eq!(on.len(), workers.workers.len());

        let counts = || workers.workers.iter().map(|worker| worker.connections.load(Ordering::Relaxed));
        assert!(counts().all(|count| count == 2));
        stay.cancel();
        tracker.close();
        tracker.wait().await;
        assert!(counts().all(|count| count == 0));

        let kept = TaskTracker::new();
        workers.spawn(&kept, std::future::pending());
        drop(workers);
        kept.close();
        kept.wait().await;
    }
}
