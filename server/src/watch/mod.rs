//! Watches: deliver every change to the matching watchers, in order and without gaps.
//!
//! ```text
//! apply thread ── changes ─► pump (hub) ─► outbox of each stream ─► its reader
//! ```
mod gathering;
mod grant;
mod large;
mod outbox;
mod pump;
mod responses;
mod sessions;
mod streams;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bramble_core::engine::any::AnyEngine;
use bramble_core::store::Reader;
use bramble_core::watch::{HubOptions, StreamId};
use prometheus::IntCounter;

use crate::config::Config;
use crate::environment::Environment;
use crate::error::NotNow;
use crate::failure::Failure;
use crate::limits::budget::Kind;
use crate::limits::memory::Memory;
use crate::metrics::Scrape;
use crate::replica::answers::Caller;
use crate::replica::{Observer, Replica};
use crate::threads::Thread;
pub(crate) use large::Piece;
use outbox::Backlog;
use pump::{Feed, Pump, PumpHandle};
pub use responses::WatchResponses;
pub(crate) use streams::cancel_cause;
pub use streams::{WatchRequests, WatchStream};

/// For watchers that allow fragments, a response is split when it exceeds the maximum request size by this many bytes.
const FRAGMENT_SLACK_BYTES: usize = 512 << 10;

/// All watch streams of a member.
pub(crate) struct Watches {
    pump: Arc<PumpHandle>,
    backlog: Arc<Backlog>,
    next_stream: AtomicU64,
    /// Counts the events that clients have read from their streams.
    taken_events: IntCounter,
}

impl Watches {
    pub(crate) fn new(environment: &Environment, memory: &Memory, taken_events: IntCounter) -> Watches {
        Watches {
            pump: Arc::new(PumpHandle::new(environment.threads.bell(), memory.feed_bytes)),
            backlog: Backlog::new(memory.unread_bytes),
            next_stream: AtomicU64::new(0),
            taken_events,
        }
    }

    /// Returns the observer through which the apply thread reports changes.
    pub(crate) fn observer(&self) -> Box<dyn Observer> {
        Box::new(Feed(self.pump.clone()))
    }

    /// Starts the pump, the thread that delivers events to the streams.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub(crate) fn run(
        &self,
        environment: &Environment,
        config: &Config,
        reader: Reader<AnyEngine>,
        hub_options: HubOptions,
        failure: Failure,
    ) -> io::Result<Box<dyn Thread>> {
        let pump = Pump {
            shared: self.pump.clone(),
            reader,
            clock: environment.clock.clone(),
            progress_every: config.watch_progress,
            fragment_bytes: config.request_bytes_max + FRAGMENT_SLACK_BYTES,
            hub_options,
            backlog: self.backlog.clone(),
            failure,
        };
        pump.spawn(&*environment.threads)
    }

    /// Opens a watch stream for a caller.
    ///
    /// # Errors
    /// [`NotNow`] if the member is stopping, has too many watch streams, or has no leader and the caller requires one.
    pub(crate) async fn open(
        self: &Arc<Watches>,
        replica: &Arc<Replica>,
        caller: &Caller,
    ) -> Result<WatchStream, NotNow> {
        replica.admit(caller)?;
        replica.until_identified().await?;
        let permit = replica.permit(caller, Kind::WatchStreams).await?;
        let stream = StreamId(self.next_stream.fetch_add(1, Ordering::Relaxed));
        WatchStream::open(replica, self, caller, stream, permit)
    }

    /// Closes all streams and stops the watch delivery thread (the pump).
    pub(crate) fn close(&self) {
        self.pump.close();
    }

    /// Returns the number of changed keys and the number of stream requests queued for the watch delivery thread (the
    /// pump).
    pub(crate) fn waiting(&self) -> (usize, usize) {
        self.pump.waiting()
    }

    /// Returns the number of watchers.
    pub(crate) fn watchers(&self) -> usize {
        self.pump.counts().hub.watchers
    }

    /// Reports metrics for the streams, the watchers and their queues.
    pub(crate) fn export_metrics(&self, scrape: &mut Scrape) {
        let counts = self.pump.counts();
        let (unread, unread_bytes) = self.backlog.size();
        let pending = counts.hub.queued_events + unread;
        let mut gauge = |name: &str, help: &str, value: usize| scrape.gauge(name, help, value as f64);
        gauge("etcd_debugging_mvcc_watch_stream_total", "Number of open watch streams.", counts.streams);
        gauge("etcd_debugging_mvcc_watcher_total", "Number of watchers.", counts.hub.watchers);
        gauge(
            "etcd_debugging_mvcc_slow_watcher_total",
            "Number of slow (unsynced) watchers that are catching up from the history.",
            counts.hub.behind,
        );

        gauge(
            "etcd_debugging_mvcc_pending_events_total",
            "Number of events waiting to be sent to watchers.",
            pending,
        );
        gauge(
            "bramble_watch_queued_bytes",
            "Bytes of events queued for watch streams.",
            counts.hub.queued_bytes,
        );

        gauge(
            "bramble_watch_unread_bytes",
            "Bytes of watch responses that clients have not read.",
            unread_bytes,
        );
    }
}
