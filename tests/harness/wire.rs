//! A raw gRPC connection with generated clients only, so that tests see exactly what a server sends.
use bramble_proto::etcdserverpb::RangeRequest;
use bramble_proto::etcdserverpb::auth_client::AuthClient;
use bramble_proto::etcdserverpb::cluster_client::ClusterClient;
use bramble_proto::etcdserverpb::kv_client::KvClient;
use bramble_proto::etcdserverpb::lease_client::LeaseClient;
use bramble_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use bramble_proto::etcdserverpb::watch_client::WatchClient;
use bramble_proto::health::health_client::HealthClient;
use bramble_proto::v3electionpb::election_client::ElectionClient;
use bramble_proto::v3lockpb::lock_client::LockClient;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

use crate::certs::Certs;

/// Clients of one server over one connection. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Wire {
    channel: Channel,
}

impl Wire {
    /// Connects to an `http://` URL.
    pub async fn connect(url: &str) -> Wire {
        let endpoint = Endpoint::from_shared(url.to_string()).expect("a URL the harness made");
        let channel = endpoint.tcp_nodelay(true).connect().await.expect("the server was ready");
        Wire { channel }
    }

    /// Connects to an `http://` URL at the first request, and again after the connection is lost, for tests
    /// that stop servers.
    pub fn connect_later(url: &str) -> Wire {
        let endpoint = Endpoint::from_shared(url.to_string()).expect("a URL the harness made");
        Wire { channel: endpoint.tcp_nodelay(true).connect_lazy() }
    }

    /// Connects to an `http://` URL with a flow-control window of this size for each stream, as Go's client
    /// does.
    pub async fn connect_with_window(url: &str, bytes: u32) -> Wire {
        let endpoint = Endpoint::from_shared(url.to_string()).expect("a URL the harness made");
        // A stream that nobody reads must not use up the window that all streams of the connection share.
        let endpoint = endpoint.initial_stream_window_size(bytes).initial_connection_window_size(8 * bytes);
        Wire { channel: endpoint.tcp_nodelay(true).connect().await.expect("the server was ready") }
    }

    /// Connects to an `https://` URL with the certificate of `client`.
    pub async fn connect_as(url: &str, certs: &Certs, client: &str) -> Wire {
        let read = |path| std::fs::read(path).expect("a file the harness made");
        let (cert, key) = certs.client(client);
        let authority = Certificate::from_pem(read(&certs.authority));
        Wire::connect_with_identity(url, authority, Identity::from_pem(read(&cert), read(&key))).await
    }

    /// Connects to an `https://` URL whose certificate is for `localhost`.
    pub async fn connect_with_identity(url: &str, authority: Certificate, identity: Identity) -> Wire {
        let tls =
            ClientTlsConfig::new().ca_certificate(authority).identity(identity).domain_name("localhost");
        let endpoint = Endpoint::from_shared(url.to_string()).expect("a URL the harness made");
        let endpoint = endpoint.tcp_nodelay(true).tls_config(tls).expect("certificates the harness made");
        Wire { channel: endpoint.connect().await.expect("the server was ready") }
    }

    /// Returns the store's current revision.
    pub async fn revision(&self) -> i64 {
        let read = RangeRequest { key: "k".into(), ..Default::default() };
        let response = self.kv().range(read).await.expect("the server answers");
        response.into_inner().header.expect("a header").revision
    }

    /// Returns a client for keys and values.
    pub fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX)
    }

    /// Returns a client for watches.
    pub fn watch(&self) -> WatchClient<Channel> {
        WatchClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX)
    }

    /// Returns a client for leases.
    pub fn lease(&self) -> LeaseClient<Channel> {
        LeaseClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX)
    }

    /// Returns a client for users and roles.
    pub fn auth(&self) -> AuthClient<Channel> {
        AuthClient::new(self.channel.clone())
    }

    /// Returns a client for members.
    pub fn cluster(&self) -> ClusterClient<Channel> {
        ClusterClient::new(self.channel.clone())
    }

    /// Returns a client for status, hashes and alarms.
    pub fn maintenance(&self) -> MaintenanceClient<Channel> {
        MaintenanceClient::new(self.channel.clone())
    }

    /// Returns a client for locks.
    pub fn lock(&self) -> LockClient<Channel> {
        LockClient::new(self.channel.clone())
    }

    /// Returns a client for elections.
    pub fn election(&self) -> ElectionClient<Channel> {
        ElectionClient::new(self.channel.clone())
    }

    /// Returns a client for gRPC's standard health service.
    pub fn health(&self) -> HealthClient<Channel> {
        HealthClient::new(self.channel.clone())
    }
}
