//! A view that stays open while a client reads from it, but not for ever: it keeps compacted data on disk.
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::replica::View;

const UNUSED_MAX: Duration = Duration::from_secs(300);

pub(super) struct PinnedView {
    view: Mutex<Option<View>>,
    used_at: Mutex<Instant>,
    _stop_timer: DropGuard,
}

impl PinnedView {
    /// Pins `view` until it has been unused for [`UNUSED_MAX`], or until the member is `closed`.
    pub(super) fn new(view: View, closed: CancellationToken) -> Arc<PinnedView> {
        let end = closed.child_token();
        let pinned = Arc::new(PinnedView {
            view: Mutex::new(Some(view)),
            used_at: Mutex::new(Instant::now()),
            _stop_timer: end.clone().drop_guard(),
        });

        let weak = Arc::downgrade(&pinned);
        tokio::spawn(async move {
            let expiry = || weak.upgrade().map(|pinned| *pinned.used_at.lock() + UNUSED_MAX);
            while let Some(at) = expiry().filter(|at| *at > Instant::now())
                && timeout_at(at, end.cancelled()).await.is_err()
            {}

            if let Some(pinned) = weak.upgrade() {
                pinned.view.lock().take();
            }
        });
        pinned
    }

    pub(super) fn get(&self) -> Option<View> {
        *self.used_at.lock() = Instant::now();
        self.view.lock().clone()
    }
}
