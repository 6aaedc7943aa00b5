//! The table of RPCs: the permission that each requires, and the kind of budget permit that it acquires.
//!
//! The front end checks `AnyUser` and `Root` before the handler runs. The in-process client checks `ByRequest`, because
//! it knows which keys and leases a request accesses. For in-process callers, it also checks `AnyUser` and `Root`.
use std::collections::HashMap;
use std::sync::LazyLock;

use bramble_proto::{METHODS, Method};
use bramble_store::auth::Need;

use crate::limits::budget::{CallClass, Kind};
use crate::metrics::MethodId;

/// The permission that a caller needs while auth is enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Access {
    /// Nothing.
    Open,
    /// Any authenticated user.
    AnyUser,
    /// The role `root`.
    Root,
    /// The required permissions depend on the keys, leases and names in the request.
    ByRequest,
}

use Access::{AnyUser, ByRequest, Open, Root};

/// The RPC table. Its rows match the etcd version that the server reports.
#[rustfmt::skip] // one RPC, one line
const ACCESS: &[(&str, Access)] = &[
    ("/etcdserverpb.KV/Range", ByRequest),
    ("/etcdserverpb.KV/RangeStream", ByRequest),
    ("/etcdserverpb.KV/Put", ByRequest),
    ("/etcdserverpb.KV/DeleteRange", ByRequest),
    ("/etcdserverpb.KV/Txn", ByRequest),
    ("/etcdserverpb.KV/Compact", Root),
    // Permissions are checked for each watch create request.
    ("/etcdserverpb.Watch/Watch", ByRequest),
    ("/etcdserverpb.Lease/LeaseGrant", AnyUser),
    ("/etcdserverpb.Lease/LeaseRevoke", ByRequest),
    // Permissions are checked at each lease renewal.
    ("/etcdserverpb.Lease/LeaseKeepAlive", ByRequest),
    ("/etcdserverpb.Lease/LeaseTimeToLive", ByRequest),
    ("/etcdserverpb.Lease/LeaseLeases", ByRequest),
    ("/etcdserverpb.Cluster/MemberAdd", Root),
    ("/etcdserverpb.Cluster/MemberRemove", Root),
    ("/etcdserverpb.Cluster/MemberUpdate", Root),
    ("/etcdserverpb.Cluster/MemberList", AnyUser),
    ("/etcdserverpb.Cluster/MemberPromote", Root),
    // Any user may list alarms.
    ("/etcdserverpb.Maintenance/Alarm", ByRequest),
    ("/etcdserverpb.Maintenance/Status", AnyUser),
    ("/etcdserverpb.Maintenance/Defragment", Root),
    ("/etcdserverpb.Maintenance/Hash", Root),
    ("/etcdserverpb.Maintenance/HashKV", Root),
    ("/etcdserverpb.Maintenance/Snapshot", Root),
    ("/etcdserverpb.Maintenance/MoveLeader", Root),
    ("/etcdserverpb.Maintenance/Downgrade", Root),
    ("/etcdserverpb.Auth/AuthEnable", Root),
    ("/etcdserverpb.Auth/AuthDisable", Root),
    ("/etcdserverpb.Auth/AuthStatus", Open),
    ("/etcdserverpb.Auth/Authenticate", Open),
    ("/etcdserverpb.Auth/UserAdd", Root),
    // Users may read their own record.
    ("/etcdserverpb.Auth/UserGet", ByRequest),
    ("/etcdserverpb.Auth/UserList", Root),
    ("/etcdserverpb.Auth/UserDelete", Root),
    ("/etcdserverpb.Auth/UserChangePassword", Root),
    ("/etcdserverpb.Auth/UserGrantRole", Root),
    ("/etcdserverpb.Auth/UserRevokeRole", Root),
    ("/etcdserverpb.Auth/RoleAdd", Root),
    // Users may read the roles that are granted to them.
    ("/etcdserverpb.Auth/RoleGet", ByRequest),
    ("/etcdserverpb.Auth/RoleList", Root),
    ("/etcdserverpb.Auth/RoleDelete", Root),
    ("/etcdserverpb.Auth/RoleGrantPermission", Root),
    ("/etcdserverpb.Auth/RoleRevokePermission", Root),
    // These RPCs run ranges, transactions and lease operations on behalf of the caller.
    ("/v3lockpb.Lock/Lock", ByRequest),
    ("/v3lockpb.Lock/Unlock", ByRequest),
    ("/v3electionpb.Election/Campaign", ByRequest),
    ("/v3electionpb.Election/Proclaim", ByRequest),
    ("/v3electionpb.Election/Leader", ByRequest),
    ("/v3electionpb.Election/Observe", ByRequest),
    ("/v3electionpb.Election/Resign", ByRequest),
    ("/bramblepb.Diagnosis/Facts", AnyUser),
    ("/bramblepb.Backup/Image", Root),
    ("/bramblepb.Invitations/Invite", Root),
    ("/bramblepb.Certificates/Issue", Root),
    ("/bramblepb.Certificates/List", Root),
    ("/bramblepb.Certificates/Revoke", Root),
    ("/bramblepb.Witness/Add", Root),
    ("/bramblepb.Witness/Remove", Root),
    ("/grpc.health.v1.Health/Check", Open),
    ("/grpc.health.v1.Health/Watch", Open),
];

/// The RPCs that a learner serves. A learner serves a range only if it is serializable.
const SERVED_BY_LEARNERS: [&str; 6] = [
    "/bramblepb.Diagnosis/Facts",
    "/etcdserverpb.KV/Range",
    "/etcdserverpb.Maintenance/Snapshot",
    "/etcdserverpb.Maintenance/Status",
    "/grpc.health.v1.Health/Check",
    "/grpc.health.v1.Health/Watch",
];

/// An RPC.
#[derive(Debug)]
pub(super) struct Rpc {
    pub(super) method: &'static Method,
    pub(super) id: MethodId,
    access: Access,
    /// Whether a learner serves this RPC.
    pub(super) is_for_learners: bool,
}

impl Rpc {
    /// Looks up the RPC for a request path.
    pub(super) fn find(path: &str) -> Option<&'static Rpc> {
        static RPCS: LazyLock<HashMap<&'static str, Rpc>> = LazyLock::new(|| {
            let rpc = |(at, method): (usize, &'static Method)| {
                let access = ACCESS.iter().find(|(path, _)| *path == method.path);
                let rpc = Rpc {
                    method,
                    id: MethodId::at(at),
                    access: access.map_or(Root, |(_, access)| *access),
                    is_for_learners: SERVED_BY_LEARNERS.contains(&method.path),
                };
                (method.path, rpc)
            };
            METHODS.iter().enumerate().map(rpc).collect()
        });
        RPCS.get(path)
    }

    /// Returns how the budget counts this RPC.
    pub(super) fn class(&self) -> CallClass {
        let is_open_ended = matches!(self.method.method, "Watch" | "Lock" | "Campaign" | "Observe");
        CallClass { kind: self.kind(), is_open_ended }
    }

    /// Returns the kind of budget permit that this RPC needs.
    pub(super) fn kind(&self) -> Kind {
        match self.method {
            Method { service: "etcdserverpb.Watch", .. } => Kind::WatchStreams,
            Method { client_streaming: false, server_streaming: false, .. } => Kind::Requests,
            _ => Kind::OtherStreams,
        }
    }

    /// Returns the permission that the front end checks while auth is enabled.
    pub(super) fn need(&self) -> Option<Need> {
        match self.access {
            Open | ByRequest => None,
            AnyUser => Some(Need::User),
            Root => Some(Need::Root),
        }
    }
}

/// Returns how the budget counts the RPC at this path.
pub(crate) fn class_of(path: &str) -> CallClass {
    Rpc::find(path).map_or(Kind::Requests.into(), Rpc::class)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_rpc_has_a_row_and_every_row_an_rpc() {
        let rpcs: BTreeSet<&str> = METHODS.iter().map(|method| method.path).collect();
        let rows: BTreeSet<&str> = ACCESS.iter().map(|(path, _)| *path).collect();
        assert_eq!(rows, rpcs);
        assert_eq!(rows.len(), ACCESS.len(), "a row stands twice");
        for path in rpcs {
            assert_eq!(Rpc::find(path).expect("an RPC").method.path, path);
        }
        assert!(Rpc::find("/etcdserverpb.KV/Nothing").is_none());
        assert!(SERVED_BY_LEARNERS.iter().all(|path| rows.contains(path)));
    }

    #[test]
    fn without_a_user_one_may_only_log_in_and_ask_for_health_and_auth_status() {
        let open: Vec<&str> =
            ACCESS.iter().filter(|(_, access)| *access == Open).map(|(path, _)| *path).collect();
        let health = ["/grpc.health.v1.Health/Check", "/grpc.health.v1.Health/Watch"];
        assert_eq!(
            open,
            [["/etcdserverpb.Auth/AuthStatus", "/etcdserverpb.Auth/Authenticate"], health].concat()
        );
    }

    #[test]
    fn calls_take_permits_by_their_shape() {
        for (path, kind) in [
            ("/etcdserverpb.Watch/Watch", Kind::WatchStreams),
            ("/etcdserverpb.Lease/LeaseKeepAlive", Kind::OtherStreams),
            ("/etcdserverpb.Maintenance/Snapshot", Kind::OtherStreams),
            ("/etcdserverpb.KV/Put", Kind::Requests),
            ("/nothing", Kind::Requests),
        ] {
            assert_eq!(class_of(path).kind, kind, "{path}");
        }
    }
}
