//! The gRPC service that adds and removes the witness, used by `bramblectl witness`.
use bramble_proto::bramblepb as pb;
use tonic::{Request, Response, Status};

use super::Api;
use super::certificates::require_administrator;
use super::{open, status};
use crate::client::{WitnessChange, WitnessChangeError};

#[tonic::async_trait]
impl pb::witness_server::Witness for Api {
    async fn add(
        &self,
        request: Request<pb::AddWitnessRequest>,
    ) -> Result<Response<pb::WitnessResponse>, Status> {
        let (caller, request) = open(request)?;
        require_administrator(&self.client, &caller)?;
        response(self.client.add_witness(&caller, &request.address, &request.token).await)
    }

    async fn remove(
        &self,
        request: Request<pb::RemoveWitnessRequest>,
    ) -> Result<Response<pb::WitnessResponse>, Status> {
        let (caller, _) = open(request)?;
        require_administrator(&self.client, &caller)?;
        response(self.client.remove_witness(&caller).await)
    }
}

fn response(
    changed: Result<WitnessChange, WitnessChangeError>,
) -> Result<Response<pb::WitnessResponse>, Status> {
    match changed {
        Ok(WitnessChange { added, removed }) => Ok(Response::new(pb::WitnessResponse {
            added: added.unwrap_or_default(),
            removed: removed.unwrap_or_default(),
        })),
        Err(WitnessChangeError::Request(error)) => Err(status::of(error)),
        Err(WitnessChangeError::Invalid(text)) => Err(Status::invalid_argument(text)),
        Err(error) => Err(Status::failed_precondition(error.to_string())),
    }
}
