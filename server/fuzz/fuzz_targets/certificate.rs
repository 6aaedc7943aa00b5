//! Any chain of certificates: it is accepted only if an authority has signed it. The input: the certificates as DER.
//!
//! A changed certificate fails at its signature, so each chain is also verified with algorithms that accept every
//! signature. That reaches the checks behind it.
#![no_main]
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bramble_server_fuzz::Parts;
use bramble_tls::{Authorities, Clients, Revoked, Servers, certificates, provider, verify_name};
use libfuzzer_sys::fuzz_target;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, ServerName, SignatureVerificationAlgorithm,
    UnixTime,
};
use rustls::server::danger::ClientCertVerifier;

const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tls/tests/files");
/// In 2030, when the certificates of the tests are valid.
const NOW_S: u64 = 1_900_000_000;
/// After the year 9999, when no certificate is valid.
const NEVER_S: u64 = 1 << 38;

fuzz_target!(|input: &[u8]| {
    static STATE: OnceLock<(Verifiers, Verifiers, Vec<Vec<u8>>)> = OnceLock::new();
    let (real, credulous, genuine) =
        STATE.get_or_init(|| (Verifiers::new(provider()), Verifiers::new(credulous_provider()), genuine()));
    let mut parts = Parts::new(input);
    let leaf = CertificateDer::from(parts.bytes());
    let shown: Vec<_> = std::iter::from_fn(|| (!parts.is_empty()).then(|| parts.bytes().into())).collect();
    if real.accept(&leaf, &shown, NOW_S) {
        let is_in_leaf = |signed: &Vec<u8>| leaf.get(4..).is_some_and(|rest| rest.starts_with(signed));
        assert!(genuine.iter().any(is_in_leaf), "no authority has signed it");
    }
    credulous.accept(&leaf, &shown, NOW_S);
    assert!(!credulous.accept(&leaf, &shown, NEVER_S), "it has expired");
    let _ = verify_name(&leaf, &ServerName::try_from("127.0.0.1").expect("an address"));
});

struct Verifiers(Clients, Servers);

impl Verifiers {
    fn new(provider: CryptoProvider) -> Verifiers {
        let read = |name| std::fs::read(Path::new(FILES).join(name)).expect("a file of the tests");
        let pem = ["ca.pem", "alone.pem", "private-ca.pem", "limited-ca.pem"].map(read).concat();
        let trusted = Authorities::of_pem(&pem).expect("authorities");
        let provider = Arc::new(provider);
        let clients = Clients::new(trusted.clone(), Revoked::default(), provider.clone());
        Verifiers(clients.expect("a verifier"), Servers::new(trusted, provider).expect("a verifier"))
    }

    /// Returns whether the chain is accepted from a client or from a server.
    fn accept(&self, leaf: &CertificateDer<'_>, shown: &[CertificateDer<'_>], now_s: u64) -> bool {
        let now = UnixTime::since_unix_epoch(Duration::from_secs(now_s));
        let name = ServerName::try_from("n1.etcd").expect("a name");
        let of_server = self.1.verify_server_cert(leaf, shown, &name, &[], now).is_ok();
        self.0.verify_client_cert(leaf, shown, now).is_ok() || of_server
    }
}

/// Returns the signed part of each certificate of the tests. It follows the four bytes of the outer header.
fn genuine() -> Vec<Vec<u8>> {
    let files = std::fs::read_dir(FILES).expect("the files of the tests").flatten();
    let all = files.filter_map(|file| certificates(&std::fs::read(file.path()).ok()?).ok()).flatten();
    let signed = |der: CertificateDer<'_>| {
        let bytes = match der[5] {
            0x81 => 3 + usize::from(der[6]),
            _ => 4 + usize::from(u16::from_be_bytes([der[6], der[7]])),
        };
        der[4..4 + bytes].to_vec()
    };
    all.map(signed).collect()
}

fn credulous_provider() -> CryptoProvider {
    let mut provider = provider();
    let algorithms = &mut provider.signature_verification_algorithms;
    let credulous = |real: &&'static dyn SignatureVerificationAlgorithm| {
        &*Box::leak(Box::new(Credulous(*real))) as &dyn SignatureVerificationAlgorithm
    };
    algorithms.all = Vec::leak(algorithms.all.iter().map(credulous).collect());
    provider
}

/// An algorithm that accepts every signature.
#[derive(Debug)]
struct Credulous(&'static dyn SignatureVerificationAlgorithm);

impl SignatureVerificationAlgorithm for Credulous {
    fn verify_signature(&self, _: &[u8], _: &[u8], _: &[u8]) -> Result<(), InvalidSignature> {
        Ok(())
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.0.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.0.signature_alg_id()
    }
}
