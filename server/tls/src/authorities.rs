//! Trusted certificate authorities, and revoked certificates.
use std::sync::{Arc, OnceLock};

use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use x509_cert::der::asn1::AnyRef;
use x509_cert::der::{Decode, Encode, Reader, SliceReader, Tag, Tagged};

use crate::chain::Parsed;
use crate::pem;
use crate::verifiers::Clients;

/// The certificates of trusted authorities.
#[derive(Clone, Debug)]
pub struct Authorities {
    pub(crate) anchors: Arc<RootCertStore>,
    pub(crate) whole: Arc<Vec<Parsed>>,
}

impl Authorities {
    /// Parses the CA certificates in a file.
    ///
    /// # Errors
    /// The file contains no certificate, or contains one that cannot be parsed.
    pub fn of_pem(bytes: &[u8]) -> Result<Authorities, String> {
        let certificates = pem::certificates(bytes)?;
        let mut anchors = RootCertStore::empty();
        for certificate in &certificates {
            anchors.add(certificate.clone()).map_err(|error| error.to_string())?;
        }
        Ok(Authorities::new(anchors, &certificates))
    }

    /// Returns the system's trusted CAs. They are located the same way as in Go, honouring `SSL_CERT_FILE` and
    /// `SSL_CERT_DIR`.
    ///
    /// # Errors
    /// The system has no trusted CA certificates.
    pub fn of_system() -> Result<Authorities, String> {
        // Load the certificates only once, as Go does: some systems have hundreds of files.
        static FOUND: OnceLock<Result<Authorities, String>> = OnceLock::new();
        FOUND.get_or_init(Authorities::load_system).clone()
    }

    fn load_system() -> Result<Authorities, String> {
        let found = rustls_native_certs::load_native_certs();
        let mut anchors = RootCertStore::empty();
        anchors.add_parsable_certificates(found.certs.iter().cloned());
        if anchors.is_empty() {
            Err(match found.errors.first() {
                Some(error) => format!("cannot read the system's CA certificates: {error}"),
                None => "the system has no trusted CA certificates (on Debian: apt install ca-certificates)"
                    .to_owned(),
            })
        } else {
            Ok(Authorities::new(anchors, &found.certs))
        }
    }

    /// Returns the authorities in the form that rustls uses.
    pub fn anchors(&self) -> &Arc<RootCertStore> {
        &self.anchors
    }

    /// Returns whether one of these authorities has itself signed a client certificate that is valid at `time`.
    pub fn has_signed(self, certificate: &CertificateDer<'_>, time: UnixTime) -> bool {
        let verifier = Clients::new(self, Revoked::default(), Arc::new(crate::provider()));
        verifier.is_ok_and(|verifier| verifier.verify_client_cert(certificate, &[], time).is_ok())
    }

    fn new(anchors: RootCertStore, certificates: &[CertificateDer<'_>]) -> Authorities {
        let whole = certificates.iter().filter_map(|one| Parsed::of(one)).collect();
        Authorities { anchors: Arc::new(anchors), whole: Arc::new(whole) }
    }
}

/// Revoked certificates, identified by issuer and serial number.
#[derive(Clone, Debug, Default)]
pub struct Revoked(Vec<(Vec<u8>, Vec<u8>)>);

impl Revoked {
    /// Parses the certificate revocation lists (version 1 or 2) in a file.
    ///
    /// # Errors
    /// The file contains no revocation list, or contains a malformed one.
    pub fn of_pem(bytes: &[u8]) -> Result<Revoked, String> {
        let mut revoked = Vec::new();
        let blocks = pem::blocks(bytes)?;
        let mut lists = 0;
        for block in blocks.iter().filter(|block| block.label.is_empty() || block.label.ends_with("CRL")) {
            let (issuer, numbers) = parse_list(&block.der).ok_or("the revocation list is malformed")?;
            revoked.extend(numbers.into_iter().map(|number| (issuer.clone(), number)));
            lists += 1;
        }

        match lists {
            0 => Err("no revocation list found (expected PEM or DER)".to_owned()),
            _ => Ok(Revoked(revoked)),
        }
    }

    /// Checks whether a certificate is revoked.
    pub fn has(&self, certificate: &CertificateDer<'_>) -> bool {
        if self.0.is_empty() {
            return false;
        }
        // A certificate that cannot be parsed is treated as not revoked; the verifiers reject it anyway.
        Parsed::of(certificate).is_some_and(|parsed| {
            let parts = parsed.certificate.tbs_certificate();
            let issuer = parts.issuer().to_der().unwrap_or_default();
            let own = without_zeros(parts.serial_number().as_bytes());
            self.0.iter().any(|(of, number)| *of == issuer && *number == own)
        })
    }
}

/// Returns the issuer of a revocation list and the serial numbers on it. A list of version 1 has no version field.
fn parse_list(list: &[u8]) -> Option<(Vec<u8>, Vec<Vec<u8>>)> {
    let signed = values(AnyRef::from_der(list).ok()?)?.into_iter().next()?;
    let parts: Vec<AnyRef<'_>> =
        values(signed)?.into_iter().skip_while(|part| part.tag() == Tag::Integer).collect();
    // The fields are: algorithm, issuer, this update, next update, and then the revoked certificates, if there are any.
    let numbers = match parts.iter().skip(3).find(|part| part.tag() == Tag::Sequence) {
        Some(numbers) => values(*numbers)?,
        None => Vec::new(),
    };
    let number = |one: AnyRef<'_>| Some(without_zeros(values(one)?.first()?.value()));
    Some((parts.get(1)?.to_der().ok()?, numbers.into_iter().map(number).collect::<Option<_>>()?))
}

/// Returns the elements of a DER sequence.
pub(crate) fn values(sequence: AnyRef<'_>) -> Option<Vec<AnyRef<'_>>> {
    values_in(sequence.value())
}

/// Returns the elements in the content of a DER sequence.
pub(crate) fn values_in(content: &[u8]) -> Option<Vec<AnyRef<'_>>> {
    let mut reader = SliceReader::new(content).ok()?;
    let mut found = Vec::new();
    while !reader.is_finished() {
        found.push(AnyRef::decode(&mut reader).ok()?);
    }
    Some(found)
}

/// Strips leading zeros. DER prepends a zero byte to a number whose high bit is set; other encodings do not.
fn without_zeros(number: &[u8]) -> Vec<u8> {
    number.iter().copied().skip_while(|byte| *byte == 0).collect()
}
