//! Verifies a certificate chain using the rules of Go's `crypto/x509`, for certificates that rustls does not support.
//! [`is_unsupported`] lists these cases. Any other rejection by rustls is final, unless the certificate itself is in
//! the trust store.
//!
//! This module is stricter than Go: it implements neither name constraints nor required policies, so it rejects CAs
//! that use them. The verifiers try rustls first, which does support name constraints.
use std::cell::Cell;
use std::time::Duration;

use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, Error};
use x509_cert::Certificate;
use x509_cert::certificate::Version;
use x509_cert::der::asn1::{AnyRef, BitStringRef};
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::der::{Decode, Encode, Header, Reader, SliceReader};
use x509_cert::ext::pkix::{BasicConstraints, ExtendedKeyUsage, KeyUsage, PolicyConstraints};

use crate::key_kinds;

const ANY_PURPOSE: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.37.0");
const SERVER: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.1");
const CLIENT: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.2");
const NAME_LIMITS: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.30");
/// Extensions that may be marked critical, because they are either handled here or irrelevant.
const KNOWN: [ObjectIdentifier; 9] = [
    ObjectIdentifier::new_unwrap("2.5.29.15"), // key usage
    ObjectIdentifier::new_unwrap("2.5.29.17"), // alternative names
    ObjectIdentifier::new_unwrap("2.5.29.19"), // basic constraints
    ObjectIdentifier::new_unwrap("2.5.29.31"), // CRL distribution points
    ObjectIdentifier::new_unwrap("2.5.29.32"), // policies
    ObjectIdentifier::new_unwrap("2.5.29.33"), // policy mappings
    ObjectIdentifier::new_unwrap("2.5.29.36"), // policy constraints
    ObjectIdentifier::new_unwrap("2.5.29.37"), // extended key usage
    ObjectIdentifier::new_unwrap("2.5.29.54"), // inhibit anyPolicy
];
/// Maximum number of intermediate certificates.
pub(crate) const BETWEEN_MAX: usize = 4;
/// Maximum number of signatures verified per handshake, so that a peer cannot waste CPU time by sending many
/// certificates.
const SIGNATURES_MAX: u32 = 16;

/// The role in which a certificate is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Server,
    Client,
}

/// Returns whether rustls rejected a chain because of a feature that Go supports.
fn is_unsupported(refused: &Error) -> bool {
    match refused {
        // The extended key usage may be `anyExtendedKeyUsage`.
        Error::InvalidCertificate(
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. },
        ) => true,
        Error::InvalidCertificate(CertificateError::Other(other)) => matches!(
            other.0.downcast_ref(),
            Some(
                webpki::Error::UnsupportedCertVersion
                    | webpki::Error::CaUsedAsEndEntity
                    | webpki::Error::UnsupportedCriticalExtension
            )
        ),
        _ => false,
    }
}

/// Returns the first DER value, without any trailing data.
pub(crate) fn first_value(der: &[u8]) -> Option<&[u8]> {
    SliceReader::new(der).ok()?.tlv_bytes().ok()
}

/// A parsed certificate.
#[derive(Clone, Debug)]
pub(crate) struct Parsed {
    der: Vec<u8>,
    /// The signed part of the certificate, in encoded form.
    signed: Vec<u8>,
    /// The encoded signature algorithm.
    pub(crate) signed_with: Vec<u8>,
    signature: Vec<u8>,
    /// The encoded public key algorithm, and the public key.
    pub(crate) key_kind: Vec<u8>,
    pub(crate) key: Vec<u8>,
    /// The whole public key info as DER.
    pub(crate) key_info: Vec<u8>,
    pub(crate) certificate: Certificate,
}

impl Parsed {
    /// Parses a certificate; returns `None` if it is invalid.
    pub(crate) fn of(der: &[u8]) -> Option<Parsed> {
        let certificate = Certificate::from_der(der).ok()?;
        let mut parts = SliceReader::new(der).ok()?;
        Header::decode(&mut parts).ok()?;
        let signed = parts.tlv_bytes().ok()?.to_vec();
        let signed_with = AnyRef::decode(&mut parts).ok()?.value().to_vec();
        let signature = BitStringRef::decode(&mut parts).ok()?.as_bytes()?.to_vec();
        let key = certificate.tbs_certificate().subject_public_key_info();
        let key_info = key.to_der().ok()?;
        let kind = key.algorithm.to_der().ok()?;

        Some(Parsed {
            der: der.to_vec(),
            signed,
            signed_with,
            signature,
            key_kind: AnyRef::from_der(&kind).ok()?.value().to_vec(),
            key: key.subject_public_key.as_bytes()?.to_vec(),
            key_info,
            certificate,
        })
    }

    fn is_version_1(&self) -> bool {
        self.certificate.tbs_certificate().version() == Version::V1
    }

    /// Checks a signature of `message` with the certificate's key.
    pub(crate) fn has_signed(
        &self,
        algorithm: &dyn rustls::pki_types::SignatureVerificationAlgorithm,
        message: &[u8],
        signature: &[u8],
    ) -> bool {
        algorithm.public_key_alg_id().as_ref() == self.key_kind
            && algorithm.verify_signature(&self.key, message, signature).is_ok()
    }

    fn is_valid_at(&self, now: UnixTime) -> bool {
        let validity = self.certificate.tbs_certificate().validity();
        let now = Duration::from_secs(now.as_secs());
        validity.not_before.to_unix_duration() <= now && now <= validity.not_after.to_unix_duration()
    }

    /// Checks that the certificate has no unknown critical extension, and that its extended key usage allows this
    /// purpose. Certificate policies are ignored: they matter only if a policy is required, and required policies are
    /// not supported.
    fn may_serve(&self, purpose: Purpose) -> bool {
        let parts = self.certificate.tbs_certificate();
        let extensions = parts.extensions().map(Vec::as_slice).unwrap_or_default();
        let is_clear = extensions.iter().all(|one| !one.critical || KNOWN.contains(&one.extn_id));
        let wanted = if purpose == Purpose::Server { SERVER } else { CLIENT };
        let serves = match parts.get_extension::<ExtendedKeyUsage>() {
            Ok(None) => true,
            Ok(Some((_, usages))) => usages.0.iter().any(|usage| [wanted, ANY_PURPOSE].contains(usage)),
            Err(_) => false,
        };

        let requires_policy = match parts.get_extension::<PolicyConstraints>() {
            Ok(limits) => limits.is_some_and(|(_, limits)| limits.require_explicit_policy.is_some()),
            Err(_) => true,
        };
        is_clear && serves && !requires_policy
    }

    /// Checks that the certificate may issue certificates, given `between` certificates below it in the chain. A
    /// version 1 certificate lacks the relevant extensions, so it may issue certificates only if it is itself a trusted
    /// CA.
    fn may_sign(&self, between: usize, is_trusted: bool) -> bool {
        let parts = self.certificate.tbs_certificate();
        if self.is_version_1() {
            return is_trusted;
        }

        let extensions = parts.extensions().map(Vec::as_slice).unwrap_or_default();
        let signs = match parts.get_extension::<KeyUsage>() {
            Ok(usage) => usage.is_none_or(|(_, usage)| usage.key_cert_sign()),
            Err(_) => false,
        };
        let is_authority = match parts.get_extension::<BasicConstraints>() {
            Ok(Some((_, limits))) => {
                limits.ca && limits.path_len_constraint.is_none_or(|most| between <= usize::from(most))
            }
            Ok(None) | Err(_) => false,
        };
        signs && is_authority && !extensions.iter().any(|one| one.extn_id == NAME_LIMITS)
    }
}

/// The state for verifying one certificate chain.
pub(crate) struct ChainCheck<'a> {
    pub(crate) trusted: &'a [Parsed],
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
    pub(crate) purpose: Purpose,
    pub(crate) now: UnixTime,
    signatures: Cell<u32>,
}

impl<'a> ChainCheck<'a> {
    pub(crate) fn new(
        trusted: &'a [Parsed],
        algorithms: WebPkiSupportedAlgorithms,
        purpose: Purpose,
        now: UnixTime,
    ) -> ChainCheck<'a> {
        ChainCheck { trusted, algorithms, purpose, now, signatures: Cell::new(0) }
    }

    /// Re-evaluates a chain that rustls has rejected.
    ///
    /// # Errors
    /// Returns the original error `refused`, or an error that names the unsupported key or signature.
    pub(crate) fn reconsider(
        &self,
        refused: Error,
        leaf: &CertificateDer<'_>,
        shown: &[CertificateDer<'_>],
    ) -> Result<(), Error> {
        // rustls treats trusted certificates only as issuers. Go also accepts a leaf certificate that is itself in the
        // CA file, regardless of who signed it.
        let is_listed = self.trusted.iter().any(|trusted| trusted.der == **leaf);
        if (is_listed || is_unsupported(&refused)) && self.is_trusted(leaf, shown) {
            return Ok(());
        }
        Err(key_kinds::with_reason(refused, key_kinds::chain_of(leaf, shown, self.trusted, self.algorithms)))
    }

    /// Checks whether a trusted authority has signed the certificate, directly or through the intermediates sent with
    /// it.
    fn is_trusted(&self, leaf: &CertificateDer<'_>, shown: &[CertificateDer<'_>]) -> bool {
        let Some(leaf) = Parsed::of(leaf) else { return false };
        let shown: Vec<Parsed> =
            shown.iter().take(BETWEEN_MAX).filter_map(|certificate| Parsed::of(certificate)).collect();
        self.leads_to_authority(&leaf, &shown, 0)
    }

    fn leads_to_authority(&self, certificate: &Parsed, shown: &[Parsed], between: usize) -> bool {
        if !certificate.is_valid_at(self.now) || !certificate.may_serve(self.purpose) {
            return false;
        }
        if self.trusted.iter().any(|trusted| trusted.der == certificate.der) {
            return true;
        }

        let signed_by = |signer: &Parsed, is_trusted| {
            signer.certificate.tbs_certificate().subject()
                == certificate.certificate.tbs_certificate().issuer()
                && signer.may_sign(between, is_trusted)
                && self.is_signature_of(signer, certificate)
        };
        self.trusted.iter().any(|trusted| signed_by(trusted, true))
            || (between < BETWEEN_MAX
                && shown
                    .iter()
                    .any(|next| signed_by(next, false) && self.leads_to_authority(next, shown, between + 1)))
    }

    fn is_signature_of(&self, signer: &Parsed, certificate: &Parsed) -> bool {
        self.signatures.set(self.signatures.get() + 1);
        let is_that = |algorithm: &&&dyn rustls::pki_types::SignatureVerificationAlgorithm| {
            algorithm.signature_alg_id().as_ref() == certificate.signed_with
        };
        self.signatures.get() <= SIGNATURES_MAX
            && self
                .algorithms
                .all
                .iter()
                .filter(is_that)
                .any(|algorithm| signer.has_signed(*algorithm, &certificate.signed, &certificate.signature))
    }
}
