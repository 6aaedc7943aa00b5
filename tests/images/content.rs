//! Everything that a client can request from a server, except for what belongs to its cluster.
use std::collections::BTreeMap;

use bramble_proto::authpb::Permission;
use bramble_proto::etcdserverpb::watch_request::RequestUnion;
use bramble_proto::etcdserverpb::*;
use bramble_proto::mvccpb::KeyValue;
use bramble_tests::wire::Wire;
use tokio_stream::StreamExt;

/// The number of revisions at which everything is read and hashed.
const LOOKS: i64 = 12;

/// The content of a server.
#[derive(Clone, Debug, PartialEq)]
pub struct Content {
    pub revision: i64,
    /// -1 if never compacted.
    pub compacted: i64,
    /// All records, by key.
    pub keys: Vec<KeyValue>,
    /// For some revisions since the compaction, the hash and all records.
    past: BTreeMap<i64, (u32, Vec<KeyValue>)>,
    /// The time to live in seconds and the keys of each lease.
    leases: BTreeMap<i64, (i64, Vec<Vec<u8>>)>,
    users: BTreeMap<String, Vec<String>>,
    roles: BTreeMap<String, Vec<Permission>>,
    /// Whether authentication is on, and its revision. `None` for a server before 3.5, which cannot tell.
    auth: Option<(bool, u64)>,
}

impl Content {
    /// Reads everything from a server.
    pub async fn of(wire: &Wire) -> Content {
        let now = all(wire, 0).await;
        let revision = now.header.expect("a header").revision;
        let compacted = hash(wire, 0).await.compact_revision;
        let floor = compacted.max(1);
        let mut past = BTreeMap::new();

        for look in 0..=LOOKS {
            let at = floor + (revision - floor) * look / LOOKS;
            // For the compacted revision itself, etcd returns the hash that it took at the compaction, until
            // it restarts.
            let hash = if at > compacted { hash(wire, at).await.hash } else { 0 };
            past.insert(at, (hash, all(wire, at).await.kvs));
        }

        Content {
            revision,
            compacted,
            keys: now.kvs,
            past,
            leases: leases(wire).await,
            users: users(wire).await,
            roles: roles(wire).await,
            auth: auth(wire).await,
        }
    }

    /// Panics with the part that differs, if there is one.
    pub fn assert_same(&self, expected: &Content, what: &str) {
        if self.auth.is_some() && expected.auth.is_none() {
            let mut older = Content { auth: None, ..self.clone() };
            // After a restart, etcd 3.4 has no leases with negative ids, though keys still refer to them.
            older.leases.retain(|id, _| *id >= 0 || expected.leases.contains_key(id));
            return older.assert_same(expected, what);
        }

        let numbers =
            |content: &Content| (content.revision, content.compacted, content.keys.len(), content.auth);
        assert_eq!(numbers(self), numbers(expected), "{what}: revision, compacted, keys, auth");
        assert_eq!(self.leases, expected.leases, "{what}: leases");
        assert_eq!((&self.users, &self.roles), (&expected.users, &expected.roles), "{what}: users and roles");

        let hashes =
            |content: &Content| content.past.iter().map(|(at, (hash, _))| (*at, *hash)).collect::<Vec<_>>();
        assert_eq!(hashes(self), hashes(expected), "{what}: HashKV by revision");
        assert!(self == expected, "{what}: records differ");
    }

    /// Checks that the keys are the same, the revision is far higher, and there is no history.
    pub fn assert_raised(&self, before: &Content) {
        assert_eq!(self.revision, before.revision + 1_000_000_000);
        assert_eq!(self.compacted, self.revision);
        assert!(self.keys == before.keys, "records differ");
        assert_eq!((&self.leases, &self.users), (&before.leases, &before.users));
    }
}

/// Checks that a watch from this revision of the old cluster is cancelled as compacted at `floor`, so that
/// the client starts anew.
pub async fn assert_compacted(wire: &Wire, revision: i64, floor: i64) {
    let create = WatchCreateRequest {
        key: b"\0".to_vec().into(),
        range_end: b"\0".to_vec().into(),
        start_revision: revision + 1,
        ..WatchCreateRequest::default()
    };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = tokio_stream::iter([request]).chain(tokio_stream::pending());
    let mut answers = wire.watch().watch(requests).await.expect("a stream").into_inner();

    loop {
        let answer = answers.next().await.expect("it continues").expect("an answer");
        if answer.canceled {
            assert_eq!(answer.compact_revision, floor);
            return;
        }
        assert!(answer.events.is_empty(), "{answer:?}");
    }
}

async fn all(wire: &Wire, revision: i64) -> RangeResponse {
    let key = b"\0".to_vec().into();
    let range_end = b"\0".to_vec().into();
    let request = RangeRequest { key, range_end, revision, ..RangeRequest::default() };
    wire.kv().range(request).await.expect("a revision that is kept").into_inner()
}

async fn hash(wire: &Wire, revision: i64) -> HashKvResponse {
    wire.maintenance()
        .hash_kv(HashKvRequest { revision })
        .await
        .expect("a revision that is kept")
        .into_inner()
}

async fn leases(wire: &Wire) -> BTreeMap<i64, (i64, Vec<Vec<u8>>)> {
    let listed = wire.lease().lease_leases(LeaseLeasesRequest {}).await.expect("a list").into_inner();
    let mut found = BTreeMap::new();
    for lease in listed.leases {
        let request = LeaseTimeToLiveRequest { id: lease.id, keys: true };
        let answer = wire.lease().lease_time_to_live(request).await.expect("a lease").into_inner();
        assert!(answer.ttl > 0 && answer.ttl <= answer.granted_ttl, "{answer:?}");
        let mut keys: Vec<Vec<u8>> = answer.keys.iter().map(|key| key.to_vec()).collect();
        keys.sort();
        found.insert(lease.id, (answer.granted_ttl, keys));
    }
    found
}

async fn users(wire: &Wire) -> BTreeMap<String, Vec<String>> {
    let listed = wire.auth().user_list(AuthUserListRequest {}).await.expect("a list").into_inner();
    let mut found = BTreeMap::new();
    for name in listed.users {
        let request = AuthUserGetRequest { name: name.clone() };
        found.insert(name, wire.auth().user_get(request).await.expect("a user").into_inner().roles);
    }
    found
}

async fn roles(wire: &Wire) -> BTreeMap<String, Vec<Permission>> {
    let listed = wire.auth().role_list(AuthRoleListRequest {}).await.expect("a list").into_inner();
    let mut found = BTreeMap::new();
    for role in listed.roles {
        let request = AuthRoleGetRequest { role: role.clone() };
        found.insert(role, wire.auth().role_get(request).await.expect("a role").into_inner().perm);
    }
    found
}

async fn auth(wire: &Wire) -> Option<(bool, u64)> {
    match wire.auth().auth_status(AuthStatusRequest {}).await {
        Ok(status) => Some((status.get_ref().enabled, status.get_ref().auth_revision)),
        Err(status) if status.code() == tonic::Code::Unimplemented => None,
        Err(status) => panic!("no status of users: {status}"),
    }
}
