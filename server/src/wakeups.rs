//! Delivers results to many tasks at once, with one wake-up per runtime.
//!
//! Each cross-thread wake-up of a runtime costs a system call, even if the runtime is already awake. All results for a
//! runtime's tasks are therefore sent as one batch and dispatched on that runtime.
use tokio::runtime::Handle;

/// The runtime on which a task waits; `None` outside a runtime.
#[derive(Clone, Debug)]
pub(crate) struct TaskRuntime(Option<Handle>);

impl TaskRuntime {
    /// Returns the caller's runtime.
    pub(crate) fn current() -> TaskRuntime {
        TaskRuntime(Handle::try_current().ok())
    }

    fn is(&self, other: &TaskRuntime) -> bool {
        self.0.as_ref().map(Handle::id) == other.0.as_ref().map(Handle::id)
    }
}

/// Calls `dispatch` with each result. If a runtime has several results, they are dispatched on that runtime; a single
/// result is dispatched directly on this thread. Batches for a runtime that has shut down are dropped.
pub(crate) fn deliver<T: Send + 'static>(
    results: impl IntoIterator<Item = (TaskRuntime, T)>,
    dispatch: fn(T),
) {
    // The list is short: there is about one runtime per CPU.
    let mut by_runtime: Vec<(TaskRuntime, Vec<T>)> = Vec::new();
    for (runtime, result) in results {
        match by_runtime.iter_mut().find(|(known, _)| known.is(&runtime)) {
            Some((_, results)) => results.push(result),
            None => by_runtime.push((runtime, vec![result])),
        }
    }

    for (TaskRuntime(runtime), results) in by_runtime {
        match runtime.filter(|_| results.len() > 1) {
            Some(runtime) => drop(runtime.spawn(async move { results.into_iter().for_each(dispatch) })),
            None => results.into_iter().for_each(dispatch),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Sender, channel};
    use std::thread::{self, ThreadId};

    use tokio::runtime::Runtime;

    use super::*;

    #[test]
    fn batches_are_dispatched_on_their_runtime_and_single_results_inline() {
        let runtimes = [(); 2].map(|()| {
            let mut builder = tokio::runtime::Builder::new_multi_thread();
            builder.worker_threads(1).build().expect("a runtime")
        });
        let of = |runtime: &Runtime| runtime.block_on(async { TaskRuntime::current() });
        let thread = |runtime: &Runtime| {
            runtime.block_on(runtime.spawn(async { thread::current().id() })).expect("a thread")
        };
        let [first, second] = &runtimes;
        let (sender, received) = channel();
        let result = |runtime, number: u32| (runtime, (sender.clone(), number));

        let results = vec![
            result(of(first), 1),
            result(TaskRuntime::current(), 2),
            result(of(second), 3),
            result(of(first), 4),
            result(TaskRuntime::current(), 5),
        ];

        let dispatch = |(sender, number): (Sender<(ThreadId, u32)>, u32)| {
            let _ = sender.send((thread::current().id(), number));
        };
        deliver(results, dispatch);
        drop(sender);

        let mut received: Vec<_> = received.iter().collect();
        received.sort_by_key(|(_, number)| *number);
        let here = thread::current().id();
        assert_eq!(received, [(thread(first), 1), (here, 2), (here, 3), (thread(first), 4), (here, 5)]);
    }
}
