//! Verifies the names in a certificate using the rules of Go's `crypto/x509`.
//!
//! rustls requires at least two labels after a wildcard, but private names are often shorter, such as `*.etcd`.
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error};
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

use crate::chain::Parsed;

/// Checks that a certificate is valid for a host name or IP address. Only its subject alternative names are considered,
/// not its common name.
///
/// # Errors
/// The certificate is not valid for this name.
pub fn verify_name(certificate: &CertificateDer<'_>, name: &ServerName<'_>) -> Result<(), Error> {
    let strict = match ParsedCertificate::try_from(certificate) {
        Ok(parsed) => verify_server_name(&parsed, name),
        Err(_) => Err(CertificateError::NotValidForName.into()),
    };
    strict.or_else(|refused| {
        let names = alternative_names(certificate).unwrap_or_default();
        if names.iter().any(|one| covers(one, name)) { Ok(()) } else { Err(refused) }
    })
}

fn alternative_names(certificate: &CertificateDer<'_>) -> Option<Vec<GeneralName>> {
    let (_, names) =
        Parsed::of(certificate)?.certificate.tbs_certificate().get_extension::<SubjectAltName>().ok()??;
    Some(names.0)
}

fn covers(presented: &GeneralName, wanted: &ServerName<'_>) -> bool {
    match (presented, wanted) {
        (GeneralName::DnsName(pattern), ServerName::DnsName(host)) => {
            matches(pattern.as_str(), host.as_ref())
        }
        (GeneralName::IpAddress(bytes), ServerName::IpAddress(address)) => {
            match std::net::IpAddr::from(*address) {
                std::net::IpAddr::V4(address) => bytes.as_bytes() == address.octets(),
                std::net::IpAddr::V6(address) => bytes.as_bytes() == address.octets(),
            }
        }
        _ => false,
    }
}

/// A wildcard matches exactly one label, the leftmost. `host` must be a valid name.
fn matches(pattern: &str, host: &str) -> bool {
    let host = host.strip_suffix('.').unwrap_or(host);
    match pattern.strip_prefix("*.") {
        Some(domain) => host.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(domain)),
        None => pattern.eq_ignore_ascii_case(host),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_is_one_whole_label() {
        for (pattern, host, wanted) in [
            ("*.etcd", "n1.etcd", true),
            ("*.Etcd", "N1.ETCD.", true),
            ("etcd", "etcd", true),
            ("*.etcd", "etcd", false),
            ("*.etcd", "a.n1.etcd", false),
            ("*.etcd", "n1.etcd.example", false),
            ("n*.etcd", "n1.etcd", false),
            ("*.*", "n1.etcd", false),
            ("*", "etcd", false),
            ("*.", "etcd.", false),
        ] {
            assert_eq!(matches(pattern, host), wanted, "{pattern} for {host}");
        }
    }
}
