//! Certificates for one test, made anew each time: an authority, a server on loopback and clients.
use std::path::{Path, PathBuf};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair,
};

/// The file name of the client whose certificate has no common name.
pub const NAMELESS: &str = "nameless";

/// The file name of a server certificate that expired in 2020.
const EXPIRED: &str = "expired";

/// PEM files in one directory.
#[derive(Clone, Debug)]
pub struct Certs {
    dir: PathBuf,
    /// The certificate authority that both sides trust.
    pub authority: PathBuf,
    /// The server's certificate, for 127.0.0.1 and localhost.
    pub server_cert: PathBuf,
    /// The server's key.
    pub server_key: PathBuf,
    /// A client's certificate.
    pub client_cert: PathBuf,
    /// The client's key.
    pub client_key: PathBuf,
}

impl Certs {
    /// Makes the certificates in `dir`.
    pub fn make(dir: &Path) -> Certs {
        Certs::make_for(dir, &[])
    }

    /// Like [`Certs::make`], with a certificate for a client of each of these common names.
    pub fn make_for(dir: &Path, names: &[&str]) -> Certs {
        Certs::make_with(dir, names, &[])
    }

    /// Like [`Certs::make`], with a server's certificate that is valid for these hosts too.
    pub fn make_for_hosts(dir: &Path, hosts: &[String]) -> Certs {
        Certs::make_with(dir, &[], hosts)
    }

    fn make_with(dir: &Path, names: &[&str], hosts: &[String]) -> Certs {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let mut params = CertificateParams::new(Vec::new()).expect("an authority has no names");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "bramble tests");

        let authority = write(dir, "ca.pem", &params.self_signed(&key).expect("an authority").pem());
        let issuer = Issuer::new(params, key);
        let serves = ExtendedKeyUsagePurpose::ServerAuth;
        let asks = ExtendedKeyUsagePurpose::ClientAuth;
        // etcd's gateway is a client of etcd and uses the server's certificate for that.
        let (server_cert, server_key) =
            leaf(dir, "server", hosts, vec![serves.clone(), asks.clone()], &issuer);
        leaf(dir, EXPIRED, &[], vec![serves, asks.clone()], &issuer);

        let (client_cert, client_key) = leaf(dir, "client", &[], vec![asks.clone()], &issuer);
        for name in names.iter().chain(&[NAMELESS]) {
            leaf(dir, name, &[], vec![asks.clone()], &issuer);
        }
        let dir = dir.to_path_buf();
        Certs { dir, authority, server_cert, server_key, client_cert, client_key }
    }

    /// Returns the certificate and the key of the client with this name.
    pub fn client(&self, name: &str) -> (PathBuf, PathBuf) {
        (self.dir.join(format!("{name}.pem")), self.dir.join(format!("{name}-key.pem")))
    }

    /// Returns the certificate and the key of a server whose certificate has expired.
    pub fn expired_server(&self) -> (PathBuf, PathBuf) {
        self.client(EXPIRED)
    }

    /// Returns the flags with which a server requires TLS and client certificates.
    pub fn server_flags(&self) -> Vec<String> {
        vec![
            format!("--cert-file={}", self.server_cert.display()),
            format!("--key-file={}", self.server_key.display()),
            format!("--trusted-ca-file={}", self.authority.display()),
            "--client-cert-auth=true".to_string(),
        ]
    }
}

impl Certs {
    /// Returns the flags with which members require TLS and certificates from each other.
    pub fn peer_flags(&self) -> Vec<String> {
        vec![
            format!("--peer-cert-file={}", self.server_cert.display()),
            format!("--peer-key-file={}", self.server_key.display()),
            format!("--peer-trusted-ca-file={}", self.authority.display()),
            "--peer-client-cert-auth=true".to_string(),
        ]
    }
}

fn leaf(
    dir: &Path,
    name: &str,
    hosts: &[String],
    purposes: Vec<ExtendedKeyUsagePurpose>,
    issuer: &Issuer<'_, KeyPair>,
) -> (PathBuf, PathBuf) {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
    let names = [&["localhost".to_string(), "127.0.0.1".to_string()], hosts].concat();
    let mut params = CertificateParams::new(names).expect("names of hosts");
    params.distinguished_name = DistinguishedName::new();
    if name != NAMELESS {
        params.distinguished_name.push(DnType::CommonName, name);
    }
    if name == EXPIRED {
        params.not_after = rcgen::date_time_ymd(2020, 1, 1);
    }

    params.extended_key_usages = purposes;
    let signed = params.signed_by(&key, issuer).expect("a certificate");
    let cert = write(dir, &format!("{name}.pem"), &signed.pem());
    let key = write(dir, &format!("{name}-key.pem"), &key.serialize_pem());
    (cert, key)
}

fn write(dir: &Path, name: &str, text: &str) -> PathBuf {
    let path = dir.join(name);
    std::fs::write(&path, text).expect("a file in the test's own directory");
    path
}
