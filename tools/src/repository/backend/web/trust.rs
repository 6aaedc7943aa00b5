//! Verifies server certificates against the system's CAs and an optional CA file.
use std::sync::{Arc, OnceLock};

use bramble_tls::{Authorities, Servers};
use bramble_tls::{HandshakeFailure, PresentedChain};
use rustls::pki_types::CertificateDer;
use rustls::{CertificateError, ClientConfig, Error};

use x509_cert::der::Decode;
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;

use crate::repository::backend::BackendError;

/// The environment variable that names a file of trusted certificates.
pub(crate) const CACERT: &str = "BRAMBLE_BACKUP_CACERT";
const CACERT_ADVICE: &str =
    "specify the server's certificate or its CA with ?cacert=FILE in the URL, or in BRAMBLE_BACKUP_CACERT";

/// The TLS settings of a client. Certificates are loaded on the first TLS connection.
#[derive(Debug)]
pub(crate) struct Trust {
    file: Option<String>,
    config: OnceLock<Result<Arc<ClientConfig>, BackendError>>,
}

impl Trust {
    pub(crate) fn new(file: Option<String>) -> Trust {
        Trust { file, config: OnceLock::new() }
    }

    pub(crate) fn config(&self) -> Result<Arc<ClientConfig>, BackendError> {
        self.config.get_or_init(|| self.load()).clone()
    }

    fn load(&self) -> Result<Arc<ClientConfig>, BackendError> {
        let provider = Arc::new(bramble_tls::provider());
        let system = Authorities::of_system().and_then(|system| Servers::new(system, provider.clone()));
        let verifier = match &self.file {
            Some(file) => {
                let unreadable = |why: String| {
                    BackendError::permanent(format!(
                        "cannot read the certificates in {file}: {why}; {CACERT_ADVICE}"
                    ))
                };
                let pem = std::fs::read(file).map_err(|error| unreadable(error.to_string()))?;
                let by_file = Servers::new(Authorities::of_pem(&pem).map_err(unreadable)?, provider.clone())
                    .map_err(BackendError::permanent)?;
                let named = bramble_tls::certificates(&pem).map_err(BackendError::permanent)?;
                let trusted = TrustedServers { by_file, by_system: system.ok(), named };
                Servers::trusted_by(move |chain| trusted.check(chain))
            }
            None => system.map_err(|why| BackendError::permanent(format!("{why}; or {CACERT_ADVICE}")))?,
        };

        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let builder = builder.map_err(|error| BackendError::permanent(error.to_string()))?.dangerous();
        Ok(Arc::new(builder.with_custom_certificate_verifier(Arc::new(verifier)).with_no_client_auth()))
    }
}

#[derive(Debug)]
struct TrustedServers {
    by_file: Servers,
    by_system: Option<Servers>,
    /// The certificates from the user-specified CA file.
    named: Vec<CertificateDer<'static>>,
}

impl TrustedServers {
    fn check(&self, chain: PresentedChain<'_>) -> Result<(), Error> {
        let Err(error) = self.by_file.check(chain) else { return Ok(()) };

        // `openssl req -x509` adds no subject alternative names by default.
        if let Error::InvalidCertificate(CertificateError::NotValidForNameContext { presented, .. }) = &error
            && presented.is_empty()
            && self.named.iter().any(|named| named[..] == chain.end_entity[..])
            && has_common_name(chain.end_entity, &chain.name.to_str())
        {
            return Ok(());
        }

        match &self.by_system {
            Some(system) if error == CertificateError::UnknownIssuer.into() => system.check(chain),
            Some(system) => system.check(chain).map_err(|_| error),
            None => Err(error),
        }
    }
}

fn has_common_name(certificate: &[u8], name: &str) -> bool {
    let Ok(parsed) = x509_cert::Certificate::from_der(certificate) else { return false };
    let mut parts = parsed.tbs_certificate().subject().iter();
    parts.any(|part| part.oid == COMMON_NAME && part.value.value().eq_ignore_ascii_case(name.as_bytes()))
}

/// Explains a failed handshake.
pub(super) fn explain(error: &Error, host: &str) -> BackendError {
    BackendError::permanent(match HandshakeFailure::of(error) {
        HandshakeFailure::Expired(_) => format!(
            "the certificate of {host} has expired; renew it, or set this machine's clock (`timedatectl`)"
        ),
        HandshakeFailure::NotYetValid(_) => {
            format!("the certificate of {host} is not valid yet; set this machine's clock (`timedatectl`)")
        }
        HandshakeFailure::WrongName(why) => format!(
            "{why}; use a host name that the certificate lists, or reissue it with this name as subjectAltName"
        ),
        HandshakeFailure::UnknownAuthority
        | HandshakeFailure::InvalidCertificate(CertificateError::Other(_)) => {
            format!("the certificate of {host} is not trusted; {CACERT_ADVICE}")
        }
        HandshakeFailure::InvalidCertificate(why) => {
            format!("the certificate of {host} is refused ({why}); issue a new one, and {CACERT_ADVICE}")
        }
        HandshakeFailure::Plaintext => {
            format!("{host} does not speak TLS on this port; check the port, or use http:// or webdav://")
        }
        _ => format!(
            "the TLS handshake with {host} failed: {}; check its TLS settings",
            bramble_tls::explain(error)
        ),
    })
}
