//! Asks a machine on its peer port which store it holds, as a starting member does. That needs no user and sends no secret.
use std::sync::Arc;
use std::time::Duration;

use bramble_proto::peerpb::peer_client::PeerClient;
use bramble_proto::peerpb::question::Ask;
use bramble_proto::peerpb::{Greeting, Question, RollCall};
use bramble_setup::credentials::{AuthoritySet, first_certificate};
use bramble_setup::host::container;
use bramble_setup::host::ip_urls::{with_decoded_zone, without_zone};
use bramble_setup::host::member_url::MemberUrl;
use bramble_setup::startup::evidence::roll_call::Sighting;
use bramble_tls::{Authorities, Servers};
use http::Uri;
use rcgen::{CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, Issuer, KeyPair};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::{ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tonic::transport::Endpoint;

use super::Connection;
use super::dial::{Dialer, MemberAddress, Tls};

/// 2026-01-01, the time at which members check each other's certificates, whatever their clocks show.
const MEMBERS_NOW: Duration = Duration::from_secs(1_767_225_600);

/// What a machine does with the question.
pub(crate) enum PeerReply {
    Answers(Box<Sighting>),
    /// It accepts connections, but gives no answer that counts.
    Unusable,
    Silent,
}

pub(crate) struct PeerCaller {
    /// Without the cluster's CA, every server is accepted: its answer can only make a restore wait.
    servers: Arc<Servers>,
    identity: Option<CertifiedKey>,
    connect_within: Duration,
    answer_within: Duration,
}

impl PeerCaller {
    /// Takes only the timeouts from `connection`.
    pub(crate) fn new(authorities: Option<&AuthoritySet>, connection: &Connection) -> PeerCaller {
        PeerCaller {
            servers: Arc::new(authorities.and_then(members_of).unwrap_or_else(Servers::unverified)),
            identity: authorities.and_then(member_certificate).or_else(certificate_of_container),
            connect_within: connection.dial_timeout,
            answer_within: connection.command_timeout,
        }
    }

    /// Asks the machine with these peer URLs.
    pub(crate) async fn ask(&self, urls: &[String]) -> PeerReply {
        let mut reply = PeerReply::Silent;
        for url in urls {
            if !self.accepts_connections(url).await {
                continue;
            }
            match timeout(self.answer_within, self.ask_at(url, urls)).await {
                Ok(Some(seen)) => return PeerReply::Answers(Box::new(seen)),
                _ => reply = PeerReply::Unusable,
            }
        }
        reply
    }

    pub(crate) async fn accepts_connections(&self, url: &str) -> bool {
        let Some(MemberUrl { address, .. }) = MemberUrl::parse(url) else { return false };
        matches!(
            timeout(self.connect_within, TcpStream::connect(with_decoded_zone(address))).await,
            Ok(Ok(_))
        )
    }

    async fn ask_at(&self, url: &str, all_urls: &[String]) -> Option<Sighting> {
        let uri: Uri = with_decoded_zone(url).parse().ok()?;
        let name =
            ServerName::try_from(without_zone(uri.host()?.trim_matches(['[', ']'])).to_owned()).ok()?;
        let dialer = Dialer {
            tls: url
                .starts_with("https:")
                .then(|| Tls::new(name, self.servers.clone(), self.identity.clone())),
            http2: Endpoint::from_static("http://localhost").origin(uri.clone()),
            address: MemberAddress::Tcp(uri),
            socket_within: self.connect_within,
            within: self.answer_within,
        };
        let channel = dialer.channel(Instant::now() + self.answer_within).await.ok()?;

        let request = Question { greeting: Some(Greeting::default()), ask: Some(Ask::RollCall(RollCall {})) };
        let answer = PeerClient::new(channel).ask(request).await.ok()?.into_inner();
        Sighting::read(all_urls.to_vec(), answer.say?)
    }
}

/// Trusts what the peer CA has signed, under any name.
fn members_of(authorities: &AuthoritySet) -> Option<Servers> {
    let anchors = Authorities::of_pem(authorities.peer_bundle().as_bytes()).ok()?.anchors().clone();
    let algorithms = bramble_tls::provider().signature_verification_algorithms.all;

    Some(Servers::trusted_by(move |chain| {
        let parsed = ParsedCertificate::try_from(chain.end_entity)?;
        let now = UnixTime::since_unix_epoch(MEMBERS_NOW);
        verify_server_cert_signed_by_trust_anchor(&parsed, &anchors, chain.intermediates, now, algorithms)
    }))
}

/// Returns the peer certificate in the container's settings. Without it, a restore would take the members that were restored
/// a moment earlier for ones that may have newer data, and all would wait for each other.
fn certificate_of_container() -> Option<CertifiedKey> {
    container::volume()?;
    let cert = std::env::var_os("ETCD_PEER_CERT_FILE").map(Into::into);
    let key = std::env::var_os("ETCD_PEER_KEY_FILE").map(Into::into);
    Connection { cert, key, ..Connection::default() }.identity().ok()?
}

/// Issues a certificate whose key never leaves this process.
fn member_certificate(authorities: &AuthoritySet) -> Option<CertifiedKey> {
    let of_organization = |name: &str| {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, name);
        params
    };
    let issuer = Issuer::new(of_organization("bramble cluster"), KeyPair::from_pem(&authorities.peer).ok()?);

    let mut params = of_organization("bramble");
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    let key = KeyPair::generate().ok()?;

    // During a rotation, some members know only the old CA.
    let chain = params.signed_by(&key, &issuer).ok()?.pem() + first_certificate(&authorities.old_peer);
    let secret = bramble_tls::private_key(key.serialize_pem().as_bytes()).ok()?;
    bramble_tls::certified(bramble_tls::certificates(chain.as_bytes()).ok()?, &secret).ok()
}
