//! Reads from the member under test: first as a stranger, and only then with the owner's credentials.
use std::path::Path;
use std::time::Duration;

use bramble_proto::etcdserverpb::auth_client::AuthClient;
use bramble_proto::etcdserverpb::cluster_client::ClusterClient;
use bramble_proto::etcdserverpb::kv_client::KvClient;
use bramble_proto::etcdserverpb::{AuthenticateRequest, MemberListRequest, PutRequest, RangeRequest};
use bramble_setup::layout;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Request, Status};

use crate::oracle::{Access, Answer, Data, KEY, Store, WRITTEN_KEY};

/// Every setting of the member under test includes this address.
const ADDRESS: &str = "127.0.0.1:2379";
const PASSWORD: &str = "sesame";
/// A request that takes longer counts as not answered, and its caller tries again.
const ATTEMPT: Duration = Duration::from_secs(2);
/// A member without a quorum holds a linearizable read until that times out.
const QUORUM_WAIT: Duration = Duration::from_millis(500);

/// A connection on which a read has been answered.
pub struct Client {
    channel: Channel,
    token: Option<String>,
    access: Access,
}

impl Client {
    /// Connects with the fewest credentials that get an answer from the member in `dir`.
    pub async fn connect(dir: &Path) -> Option<Client> {
        TcpStream::connect(ADDRESS).await.ok()?;
        if let Some(client) = Client::connect_with(None, Access::Open).await {
            return Some(client);
        }

        let authority = Certificate::from_pem(std::fs::read(dir.join(layout::CA)).ok()?);
        let tls = ClientTlsConfig::new().ca_certificate(authority);
        if let Some(client) = Client::connect_with(Some(tls.clone()), Access::Open).await {
            return Some(client);
        }

        let admin = std::fs::read(dir.join(layout::ADMIN)).ok()?;
        Client::connect_with(Some(tls.identity(Identity::from_pem(&admin, &admin))), Access::Certificate)
            .await
    }

    async fn connect_with(tls: Option<ClientTlsConfig>, access: Access) -> Option<Client> {
        let endpoint = match tls {
            Some(tls) => Endpoint::from_shared(format!("https://{ADDRESS}")).ok()?.tls_config(tls).ok()?,
            None => Endpoint::from_shared(format!("http://{ADDRESS}")).ok()?,
        };
        let channel = timeout(ATTEMPT, endpoint.connect()).await.ok()?.ok()?;
        let client = Client { channel, token: None, access };

        match timeout(ATTEMPT, client.get(KEY, true)).await.ok()? {
            Ok(_) => Some(client),
            // That is etcd's code for a request without a user.
            Err(status) if status.code() == Code::InvalidArgument => client.log_in().await,
            Err(_) => None,
        }
    }

    async fn log_in(self) -> Option<Client> {
        let login = AuthenticateRequest { name: "root".into(), password: PASSWORD.into() };
        let mut auth = AuthClient::new(self.channel.clone());
        let token = timeout(ATTEMPT, auth.authenticate(login)).await.ok()?.ok()?.into_inner().token;
        Some(Client { token: Some(token), access: Access::Login, ..self })
    }

    /// Reads the store, as of now if the member has a quorum.
    pub async fn read(&self) -> Option<Answer> {
        let is_current = timeout(QUORUM_WAIT, self.get(KEY, false)).await.is_ok_and(|read| read.is_ok());

        let reading = async {
            let data = Data::of(self.get(KEY, true).await.ok()?.as_deref());
            let has_write = self.get(WRITTEN_KEY, true).await.ok()?.is_some();
            let mut cluster = ClusterClient::new(self.channel.clone());
            let list = cluster.member_list(self.request(MemberListRequest::default())).await.ok()?;

            let store = Store { data, members: list.into_inner().members.len(), access: self.access };
            Some(Answer { store, is_current, has_write })
        };
        timeout(ATTEMPT, reading).await.ok()?
    }

    /// Returns whether a write is acknowledged.
    pub async fn write(&self) -> bool {
        let put = self.request(PutRequest { key: WRITTEN_KEY.into(), ..PutRequest::default() });
        timeout(ATTEMPT, KvClient::new(self.channel.clone()).put(put)).await.is_ok_and(|put| put.is_ok())
    }

    async fn get(&self, key: &'static str, serializable: bool) -> Result<Option<Vec<u8>>, Status> {
        let range = self.request(RangeRequest { key: key.into(), serializable, ..RangeRequest::default() });
        let found = KvClient::new(self.channel.clone()).range(range).await?.into_inner();
        Ok(found.kvs.first().map(|record| record.value.to_vec()))
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.parse().expect("a token is ASCII"));
        }
        request
    }
}
