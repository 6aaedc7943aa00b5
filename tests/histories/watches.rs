//! The watches of a run: kills and their own clients interrupt them, and they resume.
use std::sync::atomic::Ordering;
use std::time::Duration;

use bramble_proto::etcdserverpb as pb;
use bramble_proto::etcdserverpb::watch_request::RequestUnion;
use bramble_tests::history::{Message, Span, Watch, What, wire};
use bramble_tests::rng::Rng;
use bytes::Bytes;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tonic::Streaming;

use crate::run::Run;

/// How often a client requests a progress notification.
const MARK_EVERY: Duration = Duration::from_millis(100);
/// The number of watches. The first one watches all keys from the beginning.
pub const WATCHES: u32 = 7;

/// Runs one watch, which resumes after each interruption.
pub async fn follow(run: &Run, index: u32, seed: u64) {
    let mut rng = Rng::from_seed(seed.wrapping_mul(1000).wrapping_add(500 + u64::from(index)));
    let mut start = i64::from(index == 0);
    loop {
        run.is_up().await;
        let mut watch = watch(index, start, run);
        let over = stretch(run, &mut watch, &mut rng).await;
        start = next(&watch);
        if index == 0 && start > 0 {
            run.watched_up_to.fetch_max(start - 1, Ordering::Relaxed);
        }
        if index > 1 && rng.percent(20) {
            // Some start again at older events.
            start = (start - rng.between(0, 100)).max(1);
        }

        run.watched(watch);
        if over {
            return;
        }
    }
}

fn watch(index: u32, start: i64, run: &Run) -> Watch {
    let key = |name: &'static str| Bytes::from_static(name.as_bytes());
    let keys = match index {
        0 | 1 => Span::all(),
        2 => Span::Key(key("k3")),
        3 => Span::Between(key("k2"), key("k7")),
        _ => Span::From(key("k5")),
    };

    Watch {
        client: 100 + index,
        began: run.now(),
        keys,
        start,
        no_put: index == 4,
        no_delete: index == 5,
        prev_kv: index != 3,
        fragment: index == 6,
        messages: Vec::new(),
    }
}

/// Runs the watch until it is interrupted. Returns whether it has all events of the run.
async fn stretch(run: &Run, watch: &mut Watch, rng: &mut Rng) -> bool {
    let (asks, requests) = mpsc::channel(4);
    let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(wire::create(watch))) };
    let requests = tokio_stream::once(create).chain(tokio_stream::wrappers::ReceiverStream::new(requests));
    let wire = run.connect();
    watch.began = run.now();

    let Ok(stream) = wire.watch().watch(requests).await else {
        tokio::time::sleep(Duration::from_millis(10)).await;
        return false;
    };
    let mut stream = stream.into_inner();
    let life = Duration::from_millis(300 + rng.next_u64() % 3000);
    let broken = tokio::time::sleep(life);
    tokio::pin!(broken);

    let mut tick = tokio::time::interval(MARK_EVERY);
    loop {
        tokio::select! {
            heard = hear(run, &mut stream, watch) => if !heard { return false },
            _ = tick.tick() => {
                let ask = pb::WatchRequest { request_union: Some(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})) };
                // If the queue is full now, the next tick asks again.
                asks.try_send(ask).ok();
                if reached(run, watch) {
                    return true;
                }
            }
            () = &mut broken => return false,
        }
    }
}

/// Whether the watch has all events of the run. One that starts after the last of them gets none and needs
/// none.
fn reached(run: &Run, watch: &Watch) -> bool {
    let reached = next(watch) - 1;
    if watch.client == 100 {
        run.watched_up_to.fetch_max(reached, Ordering::Relaxed);
    }
    reached >= run.last.load(Ordering::Relaxed)
}

/// Records one response. Returns whether the stream goes on.
async fn hear(run: &Run, stream: &mut Streaming<pb::WatchResponse>, watch: &mut Watch) -> bool {
    let Ok(Some(response)) = stream.message().await else { return false };
    let messages = wire::messages(run.now(), response);
    let ends = |message: &Message| matches!(message.what, What::Canceled(_));
    let goes_on = !messages.iter().any(ends);
    watch.messages.extend(messages);
    goes_on
}

/// Returns the revision at which to resume; 0 if not even the creation was confirmed.
fn next(watch: &Watch) -> i64 {
    let mut next = watch.start;
    let mut open = None;
    for message in &watch.messages {
        next = match &message.what {
            What::Created if watch.start == 0 => message.revision + 1,
            What::Events { events, more } => {
                let last = events.last().map_or(next, |event| event.kv.modified + 1);
                // A revision of which only some fragments came has to come again.
                open = more.then(|| open.unwrap_or(next));
                open.unwrap_or(last)
            }
            What::Progress => next.max(message.revision + 1),
            What::Canceled(floor) if *floor > 0 => *floor,
            What::Created | What::Canceled(_) => next,
        };
    }
    next
}
