//! The members of the cluster: MemberList, MemberAdd, MemberRemove, MemberUpdate, MemberPromote.
use bramble_proto::etcdserverpb as pb;
use bramble_proto::etcdserverpb::cluster_server::Cluster;
use bramble_proto::{OWN_CA_KEY, STARTS_LATER_KEY};
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status};

use super::{Api, convert, open, status};
use crate::client::{Answer, Member};

impl Api {
    /// Names the cause, which etcd's error for invalid URLs cannot.
    fn require_tls(&self, peer_urls: &[String]) -> Result<(), Status> {
        if self.client.refuses_as_plaintext(peer_urls) {
            return Err(Status::invalid_argument(
                "a cluster from `bramble init` needs https:// peer URLs; add members with `bramblectl member invite`",
            ));
        }
        Ok(())
    }
}

#[tonic::async_trait]
impl Cluster for Api {
    async fn member_list(
        &self,
        request: Request<pb::MemberListRequest>,
    ) -> Result<Response<pb::MemberListResponse>, Status> {
        let (caller, request) = open(request)?;
        let consistency = convert::consistency(!request.linearizable);
        let answer = self.client.members(&caller, consistency).await.map_err(status::of)?;
        Ok(Response::new(pb::MemberListResponse {
            header: Some(convert::header(answer.header)),
            members: convert_all(answer.body),
        }))
    }

    async fn member_add(
        &self,
        request: Request<pb::MemberAddRequest>,
    ) -> Result<Response<pb::MemberAddResponse>, Status> {
        let starts_later = request.metadata().contains_key(STARTS_LATER_KEY);
        let (caller, request) = open(request)?;
        self.require_tls(&request.peer_ur_ls)?;

        let added = if starts_later && !request.is_learner {
            self.client.add_later_member(&caller, request.peer_ur_ls).await
        } else {
            self.client.add_member(&caller, request.peer_ur_ls, request.is_learner).await
        };
        let Answer { header, body: (member, members) } = added.map_err(status::of)?;
        Ok(Response::new(pb::MemberAddResponse {
            header: Some(convert::header(header)),
            member: Some(convert::member(member)),
            members: convert_all(members),
        }))
    }

    async fn member_remove(
        &self,
        request: Request<pb::MemberRemoveRequest>,
    ) -> Result<Response<pb::MemberRemoveResponse>, Status> {
        let (caller, request) = open(request)?;
        let left = self.client.remove_member(&caller, request.id).await.map_err(status::of)?;
        let header = Some(convert::header(left.header));
        let members = convert_all(left.body);
        let mut response = Response::new(pb::MemberRemoveResponse { header, members });

        if self.client.has_own_authority() {
            tracing::warn!(
                "the removed member's credentials still work; `bramblectl cert rotate-ca` withdraws them"
            );
            response.metadata_mut().insert(OWN_CA_KEY, MetadataValue::from_static("true"));
        }
        Ok(response)
    }

    async fn member_update(
        &self,
        request: Request<pb::MemberUpdateRequest>,
    ) -> Result<Response<pb::MemberUpdateResponse>, Status> {
        let (caller, request) = open(request)?;
        self.require_tls(&request.peer_ur_ls)?;
        let all =
            self.client.update_member(&caller, request.id, request.peer_ur_ls).await.map_err(status::of)?;
        let header = Some(convert::header(all.header));
        let members = convert_all(all.body);
        Ok(Response::new(pb::MemberUpdateResponse { header, members }))
    }

    async fn member_promote(
        &self,
        request: Request<pb::MemberPromoteRequest>,
    ) -> Result<Response<pb::MemberPromoteResponse>, Status> {
        let (caller, request) = open(request)?;
        let all = self.client.promote_member(&caller, request.id).await.map_err(status::of)?;
        let header = Some(convert::header(all.header));
        let members = convert_all(all.body);
        Ok(Response::new(pb::MemberPromoteResponse { header, members }))
    }
}

fn convert_all(members: Vec<Member>) -> Vec<pb::Member> {
    members.into_iter().map(convert::member).collect()
}
