//! TLS for client connections, using rustls. All listeners use the same builder.
//!
//! When a client connects, the server checks whether the files have changed, at most once a second. A new certificate,
//! key, CA or revocation list takes effect at the next handshake, without a restart. If the new files are inconsistent,
//! the server warns once and keeps the old configuration. The server renews the certificates that it generated
//! (`generated`) before they expire.
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bramble_core::disk::held::HeldDir;
use bramble_setup::credentials::AuthorityVersion;
use bramble_tls::{Clients, Unfit, common_name};
use parking_lot::Mutex;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::CryptoProvider;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::SingleCertAndKey;
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, ServerConfig, SignatureScheme,
    SupportedProtocolVersion,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use tracing::{info, warn};

use self::pki::{ClientAddress, ClientSession, Pki};
use crate::config::{ClientTls, TlsVersion};

pub(crate) mod authority;
mod expiry;
mod files;
mod generated;
mod member_verifier;
pub(crate) mod pki;
mod refusals;
mod revocations;

pub(crate) use expiry::validities;
pub use files::TlsError;
use files::{TRUSTED, authorities, malformed, read, revoked};
pub(crate) use generated::save;
pub(crate) use member_verifier::MissedRotation;
pub(crate) use member_verifier::{MemberVerifier, sha256};
use pki::Registry;
use refusals::Refusals;
pub(crate) use revocations::RevocationList;

/// Minimum interval between checks for changed files.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The common name in the client's certificate, if the server is configured to use it as the user name. Stored as an
/// HTTP request extension.
#[derive(Clone, Debug)]
pub struct PeerName(pub Arc<str>);

/// The server's TLS configuration. It is reloaded when its files change.
pub(crate) struct Identity {
    files: ClientTls,
    /// Resolves the paths of the files that the member generates.
    dir: Mutex<HeldDir>,
    current: Mutex<Current>,
    refusals: Refusals,
    /// Set if the cluster issues the client certificates itself.
    pki: Option<Arc<Pki>>,
    /// For the connections that are open already. A list in a pipe cannot change, and can be read only once.
    revocations: Option<RevocationList>,
}

struct Current {
    config: Arc<ServerConfig>,
    stamps: Vec<Option<Stamp>>,
    checked: Instant,
    /// The CAs at that time. A rotation takes effect at once.
    authorities: Option<AuthorityVersion>,
}

/// The SHA-256 hash of a file. A hash is used because a certificate renewal may leave the size, mtime and inode
/// unchanged.
type Stamp = [u8; 32];

impl Identity {
    /// Reads the files.
    ///
    /// # Errors
    /// [`TlsError`] names the file and what is wrong with it.
    pub(crate) fn open(files: &ClientTls) -> Result<Identity, TlsError> {
        Identity::with_pki(files, None)
    }

    /// Like [`Identity::open`], but also rejects clients whose certificates are revoked in `pki`.
    pub(crate) fn with_pki(files: &ClientTls, pki: Option<Arc<Pki>>) -> Result<Identity, TlsError> {
        let dir = pki.as_ref().map_or_else(|| HeldDir::by_name(Path::new("")), |pki| pki.dir.clone());
        // A power cut may have left a key that does not match the certificate.
        if let Some(own) = &files.self_signed
            && (generated::is_due(files, own) || generated::is_stale(files) || load(files, None).is_err())
        {
            generated::make(&dir, files, own)?;
        }

        // Hash the files first, so that a change during loading is detected.
        let stamps = stamps(files);
        let current = Current {
            config: Arc::new(load(files, pki.as_deref())?),
            stamps,
            checked: Instant::now(),
            authorities: None,
        };

        let crl_file = files.crl_file.as_deref().filter(|path| files.client_auth && path.is_file());
        Ok(Identity {
            revocations: crl_file.map(RevocationList::open).transpose()?,
            files: files.clone(),
            dir: Mutex::new(dir),
            current: Mutex::new(current),
            refusals: Refusals::default(),
            pki,
        })
    }

    /// Checks that the files would be usable at startup. Does not create any files.
    ///
    /// # Errors
    /// As [`Identity::open`].
    pub(crate) fn check(files: &ClientTls) -> Result<(), TlsError> {
        match files.self_signed {
            // Self-signed certificates are generated at startup if they are missing or invalid.
            Some(_) => Ok(()),
            None => load(files, None).map(drop),
        }
    }

    /// Logs that the handshake of `who` was refused, at most once a minute for each address and reason.
    pub(crate) fn log_refusal(&self, who: &str, remote: Option<SocketAddr>, reason: &str) {
        let address = remote.map(|remote| remote.ip());
        if let Some(times) = self.refusals.count(address, reason, Instant::now()) {
            let remote = remote.map_or_else(|| "unix socket".to_owned(), |remote| remote.to_string());
            warn!(remote, reason, times, "{who}'s TLS handshake was refused");
        }
    }

    /// Returns the configuration for the next handshake. Reloads the files if any of them has changed.
    pub(crate) fn config(&self) -> Arc<ServerConfig> {
        let mut current = self.current.lock();
        let authorities = self.pki.as_ref().map(|pki| pki.authorities().version());
        if current.checked.elapsed() >= CHECK_INTERVAL || current.authorities != authorities {
            current.authorities = authorities;
            current.checked = Instant::now();
            self.reload(&mut current);
        }
        current.config.clone()
    }

    /// Ties the files that are generated from now on to the data directory that the member locks.
    pub(crate) fn keep_in(&self, dir: HeldDir) {
        *self.dir.lock() = dir;
    }

    /// Returns whether clients need a certificate from `bramblectl cert issue`.
    pub(crate) fn has_own_authority(&self) -> bool {
        self.pki.is_some()
    }

    /// Returns whether this member signs its certificate with exactly this CA file.
    pub(crate) fn uses(&self, authority: &str) -> bool {
        let found = self.files.authority().and_then(|path| std::fs::read_to_string(path).ok());
        found.as_deref() == Some(authority) && !generated::is_stale(&self.files)
    }

    /// Installs the CA of the cluster that this member has joined.
    ///
    /// # Errors
    /// [`TlsError`].
    pub(crate) fn adopt(&self, authority: &str) -> Result<(), TlsError> {
        generated::adopt(&self.dir.lock(), &self.files, authority)?;
        self.reload(&mut self.current.lock());
        Ok(())
    }

    /// Returns the name in a client's verified certificate, if the settings use it as the user name.
    pub(crate) fn peer_name(&self, connection: &rustls::ServerConnection) -> Option<PeerName> {
        if !self.files.names_users {
            return None;
        }
        let leaf = connection.peer_certificates()?.first()?;
        common_name(leaf).map(|name| PeerName(name.into()))
    }

    /// Returns what the client's verified certificate grants, if the cluster has issued it.
    pub(crate) fn session(
        &self,
        connection: &rustls::ServerConnection,
        remote: ClientAddress,
    ) -> Option<Arc<ClientSession>> {
        Some(self.pki.as_ref()?.open_session(connection.peer_certificates()?.first()?, remote))
    }

    /// Returns once `--client-crl-file` lists the certificate of an open connection.
    pub(crate) async fn until_revoked(&self, certificate: Option<CertificateDer<'static>>) {
        let (Some(list), Some(certificate)) = (&self.revocations, certificate) else {
            return std::future::pending().await;
        };
        while !list.has(&certificate) {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    fn reload(&self, current: &mut Current) {
        if let Some(own) = self.files.self_signed.as_ref().filter(|own| generated::is_due(&self.files, own))
            && let Err(error) = generated::make(&self.dir.lock(), &self.files, own)
        {
            warn!(%error, "cannot renew an expiring certificate");
        }

        let stamps = stamps(&self.files);
        if stamps == current.stamps {
            return;
        }

        current.stamps = stamps;
        match load(&self.files, self.pki.as_deref()) {
            Ok(config) => {
                current.config = Arc::new(config);
                info!("reloaded the changed certificate files; new connections use them");
            }
            Err(error) => {
                warn!(%error, "cannot load the changed certificate files; keeping the previous certificates")
            }
        }
    }
}

fn stamps(files: &ClientTls) -> Vec<Option<Stamp>> {
    let optional = [&files.trusted_ca_file, &files.crl_file].into_iter().flatten();
    [&files.cert_file, &files.key_file].into_iter().chain(optional).map(|path| stamp(path)).collect()
}

fn stamp(path: &Path) -> Option<Stamp> {
    // Hash only regular files, because a pipe can be read only once.
    let bytes = path.is_file().then(|| std::fs::read(path))?.ok()?;
    ring::digest::digest(&ring::digest::SHA256, &bytes).as_ref().try_into().ok()
}

fn load(files: &ClientTls, pki: Option<&Pki>) -> Result<ServerConfig, TlsError> {
    let issued = pki.map(|pki| pki.registry.clone());
    let provider = Arc::new(provider(&files.cipher_suites)?);
    let versions: Vec<&'static SupportedProtocolVersion> =
        [(TlsVersion::V1_2, &rustls::version::TLS12), (TlsVersion::V1_3, &rustls::version::TLS13)]
            .into_iter()
            .filter(|(version, _)| (files.version_min..=files.version_max).contains(version))
            .map(|(_, version)| version)
            .collect();

    let builder = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&versions)
        .map_err(|error| TlsError::Suites(error.to_string()))?;
    let builder = match (&files.trusted_ca_file, files.client_auth) {
        (Some(ca), true) => builder.with_client_cert_verifier(verifier(files, ca, provider, issued)?),
        _ => builder.with_no_client_auth(),
    };

    const CERTIFICATE: &str = "the certificate";
    const KEY: &str = "the key";
    let cert_file = &files.cert_file;
    let key_file = &files.key_file;
    let chain = bramble_tls::certificates(&read(CERTIFICATE, cert_file)?)
        .map_err(|why| malformed(CERTIFICATE, cert_file, why))?;
    let key = bramble_tls::private_key(&read(KEY, key_file)?).map_err(|why| malformed(KEY, key_file, why))?;
    let shown = bramble_tls::certified(chain, &key).map_err(|unfit| match unfit {
        Unfit::Certificate(why) => malformed(CERTIFICATE, cert_file, why),
        Unfit::Key(why) => malformed(KEY, key_file, why),
        Unfit::Mismatch => TlsError::Mismatch { cert: cert_file.clone(), key: key_file.clone() },
    })?;

    let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(shown)));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];

    // ChaCha20 is used if either side lacks AES instructions.
    config.ignore_client_order = !bramble_tls::has_aes_instructions();
    Ok(config)
}

/// Returns the crypto provider with the allowed cipher suites. `allowed` selects the TLS 1.2 suites; as in Go, the TLS
/// 1.3 suites are always allowed.
fn provider(allowed: &[String]) -> Result<CryptoProvider, TlsError> {
    let mut provider = bramble_tls::provider();
    if allowed.is_empty() {
        return Ok(provider);
    }

    let name = |suite: &rustls::SupportedCipherSuite| format!("{:?}", suite.suite());
    let known: Vec<String> = provider.cipher_suites.iter().map(name).collect();
    let wanted: Vec<String> = allowed.iter().map(|wanted| iana_name(wanted)).collect();
    for suite in wanted.iter().filter(|suite| !known.contains(suite)) {
        if !suite.starts_with("TLS_") {
            return Err(TlsError::Suites(format!(
                "unexpected TLS cipher suite {suite:?}; known: {}",
                known.join(", ")
            )));
        }
        warn!("--cipher-suites: skipping unsupported suite {suite}");
    }
    provider.cipher_suites.retain(|suite| suite.tls13().is_some() || wanted.contains(&name(suite)));
    Ok(provider)
}

/// Returns rustls's name for a cipher suite. The names differ because Go has short names for two ChaCha suites, and
/// rustls prefixes TLS 1.3 suites with `TLS13_`.
fn iana_name(name: &str) -> String {
    match name {
        "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305" | "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305" => {
            format!("{name}_SHA256")
        }
        "TLS_AES_128_GCM_SHA256" | "TLS_AES_256_GCM_SHA384" | "TLS_CHACHA20_POLY1305_SHA256" => {
            name.replacen("TLS_", "TLS13_", 1)
        }
        _ => name.to_owned(),
    }
}

fn verifier(
    files: &ClientTls,
    ca: &Path,
    provider: Arc<CryptoProvider>,
    issued: Option<Arc<Registry>>,
) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    // As in etcd, only the client's leaf certificate is checked for revocation, and a certificate that no revocation
    // list covers is accepted.
    let revoked = files.crl_file.as_deref().map(revoked).transpose()?.unwrap_or_default();
    let signed =
        Clients::new(authorities(ca)?, revoked, provider).map_err(|why| malformed(TRUSTED, ca, why))?;
    let hostnames = hostnames(files)?;
    let names = files.allowed_names.clone();
    let members = files.authority().is_some();
    Ok(Arc::new(ClientVerifier { signed, hostnames, names, members, issued }))
}

/// Parses the allowed host names.
pub(crate) fn hostnames(files: &ClientTls) -> Result<Vec<ServerName<'static>>, TlsError> {
    let parse =
        |name: &String| ServerName::try_from(name.clone()).map_err(|_| TlsError::Hostname(name.clone()));
    files.allowed_hostnames.iter().map(parse).collect()
}

/// Returns whether a certificate is valid for one of these host names or addresses.
pub(crate) fn has_hostname(certificate: &CertificateDer<'_>, names: &[ServerName<'_>]) -> bool {
    names.iter().any(|name| bramble_tls::verify_name(certificate, name).is_ok())
}

/// Returns whether the certificate's common name is in `names`.
pub(crate) fn has_common_name(certificate: &CertificateDer<'_>, names: &[String]) -> bool {
    common_name(certificate).is_some_and(|name| names.contains(&name))
}

/// Verifies the issuer of a client certificate and the names in the certificate.
#[derive(Debug)]
struct ClientVerifier {
    signed: Clients,
    /// The certificate must be valid for one of these host names; an empty list allows any.
    hostnames: Vec<ServerName<'static>>,
    /// The certificate's common name must be in this list; an empty list allows any.
    names: Vec<String>,
    /// Whether the clients are cluster members. If so, certificates never expire, and a machine that is joining may
    /// connect without a certificate.
    members: bool,
    issued: Option<Arc<Registry>>,
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        !self.members
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let now = if self.members { authority::members_now() } else { now };
        let verified = self.signed.verify_client_cert(end_entity, intermediates, now)?;
        let revocation = self.issued.as_ref().and_then(|issued| issued.revocation(end_entity));
        if revocation.is_some_and(|revocation| revocation.is_cancelled()) {
            return Err(CertificateError::Revoked.into());
        }
        let is_host = self.hostnames.is_empty() || has_hostname(end_entity, &self.hostnames);
        let is_one = self.names.is_empty() || has_common_name(end_entity, &self.names);
        if is_host && is_one { Ok(verified) } else { Err(CertificateError::NotValidForName.into()) }
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.signed.root_hint_subjects()
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.signed.verify_tls12_signature(message, cert, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.signed.verify_tls13_signature(message, cert, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.signed.supported_verify_schemes()
    }
}
