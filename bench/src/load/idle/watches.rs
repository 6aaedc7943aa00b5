//! The watches of an API server, one per resource.
use std::future::Future;

use bramble_proto::etcdserverpb::watch_client::WatchClient;
use bramble_proto::etcdserverpb::watch_request::RequestUnion;
use bramble_proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Request, Status};

use super::schedule::Resource;
use crate::load::Tally;
use crate::load::work::late;

/// Starts the watch of a resource, like an API server's cache. The returned future counts the delay of each put's event
/// until it is stopped. It does not count deletions: they carry no start time.
pub async fn follow(
    channel: Channel,
    resource: &Resource,
    ask: mpsc::Sender<WatchRequest>,
    asked: mpsc::Receiver<WatchRequest>,
    mut stopped: watch::Receiver<()>,
) -> Result<impl Future<Output = Tally> + use<>, Status> {
    let (from, to) = resource.range();
    let create = WatchCreateRequest {
        key: from.into(),
        range_end: to.into(),
        prev_kv: true,
        progress_notify: true,
        ..WatchCreateRequest::default()
    };

    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    ask.send(request).await.map_err(|_| Status::internal("the watch request channel is closed"))?;
    let mut client = WatchClient::new(channel).max_decoding_message_size(usize::MAX);
    let mut responses = client.watch(Request::new(ReceiverStream::new(asked))).await?.into_inner();
    responses.message().await?;

    Ok(async move {
        let mut tally = Tally::default();
        loop {
            let message = tokio::select! {
                _ = stopped.changed() => return tally,
                message = responses.message() => message,
            };

            match message {
                Ok(Some(response)) if response.canceled => tally.failed(tonic::Code::Aborted),
                Ok(Some(response)) => response.events.iter().for_each(|event| late(&mut tally, event)),
                Ok(None) => tally.failed(tonic::Code::Unavailable),
                Err(status) => tally.failed(status.code()),
            }

            if !tally.is_well() {
                return tally;
            }
        }
    })
}
