//! The cryptography provider for rustls. It is based on the ring crate, and adds P-521 as well as SHA-512 signatures
//! for the other curves.
use std::sync::{Arc, OnceLock};

use rustls::Error;
use rustls::crypto::{CryptoProvider, KeyProvider, WebPkiSupportedAlgorithms, ring};
use rustls::pki_types::{PrivateKeyDer, SubjectPublicKeyInfoDer};
use rustls::sign::{Signer, SigningKey};
use rustls::{CipherSuite, SignatureAlgorithm, SignatureScheme, SupportedCipherSuite};

use crate::{p521, sha512};

/// Returns rustls's provider for the ring crate, without the additions of [`provider`].
pub fn ring_provider() -> CryptoProvider {
    #[allow(deprecated, reason = "only aws-lc-rs has post-quantum algorithms, and it needs a long C build")]
    let mut provider = ring::default_provider();
    // rustls prefers P-384, which is by far the slowest.
    provider.kx_groups = vec![ring::kx_group::X25519, ring::kx_group::SECP256R1, ring::kx_group::SECP384R1];
    provider
}

/// Returns the crypto provider. A program installs it as the process default if it uses libraries that open their own
/// connections.
pub fn provider() -> CryptoProvider {
    static ALGORITHMS: OnceLock<WebPkiSupportedAlgorithms> = OnceLock::new();
    let mut provider = ring_provider();
    let of_ring = provider.signature_verification_algorithms;
    // The algorithm lists are leaked, so create them only once per process.
    provider.signature_verification_algorithms = *ALGORITHMS.get_or_init(|| WebPkiSupportedAlgorithms {
        all: Vec::leak([of_ring.all, p521::ALL, sha512::ALL].concat()),
        mapping: Vec::leak([of_ring.mapping, p521::MAPPING].concat()),
    });
    provider.key_provider = &AnyKeyProvider;

    if !has_aes_instructions() {
        prefer_chacha20(&mut provider.cipher_suites);
    }
    provider
}

/// Returns whether the CPU accelerates AES. Those of the Raspberry Pi 3 and 4 do not.
pub fn has_aes_instructions() -> bool {
    #[cfg(target_arch = "aarch64")]
    return std::arch::is_aarch64_feature_detected!("aes");
    #[cfg(target_arch = "x86_64")]
    return std::arch::is_x86_feature_detected!("aes");
    #[cfg(not(any(target_arch = "aarch64", target_arch = "x86_64")))]
    return false;
}

fn prefer_chacha20(suites: &mut [SupportedCipherSuite]) {
    const CHACHA20: [CipherSuite; 3] = [
        CipherSuite::TLS13_CHACHA20_POLY1305_SHA256,
        CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
        CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
    ];

    suites.sort_by_key(|suite| !CHACHA20.contains(&suite.suite()));
}

/// Loads a private key of any supported kind.
pub(crate) fn signing_key(key: &PrivateKeyDer<'_>) -> Result<Arc<dyn SigningKey>, Error> {
    ring::sign::any_supported_type(key).or_else(|error| match p521::Key::new(key) {
        Some(key) => Ok(Arc::new(key)),
        None => Err(error),
    })
}

#[derive(Debug)]
struct AnyKeyProvider;

impl KeyProvider for AnyKeyProvider {
    fn load_private_key(&self, key: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Error> {
        Ok(Arc::new(WithoutPublicKey(signing_key(&key)?)))
    }
}

/// Hides the public key from rustls. Otherwise rustls would compare the key with the certificate, which fails for
/// version 1 certificates because rustls cannot parse them. [`crate::certified`] has already checked that the two
/// match.
#[derive(Debug)]
struct WithoutPublicKey(Arc<dyn SigningKey>);

impl SigningKey for WithoutPublicKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        self.0.choose_scheme(offered)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        None
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        self.0.algorithm()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_offers_the_cheapest_key_exchange_first() {
        assert_eq!(provider().kx_groups[0].name(), rustls::NamedGroup::X25519);
    }

    #[test]
    fn without_aes_instructions_every_chacha20_suite_precedes_those_with_aes() {
        let mut suites = ring_provider().cipher_suites;
        prefer_chacha20(&mut suites);

        let uses_aes: Vec<_> =
            suites.iter().map(|suite| format!("{:?}", suite.suite()).contains("AES")).collect();
        assert!(uses_aes.is_sorted() && !uses_aes[0], "{suites:?}");
    }
}
