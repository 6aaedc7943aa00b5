//! Certificate validity periods.
use std::ops::RangeInclusive;

use rustls_pki_types::CertificateDer;
use x509_cert::Certificate;
use x509_cert::der::Decode;

/// What the certificates in a file are for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateUse {
    /// The certificates are presented together, so all of them must be valid.
    Chain,
    /// The certificates are trusted CAs, so only one of them needs to be valid.
    Authorities,
}

/// Returns the period during which a certificate file is usable, in Unix time, or `None` if it contains no parsable
/// certificate.
pub fn validity_s(file: &[u8], used_as: CertificateUse) -> Option<RangeInclusive<u64>> {
    let each = crate::certificates(file).ok()?;
    let (start, end) = each.iter().filter_map(of_one).reduce(|a, b| match used_as {
        CertificateUse::Chain => (a.0.max(b.0), a.1.min(b.1)),
        CertificateUse::Authorities => (a.0.min(b.0), a.1.max(b.1)),
    })?;
    Some(start..=end)
}

fn of_one(der: &CertificateDer<'_>) -> Option<(u64, u64)> {
    let validity = *Certificate::from_der(der).ok()?.tbs_certificate().validity();
    Some((validity.not_before.to_unix_duration().as_secs(), validity.not_after.to_unix_duration().as_secs()))
}
