//! Translates what differs in name between the two servers: the ids of cluster, member, leases and tokens,
//! terms and ports. Requests use etcd's ids and are translated before they are sent; answers are
//! translated back, so that both can be compared.
use std::collections::HashMap;

use bramble_proto::etcdserverpb::{self as pb, compare::TargetUnion, request_op, response_op};
use bramble_proto::mvccpb::KeyValue;

use crate::rpc::{Reply, Request};

/// Stands for the answering member in requests and answers.
pub const SELF: u64 = 1;
/// The version to which a cluster may be downgraded.
pub const ONE_BELOW: &str = "3.6";

/// One server's ids and names.
#[derive(Clone, Debug)]
pub struct Names {
    cluster_id: u64,
    member_id: u64,
    /// Maps etcd's lease ids to this server's.
    own: HashMap<i64, i64>,
    /// Maps this server's lease ids to etcd's.
    common: HashMap<i64, i64>,
}

impl Names {
    /// Reads a server's ids from its status.
    pub fn of(status: &pb::StatusResponse) -> Names {
        let header = status.header.as_ref().expect("a header");
        assert!(header.cluster_id != 0 && header.member_id != 0, "ids are never 0: {header:?}");
        Names {
            cluster_id: header.cluster_id,
            member_id: header.member_id,
            own: HashMap::new(),
            common: HashMap::new(),
        }
    }

    /// Records that etcd's lease `common` has the id `own` on this server.
    pub fn same_lease(&mut self, common: i64, own: i64) {
        self.own.insert(common, own);
        self.common.insert(own, common);
    }

    fn own_lease(&self, common: i64) -> i64 {
        self.own.get(&common).copied().unwrap_or(common)
    }

    fn common_lease(&self, own: i64) -> i64 {
        self.common.get(&own).copied().unwrap_or(own)
    }

    /// Translates a request for this server.
    pub fn translate(&self, mut request: Request) -> Request {
        match &mut request {
            Request::Put(it) => it.lease = self.own_lease(it.lease),
            Request::Txn(it) => self.translate_txn(it),
            Request::LeaseRevoke(it) => it.id = self.own_lease(it.id),
            Request::LeaseKeepAlive(it) => it.id = self.own_lease(it.id),
            Request::LeaseTimeToLive(it) => it.id = self.own_lease(it.id),
            Request::Alarm(it) if it.member_id == SELF => it.member_id = self.member_id,
            Request::MoveLeader(it) if it.target_id == SELF => it.target_id = self.member_id,
            _ => {}
        }
        request
    }

    fn translate_txn(&self, txn: &mut pb::TxnRequest) {
        for compare in &mut txn.compare {
            if let Some(TargetUnion::Lease(lease)) = &mut compare.target_union {
                *lease = self.own_lease(*lease);
            }
        }

        for op in txn.success.iter_mut().chain(&mut txn.failure) {
            match &mut op.request {
                Some(request_op::Request::RequestPut(put)) => put.lease = self.own_lease(put.lease),
                Some(request_op::Request::RequestTxn(inner)) => self.translate_txn(inner),
                _ => {}
            }
        }
    }

    /// Replaces the ids of cluster and member, and the term, by 1, since they always differ between two
    /// servers. This applies only to the ids that the server had at the start; 0 stays 0.
    pub fn mask_header(&self, header: &mut pb::ResponseHeader) {
        if header.cluster_id == self.cluster_id {
            header.cluster_id = 1;
        }
        header.member_id = self.common_member(header.member_id);
        header.raft_term = header.raft_term.min(1);
    }

    fn common_member(&self, id: u64) -> u64 {
        if id == self.member_id { SELF } else { id }
    }

    /// Replaces the lease of a key by etcd's id.
    pub fn mask_kv(&self, kv: &mut KeyValue) {
        kv.lease = self.common_lease(kv.lease);
    }

    /// Translates an answer to etcd's ids, and removes what may differ between two healthy servers.
    pub fn mask(&self, mut reply: Reply) -> Reply {
        if let Some(header) = reply.header_mut() {
            self.mask_header(header);
        }

        match &mut reply {
            Reply::Range(range) => range.kvs.iter_mut().for_each(|kv| self.mask_kv(kv)),
            Reply::RangeStream(pb::RangeStreamResponse { range_response: Some(range) }) => {
                range.kvs.iter_mut().for_each(|kv| self.mask_kv(kv));
            }
            Reply::Put(put) => put.prev_kv.iter_mut().for_each(|kv| self.mask_kv(kv)),
            Reply::DeleteRange(delete) => delete.prev_kvs.iter_mut().for_each(|kv| self.mask_kv(kv)),
            Reply::Txn(txn) => self.mask_txn(txn),
            Reply::LeaseKeepAlive(alive) => alive.id = self.common_lease(alive.id),
            Reply::LeaseTimeToLive(left) => {
                left.id = self.common_lease(left.id);
                left.keys.sort();
            }
            Reply::LeaseLeases(leases) => {
                leases.leases.iter_mut().for_each(|lease| lease.id = self.common_lease(lease.id));
            }
            Reply::Leader(leader) | Reply::Observe(leader) => {
                leader.kv.iter_mut().for_each(|kv| self.mask_kv(kv));
            }
            Reply::MemberAdd(added) => {
                added.member.iter_mut().chain(&mut added.members).for_each(|member| self.mask_member(member));
                added.members.sort_by_key(|member| member.id);
            }
            Reply::MemberList(list) => list.members.iter_mut().for_each(|member| self.mask_member(member)),
            Reply::Alarm(_) | Reply::Status(_) | Reply::Hash(_) | Reply::Snapshot(_) => {
                self.mask_maintenance(&mut reply);
            }
            Reply::Authenticate(given) if is_token(&given.token) => given.token = "a token".to_string(),
            _ => {}
        }
        reply
    }

    /// Removes the server's own names and sizes.
    fn mask_maintenance(&self, reply: &mut Reply) {
        match reply {
            Reply::Alarm(alarms) => self.mask_alarms(&mut alarms.alarms),
            Reply::Status(status) => self.mask_status(status),
            Reply::Hash(hash) => hash.hash = 0,
            Reply::Snapshot(piece) => (piece.blob, piece.remaining_bytes) = Default::default(),
            _ => {}
        }
    }

    /// Sorts alarms, since they come in any order.
    fn mask_alarms(&self, alarms: &mut [pb::AlarmMember]) {
        alarms.iter_mut().for_each(|alarm| alarm.member_id = self.common_member(alarm.member_id));
        alarms.sort_by_key(|alarm| (alarm.alarm, alarm.member_id));
    }

    fn mask_txn(&self, txn: &mut pb::TxnResponse) {
        for op in &mut txn.responses {
            match &mut op.response {
                Some(response_op::Response::ResponseRange(range)) => {
                    range.kvs.iter_mut().for_each(|kv| self.mask_kv(kv));
                }
                Some(response_op::Response::ResponsePut(put)) => {
                    put.prev_kv.iter_mut().for_each(|kv| self.mask_kv(kv))
                }
                Some(response_op::Response::ResponseDeleteRange(delete)) => {
                    delete.prev_kvs.iter_mut().for_each(|kv| self.mask_kv(kv));
                }
                Some(response_op::Response::ResponseTxn(inner)) => self.mask_txn(inner),
                None => {}
            }
        }
    }

    /// Removes the sizes and the positions in the log from a status.
    fn mask_status(&self, status: &mut pb::StatusResponse) {
        let leads = status.leader == self.member_id;
        let own = format!("memberID:{} ", self.member_id);
        // Go's protobuf library doubles the space between fields in some builds, on purpose.
        let complaints =
            status.errors.iter().map(|text| text.replace("  ", " ").replace(&own, "memberID:1 "));
        let mut errors: Vec<String> = complaints.collect();
        errors.sort();

        *status = pb::StatusResponse {
            leader: u64::from(leads),
            errors,
            db_size: 0,
            db_size_in_use: 0,
            raft_index: 0,
            raft_applied_index: 0,
            raft_term: 0,
            ..std::mem::take(status)
        };
    }

    /// Removes ports and the ids of new members. Names and the number of URLs remain.
    fn mask_member(&self, member: &mut pb::Member) {
        member.id = if member.id == self.member_id { SELF } else { 0 };
        member.peer_ur_ls.iter_mut().for_each(|url| *url = "peer".to_string());
        member.client_ur_ls.iter_mut().for_each(|url| *url = "client".to_string());
    }
}

/// Whether a text has the form of a token: sixteen letters, a dot and a number.
fn is_token(token: &str) -> bool {
    token.split_once('.').is_some_and(|(letters, index)| {
        letters.len() == 16
            && letters.bytes().all(|byte| byte.is_ascii_alphabetic())
            && index.parse::<u64>().is_ok()
    })
}
