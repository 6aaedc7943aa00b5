//! The standard gRPC health service. As in etcd, it reports only on the server as a whole, under the empty service
//! name.
use std::pin::Pin;

use bramble_proto::health::health_check_response::ServingStatus;
use bramble_proto::health::health_server::Health;
use bramble_proto::health::{HealthCheckRequest, HealthCheckResponse};
use futures_util::{Stream, StreamExt, stream};
use tonic::{Request, Response, Status};

use super::{Api, status};

fn answer(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}

#[tonic::async_trait]
impl Health for Api {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        if request.get_ref().service.is_empty() {
            Ok(Response::new(answer(ServingStatus::Serving)))
        } else {
            Err(Status::not_found("unknown service"))
        }
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send + 'static>>;

    /// Sends the status once, then keeps the stream open without further messages until the member stops.
    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let known = request.get_ref().service.is_empty();
        let now = if known { ServingStatus::Serving } else { ServingStatus::ServiceUnknown };
        let client = self.client.clone();
        let end = async move {
            client.stopped().await;
            Err(status::stopped())
        };
        Ok(Response::new(Box::pin(stream::iter([Ok(answer(now))]).chain(stream::once(end)))))
    }
}
