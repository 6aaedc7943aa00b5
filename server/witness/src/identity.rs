//! The witness's key and self-signed certificate, and the TLS settings of both ends. Members pin the certificate, so its
//! names and dates are not checked: a router may boot without the date.
use std::sync::Arc;

use bramble_tls::{Servers, ring_provider};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::NoServerSessionStorage;
use rustls::version::TLS13;
use rustls::{ClientConfig, ServerConfig};
use serde::{Deserialize, Serialize};

use crate::files::DirectoryError;
use crate::token::{Pin, sha256};

/// The name in the certificate.
pub(crate) const NAME: &str = "bramble-witness";

/// The key and the certificate, as PEM.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct KeyAndCertificate {
    key: String,
    certificate: String,
}

fn unusable(error: impl std::fmt::Display) -> DirectoryError {
    DirectoryError::Credential(error.to_string())
}

impl KeyAndCertificate {
    pub(crate) fn generate() -> Result<KeyAndCertificate, DirectoryError> {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(unusable)?;
        let params = rcgen::CertificateParams::new([NAME.to_owned()]).map_err(unusable)?;
        let certificate = params.self_signed(&key).map_err(unusable)?;
        Ok(KeyAndCertificate { key: key.serialize_pem(), certificate: certificate.pem() })
    }

    fn certificate(&self) -> Result<CertificateDer<'static>, DirectoryError> {
        CertificateDer::from_pem_slice(self.certificate.as_bytes()).map_err(unusable)
    }

    pub(crate) fn pin(&self) -> Result<Pin, DirectoryError> {
        Ok(sha256(&self.certificate()?))
    }

    pub(crate) fn server_config(&self) -> Result<ServerConfig, DirectoryError> {
        let key = PrivateKeyDer::from_pem_slice(self.key.as_bytes()).map_err(unusable)?;
        let builder = ServerConfig::builder_with_provider(Arc::new(ring_provider()));
        let builder = builder.with_protocol_versions(&[&TLS13]).map_err(unusable)?.with_no_client_auth();
        let mut config = builder.with_single_cert(vec![self.certificate()?], key).map_err(unusable)?;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(config)
    }
}

/// Returns the settings of a client that accepts only the pinned certificate.
pub(crate) fn client_config(pin: Pin) -> Result<ClientConfig, rustls::Error> {
    let verifier = Servers::trusted_by(move |chain| {
        if sha256(chain.end_entity) == pin {
            Ok(())
        } else {
            Err(rustls::CertificateError::ApplicationVerificationFailure.into())
        }
    });

    let builder =
        ClientConfig::builder_with_provider(Arc::new(ring_provider())).with_protocol_versions(&[&TLS13])?;
    Ok(builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier)).with_no_client_auth())
}
