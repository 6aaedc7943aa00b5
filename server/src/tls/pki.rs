//! Client-side PKI of a cluster created with `bramble init`: the client CA, this member's server certificate, and
//! client certificates.
//!
//! The client CA is separate from the peer CA (`generated`). Members check only the issuer of a peer certificate, so
//! any certificate signed by the peer CA would grant peer access.
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bramble_core::disk::held::HeldDir;
use bramble_setup::credentials::{
    AuthoritySet, CertificateRecord, CertificateRole, RotationStage, Serial, first_certificate,
};
use bramble_setup::layout;
use parking_lot::Mutex;
use rcgen::{
    CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, PublicKeyData, SerialNumber, SignatureAlgorithm,
};
use rustls::pki_types::CertificateDer;
use tokio::sync::Notify;
use tracing::info;

use super::authority::{AuthorityKind, EARLIEST_NOW, YEAR, has_signed, made, params_for};
use super::files::{TlsError, malformed};
use super::generated::save;
use crate::config::Config;

mod registry;
mod sessions;

pub(crate) use registry::Registry;
use sessions::ClientSessions;
pub(crate) use sessions::{ClientAddress, ClientSession};

const AUTHORITY: &str = "the client CA";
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
    #[error("the CAs are unchanged: {0}")]
    NotRotated(String),
    #[error(transparent)]
    Files(#[from] TlsError),
}

/// The cluster's CAs, and the certificates that this member has signed with the client CA.
pub(crate) struct Pki {
    pub(super) dir: HeldDir,
    authorities: Mutex<Arc<AuthoritySet>>,
    sessions: Mutex<ClientSessions>,
    pub(crate) registry: Arc<Registry>,
    /// Tells the backups that the CAs or the records on disk have changed.
    pub(crate) changed: Notify,
    /// The server certificate most recently written by this process.
    server: Mutex<Option<ServerCertificate>>,
    /// Held while files are written. Handshakes never wait for it.
    writing: Mutex<()>,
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

/// The certificate that an administrator asks for.
pub(crate) struct CertificateOrder<'a> {
    pub(crate) name: &'a str,
    pub(crate) public_key: &'a [u8],
    pub(crate) ttl: Option<Duration>,
    pub(crate) role: CertificateRole,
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

    /// Saves the file from which all others are derived, so that a kill leaves either the old CAs or the new ones.
    pub(crate) fn save_authorities(dir: &HeldDir, set: &AuthoritySet) -> Result<(), TlsError> {
        let rotation = dir.path().join(layout::ROTATION);
        if set.generation == 0 && !dir.resolve(&rotation).exists() {
            return save(dir, &dir.path().join(layout::AUTHORITY), &set.client);
        }
        save(
            dir,
            &rotation,
            &serde_json::to_string_pretty(set).map_err(|why| malformed(AUTHORITY, &rotation, why))?,
        )
    }

    /// Loads the CAs and the records of issued certificates.
    pub(crate) fn open(dir: &HeldDir) -> Result<Pki, TlsError> {
        let data_dir = dir.path();
        let path = data_dir.join(layout::AUTHORITY);
        let set = AuthoritySet::read(data_dir).map_err(|error| malformed("the CAs in", data_dir, error))?;
        let is_usable = |set: &AuthoritySet| {
            KeyPair::from_pem(&set.client).is_ok() && !first_certificate(&set.client).is_empty()
        };
        let set = set.filter(is_usable).ok_or_else(|| {
            malformed(AUTHORITY, &path, "the file is damaged or missing; copy it from another member")
        })?;

        Ok(Pki {
            dir: dir.clone(),
            authorities: Mutex::new(Arc::new(set)),
            sessions: Mutex::default(),
            registry: Arc::new(Registry::open(dir.clone(), data_dir.join(layout::RECORDS))?),
            changed: Notify::new(),
            server: Mutex::default(),
            writing: Mutex::default(),
        })
    }

    pub(crate) fn data_dir(&self) -> &Path {
        self.dir.path()
    }

    pub(crate) fn authorities(&self) -> Arc<AuthoritySet> {
        self.authorities.lock().clone()
    }

    /// Switches to `set`, unless this member has it or a later one. `install_peers` switches the peer port. Blocks.
    pub(crate) fn install(
        &self,
        set: AuthoritySet,
        install_peers: impl FnOnce(&AuthoritySet) -> Result<(), TlsError>,
    ) -> Result<(), TlsError> {
        let _writing = self.writing.lock();
        if set.version() <= self.authorities().version() {
            return Ok(());
        }

        Pki::save_authorities(&self.dir, &set)?;
        install_peers(&set)?;
        let hosts = self.server.lock().clone().map(|server| server.hosts).unwrap_or_default();
        self.write_server_certificate(&set, hosts)?;
        self.write_derived_files(&set)?;
        info!(generation = set.generation, stage = ?set.stage, "the rotation of the CAs has advanced");

        let sessions = self.sessions.lock();
        sessions.review(&set);
        *self.authorities.lock() = Arc::new(set);
        self.changed.notify_one();
        Ok(())
    }

    /// Records that a data directory has the CAs of `set`, unless their rotation is over.
    pub(crate) fn add_holder(&self, set: &AuthoritySet, instance: u64) -> Result<(), TlsError> {
        let _writing = self.writing.lock();
        let mut current = AuthoritySet::clone(&self.authorities());
        if current.client == set.client && !current.old_client.is_empty() && current.holders.insert(instance)
        {
            Pki::save_authorities(&self.dir, &current)?;
            *self.authorities.lock() = Arc::new(current);
        }
        Ok(())
    }

    /// Writes the files that the listeners and `bramblectl` on this machine use. Skips files that are up to date, so
    /// that a member can start on a full disk.
    pub(crate) fn write_local_files(&self, endpoint: &str) -> Result<(), TlsError> {
        self.write_derived_files(&self.authorities())?;
        self.update(layout::ENDPOINT, endpoint)
    }

    fn write_derived_files(&self, set: &AuthoritySet) -> Result<(), TlsError> {
        self.update(layout::AUTHORITY, &set.client)?;
        self.update(layout::CA, &set.client_bundle())?;

        if !has_signed(&set.client, &self.read(layout::ADMIN).unwrap_or_default()) {
            let ends = now().max(EARLIEST_NOW) + YEAR * YEARS_MAX;
            let params = leaf_params("root", ends, ExtendedKeyUsagePurpose::ClientAuth);
            self.update(layout::ADMIN, &key_pair(&params, &set.client).map_err(made)?)?;
        }

        if self.registry.is_saved() { Ok(()) } else { self.registry.save() }
    }

    fn read(&self, name: &str) -> Option<Vec<u8>> {
        fs::read(self.dir.resolve(&self.data_dir().join(name))).ok()
    }

    fn update(&self, name: &str, text: &str) -> Result<(), TlsError> {
        if self.read(name).is_some_and(|found| found == text.as_bytes()) {
            return Ok(());
        }
        save(&self.dir, &self.data_dir().join(name), text)
    }

    /// Registers a connection. A resumed TLS session skips verification, so the result may already be closed.
    pub(super) fn open_session(
        &self,
        certificate: &CertificateDer<'_>,
        remote: ClientAddress,
    ) -> Arc<ClientSession> {
        let revoked = self.registry.revocation(certificate).unwrap_or_default();
        let mut sessions = self.sessions.lock();
        sessions.open(&self.authorities(), certificate, remote, &revoked)
    }

    /// Describes the clients of this member that use the old CA.
    pub(crate) fn old_connections(&self) -> BTreeSet<String> {
        self.sessions.lock().with_old_authority().collect()
    }

    /// Returns the records, in which the certificates of a withdrawn CA count as revoked. That is not recorded, because
    /// they may still be renewed.
    pub(crate) fn effective_records(&self) -> Vec<CertificateRecord> {
        let set = self.authorities();
        let oldest_trusted = set.generation.saturating_sub(u16::from(!set.old_client.is_empty()));

        let mut records = self.registry.records();
        for record in &mut records {
            record.revoked |= Serial::from(record.serial).generation() < oldest_trusted;
        }
        records
    }

    /// Returns when the last valid certificate of each name expires, in Unix time.
    pub(crate) fn expiries(&self) -> BTreeMap<String, u64> {
        let mut valid = self.effective_records();
        valid.retain(|record| !record.revoked);
        valid.sort_by_key(|record| record.expires_s);
        valid.into_iter().map(|record| (record.name, record.expires_s)).collect()
    }

    /// Describes the clients whose only valid certificates are from the old CA.
    pub(crate) fn not_renewed(&self) -> BTreeSet<String> {
        let set = self.authorities();
        let mut valid = self.effective_records();
        valid.retain(|record| !record.revoked && record.expires_s > now().as_secs());

        let renewed: BTreeSet<_> =
            valid.iter().filter(|record| !is_older(record, &set)).map(|record| &record.name).collect();
        let others = valid.iter().filter(|record| !renewed.contains(&record.name));
        others.map(|record| format!("{}: not renewed", record.name)).collect()
    }

    /// Returns whether the server certificate needs renewal: it lacks one of `hosts`, or its expiry differs too much
    /// from the expiry of a certificate generated now.
    pub(crate) fn is_due(&self, hosts: &[String]) -> bool {
        let wanted = ServerCertificate::wanted(hosts.to_vec(), now());
        !self.server.lock().as_ref().is_some_and(|current| current.serves_for(&wanted))
    }

    /// Writes a new server certificate. The listeners reload the file automatically.
    pub(crate) fn renew(&self, hosts: Vec<String>) -> Result<(), TlsError> {
        let _writing = self.writing.lock();
        self.write_server_certificate(&self.authorities(), hosts)
    }

    fn write_server_certificate(&self, set: &AuthoritySet, hosts: Vec<String>) -> Result<(), TlsError> {
        let wanted = ServerCertificate::wanted(hosts, now());
        let mut params = leaf_params("Bramble member", wanted.ends, ExtendedKeyUsagePurpose::ServerAuth);
        params.subject_alt_names =
            CertificateParams::new(wanted.hosts.clone()).map_err(made)?.subject_alt_names;

        let file = match set.stage {
            // The API server reloads its certificate for each connection, but its CA file only when it restarts.
            RotationStage::Finished => {
                key_pair(&params, &set.client).map_err(made)? + &set.cross_signed_client
            }
            // Clients reject a cross-signature by a CA of version 0.1.0, which allows no intermediate CA.
            _ => key_pair(&params, &set.old_client).map_err(made)?,
        };
        self.update(layout::SERVER, &file)?;

        info!(hosts = wanted.hosts.join(","), "generated a server certificate for the client listeners");
        *self.server.lock() = Some(wanted);
        Ok(())
    }

    /// Signs a certificate for a client's public key, and returns the certificate and its registry record. The caller
    /// must store the record before it hands out the certificate. Without `ttl`, the certificate is valid for ten
    /// years.
    pub(crate) fn sign(
        &self,
        &CertificateOrder { name, public_key, ttl, role }: &CertificateOrder<'_>,
        random: u64,
    ) -> Result<(CertificateRecord, String), CertificateError> {
        if !is_valid_name(name) {
            return Err(CertificateError::Name(name.to_owned()));
        }
        if public_key.len() != 65 || public_key[0] != 4 {
            return Err(CertificateError::PublicKey);
        }
        let ends = client_ends(ttl, now())?;

        let set = self.authorities();
        let issuer = AuthorityKind::Client.issuer(&set.client).map_err(made)?;
        let serial = Serial::new(role, set.generation, random).number();
        let mut params = leaf_params(name, ends, ExtendedKeyUsagePurpose::ClientAuth);
        params.serial_number = Some(SerialNumber::from(serial));
        let certificate = params.signed_by(&ClientKey(public_key), &issuer).map_err(made)?;
        let record = CertificateRecord::new(serial, name.to_owned(), ends.as_secs());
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

fn leaf_params(common_name: &str, ends: Duration, purpose: ExtendedKeyUsagePurpose) -> CertificateParams {
    let mut params = params_for(DnType::CommonName, common_name);
    params.not_after = params.not_before + ends;
    params.is_ca = IsCa::ExplicitNoCa;
    params.use_authority_key_identifier_extension = true;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![purpose];
    params
}

fn is_older(record: &CertificateRecord, set: &AuthoritySet) -> bool {
    Serial::from(record.serial).generation() < set.generation
}

/// Returns a new certificate and its key.
fn key_pair(params: &CertificateParams, authority: &str) -> Result<String, rcgen::Error> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let certificate = params.signed_by(&key, &AuthorityKind::Client.issuer(authority)?)?;
    Ok(certificate.pem() + &key.serialize_pem())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_certificate_follows_the_clock_and_the_addresses() {
        let at = |now, hosts: &[&str]| {
            ServerCertificate::wanted(hosts.iter().map(|host| (*host).into()).collect(), now)
        };
        let today = EARLIEST_NOW + YEAR;
        let day = Duration::from_secs(24 * 3600);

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
