//! A channel for the latest value of something, with one list of waiters.
//!
//! A leader sends on such channels 17 times for each write, and begins 50 waits. tokio's `watch` is made for many waiters on
//! many threads: it has eight lists, and each send locks all of them.
//!
//! No wake-up is lost, because a sender changes the version before it locks the list, and a receiver reads the version
//! while it holds that lock.
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use openraft::async_runtime::watch::{RecvError, SendError, Watch, WatchReceiver, WatchSender};
use openraft::{OptionalSend, OptionalSync};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};

/// Names the types of the channel for openraft.
pub(super) struct LightWatch;

pub(super) struct LightSender<T>(Arc<Watched<T>>);

pub(super) struct LightReceiver<T> {
    watched: Arc<Watched<T>>,
    seen_version: u64,
}

struct Watched<T> {
    value: RwLock<T>,
    signal: ChangeSignal,
}

/// All that does not depend on the type of the value, so that its code exists only once.
#[derive(Default)]
struct ChangeSignal {
    /// Changes only while the value is locked for writing.
    version: AtomicU64,
    senders: AtomicUsize,
    receivers: AtomicUsize,
    waiters: Mutex<ChangeWaiters>,
}

#[derive(Default)]
struct ChangeWaiters {
    list: Vec<ChangeWaiter>,
    last_number: u64,
}

struct ChangeWaiter {
    number: u64,
    waker: Waker,
}

impl ChangeSignal {
    fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    fn wake_all(&self) {
        let list = std::mem::take(&mut self.waiters.lock().list);
        list.into_iter().for_each(|waiter| waiter.waker.wake());
    }
}

impl Watch for LightWatch {
    type Sender<T: OptionalSend + OptionalSync> = LightSender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = LightReceiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(first: T) -> (LightSender<T>, LightReceiver<T>) {
        let watched = Arc::new(Watched { value: RwLock::new(first), signal: ChangeSignal::default() });
        (LightSender::of(&watched), LightReceiver::of(&watched, 0))
    }
}

impl<T> LightSender<T> {
    fn of(watched: &Arc<Watched<T>>) -> LightSender<T> {
        watched.signal.senders.fetch_add(1, Ordering::Relaxed);
        LightSender(watched.clone())
    }
}

impl<T> Clone for LightSender<T> {
    fn clone(&self) -> LightSender<T> {
        LightSender::of(&self.0)
    }
}

impl<T> Drop for LightSender<T> {
    fn drop(&mut self) {
        if self.0.signal.senders.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.0.signal.wake_all();
        }
    }
}

impl<T: OptionalSend + OptionalSync> WatchSender<LightWatch, T> for LightSender<T> {
    fn send(&self, mut value: T) -> Result<(), SendError<T>> {
        if self.0.signal.receivers.load(Ordering::Relaxed) == 0 {
            return Err(SendError(value));
        }

        // The old value is dropped after the lock is released.
        self.send_if_modified(|current| {
            std::mem::swap(current, &mut value);
            true
        });
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let mut value = self.0.value.write();
        if !modify(&mut value) {
            return false;
        }
        self.0.signal.version.fetch_add(1, Ordering::Release);
        drop(value);

        self.0.signal.wake_all();
        true
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.value.read()
    }

    fn subscribe(&self) -> LightReceiver<T> {
        LightReceiver::of(&self.0, self.0.signal.version())
    }
}

impl<T> LightReceiver<T> {
    fn of(watched: &Arc<Watched<T>>, seen_version: u64) -> LightReceiver<T> {
        watched.signal.receivers.fetch_add(1, Ordering::Relaxed);
        LightReceiver { watched: watched.clone(), seen_version }
    }
}

impl<T> Clone for LightReceiver<T> {
    fn clone(&self) -> LightReceiver<T> {
        LightReceiver::of(&self.watched, self.seen_version)
    }
}

impl<T> Drop for LightReceiver<T> {
    fn drop(&mut self) {
        self.watched.signal.receivers.fetch_sub(1, Ordering::Relaxed);
    }
}

impl<T: OptionalSend + OptionalSync> WatchReceiver<LightWatch, T> for LightReceiver<T> {
    fn changed(&mut self) -> impl Future<Output = Result<(), RecvError>> + Send {
        NextChange { signal: &self.watched.signal, seen_version: &mut self.seen_version, number: None }
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.watched.value.read()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = self.watched.value.read();
        self.seen_version = self.watched.signal.version();
        value
    }
}

/// Completes when the version differs from the seen one, or else when the last sender is gone.
struct NextChange<'a> {
    signal: &'a ChangeSignal,
    seen_version: &'a mut u64,
    /// Set once this has entered the list of waiters.
    number: Option<u64>,
}

impl Future for NextChange<'_> {
    type Output = Result<(), RecvError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let signal = self.signal;
        let mut waiters = signal.waiters.lock();

        // In this order, because the last value must be reported before the end.
        let is_closed = signal.senders.load(Ordering::Acquire) == 0;
        let version = signal.version();
        if version != *self.seen_version {
            *self.seen_version = version;
            return Poll::Ready(Ok(()));
        }
        if is_closed {
            return Poll::Ready(Err(RecvError(())));
        }

        let listed =
            self.number.and_then(|number| waiters.list.iter_mut().find(|waiter| waiter.number == number));
        if let Some(waiter) = listed {
            waiter.waker.clone_from(context.waker());
        } else {
            waiters.last_number += 1;
            let number = waiters.last_number;
            waiters.list.push(ChangeWaiter { number, waker: context.waker().clone() });
            self.number = Some(number);
        }
        Poll::Pending
    }
}

impl Drop for NextChange<'_> {
    fn drop(&mut self) {
        if let Some(number) = self.number {
            self.signal.waiters.lock().list.retain(|waiter| waiter.number != number);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_wait_that_is_given_up_leaves_no_waiter() {
        let (sender, mut receiver) = LightWatch::channel(0);
        let waiters = || sender.0.signal.waiters.lock().list.len();

        let mut wait = Box::pin(receiver.changed());
        for _ in 0..3 {
            assert_eq!(wait.as_mut().now_or_never(), None);
        }
        assert_eq!(waiters(), 1);

        drop(wait);
        assert_eq!(waiters(), 0);
    }

    #[tokio::test]
    async fn no_change_from_another_thread_is_missed() {
        const LAST: u32 = 20_000;
        let (ping, mut pinged) = LightWatch::channel(0);
        let (pong, ponged) = std::sync::mpsc::channel();
        let other = std::thread::spawn(move || {
            for number in 1..=LAST {
                ping.send(number).expect("it is received");
                ponged.recv_timeout(std::time::Duration::from_secs(60)).expect("the receiver was woken");
            }
        });

        while pinged.changed().await.is_ok() {
            let _ = pong.send(());
        }
        other.join().expect("each change was answered");
        assert_eq!(*pinged.borrow_watched(), LAST);
    }
}
