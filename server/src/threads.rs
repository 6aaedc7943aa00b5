//! Creates a node's threads, and the notifiers that wake them.
//!
//! The log, apply, watch and background threads each sleep on their own notifier until another thread adds an item to
//! their queue. Production uses OS threads. A simulation supplies its own threads, which run one at a time in an order
//! determined by a seed.
use std::io;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, SendError, TryRecvError};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

/// The `nice` value for low-priority threads. Such a thread receives about a third as much CPU time as a competing busy
/// thread of normal priority, and is preempted when another thread wakes up.
const LOW_PRIORITY: i32 = 5;

/// How long runtime shutdown waits for a task that does not yield.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// The code that a thread runs.
pub type Body = Box<dyn FnOnce() + Send>;

/// A factory for threads.
pub trait Threads: Send + Sync + 'static {
    /// Starts a thread.
    ///
    /// # Errors
    /// The system cannot create another thread.
    fn spawn(&self, name: &'static str, body: Body) -> io::Result<Box<dyn Thread>>;

    /// Starts a thread with a lower CPU priority than those started by `spawn`.
    ///
    /// # Errors
    /// The same as for `spawn`.
    fn spawn_low_priority(&self, name: &'static str, body: Body) -> io::Result<Box<dyn Thread>> {
        let lowered = move || {
            // Failure is harmless: other threads are just scheduled slightly later.
            let _ = rustix::process::nice(LOW_PRIORITY);
            body();
        };
        self.spawn(name, Box::new(lowered))
    }

    /// Runs blocking code outside the async worker threads. Must be called inside a runtime.
    fn work(&self, body: Body);

    /// Creates a notifier for one thread to sleep on.
    fn bell(&self) -> Arc<dyn Notifier>;

    /// Creates the runtime for Raft's tasks.
    ///
    /// # Errors
    /// The same as for `spawn`.
    fn tasks(&self) -> io::Result<Tasks>;

    /// Returns whether Raft's tasks may currently block on disk I/O, which is allowed when nothing else runs on their
    /// thread. Blocking reduces the number of thread switches per write in a single-member cluster.
    fn tasks_may_block(&self) -> bool {
        false
    }
}

/// A handle to a spawned thread.
pub trait Thread: Send + Sync {
    /// Waits until the thread has exited.
    fn join(self: Box<Self>);
}

/// Wakes the single thread that waits on it. If no thread is waiting, the next wait returns immediately.
pub trait Notifier: Send + Sync {
    /// Wakes the thread.
    fn ring(&self);

    /// Sleeps until `ring` is called, for at most `pause`. Returns false on timeout.
    fn wait(&self, pause: Duration) -> bool;
}

/// Runs `work` outside the async worker threads and returns its result; `None` if it panicked.
pub(crate) async fn run_blocking<T: Send + 'static>(
    threads: &dyn Threads,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (done, worked) = oneshot::channel();
    threads.work(Box::new(move || drop(done.send(work()))));
    worked.await.ok()
}

/// How long a start waits for a path that may be on a share whose server is off.
pub(crate) const HUNG_PATH_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs `look` on a thread of its own. Returns `None` if that has not finished after [`HUNG_PATH_TIMEOUT`], or cannot be
/// started. Nothing ends such a thread, so do not call this in a loop.
pub(crate) fn unless_hung<T: Send + 'static>(look: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let (done, looked) = mpsc::channel();
    std::thread::Builder::new().name("look".into()).spawn(move || drop(done.send(look()))).ok()?;
    looked.recv_timeout(HUNG_PATH_TIMEOUT).ok()
}

/// A runtime for tasks. It can be stopped from any thread, including an async thread. Tasks spawned afterwards are
/// dropped.
pub struct Tasks {
    handle: Handle,
    /// Ends the runtime's thread; `None` if the runtime is borrowed.
    stop: Option<CancellationToken>,
    /// A channel that disconnects when that thread has dropped the tasks.
    exited: Mutex<Option<mpsc::Receiver<()>>>,
}

impl Tasks {
    /// Starts a runtime on a thread of its own. A multi-threaded runtime with one worker would take more CPU time.
    fn on_own_thread(name: &'static str) -> io::Result<Tasks> {
        let runtime = Builder::new_current_thread().thread_name(name).enable_all().build()?;
        let handle = runtime.handle().clone();
        let stop = CancellationToken::new();
        let stopped = stop.clone().cancelled_owned();
        let (runs, exited) = mpsc::channel();

        std::thread::Builder::new().name(name.into()).spawn(move || {
            runtime.block_on(stopped);
            // Dropping the runtime would wait for its blocking threads.
            runtime.shutdown_background();
            drop(runs);
        })?;
        Ok(Tasks { handle, stop: Some(stop), exited: Mutex::new(Some(exited)) })
    }

    /// Borrows the caller's runtime, which is never shut down here: the tasks must finish on their own.
    pub fn at(handle: Handle) -> Tasks {
        Tasks { handle, stop: None, exited: Mutex::new(None) }
    }

    /// Lets the kernel delay timers by up to `slack`, so that one wake-up serves several. Returns the slack that applies:
    /// none on a borrowed runtime, whose threads belong to the caller.
    pub(crate) fn coalesce_timers(&self, slack: Duration) -> Duration {
        if self.stop.is_none() {
            return Duration::ZERO;
        }
        let slack_ns = NonZeroU64::new(slack.as_nanos() as u64);
        // Failure is harmless: the thread just wakes more often.
        self.handle.spawn(async move { rustix::thread::set_current_timer_slack(slack_ns).is_ok() });
        slack
    }

    pub(crate) fn handle(&self) -> &Handle {
        &self.handle
    }

    pub(crate) fn stop(&self) {
        if let Some(stop) = &self.stop {
            stop.cancel();
        }
    }

    /// Stops the tasks and waits until they have released their resources, such as the engine. Does not wait for
    /// blocking work that they spawned, which may take minutes.
    pub(crate) fn join(&self) {
        self.stop();
        let exited = self.exited.lock().take();
        if exited
            .is_some_and(|exited| exited.recv_timeout(SHUTDOWN_TIMEOUT) == Err(RecvTimeoutError::Timeout))
        {
            tracing::warn!(
                "a task is still running; this process cannot reopen the data directory until it finishes"
            );
        }
    }
}

impl Drop for Tasks {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Suspends [`Tasks::coalesce_timers`] on the calling thread, until it is dropped.
pub(crate) struct PreciseTimers {
    slack_ns: Option<NonZeroU64>,
}

impl PreciseTimers {
    pub(crate) fn begin() -> PreciseTimers {
        // Failure is harmless: timers just fire later.
        let slack_ns = rustix::thread::current_timer_slack().ok().and_then(NonZeroU64::new);
        let _ = rustix::thread::set_current_timer_slack(Some(NonZeroU64::MIN));
        PreciseTimers { slack_ns }
    }
}

impl Drop for PreciseTimers {
    fn drop(&mut self) {
        let _ = rustix::thread::set_current_timer_slack(self.slack_ns);
    }
}

/// The system's threads.
pub struct SystemThreads;

impl Threads for SystemThreads {
    fn spawn(&self, name: &'static str, body: Body) -> io::Result<Box<dyn Thread>> {
        let thread = std::thread::Builder::new().name(name.into()).spawn(body)?;
        Ok(Box::new(SystemThread(thread)))
    }

    fn work(&self, body: Body) {
        tokio::task::spawn_blocking(body);
    }

    fn bell(&self) -> Arc<dyn Notifier> {
        Arc::new(SystemNotifier::default())
    }

    fn tasks(&self) -> io::Result<Tasks> {
        // One thread is enough: openraft's core, the state machine task and the timers pass work to each other, and
        // in a multi-member cluster none of them blocks.
        Tasks::on_own_thread("raft")
    }

    fn tasks_may_block(&self) -> bool {
        true
    }
}

struct SystemThread(JoinHandle<()>);

impl Thread for SystemThread {
    fn join(self: Box<Self>) {
        // If the thread panicked, the panic hook has already reported it.
        let _ = self.0.join();
    }
}

#[derive(Default)]
struct SystemNotifier {
    notified: Mutex<bool>,
    wake: Condvar,
}

impl Notifier for SystemNotifier {
    fn ring(&self) {
        // If already notified, the thread is awake or about to wake.
        if !std::mem::replace(&mut *self.notified.lock(), true) {
            self.wake.notify_one();
        }
    }

    fn wait(&self, pause: Duration) -> bool {
        let mut notified = self.notified.lock();
        self.wake.wait_while_for(&mut notified, |notified| !*notified, pause);
        std::mem::take(&mut *notified)
    }
}

/// Creates a queue for sending items to a thread that sleeps only on `notifier`.
pub(crate) fn queue<T>(notifier: Arc<dyn Notifier>) -> (Sender<T>, Receiver<T>) {
    let (sender, receiver) = mpsc::channel();
    (Sender { queue: Some(sender), notifier: notifier.clone() }, Receiver::new(receiver, notifier))
}

/// The sending end of a queue.
pub(crate) struct Sender<T> {
    /// `None` only while the sender is being dropped.
    queue: Option<mpsc::Sender<T>>,
    notifier: Arc<dyn Notifier>,
}

impl<T> Sender<T> {
    /// Puts an item into the queue and wakes the thread.
    ///
    /// # Errors
    /// The receiver was dropped.
    pub(crate) fn send(&self, item: T) -> Result<(), SendError<T>> {
        let Some(queue) = &self.queue else { return Err(SendError(item)) };
        queue.send(item)?;
        self.notifier.ring();
        Ok(())
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Sender { queue: self.queue.clone(), notifier: self.notifier.clone() }
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        // Wakes the thread, so that it notices the disconnect.
        self.queue = None;
        self.notifier.ring();
    }
}

/// The receiving end of a queue.
pub(crate) struct Receiver<T> {
    queue: mpsc::Receiver<T>,
    notifier: Arc<dyn Notifier>,
}

impl<T> Receiver<T> {
    /// Creates the receiving end. Senders must signal `notifier` after queueing an item.
    pub(crate) fn new(queue: mpsc::Receiver<T>, notifier: Arc<dyn Notifier>) -> Receiver<T> {
        Receiver { queue, notifier }
    }

    /// Returns the next item if there is one.
    pub(crate) fn try_recv(&self) -> Result<T, TryRecvError> {
        self.queue.try_recv()
    }

    /// Returns the next item, waiting up to `pause` or slightly longer.
    pub(crate) fn recv_timeout(&self, pause: Duration) -> Result<T, RecvTimeoutError> {
        loop {
            match self.queue.try_recv() {
                Ok(item) => return Ok(item),
                Err(TryRecvError::Disconnected) => return Err(RecvTimeoutError::Disconnected),
                // The notification may have been for an item that was already received.
                Err(TryRecvError::Empty) if self.notifier.wait(pause) => {}
                Err(TryRecvError::Empty) => {
                    return self.queue.try_recv().map_err(|_| RecvTimeoutError::Timeout);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(20);

    #[test]
    fn a_notifier_stores_one_notification() {
        let notifier = SystemThreads.bell();
        notifier.ring();
        notifier.ring();
        assert!(notifier.wait(LONG));
        assert!(!notifier.wait(Duration::ZERO));
    }

    #[tokio::test]
    async fn joined_tasks_hold_nothing() {
        let tasks = SystemThreads.tasks().expect("a runtime");
        let held = Arc::new(());
        let holds = held.clone();
        let (begun, has_begun) = oneshot::channel();
        tasks.handle().spawn(async move {
            begun.send(()).expect("the test waits");
            // Simulates a thread that gets no CPU time for a while.
            std::thread::sleep(Duration::from_millis(200));
            std::future::pending::<()>().await;
            drop(holds);
        });

        has_begun.await.expect("it runs");
        tasks.join();
        assert_eq!(Arc::strong_count(&held), 1);
    }

    #[tokio::test]
    async fn timers_are_coalesced_only_on_an_owned_runtime() {
        let slack = Duration::from_millis(20);
        let current = || Duration::from_nanos(rustix::thread::current_timer_slack().expect("the slack"));
        assert_eq!(Tasks::at(Handle::current()).coalesce_timers(slack), Duration::ZERO);
        let tasks = SystemThreads.tasks().expect("a runtime");
        assert_eq!(tasks.coalesce_timers(slack), slack);
        assert_eq!(tasks.handle().spawn(async move { current() }).await.expect("it runs"), slack);
        assert_ne!(current(), slack);

        let suspended = tasks.handle().spawn(async move {
            let precise = PreciseTimers::begin();
            assert!(current() < Duration::from_millis(1));
            drop(precise);
            current()
        });
        assert_eq!(suspended.await.expect("it runs"), slack);
    }

    #[test]
    fn a_sleeping_thread_wakes_for_an_item_and_for_the_disconnect() {
        let (sender, receiver) = queue(SystemThreads.bell());
        let (forward, received) = mpsc::channel();
        let body = move || {
            while let Ok(item) = receiver.recv_timeout(LONG) {
                let _ = forward.send(item);
            }
        };

        let thread = SystemThreads.spawn("test", Box::new(body)).expect("a thread");
        sender.send(1).expect("it is taken");
        assert_eq!(received.recv_timeout(LONG), Ok(1));
        drop(sender);
        thread.join();
        assert_eq!(received.try_recv(), Err(TryRecvError::Disconnected));
    }
}
