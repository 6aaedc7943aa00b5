//! The *echo* server. It answers puts and gets without any work, so it shows the cost of gRPC alone.
use std::net::SocketAddr;

use bramble_proto::etcdserverpb as pb;
use bramble_proto::etcdserverpb::kv_server::{Kv, KvServer};
use tonic::{Request, Response, Status};

/// Runs the echo server until it fails.
///
/// # Errors
/// The server cannot listen on the address.
pub async fn serve_echo(listen: SocketAddr) -> Result<(), tonic::transport::Error> {
    tonic::transport::Server::builder().add_service(KvServer::new(Echo)).serve(listen).await
}

struct Echo;

fn not_compared<T>() -> Result<T, Status> {
    Err(Status::unimplemented("not implemented by this baseline server"))
}

#[tonic::async_trait]
impl Kv for Echo {
    type RangeStreamStream = tokio_stream::Empty<Result<pb::RangeStreamResponse, Status>>;

    async fn range(&self, _: Request<pb::RangeRequest>) -> Result<Response<pb::RangeResponse>, Status> {
        Ok(Response::new(pb::RangeResponse::default()))
    }

    async fn put(&self, _: Request<pb::PutRequest>) -> Result<Response<pb::PutResponse>, Status> {
        Ok(Response::new(pb::PutResponse::default()))
    }

    async fn range_stream(
        &self,
        _: Request<pb::RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        not_compared()
    }

    async fn delete_range(
        &self,
        _: Request<pb::DeleteRangeRequest>,
    ) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        not_compared()
    }

    async fn txn(&self, _: Request<pb::TxnRequest>) -> Result<Response<pb::TxnResponse>, Status> {
        not_compared()
    }

    async fn compact(
        &self,
        _: Request<pb::CompactionRequest>,
    ) -> Result<Response<pb::CompactionResponse>, Status> {
        not_compared()
    }
}

/// The subcommand with which a comparison starts itself as the echo server.
#[derive(clap::Subcommand)]
pub enum Serve {
    /// Runs the echo server
    #[command(hide = true)]
    ServeEcho {
        /// Address to listen on
        listen: SocketAddr,
    },
}
