//! Verification of peer certificates.
use std::path::Path;
use std::sync::Arc;

use bramble_tls::{verify_tls12_signature, verify_tls13_signature};
use ring::digest::{SHA256, digest};
use rustls::OtherError;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::CryptoProvider;
use rustls::server::ParsedCertificate;
use rustls::{DigitallySignedStruct, RootCertStore, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::authority::{generation_of, members_now};
use super::files::{TRUSTED, read};
use super::files::{TlsError, authorities};

/// Verifies a peer's certificate, but not the names in it. The peer must always prove possession of the certificate's
/// private key.
#[derive(Debug)]
pub struct MemberVerifier {
    provider: CryptoProvider,
    accepted: Accepted,
}

#[derive(Debug)]
enum Accepted {
    Any,
    Pinned([u8; 32]),
    SignedBy { anchors: Arc<RootCertStore>, generation: u16 },
}

/// The peer's certificate is from a later CA than this member knows.
#[derive(Debug, thiserror::Error)]
#[error(
    "the cluster has replaced its CAs without this member, which needs an invitation: run `bramblectl member invite` \
     on another member, and start this one with the printed command"
)]
pub(crate) struct MissedRotation;

impl MemberVerifier {
    fn new(accepted: Accepted) -> MemberVerifier {
        MemberVerifier { provider: bramble_tls::provider(), accepted }
    }

    /// Accepts any certificate.
    pub fn any() -> MemberVerifier {
        MemberVerifier::new(Accepted::Any)
    }

    /// Accepts only the certificate with this SHA-256.
    pub fn pinned(sha256: [u8; 32]) -> MemberVerifier {
        MemberVerifier::new(Accepted::Pinned(sha256))
    }

    /// Accepts certificates signed by the CA in the given file.
    ///
    /// # Errors
    /// The file contains no CA certificate.
    pub fn signed_by(authority: &Path) -> Result<MemberVerifier, TlsError> {
        let anchors = authorities(authority)?.anchors().clone();
        let generation = generation_of(&read(TRUSTED, authority)?);
        Ok(MemberVerifier::new(Accepted::SignedBy { anchors, generation }))
    }
}

/// SHA-256 of a certificate.
pub fn sha256(certificate: &CertificateDer<'_>) -> [u8; 32] {
    let digest = digest(&SHA256, certificate);
    std::array::from_fn(|at| digest.as_ref()[at])
}

impl ServerCertVerifier for MemberVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        match &self.accepted {
            Accepted::Pinned(pin) if *pin != sha256(certificate) => {
                return Err(rustls::Error::General(
                    "the peer's certificate does not match the pinned fingerprint".into(),
                ));
            }
            Accepted::SignedBy { anchors, generation } => verify_server_cert_signed_by_trust_anchor(
                &ParsedCertificate::try_from(certificate)?,
                anchors,
                intermediates,
                members_now(),
                self.provider.signature_verification_algorithms.all,
            )
            .map_err(|error| {
                let is_later = generation_of(certificate) > *generation;
                if is_later { OtherError(Arc::new(MissedRotation)).into() } else { error }
            })?,
            Accepted::Any | Accepted::Pinned(_) => {}
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, cert, signature, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, cert, signature, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
