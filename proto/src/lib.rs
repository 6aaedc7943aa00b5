//! The generated messages, servers and clients of etcd's v3 API, and of Bramble's additions to it.
//!
//! The sources are the `.proto` files in `proto/`. The generated code in `src/generated` is committed, and the test in
//! `generator` checks that it matches them. Bytes fields are [`bytes::Bytes`], so decoding slices the
//! request's buffer instead of copying. The messages also implement serde for protobuf's JSON mapping with etcd's
//! choices, which [`json`] describes.

mod codec;
pub mod json;

/// Includes the generated files of a package. Each package is a module here, because generated code refers to others by
/// `super`.
macro_rules! generated {
    ($(#[$doc:meta])* $name:ident, $($file:literal),+) => {
        $(#[$doc])*
        #[allow(missing_docs, unused_qualifications, clippy::all, clippy::pedantic, rustdoc::all)]
        pub mod $name {
            $(include!(concat!("generated/", $file));)+
        }
    };
}

generated!(
    /// Keys and events.
    mvccpb,
    "mvccpb.rs",
    "mvccpb.serde.rs"
);
generated!(
    /// Users, roles, permissions.
    authpb,
    "authpb.rs",
    "authpb.serde.rs"
);
generated!(
    /// KV, Watch, Lease, Cluster, Maintenance, Auth.
    etcdserverpb,
    "etcdserverpb.rs",
    "etcdserverpb.serde.rs"
);
generated!(
    /// Locks.
    v3lockpb,
    "v3lockpb.rs",
    "v3lockpb.serde.rs"
);
generated!(
    /// Elections.
    v3electionpb,
    "v3electionpb.rs",
    "v3electionpb.serde.rs"
);
generated!(
    /// gRPC's own health service (`grpc.health.v1`).
    health,
    "grpc.health.v1.rs"
);

generated!(
    /// Bramble's additions to etcd's API.
    bramblepb,
    "bramblepb.rs"
);

generated!(
    /// The protocol between members.
    peerpb,
    "peerpb.rs"
);

/// The gRPC metadata with which a client of `Backup.Image` asks for the member's backup history, and the member answers.
pub const HISTORY_KEY: &str = "bramble-history";

/// The gRPC metadata with which a member answers `MemberRemove` if the removed member has the keys of the cluster's CAs.
pub const OWN_CA_KEY: &str = "bramble-own-ca";

/// The gRPC metadata with which a client of `MemberAdd` says that the member will start later. Members that have not started
/// then do not prevent the addition.
pub const STARTS_LATER_KEY: &str = "bramble-starts-later";

/// The gRPC metadata with which a client of `Certificates.List` asks that certificates do not count as revoked only because
/// their CA was withdrawn.
pub const ONLY_REVOCATIONS_KEY: &str = "bramble-only-revocations";

/// An RPC in the `.proto` files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Method {
    /// The path of its requests: `/etcdserverpb.KV/Range`.
    pub path: &'static str,
    /// The service with its package: `etcdserverpb.KV`.
    pub service: &'static str,
    /// The name of the RPC: `Range`.
    pub method: &'static str,
    /// The client sends a stream of messages.
    pub client_streaming: bool,
    /// The server sends a stream of messages.
    pub server_streaming: bool,
}

mod methods {
    use super::Method;
    include!("generated/methods.rs");
}
pub use methods::METHODS;

/// The gRPC metadata with which a client of `Invitations.Invite` asks for a token that admits so many machines.
pub const MACHINES_KEY: &str = "bramble-machines";
