//! Watch: one stream, many watchers. The node implements the protocol (ids, order, refusals, progress). This service
//! connects its two directions with those of the stream, and gives the end of the stream a status.
use std::pin::Pin;

use bramble_proto::etcdserverpb as pb;
use bramble_proto::etcdserverpb::watch_request::RequestUnion;
use bramble_proto::etcdserverpb::watch_server::Watch;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use tonic::{Request, Response, Status, Streaming};

use super::{convert, leaderless, next_of, open, status};
use crate::client::{Client, WatchRequests, WatchResponses};

/// The Watch service.
#[derive(Clone)]
pub struct WatchService {
    client: Client,
}

impl WatchService {
    /// Serves `client`.
    pub fn new(client: Client) -> Self {
        WatchService { client }
    }
}

#[tonic::async_trait]
impl Watch for WatchService {
    type WatchStream = Pin<Box<dyn Stream<Item = Result<pb::WatchResponse, Status>> + Send + 'static>>;

    async fn watch(
        &self,
        request: Request<Streaming<pb::WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let (caller, asked) = open(request)?;
        let (requests, responses) = self.client.watch(&caller).await.map_err(status::of)?.split();
        let reading = pass_on(asked, requests, self.client.clone()).boxed();
        let leaderless = leaderless(&self.client, &caller).map(|()| Err(status::no_leader())).boxed();
        let session = Session { beside: [reading, leaderless].into_iter().collect(), responses, burst: 0 };
        let answers = stream::unfold(Some(session), |session| async {
            let mut session = session?;
            match session.next().await {
                Ok(answer) => Some((Ok(answer), Some(session))),
                Err(end) => Some((Err(end), None)),
            }
        });
        Ok(Response::new(Box::pin(answers)))
    }
}

/// Responses that are sent before the next look at the client's requests.
const BURST: u32 = 64;

/// One watch stream. Dropping it (the client went away) ends its watchers.
struct Session {
    /// Reads the requests, and waits for the loss of the leader. An error ends the stream; when the client only closes
    /// its direction, its watchers go on, as in etcd. The set polls each only when it is woken, not for every event.
    beside: FuturesUnordered<BoxFuture<'static, Result<(), Status>>>,
    responses: WatchResponses,
    /// Responses since the last look at the requests.
    burst: u32,
}

impl Session {
    /// The next response, or why the stream ends.
    ///
    /// A busy watch must not delay a cancellation, so requests get their turn, and `select!` chooses branches fairly.
    async fn next(&mut self) -> Result<pb::WatchResponse, Status> {
        if self.burst < BURST
            && let Some(response) = self.responses.next_if_any()
        {
            self.burst += 1;
            return Ok(convert::watch_response(response));
        }
        self.burst = 0;
        loop {
            tokio::select! {
                response = self.responses.next() => {
                    let response = response.ok_or_else(status::stopped)?.map_err(status::of)?;
                    return Ok(convert::watch_response(response));
                }
                Some(end) = self.beside.next() => end?,
            }
        }
    }
}

/// Passes the client's requests on until the client sends no more.
async fn pass_on(
    mut asked: Streaming<pb::WatchRequest>,
    requests: WatchRequests,
    client: Client,
) -> Result<(), Status> {
    while let Some(request) = next_of(&mut asked, &client, "watch").await? {
        let sent = match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => requests.create(convert::watch_create(create)).await,
            Some(RequestUnion::CancelRequest(cancel)) => requests.cancel(cancel.watch_id).await,
            Some(RequestUnion::ProgressRequest(_)) => requests.progress().await,
            // etcd ignores requests that it does not know.
            None => Ok(()),
        };
        sent.map_err(status::of)?;
    }
    Ok(())
}
