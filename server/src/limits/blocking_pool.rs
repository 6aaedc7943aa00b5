//! Threads for long-running work: reading, encoding and writing large responses, and reading large request bodies.
//!
//! A pool has about one thread per CPU, running at a lower priority than all other threads. Queued jobs use no CPU, so
//! small requests stay fast no matter how many large requests are waiting. A running job never waits for a second
//! thread, so the pool cannot deadlock.
use std::any::Any;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;

use parking_lot::Mutex;
use parking_lot::RwLock;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use crate::error::NotNow;
use crate::threads::Thread;
use crate::threads::{Body, Receiver, Sender, Threads, queue};

/// The maximum number of threads. The limit bounds memory use: building a large response needs two copies of it, and
/// the budget counts only one.
const NUMBER_MAX: usize = 8;
const NUMBER_MIN: usize = 2;
/// How many short jobs may be queued for one thread, so that it does not sleep between them.
const SHORT_JOBS_QUEUED: usize = 1024;
/// The receive timeout of an idle thread.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);

type AnyResult = Box<dyn Any + Send>;

/// A pool of threads. Clones share it; its threads exit when the last clone is dropped.
#[derive(Clone)]
pub struct BlockingPool(Arc<PoolState>);

struct PoolState {
    free: Arc<Semaphore>,
    /// Empty once the pool has ended.
    threads: RwLock<Vec<PoolThread>>,
    /// The number of jobs that may be running or queued.
    jobs_max: usize,
    /// The index of a thread for each further job that it can take.
    idle: Mutex<Vec<usize>>,
}

struct PoolThread {
    jobs: Sender<Body>,
    thread: Box<dyn Thread>,
}

impl std::fmt::Debug for BlockingPool {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "room for {} of {} jobs", self.0.free.available_permits(), self.0.jobs_max)
    }
}

impl BlockingPool {
    /// Creates a pool with one thread per CPU. The pool has at least two threads, so that one slow job does not block
    /// all others, and no more threads than the memory reserve allows for.
    ///
    /// # Errors
    /// Fails if a thread cannot be created.
    pub(crate) fn of_this_machine(threads: &dyn Threads) -> io::Result<BlockingPool> {
        BlockingPool::new(threads, threads_of_this_machine())
    }

    /// Creates a pool of `number` threads.
    ///
    /// # Errors
    /// Fails if a thread cannot be created.
    pub(crate) fn new(threads: &dyn Threads, number: usize) -> io::Result<BlockingPool> {
        let start = |_| {
            let (jobs, queue) = queue(threads.bell());
            threads
                .spawn_low_priority("blocking", Box::new(move || run_jobs(&queue)))
                .map(|thread| PoolThread { jobs, thread })
        };
        Ok(BlockingPool::of((0..number).map(start).collect::<io::Result<_>>()?, 1))
    }

    /// Creates a pool at normal priority, for jobs that use little CPU time but may wait for the disk.
    pub(crate) fn for_short_jobs(threads: &dyn Threads) -> io::Result<BlockingPool> {
        let start = |_| {
            let (jobs, queue) = queue(threads.bell());
            threads
                .spawn("lookup", Box::new(move || run_jobs(&queue)))
                .map(|thread| PoolThread { jobs, thread })
        };
        let queues = (0..threads_for_short_jobs()).map(start).collect::<io::Result<_>>()?;
        Ok(BlockingPool::of(queues, SHORT_JOBS_QUEUED))
    }

    fn of(threads: Vec<PoolThread>, jobs_per_thread: usize) -> BlockingPool {
        let jobs_max = threads.len() * jobs_per_thread;
        let free = Arc::new(Semaphore::new(jobs_max));
        let idle = Mutex::new((0..threads.len()).cycle().take(jobs_max).collect());
        BlockingPool(Arc::new(PoolState { free, threads: RwLock::new(threads), jobs_max, idle }))
    }

    /// Returns whether any job is running or queued.
    pub(crate) fn is_busy(&self) -> bool {
        self.0.idle.lock().len() < self.0.jobs_max
    }

    /// Waits for a free thread.
    ///
    /// # Errors
    /// Returns [`NotNow::Stopped`] if the pool is closed.
    pub async fn one(&self) -> Result<BlockingThread, NotNow> {
        let pool = self.0.clone();
        let turn = pool.free.clone().acquire_owned().await.map_err(|_| NotNow::Stopped)?;
        let number = pool.idle.lock().pop().expect("each permit has an idle thread");
        Ok(BlockingThread { number, pool, _turn: turn })
    }

    /// Runs `work` on the next free thread.
    ///
    /// # Errors
    /// Returns [`NotNow::Stopped`] if the pool is closed or `work` panicked.
    pub async fn work<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, NotNow> {
        self.one().await?.work(work).await
    }

    /// Ends the threads. Does not wait for them if a job is running, because its disk may hang.
    pub(crate) fn end(&self) {
        self.0.free.close();
        let threads = std::mem::take(&mut *self.0.threads.write());
        for PoolThread { jobs, thread } in threads {
            drop(jobs);
            if !self.is_busy() {
                thread.join();
            }
        }
    }

    /// Waits until all threads are free, and closes the pool.
    pub async fn close(&self) {
        let PoolState { free, jobs_max, .. } = &*self.0;
        if let Ok(_all) = free.acquire_many(u32::try_from(*jobs_max).unwrap_or(u32::MAX)).await {
            free.close();
        }
    }
}

/// Returns the size of [`BlockingPool::of_this_machine`].
pub(super) fn threads_of_this_machine() -> usize {
    std::thread::available_parallelism().map_or(NUMBER_MIN, usize::from).clamp(NUMBER_MIN, NUMBER_MAX)
}

/// Returns the size of [`BlockingPool::for_short_jobs`].
pub(super) fn threads_for_short_jobs() -> usize {
    threads_of_this_machine() / 2
}

fn run_jobs(queue: &Receiver<Body>) {
    loop {
        match queue.recv_timeout(IDLE_TIMEOUT) {
            // If the job panics, its result channel is dropped, which wakes the waiting caller.
            Ok(job) => drop(catch_unwind(AssertUnwindSafe(job))),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

/// A pool thread that is reserved for the caller until this handle is dropped or its job completes.
pub struct BlockingThread {
    number: usize,
    pool: Arc<PoolState>,
    /// Released after `drop` has returned `number` to the pool's idle list.
    _turn: OwnedSemaphorePermit,
}

impl BlockingThread {
    /// Runs `work` on the thread. The thread returns to the pool when the work completes, even if the caller has
    /// stopped waiting.
    ///
    /// # Errors
    /// Returns [`NotNow::Stopped`] if `work` panicked.
    pub async fn work<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, NotNow> {
        let result = self.run(Box::new(move || Box::new(work()))).await?;
        Ok(*result.downcast().expect("the result is that of `work`"))
    }

    /// Is not generic, so that it is compiled once instead of for each caller.
    async fn run(self, work: Box<dyn FnOnce() -> AnyResult + Send>) -> Result<AnyResult, NotNow> {
        let (answer, answered) = oneshot::channel();
        let pool = self.pool.clone();
        let number = self.number;
        let job = move || {
            let _thread = self;
            let _ = answer.send(work());
        };

        pool.threads
            .read()
            .get(number)
            .ok_or(NotNow::Stopped)?
            .jobs
            .send(Box::new(job))
            .map_err(|_| NotNow::Stopped)?;
        drop(pool);
        answered.await.map_err(|_| NotNow::Stopped)
    }
}

impl Drop for BlockingThread {
    fn drop(&mut self) {
        self.pool.idle.lock().push(self.number);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use tokio::time::timeout;

    use super::*;
    use crate::threads::SystemThreads;

    #[tokio::test]
    async fn no_more_work_than_there_are_threads() {
        let pool = BlockingPool::new(&SystemThreads, 2).expect("threads");
        let first = pool.one().await.expect("a thread");
        let _second = pool.one().await.expect("a thread");
        assert!(timeout(Duration::from_millis(20), pool.one()).await.is_err(), "no third");
        assert_eq!(first.work(|| 7).await.expect("the work is done"), 7);
        assert!(pool.one().await.is_ok(), "it is free again");
    }

    #[tokio::test]
    async fn a_panic_frees_its_thread() {
        let pool = BlockingPool::new(&SystemThreads, 1).expect("threads");
        for _ in 0..3 {
            let ended = pool.one().await.expect("a thread").work(|| panic!("as planned")).await;
            assert_eq!(ended.err(), Some(NotNow::Stopped));
        }
        assert_eq!(pool.one().await.expect("a thread").work(|| 7).await.expect("the work is done"), 7);
    }

    #[tokio::test]
    async fn a_thread_is_busy_though_nobody_waits_for_its_work() {
        let pool = BlockingPool::new(&SystemThreads, 1).expect("threads");
        let (go, wait) = channel::<()>();
        let work = pool.one().await.expect("a thread").work(move || wait.recv());
        assert!(timeout(Duration::from_millis(20), work).await.is_err(), "it is not done");
        assert!(timeout(Duration::from_millis(20), pool.close()).await.is_err(), "nor is it over");
        go.send(()).expect("somebody works");
        pool.close().await;
        assert_eq!(pool.one().await.err(), Some(NotNow::Stopped));
    }
}
