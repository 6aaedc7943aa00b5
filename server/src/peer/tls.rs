//! Peer TLS: the certificates that a member presents, and those that it accepts.
//!
//! Data flows in both directions, so allowed names and revocation are checked at both ends of a connection, regardless
//! of which end opened it.
use std::fmt::Display;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bramble_core::disk::held::HeldDir;
use bramble_setup::credentials::AuthoritySet;
use bramble_tls::{Authorities, Servers, Unfit};
use ring::digest::{SHA256, digest};
use rustls::client::danger::ServerCertVerifier;
use rustls::server::ClientHello;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{AlertDescription, ClientConfig};
use rustls_pki_types::{CertificateDer, ServerName};
use tokio::sync::watch;
use tracing::warn;

use super::Pin;
use crate::config::PeerFiles;
use crate::config::urls::is_encrypted;
use crate::tls::authority::has_signed;
use crate::tls::{
    Identity, MemberVerifier, RevocationList, TlsError, has_common_name, has_hostname, hostnames,
};

/// How often the certificate of an open connection is checked against the revocation list.
const REVOCATION_INTERVAL: Duration = Duration::from_secs(1);

/// How long connections outlive a change of the CA. Meanwhile the other member learns of the change, and stops using them,
/// so that no request is lost.
const RECONNECT_AFTER: Duration = Duration::from_secs(3);

/// A member offers this ALPN protocol besides `h2` until it may serve. It asks machines that need not be its members then.
const STILL_STARTING: &[u8] = b"bramble-starting";

/// The reason why a peer is rejected after the TLS handshake. The argument is the flag that lists the allowed names.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(super) enum PeerRejection {
    #[error("the peer's certificate is revoked by --peer-crl-file")]
    Revoked,
    #[error("the peer CA has changed")]
    AuthorityChanged,
    #[error("the peer presented no certificate: {0} needs --peer-trusted-ca-file")]
    NoCertificate(&'static str),
    #[error("the peer's certificate has none of the names in {0}")]
    ClientName(&'static str),
    #[error(
        "the peer's server certificate (its --peer-cert-file) has none of the names in {0}; if the peer is a member, \
         add its name to that flag"
    )]
    ServerName(&'static str),
}

/// The reason why the TLS configuration for an outgoing connection cannot be built.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum ClientConfigError {
    #[error("cannot read {path}: {reason}")]
    Unreadable { path: PathBuf, reason: String },
    #[error("{path}: {reason}")]
    Invalid { path: PathBuf, reason: String },
    #[error("{key}: the key does not match the certificate {cert}")]
    KeyMismatch { key: PathBuf, cert: PathBuf },
    /// The trusted CAs cannot be loaded or used.
    #[error("{0}")]
    Trust(String),
    #[error(transparent)]
    Rustls(#[from] rustls::Error),
}

impl ClientConfigError {
    fn invalid(path: &Path, reason: impl Display) -> ClientConfigError {
        ClientConfigError::Invalid { path: path.to_owned(), reason: reason.to_string() }
    }

    fn trust(reason: impl Display) -> ClientConfigError {
        ClientConfigError::Trust(reason.to_string())
    }
}

/// The client at the other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PeerCaller {
    /// A member. It may send any request.
    Member,
    /// A machine without a certificate. It may only present a token.
    Stranger,
}

/// The certificates of a member.
#[derive(Clone)]
pub struct PeerTls {
    files: Arc<PeerFiles>,
    /// The certificates that the listener presents and accepts.
    pub(super) server: Arc<Identity>,
    checks: Arc<PeerChecks>,
    rotated: watch::Sender<()>,
    is_admitted: Arc<AtomicBool>,
    /// Whether this member refuses to connect without TLS.
    pub(crate) is_required: bool,
}

/// Requirements for a peer's certificate in addition to a trusted signature. An empty list allows any name.
struct PeerChecks {
    common_names: Vec<String>,
    hostnames: Vec<ServerName<'static>>,
    revoked: Option<RevocationList>,
}

impl PeerChecks {
    fn open(files: &PeerFiles) -> Result<PeerChecks, TlsError> {
        let hostnames = hostnames(&files.server).map_err(|error| match error {
            TlsError::Hostname(name) => TlsError::PeerHostname(name),
            other => other,
        })?;
        let revoked = files.server.crl_file.as_deref().map(RevocationList::open).transpose()?;
        Ok(PeerChecks { common_names: files.allowed_names.clone(), hostnames, revoked })
    }

    /// Returns the flag whose list of allowed names the certificate does not match, if any. A missing certificate
    /// matches no list.
    fn missing_name(&self, certificate: Option<&CertificateDer<'_>>) -> Option<&'static str> {
        let PeerChecks { common_names, hostnames, .. } = self;
        if !common_names.is_empty() && !certificate.is_some_and(|one| has_common_name(one, common_names)) {
            return Some("--peer-cert-allowed-cn");
        }
        let is_host = hostnames.is_empty() || certificate.is_some_and(|one| has_hostname(one, hostnames));
        (!is_host).then_some("--peer-cert-allowed-hostname")
    }

    fn check_revocation(&self, certificate: &CertificateDer<'_>) -> Result<(), PeerRejection> {
        let is_revoked = self.revoked.as_ref().is_some_and(|list| list.has(certificate));
        if is_revoked { Err(PeerRejection::Revoked) } else { Ok(()) }
    }
}

impl PeerTls {
    /// Reads the files.
    ///
    /// # Errors
    /// The error names the invalid file and describes the problem.
    pub fn open(files: &PeerFiles) -> Result<PeerTls, TlsError> {
        let checks = Arc::new(PeerChecks::open(files)?);
        let server = Arc::new(Identity::open(&files.server)?);
        let tls = PeerTls {
            files: Arc::new(files.clone()),
            server,
            checks,
            rotated: watch::Sender::new(()),
            is_admitted: Arc::default(),
            is_required: false,
        };
        tls.warn_of_misconfiguration();
        Ok(tls)
    }

    /// Warns about settings that make a certificate check either reject all members or have no effect.
    fn warn_of_misconfiguration(&self) {
        let PeerFiles { server, client, .. } = &*self.files;
        if !server.client_auth {
            let cause = "without --peer-trusted-ca-file, connecting peers present no certificate";
            match self.checks.missing_name(None) {
                Some(flag) => warn!("{cause}, so {flag} rejects all of them"),
                None if self.checks.revoked.is_some() => {
                    warn!("{cause}, so --peer-crl-file cannot reject them")
                }
                None => {}
            }
        }

        let missing = |cert, key| Some(self.checks.missing_name(load_key_pair(cert, key).ok()?.cert.first()));
        if let Some(Some(flag)) = missing(&server.cert_file, &server.key_file)
            && missing(&client.0, &client.1) == Some(None)
        {
            warn!(
                "{flag} allows this member's --peer-client-cert-file but not its --peer-cert-file. Members check both: \
                 add the name of the second certificate to {flag} on all members"
            );
        }
    }

    /// Warns if certificate checks are configured but one of these peer URLs does not use TLS.
    pub(super) fn warn_if_unchecked(&self, urls: &[String]) {
        if self.checks.missing_name(None).is_some() || self.checks.revoked.is_some() {
            for url in urls.iter().filter(|url| !is_encrypted(url)) {
                warn!("{url} is not encrypted: allowed peer names and --peer-crl-file do not apply to it");
            }
        }
    }

    /// Checks that the TLS files would be usable at startup. Does not create any files.
    ///
    /// # Errors
    /// The message names the invalid file and describes the problem.
    pub fn check(files: &PeerFiles) -> Result<(), String> {
        PeerChecks::open(files).map_err(|error| error.to_string())?;
        Identity::check(&files.server).map_err(|error| error.to_string())?;
        match files.server.self_signed {
            Some(_) => Ok(()),
            None => {
                load_key_pair(&files.client.0, &files.client.1).map(drop).map_err(|error| error.to_string())
            }
        }
    }

    /// Returns the cluster's own CA, which an invited machine needs. `None` if the cluster has none.
    pub fn authority(files: &PeerFiles) -> Option<Vec<u8>> {
        std::fs::read(files.server.authority()?).ok()
    }

    /// Returns the secret with which this machine shows that it is the one that has begun a join with this token. It
    /// outlasts a restart. `None` if the key cannot be read.
    pub(crate) fn retry_secret(files: &PeerFiles, token: u128) -> Option<u64> {
        let key = std::fs::read(&files.client.1).ok()?;
        let hash = digest(&SHA256, &[&token.to_be_bytes(), &key[..]].concat());
        hash.as_ref().first_chunk().copied().map(u64::from_be_bytes)
    }

    /// Installs the CA that this member received when it was admitted to the cluster.
    ///
    /// # Errors
    /// [`TlsError`].
    pub fn adopt(&self, authority: &[u8]) -> Result<(), TlsError> {
        self.server.adopt(&String::from_utf8_lossy(authority))
    }

    /// See [`Identity::keep_in`].
    pub(crate) fn keep_certificates_in(&self, dir: HeldDir) {
        self.server.keep_in(dir);
    }

    /// Switches to the peer CAs of `set`. All connections then repeat their handshake.
    pub(crate) fn install(&self, set: &AuthoritySet) -> Result<(), TlsError> {
        let bundle = set.peer_bundle();
        if self.files.server.authority().is_some() && !bundle.is_empty() && !self.server.uses(&bundle) {
            self.server.adopt(&bundle)?;
            self.rotated.send_replace(());
        }
        Ok(())
    }

    /// Returns whether a verified certificate is from the CA that is being replaced.
    pub(super) fn has_old_authority(&self, certificate: &CertificateDer<'_>) -> bool {
        let authority =
            self.files.server.authority().map(|path| std::fs::read_to_string(path).unwrap_or_default());
        authority.is_some_and(|authority| !has_signed(&authority, certificate))
    }

    /// Returns a future that completes when a connection must end because the CA has changed. It calls `retire` at the
    /// change. Call this before the handshake.
    pub(super) fn until_rotated<F: FnOnce()>(
        &self,
        retire: F,
    ) -> impl Future<Output = PeerRejection> + use<F> {
        let mut rotated = self.rotated.subscribe();
        async move {
            let _ = rotated.changed().await;
            retire();
            tokio::time::sleep(RECONNECT_AFTER).await;
            PeerRejection::AuthorityChanged
        }
    }

    /// Returns the TLS configuration for an outgoing connection. With a `pin`, only a server that presents the pinned
    /// certificate is accepted. The files are read for every connection, because they may have been renewed.
    pub(super) fn client(&self, pin: Option<Pin>) -> Result<ClientConfig, ClientConfigError> {
        let PeerFiles { server, client: (cert, key), .. } = &*self.files;
        let authority = server.authority();
        let wanted = match (pin, authority) {
            (Some(pin), _) => Some(MemberVerifier::pinned(pin)),
            (None, Some(authority)) => {
                Some(MemberVerifier::signed_by(authority).map_err(ClientConfigError::trust)?)
            }
            // With self-signed certificates there is nothing to verify a peer's certificate against.
            (None, None) => server.self_signed.is_some().then(MemberVerifier::any),
        };

        // A machine that has not joined yet has no cluster-issued certificate to present.
        let own = (authority.is_none() || pin.is_none()).then(|| load_key_pair(cert, key)).transpose()?;
        let verifier: Arc<dyn ServerCertVerifier> = match (wanted, &server.trusted_ca_file) {
            (Some(wanted), _) => Arc::new(wanted),
            (None, Some(ca)) => {
                let authorities = Authorities::of_pem(&read(ca)?);
                Arc::new(signed_by(authorities.map_err(|reason| ClientConfigError::invalid(ca, reason))?)?)
            }
            // As in Go, fall back to the system's trusted CAs.
            (None, None) => Arc::new(signed_by(Authorities::of_system().map_err(ClientConfigError::trust)?)?),
        };
        let mut config = client_config(verifier, own)?;
        if !self.is_admitted.load(Ordering::Relaxed) {
            config.alpn_protocols.push(STILL_STARTING.to_vec());
        }
        Ok(config)
    }

    /// Notes that this member may serve, and from now on calls others as a member of its cluster.
    pub(crate) fn set_admitted(&self) {
        self.is_admitted.store(true, Ordering::Relaxed);
    }

    /// Checks the verified server certificate of a peer on an outgoing connection.
    pub(super) fn check_listener(&self, certificate: &CertificateDer<'_>) -> Result<(), PeerRejection> {
        match self.checks.missing_name(Some(certificate)) {
            Some(flag) => Err(PeerRejection::ServerName(flag)),
            None => self.checks.check_revocation(certificate),
        }
    }

    /// Classifies the client that connected with this verified certificate, or returns why it is rejected.
    pub(super) fn caller(
        &self,
        certificate: Option<&CertificateDer<'_>>,
    ) -> Result<PeerCaller, PeerRejection> {
        match (certificate, self.checks.missing_name(certificate)) {
            (None, _) if self.files.server.authority().is_some() => Ok(PeerCaller::Stranger),
            (None, None) => Ok(PeerCaller::Member),
            (None, Some(flag)) => Err(PeerRejection::NoCertificate(flag)),
            (Some(_), Some(flag)) => Err(PeerRejection::ClientName(flag)),
            (Some(certificate), None) => {
                self.checks.check_revocation(certificate).map(|()| PeerCaller::Member)
            }
        }
    }

    /// Waits until the certificate of an open connection is revoked, and returns the reason for closing it.
    pub(super) async fn until_revoked(
        &self,
        certificate: &CertificateDer<'_>,
        remote: Option<SocketAddr>,
    ) -> PeerRejection {
        let Some(list) = &self.checks.revoked else { return std::future::pending().await };
        while !list.has(certificate) {
            tokio::time::sleep(REVOCATION_INTERVAL).await;
        }
        let remote = remote.map_or_else(|| "unix socket".to_owned(), |remote| remote.to_string());
        warn!(remote, reason = PeerRejection::Revoked.to_string(), "closing the peer connection");
        PeerRejection::Revoked
    }

    /// Logs that a peer was rejected, at most once a minute for each address and reason.
    pub(super) fn log_refusal(&self, remote: Option<SocketAddr>, reason: &impl Display) {
        self.server.log_refusal("another member", remote, &reason.to_string());
    }
}

/// Returns whether the caller is a machine that does not serve yet.
pub(super) fn is_starting(hello: &ClientHello<'_>) -> bool {
    hello.alpn().into_iter().flatten().any(|protocol| protocol == STILL_STARTING)
}

/// Returns whether the caller has ended a handshake because it has the peer CA of another cluster. All those CAs have one
/// name, so such a caller finds a wrong signature. Browsers, monitors and scanners find an unknown CA instead.
pub(super) fn has_other_peer_authority(error: &std::io::Error) -> bool {
    let cause = error.get_ref().and_then(|inner| inner.downcast_ref());
    matches!(cause, Some(rustls::Error::AlertReceived(AlertDescription::DecryptError)))
}

/// Returns the TLS configuration for a member that has no certificate. Its peers might not require one.
///
/// # Errors
/// Fails if the system has no trusted CAs.
pub(super) fn without_certificate() -> Result<ClientConfig, ClientConfigError> {
    client_config(Arc::new(signed_by(Authorities::of_system().map_err(ClientConfigError::trust)?)?), None)
}

fn client_config(
    verifier: Arc<dyn ServerCertVerifier>,
    own: Option<CertifiedKey>,
) -> Result<ClientConfig, ClientConfigError> {
    let builder = ClientConfig::builder_with_provider(Arc::new(bramble_tls::provider()))
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match own {
        Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(config)
}

fn signed_by(authorities: Authorities) -> Result<Servers, ClientConfigError> {
    Servers::new(authorities, Arc::new(bramble_tls::provider())).map_err(ClientConfigError::trust)
}

/// Loads the certificate chain and key that this member presents to its peers.
fn load_key_pair(cert_file: &Path, key_file: &Path) -> Result<CertifiedKey, ClientConfigError> {
    let chain = bramble_tls::certificates(&read(cert_file)?)
        .map_err(|reason| ClientConfigError::invalid(cert_file, reason))?;
    let key = bramble_tls::private_key(&read(key_file)?)
        .map_err(|reason| ClientConfigError::invalid(key_file, reason))?;
    bramble_tls::certified(chain, &key).map_err(|unfit| match unfit {
        Unfit::Certificate(reason) => ClientConfigError::invalid(cert_file, reason),
        Unfit::Key(reason) => ClientConfigError::invalid(key_file, reason),
        Unfit::Mismatch => {
            ClientConfigError::KeyMismatch { key: key_file.to_owned(), cert: cert_file.to_owned() }
        }
    })
}

fn read(path: &Path) -> Result<Vec<u8>, ClientConfigError> {
    std::fs::read(path)
        .map_err(|error| ClientConfigError::Unreadable { path: path.to_owned(), reason: error.to_string() })
}
