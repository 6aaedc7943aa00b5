//! The watchers of a workload: they measure the delay of events, and check that none is missing.
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bramble_proto::etcdserverpb::kv_client::KvClient;
use bramble_proto::etcdserverpb::watch_client::WatchClient;
use bramble_proto::etcdserverpb::watch_request::RequestUnion;
use bramble_proto::etcdserverpb::{RangeRequest, WatchCreateRequest, WatchRequest, WatchResponse};
use bramble_proto::mvccpb::Event;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

use super::kubernetes::{self, Acknowledged, Writes};
use super::work::late;
use super::{Course, Data, Tally};

/// How long a watcher waits for an outstanding event after the last write.
const PATIENCE: Duration = Duration::from_secs(20);

/// An established watch.
pub(super) struct Watcher {
    responses: Streaming<WatchResponse>,
    /// Keeps the stream open.
    _requests: mpsc::Sender<WatchRequest>,
    /// The resource whose events are verified.
    resource: Option<usize>,
    received: Received,
}

impl Watcher {
    /// Watches all keys.
    pub async fn of_all(channel: Channel, data: &Data) -> Result<Watcher, Status> {
        let key = data.key(0);
        let range_end = data.key(u64::MAX);
        Watcher::open(channel, WatchCreateRequest { key, range_end, ..Default::default() }, None).await
    }

    /// Watches a resource like an API server's cache: after the revision of a read, with previous values.
    pub async fn of_resource(channel: Channel, resource: usize) -> Result<Watcher, Status> {
        let (key, range_end) = kubernetes::range(resource);
        let get = RangeRequest { key: key.clone(), ..RangeRequest::default() };
        let header = KvClient::new(channel.clone()).range(get).await?.into_inner().header;
        let create = WatchCreateRequest {
            key,
            range_end,
            start_revision: header.map_or(0, |header| header.revision + 1),
            prev_kv: true,
            progress_notify: true,
            ..WatchCreateRequest::default()
        };
        Watcher::open(channel, create, Some(resource)).await
    }

    async fn open(
        channel: Channel,
        create: WatchCreateRequest,
        resource: Option<usize>,
    ) -> Result<Watcher, Status> {
        let (requests, queued) = mpsc::channel(1);
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        requests.send(request).await.map_err(|_| Status::internal("the watch request channel is closed"))?;
        let mut client = WatchClient::new(channel).max_decoding_message_size(usize::MAX);
        let mut responses = client.watch(ReceiverStream::new(queued)).await?.into_inner();
        responses.message().await?;
        Ok(Watcher { responses, _requests: requests, resource, received: Received::default() })
    }

    /// Counts the delay of each event until it is stopped. The watcher of a resource then waits for the remaining
    /// events, and fails with `DataLoss` unless they match the acknowledged writes.
    pub async fn follow(
        mut self,
        times: Course,
        mut stopped: watch::Receiver<()>,
        acknowledged: Arc<Acknowledged>,
    ) -> Tally {
        let mut tally = Tally::default();
        let mut stop = pin!(stopped.changed());
        while tally.is_well() {
            tokio::select! {
                _ = &mut stop => break,
                () = self.receive(times, &mut tally) => {}
            }
        }

        let Some(resource) = self.resource else { return tally };
        let expected = acknowledged.lock()[resource];
        while tally.is_well() && self.received.writes.count < expected.count {
            // Progress notifications must not extend the wait.
            let before = self.received.writes.count;
            let next = async {
                while tally.is_well() && self.received.writes.count == before {
                    self.receive(times, &mut tally).await;
                }
            };
            if timeout(PATIENCE, next).await.is_err() {
                break;
            }
        }

        if !self.received.matches(expected) {
            tally.failed(Code::DataLoss);
        }
        tally
    }

    async fn receive(&mut self, times: Course, tally: &mut Tally) {
        match self.responses.message().await {
            Ok(Some(response)) if response.canceled => tally.failed(Code::Aborted),
            Ok(Some(response)) => {
                let is_measured = (times.measured_from..times.end).contains(&Instant::now());
                for event in &response.events {
                    self.received.add(event);
                    if is_measured {
                        late(tally, event);
                    }
                }
            }
            Ok(None) => tally.failed(Code::Unavailable),
            Err(status) => tally.failed(status.code()),
        }
    }
}

/// The events that a watcher has received.
#[derive(Default)]
struct Received {
    writes: Writes,
    revision: i64,
    /// An event was out of order, or an update lacked its previous value.
    is_faulty: bool,
}

impl Received {
    fn add(&mut self, event: &Event) {
        let Some(kv) = &event.kv else { return };
        let has_previous = event.prev_kv.as_ref().is_some_and(|previous| !previous.value.is_empty());
        let is_update = kv.create_revision != kv.mod_revision;
        self.is_faulty |= kv.mod_revision <= self.revision || (is_update && !has_previous);
        self.revision = kv.mod_revision;
        self.writes.add(kv.mod_revision);
    }

    fn matches(&self, expected: Writes) -> bool {
        !self.is_faulty && self.writes == expected
    }
}

#[cfg(test)]
mod tests {
    use bramble_proto::mvccpb::KeyValue;

    use super::*;

    #[test]
    fn missing_repeated_reordered_and_incomplete_events_are_detected() {
        let mut expected = Writes::default();
        [5, 6, 8].into_iter().for_each(|revision| expected.add(revision));
        let matches = |revisions: &[i64], previous: &'static str| {
            let mut received = Received::default();
            for revision in revisions {
                let kv = Some(KeyValue { create_revision: 1, mod_revision: *revision, ..Default::default() });
                let prev_kv = Some(KeyValue { value: previous.into(), ..Default::default() });
                received.add(&Event { kv, prev_kv, ..Default::default() });
            }
            received.matches(expected)
        };

        assert!(matches(&[5, 6, 8], "old"));
        assert!(!matches(&[5, 6, 8], ""));
        for wrong in [&[5, 8][..], &[5, 6, 6, 8], &[6, 5, 8], &[5, 7, 8]] {
            assert!(!matches(wrong, "old"), "{wrong:?}");
        }
    }
}
