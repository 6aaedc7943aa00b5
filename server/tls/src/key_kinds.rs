//! Explains why a key or signature is unsupported, and how to generate a supported one.
use rustls::Error;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_cert::der::Decode;
use x509_cert::der::asn1::AnyRef;
use x509_cert::der::oid::ObjectIdentifier;

use crate::authorities::{values, values_in};
use crate::chain::{BETWEEN_MAX, Parsed};

/// Minimum size of an RSA key, in bits.
const RSA_BITS_MIN: usize = 2048;
/// Maximum size of an RSA signing key, in bits.
const SIGNING_BITS_MAX: usize = 4096;
/// Maximum size of an RSA key for signature verification, in bits.
const CHECKING_BITS_MAX: usize = 8192;

const RSA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.1");
const ELLIPTIC_CURVE: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.2.1");

/// The OIDs of curves and other key types, with their names and whether they are supported.
const KINDS: &[(&str, &str, bool)] = &[
    ("1.2.840.10045.3.1.7", "an ECDSA key on curve P-256", true),
    ("1.3.132.0.34", "an ECDSA key on curve P-384", true),
    ("1.3.132.0.35", "an ECDSA key on curve P-521", true),
    ("1.3.101.112", "an Ed25519 key", true),
    ("1.2.840.10045.3.1.1", "an ECDSA key on curve P-192", false),
    ("1.3.132.0.33", "an ECDSA key on curve P-224", false),
    ("1.3.132.0.10", "an ECDSA key on curve secp256k1", false),
    ("1.3.36.3.3.2.8.1.1.7", "an ECDSA key on curve brainpoolP256r1", false),
    ("1.3.101.113", "an Ed448 key", false),
    ("1.3.101.110", "an X25519 key, which cannot sign", false),
    ("1.2.840.113549.1.1.10", "an RSA-PSS key", false),
    ("1.2.840.10040.4.1", "a DSA key", false),
];

/// The OIDs of signature algorithms with an insecure hash function, and the name of that function.
const UNSAFE_SIGNATURES: &[(&str, &str)] = &[
    ("1.2.840.113549.1.1.4", "MD5"),
    ("1.2.840.113549.1.1.5", "SHA-1"),
    ("1.2.840.10045.4.1", "SHA-1"),
    ("1.2.840.10040.4.3", "SHA-1"),
];

const SUPPORTED: &str = "supported key types are RSA (2048 to 4096 bits), ECDSA (P-256, P-384, P-521) and \
                         Ed25519. Generate a new key with `openssl genpkey -algorithm EC -pkeyopt \
                         ec_paramgen_curve:P-256 -out KEY`, and issue a certificate for it";

/// Explains why a private key cannot be used.
pub(crate) fn explain_private_key(key: &PrivateKeyDer<'_>) -> String {
    match parse_private_key(key) {
        Some((kind, false)) => format!("this is {kind}; {SUPPORTED}"),
        Some((kind, true)) => {
            format!("this is {kind}, but it is malformed or uses an unsupported encoding; {SUPPORTED}")
        }
        None => format!("cannot parse the private key; {SUPPORTED}"),
    }
}

/// Replaces a verification error with a specific explanation if it was caused by an unsupported key or signature.
pub(crate) fn with_reason(error: Error, reason: Option<String>) -> Error {
    reason.map_or(error, Error::General)
}

/// Returns an error's message. For an error created by [`with_reason`], returns only the explanation.
pub(crate) fn reason_of(error: &(dyn std::error::Error + 'static)) -> String {
    match error.downcast_ref::<Error>() {
        Some(Error::General(reason)) => reason.clone(),
        _ => error.to_string(),
    }
}

/// Explains why signatures made with a certificate's key cannot be verified. Returns `None` if they can.
pub(crate) fn key_of(certificate: &CertificateDer<'_>) -> Option<String> {
    let kind = unsupported_key(&Parsed::of(certificate)?)?;
    Some(format!("the peer's certificate has {kind}; {SUPPORTED}"))
}

/// Describes the key or signature that cannot be verified in the chain from a certificate to its CA. Returns `None` if
/// all are supported.
pub(crate) fn chain_of(
    leaf: &CertificateDer<'_>,
    shown: &[CertificateDer<'_>],
    trusted: &[Parsed],
    algorithms: WebPkiSupportedAlgorithms,
) -> Option<String> {
    let shown: Vec<Parsed> = shown.iter().take(BETWEEN_MAX).filter_map(|one| Parsed::of(one)).collect();
    let mut next = &Parsed::of(leaf)?;
    for _ in 0..=BETWEEN_MAX {
        let names = next.certificate.tbs_certificate();
        if names.subject() == names.issuer() {
            // Whether a self-signed certificate is trusted does not depend on its signature algorithm.
            return None;
        }

        if let Some(algorithm) = unsupported_signature(next, algorithms) {
            return Some(format!(
                "the peer's certificate was signed with {algorithm}, which is not supported. Reissue it with \
                 SHA-256: `openssl x509 -req -sha256 …`"
            ));
        }

        let has_signed = |one: &&Parsed| {
            one.certificate.tbs_certificate().subject() == next.certificate.tbs_certificate().issuer()
        };
        let authority = trusted.iter().find(has_signed);
        let signer = authority.or_else(|| shown.iter().find(has_signed))?;
        if let Some(kind) = unsupported_key(signer) {
            return Some(format!("the CA that signed the peer's certificate has {kind}; {SUPPORTED}"));
        }
        if authority.is_some() {
            return None;
        }
        next = signer;
    }
    None
}

/// Returns a certificate's signature algorithm if it is unsupported.
fn unsupported_signature(signed: &Parsed, algorithms: WebPkiSupportedAlgorithms) -> Option<String> {
    if algorithms.all.iter().any(|algorithm| algorithm.signature_alg_id().as_ref() == signed.signed_with) {
        return None;
    }
    let id = algorithm(&signed.signed_with)?.0.to_string();
    let hash = UNSAFE_SIGNATURES.iter().find(|(known, _)| *known == id);
    Some(hash.map_or_else(|| format!("the algorithm {id}"), |(_, hash)| (*hash).to_owned()))
}

fn unsupported_key(certificate: &Parsed) -> Option<String> {
    let (kind, parameter) = algorithm(&certificate.key_kind)?;
    let modulus_bits = || Some(bits(values(AnyRef::from_der(&certificate.key).ok()?)?.first()?));
    let (kind, is_supported) = name(kind, parameter, modulus_bits, CHECKING_BITS_MAX)?;
    (!is_supported).then_some(kind)
}

/// Returns the type of a private key, and whether it is supported.
fn parse_private_key(key: &PrivateKeyDer<'_>) -> Option<(String, bool)> {
    let parts = values(AnyRef::from_der(key.secret_der()).ok()?)?;
    match key {
        // Version and modulus.
        PrivateKeyDer::Pkcs1(_) => name(RSA, None, || Some(bits(parts.get(1)?)), SIGNING_BITS_MAX),
        // The fields are: version, private key, and the curve (in a context-specific field).
        PrivateKeyDer::Sec1(_) => {
            let curve = ObjectIdentifier::from_der(parts.get(2)?.value()).ok();
            name(ELLIPTIC_CURVE, curve, || None, SIGNING_BITS_MAX)
        }
        // The fields are: version, algorithm, and the key in one of the two formats above.
        _ => {
            let (kind, parameter) = algorithm(parts.get(1)?.value())?;
            let modulus_bits = || Some(bits(values(AnyRef::from_der(parts.get(2)?.value()).ok()?)?.get(1)?));
            name(kind, parameter, modulus_bits, SIGNING_BITS_MAX)
        }
    }
}

/// Returns the name of a key type, and whether it is supported.
fn name(
    kind: ObjectIdentifier,
    curve: Option<ObjectIdentifier>,
    modulus_bits: impl FnOnce() -> Option<usize>,
    bits_max: usize,
) -> Option<(String, bool)> {
    if kind == RSA {
        let bits = modulus_bits()?;
        return Some((format!("an RSA key of {bits} bits"), (RSA_BITS_MIN..=bits_max).contains(&bits)));
    }
    let id = if kind == ELLIPTIC_CURVE { curve? } else { kind }.to_string();
    let known = KINDS.iter().find(|(known, ..)| *known == id);
    Some(known.map_or_else(
        || (format!("a key of unknown type ({id})"), false),
        |(_, name, is_supported)| ((*name).to_owned(), *is_supported),
    ))
}

/// Returns an algorithm's OID and the OID in its parameters, such as the curve.
fn algorithm(content: &[u8]) -> Option<(ObjectIdentifier, Option<ObjectIdentifier>)> {
    let parts = values_in(content)?;
    let identifier = |part: &AnyRef<'_>| part.decode_as::<ObjectIdentifier>().ok();
    Some((identifier(parts.first()?)?, parts.get(1).and_then(identifier)))
}

/// Returns the bit length of a DER integer.
fn bits(integer: &AnyRef<'_>) -> usize {
    let digits = integer.value();
    let zeros = digits.iter().take_while(|digit| **digit == 0).count();
    let first = digits.get(zeros).map_or(0, |digit| digit.leading_zeros() as usize);
    (digits.len() - zeros) * 8 - first
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pem;

    /// Returns what is said about the key in a file of `tests/files`.
    fn said(name: &str) -> String {
        let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/files").join(name);
        let key = pem::private_key(&std::fs::read(path).expect("a file")).expect("a key");
        explain_private_key(&key)
    }

    #[test]
    fn keys_are_named() {
        for (file, name) in [
            (
                "rsa1024.key",
                "this is an RSA key of 1024 bits; supported key types are RSA (2048 to 4096 bits)",
            ),
            ("rsa1024.pkcs1.key", "this is an RSA key of 1024 bits; "),
            ("secp256k1.key", "this is an ECDSA key on curve secp256k1; "),
            ("secp256k1.sec1.key", "this is an ECDSA key on curve secp256k1; "),
            ("ed448.key", "this is an Ed448 key; "),
        ] {
            let said = said(file);
            assert!(said.starts_with(name) && said.contains("openssl genpkey"), "{file}: {said}");
        }
    }

    #[test]
    fn a_weak_key_in_a_certificate_is_named() {
        let file = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/files/rsa1024.pem");
        let certificate =
            &pem::certificates(&std::fs::read(file).expect("a file")).expect("a certificate")[0];
        let said = key_of(certificate).expect("it is not supported");
        assert!(said.starts_with("the peer's certificate has an RSA key of 1024 bits; "), "{said}");
    }
}
