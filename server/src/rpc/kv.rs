//! Range, RangeStream, Put, DeleteRange, Txn, Compact.
use std::pin::Pin;

use bramble_proto::etcdserverpb as pb;
use bramble_proto::etcdserverpb::kv_server::Kv;
use bramble_store::mvcc::check;
use futures_util::{Stream, stream};
use tonic::{Request, Response, Status};

use super::{convert, large_range, leaderless, open, slow_log, status};
use crate::client::Client;
use crate::error::{Error, NotNow};
use crate::trace;

/// The KV service.
#[derive(Clone)]
pub struct KvService {
    client: Client,
    txn_ops_max: usize,
}

impl KvService {
    /// Serves `client`, with at most so many operations in one transaction.
    pub fn new(client: Client, txn_ops_max: usize) -> Self {
        KvService { client, txn_ops_max }
    }
}

#[tonic::async_trait]
impl Kv for KvService {
    async fn range(&self, request: Request<pb::RangeRequest>) -> Result<Response<pb::RangeResponse>, Status> {
        let in_parts = request.extensions().get::<large_range::InOnePiece>().is_none();
        let (caller, request) = open(request)?;
        slow_log::note_range(&request);
        let consistency = convert::consistency(request.serializable);
        let request = convert::range(request)?;
        let answer = match in_parts && check::paged(&request).is_ok() {
            false => self.client.range(&caller, request, consistency).await,
            true => match self.client.range_that_fits(&caller, request.clone(), consistency).await {
                Err(Error::NotNow(NotNow::AnswerTooLarge { .. })) => {
                    return large_range::range(&self.client, caller, request, consistency).await;
                }
                answer => answer,
            },
        };
        let answer = answer.map_err(status::of)?;
        slow_log::note_records(answer.body.kvs.len() as i64);
        let response = convert::range_response(convert::header(answer.header), answer.body);
        trace::step("assemble the response");
        Ok(Response::new(response))
    }

    type RangeStreamStream = Pin<Box<dyn Stream<Item = Result<pb::RangeStreamResponse, Status>> + Send>>;

    async fn range_stream(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        let (caller, request) = open(request)?;
        let consistency = convert::consistency(request.serializable);
        let request = convert::range(request)?;
        let chunks = self.client.range_stream(&caller, request, consistency).await.map_err(status::of)?;
        let leaderless = leaderless(&self.client, &caller);
        let answers = stream::unfold(Some((chunks, leaderless)), |open| async {
            let (mut chunks, mut leaderless) = open?;
            let chunk = tokio::select! {
                chunk = chunks.next() => chunk?.map(convert::range_chunk).map_err(status::of),
                () = &mut leaderless => Err(status::no_leader()),
            };
            let goes_on = chunk.is_ok();
            Some((chunk, goes_on.then_some((chunks, leaderless))))
        });
        Ok(Response::new(Box::pin(answers)))
    }

    async fn put(&self, request: Request<pb::PutRequest>) -> Result<Response<pb::PutResponse>, Status> {
        let (caller, request) = open(request)?;
        slow_log::note_put(&request);
        let answer = self.client.put(&caller, convert::put(request)).await.map_err(status::of)?;
        Ok(Response::new(convert::put_response(convert::header(answer.header), answer.body)))
    }

    async fn delete_range(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        let (caller, request) = open(request)?;
        slow_log::note_delete(&request);
        let answer = self.client.delete(&caller, convert::delete(request)).await.map_err(status::of)?;
        slow_log::note_records(answer.body.deleted);
        Ok(Response::new(convert::delete_response(convert::header(answer.header), answer.body)))
    }

    async fn txn(&self, request: Request<pb::TxnRequest>) -> Result<Response<pb::TxnResponse>, Status> {
        let (caller, request) = open(request)?;
        let consistency = convert::txn_consistency(&request);
        let asked = request.clone();
        let request = convert::txn(request, self.txn_ops_max)?;
        slow_log::note_txn(asked, request.is_read_only());
        let answer = self.client.txn(&caller, request, consistency).await.map_err(status::of)?;
        Ok(Response::new(convert::txn_response(convert::header(answer.header), answer.body)))
    }

    async fn compact(
        &self,
        request: Request<pb::CompactionRequest>,
    ) -> Result<Response<pb::CompactionResponse>, Status> {
        let (caller, request) = open(request)?;
        let answer =
            self.client.compact(&caller, request.revision, request.physical).await.map_err(status::of)?;
        Ok(Response::new(pb::CompactionResponse { header: Some(convert::header(answer.header)) }))
    }
}
