//! Creates the cluster's two CAs and their next generations. A CA is handled as PEM text: its key, then its
//! certificate.
use std::time::Duration;

use bramble_setup::credentials::{AuthoritySet, CertificateRole, RotationStage, Serial, first_certificate};
use bramble_tls::Authorities;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, PublicKeyData, SerialNumber,
};
use rustls::pki_types::UnixTime;

use super::files::TlsError;

pub(super) const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);
/// 2026-01-01. A board without a clock starts in 1970, and its certificate must not have expired when its clock is set.
pub(super) const EARLIEST_NOW: Duration = Duration::from_secs(1_767_225_600);

/// The time at which members check each other's certificates, whatever their clocks show.
pub(super) fn members_now() -> UnixTime {
    UnixTime::since_unix_epoch(EARLIEST_NOW)
}

#[derive(Clone, Copy)]
pub(crate) enum AuthorityKind {
    Client,
    Peer,
}

impl AuthorityKind {
    pub(crate) fn create(self, generation: u16) -> Result<String, TlsError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(made)?;
        let mut params = self.params(&key);
        params.serial_number = Some(serial_for(&key, generation));
        Ok(key.serialize_pem() + &params.self_signed(&key).map_err(made)?.pem())
    }

    pub(super) fn issuer(self, authority: &str) -> Result<Issuer<'static, KeyPair>, rcgen::Error> {
        let key = KeyPair::from_pem(authority)?;
        Ok(Issuer::new(self.params(&key), key))
    }

    /// Returns a certificate with which those who trust only `old` can verify what `new` has signed.
    fn cross_sign(self, new: &str, old: &str) -> Result<String, rcgen::Error> {
        let key = KeyPair::from_pem(new)?;
        let mut params = self.params(&key);
        params.use_authority_key_identifier_extension = true;
        Ok(params.signed_by(&key, &self.issuer(old)?)?.pem())
    }

    fn params(self, key: &KeyPair) -> CertificateParams {
        let mut params = match self {
            // Browsers cannot distinguish CAs that have the same name.
            AuthorityKind::Client => {
                params_for(DnType::CommonName, &format!("Bramble client CA {:08x}", key_bits(key) >> 32))
            }
            AuthorityKind::Peer => params_for(DnType::OrganizationName, "bramble cluster"),
        };
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        params
    }
}

/// Returns the first stage of the rotation that replaces `old`.
pub(crate) fn next_generation(old: &AuthoritySet, now_s: u64) -> Result<AuthoritySet, TlsError> {
    let exhausted = || TlsError::Made(format!("the CAs can be replaced only {} times", u16::MAX));
    let mut new = old.clone();
    new.generation = old.generation.checked_add(1).ok_or_else(exhausted)?;
    new.stage = RotationStage::Members;
    new.begun_at_s = now_s;
    new.holders.clear();

    new.client = AuthorityKind::Client.create(new.generation)?;
    new.old_client.clone_from(&old.client);
    new.cross_signed_client = AuthorityKind::Client.cross_sign(&new.client, &old.client).map_err(made)?;

    // The members may have the operator's peer certificates.
    if !old.peer.is_empty() {
        new.peer = AuthorityKind::Peer.create(new.generation)?;
        new.old_peer = AuthorityKind::Peer.cross_sign(&new.peer, &old.peer).map_err(made)?
            + first_certificate(&old.peer);
    }
    Ok(new)
}

/// Returns whether the first CA in `authority` has itself signed the first certificate in `file` (PEM or DER). The
/// issuer's name would prove nothing: whoever has an old CA's key can create an intermediate CA of any name.
pub(crate) fn has_signed(authority: &str, file: &[u8]) -> bool {
    let Ok(trusted) = Authorities::of_pem(first_certificate(authority).as_bytes()) else { return false };
    let chain = bramble_tls::certificates(file).unwrap_or_default();
    chain.first().is_some_and(|certificate| trusted.has_signed(certificate, members_now()))
}

/// Returns the generation that the first certificate in `file` (PEM or DER) states.
pub(super) fn generation_of(file: &[u8]) -> u16 {
    let serial = || bramble_tls::short_serial(bramble_tls::certificates(file).ok()?.first()?);
    serial().map_or(0, |serial| Serial::from(serial).generation())
}

pub(super) fn serial_for(key: &KeyPair, generation: u16) -> SerialNumber {
    Serial::new(CertificateRole::Admin, generation, key_bits(key)).number().into()
}

/// Returns the first 64 random bits of a public key.
fn key_bits(key: &KeyPair) -> u64 {
    key.der_bytes().iter().skip(1).take(8).fold(0, |bits, byte| bits << 8 | u64::from(*byte))
}

/// All certificates are valid from 1970, so that a machine without a real-time clock accepts them.
pub(super) fn params_for(attribute: DnType, name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.not_before = rcgen::date_time_ymd(1970, 1, 1);
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(attribute, name);
    params
}

pub(super) fn made(error: rcgen::Error) -> TlsError {
    TlsError::Made(error.to_string())
}
