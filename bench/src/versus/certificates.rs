//! Temporary certificates for mutual TLS on loopback.
use std::io;
use std::path::PathBuf;

use rcgen::{BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
use tempfile::TempDir;

const AUTHORITY: &str = "ca.pem";
const CERTIFICATE: &str = "loopback.pem";
const KEY: &str = "loopback-key.pem";

/// A CA, and one certificate (ECDSA P-256) for servers, peers and clients. Dropping it deletes the files.
pub struct Certificates {
    dir: TempDir,
}

impl Certificates {
    /// Creates the files in a temporary directory.
    ///
    /// # Errors
    /// A key cannot be generated, or a file cannot be written.
    pub fn make() -> io::Result<Certificates> {
        let dir = tempfile::tempdir()?;
        for (name, pem) in generate().map_err(io::Error::other)? {
            std::fs::write(dir.path().join(name), pem)?;
        }
        Ok(Certificates { dir })
    }

    /// Returns the path of the CA's certificate.
    pub fn authority(&self) -> PathBuf {
        self.dir.path().join(AUTHORITY)
    }

    /// Returns the path of the certificate.
    pub fn certificate(&self) -> PathBuf {
        self.dir.path().join(CERTIFICATE)
    }

    /// Returns the path of the certificate's key.
    pub fn key(&self) -> PathBuf {
        self.dir.path().join(KEY)
    }
}

fn generate() -> Result<[(&'static str, String); 3], rcgen::Error> {
    let authority_key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let mut authority = CertificateParams::default();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    authority.distinguished_name.push(DnType::CommonName, "benchmark CA");

    let authority_pem = authority.self_signed(&authority_key)?.pem();
    let mut leaf = CertificateParams::new(["127.0.0.1".to_owned()])?;
    leaf.distinguished_name.push(DnType::CommonName, "benchmark");
    leaf.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let leaf = leaf.signed_by(&key, &Issuer::new(authority, authority_key))?;
    Ok([(AUTHORITY, authority_pem), (CERTIFICATE, leaf.pem()), (KEY, key.serialize_pem())])
}
