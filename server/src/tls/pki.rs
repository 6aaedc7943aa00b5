//! Client-side PKI of a cluster created with `bramble init`: the client CA, this member's server certificate, and
//! client certificates.
//!
//! The client CA is separate from the peer CA (`generated`). Members check only the issuer of a peer certificate, so
//! any certificate signed by the peer CA would grant peer access.
//!
//! All certificates are valid from 1970, so that a machine without a real-time clock accepts them.
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bramble_machine::layout;
use parking_lot::Mutex;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PublicKeyData, SerialNumber, SignatureAlgorithm,
};
use tracing::info;

use super::files::{TlsError, malformed, read};
use super::generated::{EARLIEST_NOW, YEAR, save};
use crate::config::Config;

mod registry;

pub(crate) use registry::{CertificateRecord, Registry};

const AUTHORITY: &str = "the client CA";
const CERTIFICATE_BEGINS: &str = "-----BEGIN CERTIFICATE-----";
/// A server certificate is renewed when its expiry time differs by this much from the expiry time that a new
/// certificate would have.
const RENEW_AFTER: Duration = Duration::from_secs(120 * 24 * 3600);
/// The longest validity of any certificate, in years.
const YEARS_MAX: u32 = 100;
/// The longest common name that X.509 allows.
const NAME_BYTES_MAX: usize = 64;

/// Why a client certificate was not issued or revoked.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CertificateError {
    #[error(
        "this member does not issue client certificates: that requires a cluster created with `bramble init`, \
         without --cert-file or --auto-tls"
    )]
    NoAuthority,
    #[error(
        "no member advertises an https:// client URL, so a certificate would be useless: see --listen-client-urls"
    )]
    NoEndpoint,
    #[error(
        "{0:?} is not a valid name: use 1 to {NAME_BYTES_MAX} letters, digits and `.`, `_`, `-`, `:`, `@`, beginning \
         with a letter or digit"
    )]
    Name(String),
    #[error("the public key is not an uncompressed P-256 point")]
    PublicKey,
    #[error("a certificate can be valid for at most {YEARS_MAX} years: use a shorter --ttl")]
    TooLong,
    #[error(
        "this member's clock is not set, so it cannot compute the expiry for --ttl: set the clock, or omit --ttl"
    )]
    ClockNotSet,
    #[error("the cluster has reached its limit of {0} issued certificates")]
    TooMany(usize),
    #[error("no certificate has the name or serial number {0:?}: see `bramblectl cert list`")]
    NotFound(String),
    #[error(
        "no certificate was issued: a majority of the voters must record it, so that it can be revoked later ({0}). \
         Retry when the cluster has a quorum, not counting a witness"
    )]
    NoMajority(String),
    #[error(transparent)]
    Files(#[from] TlsError),
}

/// The client CA, and the certificates that this member has signed with it.
pub(crate) struct Pki {
    data_dir: PathBuf,
    /// The CA's key and certificate, as stored in the PEM file.
    pem: String,
    issuer: Issuer<'static, KeyPair>,
    pub(crate) registry: Arc<Registry>,
    /// The server certificate most recently written by this process.
    server: Mutex<Option<ServerCertificate>>,
}

#[derive(Clone, Debug)]
struct ServerCertificate {
    hosts: Vec<String>,
    /// The expiry, in Unix time.
    ends: Duration,
}

impl ServerCertificate {
    /// Describes the certificate that a member would generate at time `now`.
    fn wanted(hosts: Vec<String>, now: Duration) -> ServerCertificate {
        // If the local clock is not set, the member cannot know what time its clients will validate the certificate
        // against.
        let ends = if now < EARLIEST_NOW { EARLIEST_NOW + YEAR * YEARS_MAX } else { now + YEAR };
        ServerCertificate { hosts, ends }
    }

    /// Returns whether this certificate can be kept instead of renewed. An expiry too far in the future indicates that
    /// the clock was wrong when the certificate was generated.
    fn serves_for(&self, wanted: &ServerCertificate) -> bool {
        self.ends.abs_diff(wanted.ends) < RENEW_AFTER
            && wanted.hosts.iter().all(|host| self.hosts.contains(host))
    }
}

/// The public key of a client.
struct ClientKey<'a>(&'a [u8]);

impl PublicKeyData for ClientKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

impl Pki {
    /// Returns whether a member with these settings generates its own client-side certificates.
    pub(crate) fn is_used(config: &Config) -> bool {
        config.client_tls.as_ref().is_some_and(|tls| tls.cert_file == config.data_dir.join(layout::SERVER))
    }

    /// Creates the client CA for a new cluster.
    pub(crate) fn create(data_dir: &Path) -> Result<(), TlsError> {
        let key = KeyPair::generate().map_err(made)?;
        let certificate = authority_params(&key).self_signed(&key).map_err(made)?;
        Pki::adopt(data_dir, &(key.serialize_pem() + &certificate.pem()))
    }

    /// Saves the client CA received from another member.
    pub(crate) fn adopt(data_dir: &Path, authority: &str) -> Result<(), TlsError> {
        save(&data_dir.join(layout::AUTHORITY), authority)
    }

    /// Loads the client CA and the records of issued certificates.
    pub(crate) fn open(data_dir: &Path) -> Result<Pki, TlsError> {
        let path = data_dir.join(layout::AUTHORITY);
        let pem = String::from_utf8_lossy(&read(AUTHORITY, &path)?).into_owned();
        let key = KeyPair::from_pem(&pem).ok().filter(|_| pem.contains(CERTIFICATE_BEGINS));
        let key = key
            .ok_or_else(|| malformed(AUTHORITY, &path, "the file is damaged; copy it from another member"))?;
        Ok(Pki {
            data_dir: data_dir.to_owned(),
            issuer: Issuer::new(authority_params(&key), key),
            pem,
            registry: Arc::new(Registry::open(data_dir.join(layout::RECORDS))?),
            server: Mutex::default(),
        })
    }

    /// Returns the CA certificate and its key, for a joining machine.
    pub(crate) fn authority(&self) -> &str {
        &self.pem
    }

    /// Returns the CA certificate.
    pub(crate) fn ca(&self) -> &str {
        self.pem.find(CERTIFICATE_BEGINS).map_or("", |at| &self.pem[at..])
    }

    /// Writes the files that `bramblectl` on this machine uses to connect. Skips files that are up to date, so that a
    /// member can start on a full disk.
    pub(crate) fn write_local_files(&self, endpoint: &str) -> Result<(), TlsError> {
        let differs = |name: &str, text: &str| {
            fs::read(self.data_dir.join(name)).ok().as_deref() != Some(text.as_bytes())
        };
        if differs(layout::CA, self.ca()) || !self.data_dir.join(layout::ADMIN).exists() {
            let ends = now().max(EARLIEST_NOW) + YEAR * YEARS_MAX;
            self.write_pair(layout::ADMIN, &leaf_params("root", ends, ExtendedKeyUsagePurpose::ClientAuth))?;
        }
        for (name, text) in [(layout::CA, self.ca()), (layout::ENDPOINT, endpoint)] {
            if differs(name, text) {
                save(&self.data_dir.join(name), text)?;
            }
        }
        Ok(())
    }

    /// Returns whether the server certificate needs renewal: it lacks one of `hosts`, or its expiry differs too much
    /// from the expiry of a certificate generated now.
    pub(crate) fn is_due(&self, hosts: &[String]) -> bool {
        let wanted = ServerCertificate::wanted(hosts.to_vec(), now());
        !self.server.lock().as_ref().is_some_and(|current| current.serves_for(&wanted))
    }

    /// Writes a new server certificate. The listeners reload the file automatically.
    pub(crate) fn renew(&self, hosts: Vec<String>) -> Result<(), TlsError> {
        let wanted = ServerCertificate::wanted(hosts, now());
        let mut params = leaf_params("Bramble member", wanted.ends, ExtendedKeyUsagePurpose::ServerAuth);
        params.subject_alt_names =
            CertificateParams::new(wanted.hosts.clone()).map_err(made)?.subject_alt_names;
        self.write_pair(layout::SERVER, &params)?;
        info!(hosts = wanted.hosts.join(","), "generated a server certificate for the client listeners");
        *self.server.lock() = Some(wanted);
        Ok(())
    }

    fn write_pair(&self, name: &str, params: &CertificateParams) -> Result<(), TlsError> {
        let key = KeyPair::generate().map_err(made)?;
        let certificate = params.signed_by(&key, &self.issuer).map_err(made)?;
        save(&self.data_dir.join(name), &(certificate.pem() + &key.serialize_pem()))
    }

    /// Signs a certificate for a client's public key, and returns the certificate and its registry record. The caller
    /// must store the record before it hands out the certificate. Without `ttl`, the certificate is valid for ten
    /// years.
    pub(crate) fn sign(
        &self,
        name: &str,
        public_key: &[u8],
        ttl: Option<Duration>,
        random: u64,
    ) -> Result<(CertificateRecord, String), CertificateError> {
        if !is_valid_name(name) {
            return Err(CertificateError::Name(name.to_owned()));
        }
        if public_key.len() != 65 || public_key[0] != 4 {
            return Err(CertificateError::PublicKey);
        }
        let ends = client_ends(ttl, now())?;
        // The serial number is positive and always has 16 hexadecimal digits.
        let serial = random >> 2 | 1 << 62;
        let mut params = leaf_params(name, ends, ExtendedKeyUsagePurpose::ClientAuth);
        params.serial_number = Some(SerialNumber::from(serial));
        let certificate = params.signed_by(&ClientKey(public_key), &self.issuer).map_err(made)?;
        let record =
            CertificateRecord { serial, name: name.to_owned(), expires_s: ends.as_secs(), revoked: false };
        Ok((record, certificate.pem()))
    }
}

fn now() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

fn client_ends(ttl: Option<Duration>, now: Duration) -> Result<Duration, CertificateError> {
    match ttl {
        None => Ok(now.max(EARLIEST_NOW) + YEAR * 10),
        // The extra year allows for the leap days included when `--ttl` is given in years.
        Some(ttl) if ttl >= YEAR * (YEARS_MAX + 1) => Err(CertificateError::TooLong),
        Some(_) if now < EARLIEST_NOW => Err(CertificateError::ClockNotSet),
        Some(ttl) => Ok(now + ttl),
    }
}

fn is_valid_name(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.chars().all(|letter| letter.is_ascii_alphanumeric() || "._-:@".contains(letter))
}

fn made(error: rcgen::Error) -> TlsError {
    TlsError::Made(error.to_string())
}

fn params_for(common_name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.not_before = rcgen::date_time_ymd(1970, 1, 1);
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params
}

/// The CA's name includes part of its key, because browsers cannot distinguish CAs that have the same name.
fn authority_params(key: &KeyPair) -> CertificateParams {
    let id: String = key.der_bytes().iter().skip(1).take(4).map(|byte| format!("{byte:02x}")).collect();
    let mut params = params_for(&format!("Bramble client CA {id}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params
}

fn leaf_params(common_name: &str, ends: Duration, purpose: ExtendedKeyUsagePurpose) -> CertificateParams {
    let mut params = params_for(common_name);
    params.not_after = params.not_before + ends;
    params.is_ca = IsCa::ExplicitNoCa;
    params.use_authority_key_identifier_extension = true;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![purpose];
    params
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_certificate_follows_the_clock_and_the_addresses() {
        let at = |now, hosts: &[&str]| {
            ServerCertificate::wanted(hosts.iter().map(|host| (*host).into()).collect(), now)
        };
        let (today, day) = (EARLIEST_NOW + YEAR, Duration::from_secs(24 * 3600));
        let cases = [
            (at(today, &["a", "b"]), at(today + day * 100, &["a"]), true),
            (at(today, &["a"]), at(today + day * 130, &["a"]), false),
            (at(today, &["a"]), at(today, &["a", "b"]), false),
            (at(day, &["a"]), at(day * 200, &["a"]), true),
            (at(day, &["a"]), at(today, &["a"]), false),
            (at(today + YEAR * 30, &["a"]), at(today, &["a"]), false),
        ];
        for (current, wanted, stays) in cases {
            assert_eq!(current.serves_for(&wanted), stays, "{current:?} {wanted:?}");
        }
    }

    #[test]
    fn a_client_certificate_is_never_issued_expired() {
        assert_eq!(client_ends(None, Duration::ZERO).ok(), Some(EARLIEST_NOW + YEAR * 10));
        assert!(matches!(client_ends(Some(YEAR), Duration::ZERO), Err(CertificateError::ClockNotSet)));
        assert!(matches!(client_ends(Some(Duration::MAX), EARLIEST_NOW), Err(CertificateError::TooLong)));
    }

    #[test]
    fn names_are_safe_in_a_shell_and_a_certificate() {
        for name in ["kube-apiserver", "system:node", "ann@example.com", "7"] {
            assert!(is_valid_name(name), "{name}");
        }
        for name in ["", "-x", "../x", "a b", "a\n", "jürgen", &"x".repeat(65)] {
            assert!(!is_valid_name(name), "{name}");
        }
    }
}
